// A string. A short one is edited as a whole, a long one a range at a time.
import { useMemo, useState } from "preact/hooks";
import { asBytes, asNumber } from "../../api/resp";
import { type Bytes, encode, equal, toUtf8 } from "../../text/bytes";
import { count } from "../../text/format";
import { compactJson, indentJson } from "../../text/json";
import { Segments, TextField } from "../../ui/fields";
import { Loaded } from "../../ui/states";
import { askToDiscard } from "../../unsaved";
import { BytesField, plain, type Text, toBytes, toText } from "./bytes-field";
import { useConnection, type ValueProps } from "./context";
import { Pager, usePages } from "../../ui/pager";
import { SaveForm } from "./save-form";
import { useWrite } from "./writes";

/** Text areas become sluggish with more. */
export const EDITABLE_BYTES_MAX = 256 * 1024;

interface Range {
  start: number;
  value: Bytes;
  total: number;
}

/** Replaces a range, and returns whether a read has the new bytes. */
function useReplace(key: Bytes) {
  const write = useWrite();
  return async ({ start, value, total }: Range, edited: Bytes) => {
    const isWhole = value.length === total;
    if (!isWhole && edited.length !== value.length) {
      throw new Error(`A range must keep its ${count(value.length)} bytes, but now has ${count(edited.length)}.`);
    }
    await write(key, {
      commands: [isWhole ? ["SET", key, edited, "KEEPTTL"] : ["SETRANGE", key, start, edited]],
      guard: { check: isWhole ? ["GET", key] : ["GETRANGE", key, start, start + value.length - 1], expected: value },
      shrinks: edited.length <= value.length,
    });
    // A value that has outgrown one range is read back in part.
    return (read: Range) =>
      equal(read.value, edited.subarray(0, EDITABLE_BYTES_MAX)) && (!isWhole || read.total === edited.length);
  };
}

function Editor({ name, range, onChange }: ValueProps & { range: Range }) {
  const { mayWrite } = useConnection();
  const replace = useReplace(name);
  const { start, value, total } = range;
  const label = value.length === total ? "Value" : `Bytes ${count(start)} to ${count(start + value.length - 1)}`;
  const save = async (text: Text, base: Range) => replace(base, toBytes(text));
  return (
    <SaveForm read={range} textOf={(read) => toText(read.value)} onSave={save} onChange={onChange}>
      {(text, edit) => <BytesField label={label} rows={14} readOnly={!mayWrite} value={text} onChange={edit} />}
    </SaveForm>
  );
}

/** Edits JSON with indentation, and stores it without. */
function JsonEditor({ name, range, json, onChange }: ValueProps & { range: Range; json: string }) {
  const { mayWrite } = useConnection();
  const replace = useReplace(name);

  async function save({ text }: Text, base: Range) {
    const edited = compactJson(text);
    if (edited === null) throw new Error("This is not a JSON object or array. To store other text, choose Raw.");
    return replace(base, encode(edited));
  }

  return (
    <SaveForm read={range} textOf={() => plain(indentJson(json))} onSave={save} onChange={onChange}>
      {({ text }, edit) => (
        <TextField
          label="Value"
          hint={mayWrite && "It is saved without the indentation."}
          code
          rows={14}
          readOnly={!mayWrite}
          value={text}
          onChange={(typed) => edit(plain(typed))}
        />
      )}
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
  const choose = (chosen: typeof format) => chosen !== format && askToDiscard(() => setFormat(chosen));
  return (
    <>
      {json !== null && <Segments label="Format" value={format} options={FORMATS} onChange={choose} />}
      {json !== null && format === "json" ? <JsonEditor {...props} json={json} /> : <Editor {...props} />}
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
  const asking = (turn?: () => void) => turn && (() => askToDiscard(turn));
  return (
    <>
      <Loaded poll={pages.poll}>{({ rows }) => <Formats {...props} range={rows[0]!} />}</Loaded>
      <Pager pages={{ ...pages, back: asking(pages.back), forward: asking(pages.forward) }} />
    </>
  );
}
