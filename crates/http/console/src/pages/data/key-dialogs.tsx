// The dialogs that act on a key as a whole.
import { useState } from "preact/hooks";
import type { Command } from "../../api/commands";
import { asNumber, asText } from "../../api/resp";
import type { Bytes } from "../../text/bytes";
import { FormDialog } from "../../ui/dialog";
import { readNumber, SelectField, TextField } from "../../ui/fields";
import { usePoll } from "../../ui/hooks";
import { Loaded } from "../../ui/states";
import { BytesField, plain, type Text, toBytes, toLine } from "./bytes-field";
import { COLLECTIONS } from "./collections";
import { useConnection } from "./context";
import { ElementFields, toRow, toTexts } from "./element-fields";
import { JSON_TYPE, TYPE_OPTIONS } from "./types";
import { EXISTS, GONE, useRunOnce, useWrite } from "./writes";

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
  return collection ? toTexts(collection) : [plain(type === JSON_TYPE ? "{}" : "")];
}

export function CreateKey({ onCreated, onClose }: { onCreated: (key: Bytes) => void; onClose: () => void }) {
  const write = useWrite();
  const [name, setName] = useState(plain(""));
  const [type, setType] = useState("string");
  const [expiry, setExpiry] = useState("");
  const [texts, setTexts] = useState(() => initialTexts(type));
  const collection = COLLECTIONS[type];
  const value = texts[0]!;

  async function create() {
    const key = toBytes(name);
    const single: Command = type === JSON_TYPE ? ["JSON.SET", key, "$", value.text] : ["SET", key, toBytes(value)];
    const commands = collection?.add(key, toRow(texts)).commands ?? [single];
    if (expiry.trim() !== "") commands.push(expiryCommand(key, expiry));
    await write(key, { commands, creates: true });
    onCreated(key);
  }

  function chooseType(chosen: string) {
    setType(chosen);
    setTexts(initialTexts(chosen));
  }

  return (
    <FormDialog title="Create a key" action="Create" onSubmit={create} onClose={onClose}>
      <BytesField label="Name" required autofocus value={name} onChange={setName} />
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
  const runOnce = useRunOnce();
  const [text, setText] = useState(() => toLine(name));
  async function rename() {
    const renamed = toBytes(text);
    if ((await runOnce("RENAMENX", name, renamed)) === 0n) throw new Error(EXISTS);
    onRenamed(renamed);
  }
  return (
    <FormDialog title="Rename the key" action="Rename" onSubmit={rename} onClose={onClose}>
      <BytesField label="New name" required autofocus value={text} onChange={setText} />
    </FormDialog>
  );
}

const EXPIRY_CHANGED = "Nothing was saved, because the expiry has changed since it was read. Open this dialog again.";

export function SetExpiry({ name: key, onClose }: { name: Bytes; onClose: () => void }) {
  const { commands } = useConnection();
  const write = useWrite();
  const [typed, setTyped] = useState<string>();
  const poll = usePoll(read, []);

  async function read() {
    const [time, ttl] = await commands.pipeline([
      ["PEXPIRETIME", key],
      ["PTTL", key],
    ]);
    const ttlMs = asNumber(ttl);
    if (ttlMs === -2) throw new Error(GONE);
    return { time: asText(time), text: ttlMs < 0 ? "" : String(Math.ceil(ttlMs / 1000)) };
  }

  async function save() {
    // The seconds in the field are as old as the dialog, so setting them again would extend the expiry.
    if (!poll.data || typed === undefined || typed.trim() === poll.data.text) return;
    await write(key, {
      commands: [expiryCommand(key, typed)],
      guard: { check: ["PEXPIRETIME", key], expected: poll.data.time, otherwise: EXPIRY_CHANGED },
    });
  }

  return (
    <FormDialog title="Set the expiry" action="Save" disabled={!poll.data} onSubmit={save} onClose={onClose}>
      <Loaded poll={poll}>{({ text }) => <ExpiryField value={typed ?? text} onChange={setTyped} autofocus />}</Loaded>
    </FormDialog>
  );
}
