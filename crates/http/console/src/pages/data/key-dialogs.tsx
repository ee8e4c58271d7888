// The dialogs that act on a key as a whole.
import { useState } from "preact/hooks";
import type { Command } from "../../api/commands";
import { type Bytes, escape, unescape } from "../../text/bytes";
import { FormDialog } from "../../ui/dialog";
import { readNumber, SelectField, TextField } from "../../ui/fields";
import { BytesField, type Text, toBytes } from "./bytes-field";
import { COLLECTIONS } from "./collections";
import { useConnection } from "./context";
import { ElementFields, toRow, toTexts } from "./element-fields";
import { JSON_TYPE, TYPE_OPTIONS } from "./types";
import { write } from "./writes";

const NAME_HINT = "Write \\xNN for a byte, and \\\\ for a backslash.";
const EXISTS = "A key with this name exists already.";

function ExpiryField(props: { value: string; onChange: (value: string) => void; autofocus?: boolean }) {
  return <TextField label="Expires in seconds" placeholder="Never" {...props} />;
}

function expiryCommand(key: Bytes, text: string): Command {
  if (text.trim() === "") return ["PERSIST", key];
  const seconds = readNumber("The expiry", text);
  if (seconds === 0) throw new Error("An expiry of 0 would delete the key. Leave the field empty to keep it forever.");
  return ["EXPIRE", key, seconds];
}

function initialTexts(type: string): Text[] {
  const collection = COLLECTIONS[type];
  return collection ? toTexts(collection) : [{ text: type === JSON_TYPE ? "{}" : "", isEscaped: false }];
}

export function CreateKey({ onCreated, onClose }: { onCreated: (key: Bytes) => void; onClose: () => void }) {
  const { commands } = useConnection();
  const [name, setName] = useState("");
  const [type, setType] = useState("string");
  const [expiry, setExpiry] = useState("");
  const [texts, setTexts] = useState(() => initialTexts(type));
  const collection = COLLECTIONS[type];
  const value = texts[0]!;

  async function create() {
    const key = unescape(name);
    const single: Command = type === JSON_TYPE ? ["JSON.SET", key, "$", value.text] : ["SET", key, toBytes(value)];
    await write(commands, key, {
      commands: [...(collection?.add(key, toRow(texts)).commands ?? [single]), expiryCommand(key, expiry)],
      guard: { check: ["EXISTS", key], expected: 0, otherwise: EXISTS },
    });
    onCreated(key);
  }

  function chooseType(chosen: string) {
    setType(chosen);
    setTexts(initialTexts(chosen));
  }

  return (
    <FormDialog title="Create a key" action="Create" onSubmit={create} onClose={onClose}>
      <TextField label="Name" hint={NAME_HINT} code required autofocus value={name} onChange={setName} />
      <div class="field-grid">
        <SelectField label="Type" value={type} options={TYPE_OPTIONS} onChange={chooseType} />
        <ExpiryField value={expiry} onChange={setExpiry} />
      </div>
      {collection && <ElementFields key={type} collection={collection} mode="add" texts={texts} onChange={setTexts} />}
      {type === "string" && <BytesField label="Value" rows={8} value={value} onChange={(text) => setTexts([text])} />}
      {type === JSON_TYPE && (
        <TextField label="Value" code rows={8} value={value.text} onChange={(text) => setTexts([{ ...value, text }])} />
      )}
    </FormDialog>
  );
}

export function RenameKey({
  name,
  onRenamed,
  onClose,
}: {
  name: Bytes;
  onRenamed: (key: Bytes) => void;
  onClose: () => void;
}) {
  const { commands } = useConnection();
  const [text, setText] = useState(() => escape(name));
  async function rename() {
    const renamed = unescape(text);
    if ((await commands.run("RENAMENX", name, renamed)) === 0n) throw new Error(EXISTS);
    onRenamed(renamed);
  }
  return (
    <FormDialog title="Rename the key" action="Rename" onSubmit={rename} onClose={onClose}>
      <TextField label="New name" hint={NAME_HINT} code required autofocus value={text} onChange={setText} />
    </FormDialog>
  );
}

export function SetExpiry({
  name,
  ttlMs,
  onChange,
  onClose,
}: {
  name: Bytes;
  ttlMs: number;
  onChange: () => void;
  onClose: () => void;
}) {
  const { commands } = useConnection();
  const [text, setText] = useState(ttlMs < 0 ? "" : String(Math.ceil(ttlMs / 1000)));
  const save = async () => commands.run(...expiryCommand(name, text)).then(onChange);
  return (
    <FormDialog title="Set the expiry" action="Save" onSubmit={save} onClose={onClose}>
      <ExpiryField value={text} onChange={setText} autofocus />
    </FormDialog>
  );
}
