// A string. A short one is edited as a whole, a long one a range at a time.
import { useMemo, useState } from "preact/hooks";
import { asBytes, asNumber } from "../../api/resp";
import { type Bytes, encode, equal, toUtf8 } from "../../text/bytes";
import { count } from "../../text/format";
import { compactJson, indentJson } from "../../text/json";
import { Segments, TextField } from "../../ui/fields";
import { Loaded } from "../../ui/states";
import { BytesField, type Text, toBytes, toText } from "./bytes-field";
import { useConnection, type ValueProps } from "./context";
import { Pager, usePages } from "../../ui/pager";
import { SaveForm } from "./save-form";
import { write } from "./writes";

/** Text areas become sluggish with more. */
export const EDITABLE_BYTES_MAX = 256 * 1024;

interface Range {
  start: number;
  value: Bytes;
  total: number;
}

function Editor({ name: key, range: { start, value, total }, onChange }: ValueProps & { range: Range }) {
  const { commands, mayWrite } = useConnection();
  const original = useMemo(() => toText(value), [value]);
  // A draft outlasts a reload, unless that brings another value.
  const [draft, setDraft] = useState<{ of: Bytes; text: Text }>();
  const text = draft && equal(draft.of, value) ? draft.text : original;
  const isWhole = value.length === total;
  const end = start + value.length - 1;

  async function save() {
    const edited = toBytes(text);
    if (!isWhole && edited.length !== value.length) {
      throw new Error(`A range must keep its ${count(value.length)} bytes, but now has ${count(edited.length)}.`);
    }
    await write(commands, key, {
      commands: [isWhole ? ["SET", key, edited, "KEEPTTL"] : ["SETRANGE", key, start, edited]],
      guard: { check: isWhole ? ["GET", key] : ["GETRANGE", key, start, end], expected: value },
    });
    onChange();
  }

  return (
    <SaveForm isChanged={text.text !== original.text} onSave={save} onRevert={() => setDraft(undefined)}>
      <BytesField
        label={isWhole ? "Value" : `Bytes ${count(start)} to ${count(end)}`}
        rows={14}
        readOnly={!mayWrite}
        value={text}
        onChange={(changed) => setDraft({ of: value, text: changed })}
      />
    </SaveForm>
  );
}

/** Edits JSON with indentation, and stores it without. */
function JsonEditor({ name: key, value, json, onChange }: ValueProps & { value: Bytes; json: string }) {
  const { commands, mayWrite } = useConnection();
  const original = useMemo(() => indentJson(json), [json]);
  const [draft, setDraft] = useState<{ of: Bytes; text: string; isSaved?: boolean }>();
  const isCurrent = draft && (draft.isSaved ? draft.of === value : equal(draft.of, value));
  const text = isCurrent ? draft.text : original;

  async function save() {
    const edited = compactJson(text);
    if (edited === null) throw new Error("This is not a JSON object or array. To store other text, choose Raw.");
    await write(commands, key, {
      commands: [["SET", key, encode(edited), "KEEPTTL"]],
      guard: { check: ["GET", key], expected: value },
    });
    setDraft({ of: value, text, isSaved: true });
    onChange();
  }

  return (
    <SaveForm isChanged={text !== original} onSave={save} onRevert={() => setDraft(undefined)}>
      <TextField
        label="Value"
        hint={mayWrite && "It is saved without the indentation."}
        code
        rows={14}
        readOnly={!mayWrite}
        value={text}
        onChange={(typed) => setDraft({ of: value, text: typed })}
      />
    </SaveForm>
  );
}

const FORMATS = [
  ["json", "JSON"],
  ["raw", "Raw"],
] as const;

function Formats(props: ValueProps & { range: Range }) {
  const { value, total } = props.range;
  const json = useMemo(() => (value.length === total ? compactJson(toUtf8(value) ?? "") : null), [value]);
  const [format, setFormat] = useState<"json" | "raw">(json === null ? "raw" : "json");
  return (
    <>
      {json !== null && <Segments label="Format" value={format} options={FORMATS} onChange={setFormat} />}
      {json !== null && format === "json" ? <JsonEditor {...props} value={value} json={json} /> : <Editor {...props} />}
    </>
  );
}

export function StringValue(props: ValueProps) {
  const { commands } = useConnection();
  async function read(from: string | null) {
    const start = Number(from);
    const end = start + EDITABLE_BYTES_MAX;
    const [value, length] = await commands.pipeline([
      ["GETRANGE", props.name, start, end - 1],
      ["STRLEN", props.name],
    ]);
    const total = asNumber(length);
    return { rows: [{ start, value: asBytes(value), total }], next: end < total ? String(end) : null };
  }
  const pages = usePages<Range>(read, null, props.version);
  return (
    <>
      <Loaded poll={pages.poll}>{({ rows }) => <Formats {...props} range={rows[0]!} />}</Loaded>
      <Pager pages={pages} />
    </>
  );
}
