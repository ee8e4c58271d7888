// A JSON document, or the part of it at a path. A part that is too large to edit is shown as a list of its children.
import { useState } from "preact/hooks";
import type { Commands } from "../../api/commands";
import { asList, asNumber, asText } from "../../api/resp";
import { type Bytes, visible } from "../../text/bytes";
import { bytes, count } from "../../text/format";
import { checkJson, indentJson } from "../../text/json";
import { Form, TextField } from "../../ui/fields";
import { usePoll } from "../../ui/hooks";
import { Empty, Loaded, Notice } from "../../ui/states";
import { Table } from "../../ui/table";
import { askToDiscard } from "../../unsaved";
import { plain, type Text } from "./bytes-field";
import { useConnection, type ValueProps } from "./context";
import { Pager, type Slice, usePages } from "../../ui/pager";
import { PAGE_ROWS } from "./paging";
import { SaveForm } from "./save-form";
import { useWrite } from "./writes";

const ROOT = "$";
/** In memory, which is several times the size of the text. */
const EDITABLE_MEMORY_MAX = 1024 * 1024;
/** JSON.OBJKEYS has no cursor, and returns all names at once. */
const LISTED_MEMBERS_MAX = 100_000;

/** `matches` is the reply of JSON.GET: an array of all that the path selects. */
type Selection = { matches: string; count: number } | { matches: null; count: number; memory: number; type: string };

interface Child {
  path: string;
  type: string;
  memory: number;
}

async function select(commands: Commands, key: Bytes, path: string): Promise<Selection> {
  if (!path.startsWith(ROOT)) throw new Error("A path begins with $, as in $.items[0].");
  const sizes = asList(await commands.run("JSON.DEBUG", "MEMORY", key, path)).map(asNumber);
  const memory = sizes.reduce((sum, size) => sum + size, 0);
  if (memory <= EDITABLE_MEMORY_MAX)
    return { matches: asText(await commands.run("JSON.GET", key, path)), count: sizes.length };
  const [type] = asList(await commands.run("JSON.TYPE", key, path));
  return { matches: null, count: sizes.length, memory, type: asText(type) };
}

async function readChildren(
  commands: Commands,
  key: Bytes,
  path: string,
  type: string,
  start: number,
): Promise<Slice<Child>> {
  const length = asNumber(asList(await commands.run(type === "array" ? "JSON.ARRLEN" : "JSON.OBJLEN", key, path))[0]);
  const end = Math.min(length, start + PAGE_ROWS);
  let steps = Array.from({ length: end - start }, (_, at) => String(start + at));
  if (type === "object") {
    if (length > LISTED_MEMBERS_MAX)
      throw new Error(`${count(length)} members are too many to list. Enter the path of one.`);
    const names = asList(asList(await commands.run("JSON.OBJKEYS", key, path))[0]);
    steps = names.slice(start, end).map((name) => JSON.stringify(asText(name)));
  }
  const paths = steps.map((step) => `${path}[${step}]`);
  const replies = await commands.pipeline(
    paths.flatMap((child) => [
      ["JSON.TYPE", key, child],
      ["JSON.DEBUG", "MEMORY", key, child],
    ]),
  );
  const first = (at: number) => asList(replies[at])[0];
  return {
    rows: paths.map((child, at) => ({ path: child, type: asText(first(2 * at)), memory: asNumber(first(2 * at + 1)) })),
    next: end < length ? String(end) : null,
  };
}

function Children({
  name,
  version,
  path,
  type,
  onOpen,
}: ValueProps & { path: string; type: string; onOpen: (path: string) => void }) {
  const { commands } = useConnection();
  const pages = usePages((from) => readChildren(commands, name, path, type, Number(from)), path, version);
  const open = (child: Child) => (
    <button type="button" class="link" onClick={() => onOpen(child.path)}>
      {visible(child.path.slice(0, 200))}
    </button>
  );
  return (
    <>
      <Loaded poll={pages.poll}>
        {({ rows }) => (
          <Table
            label="Parts"
            rows={rows}
            columns={[
              { title: "Path", kind: "code", cell: open },
              { title: "Type", cell: (child) => child.type },
              { title: "Memory", kind: "number", cell: (child) => bytes(child.memory) },
            ]}
          />
        )}
      </Loaded>
      <Pager pages={pages} />
    </>
  );
}

type Editable = Selection & { matches: string };

/** The server may spell numbers and escapes differently. Only for comparisons, because it rounds large numbers. */
const normalized = (json: string) => JSON.stringify(JSON.parse(json));

function Editor({ name: key, path, selection, onChange }: ValueProps & { path: string; selection: Editable }) {
  const { mayWrite } = useConnection();
  const write = useWrite();
  const isMany = selection.count > 1;
  const textOf = ({ matches }: Editable) => plain(indentJson(isMany ? matches : matches.slice(1, -1)));

  async function save({ text }: Text, base: Editable) {
    checkJson(text);
    const expected = normalized(`[${text}]`);
    await write(key, {
      commands: [["JSON.SET", key, path, text]],
      guard: { check: ["JSON.GET", key, path], expected: base.matches },
      shrinks: expected.length <= base.matches.length,
      ifNil: "Nothing was saved, because the parent of this path is not an object that exists. Create that first.",
    });
    return (read: Editable) => normalized(read.matches) === expected;
  }

  return (
    <SaveForm read={selection} textOf={textOf} onSave={save} onChange={onChange}>
      {({ text }, edit) => (
        <>
          {selection.count === 0 && <Notice tone="info">Nothing is at this path.</Notice>}
          <TextField
            label={isMany ? `${count(selection.count)} matches, read-only` : "Value"}
            code
            rows={16}
            readOnly={isMany || !mayWrite}
            value={text}
            onChange={(typed) => edit(plain(typed))}
          />
        </>
      )}
    </SaveForm>
  );
}

export function JsonValue(props: ValueProps) {
  const { commands } = useConnection();
  const [typed, setTyped] = useState(ROOT);
  const [path, setPath] = useState(ROOT);
  const poll = usePoll(() => select(commands, props.name, path), [path], undefined, props.version);

  function open(chosen: string) {
    askToDiscard(() => {
      setTyped(chosen);
      setPath(chosen);
    });
  }

  function show(selection: Selection) {
    if (selection.matches !== null) return <Editor {...props} path={path} selection={selection} />;
    const { type, memory } = selection;
    if (selection.count > 1 || (type !== "array" && type !== "object")) {
      return <Empty title={`${bytes(memory)} are too much to show here`} />;
    }
    return (
      <>
        <Notice tone="info">
          This {type} takes {bytes(memory)}. Open a part of it to view or edit that.
        </Notice>
        <Children {...props} path={path} type={type} onOpen={open} />
      </>
    );
  }

  return (
    <>
      <Form class="toolbar" onSubmit={() => open(typed.trim() || ROOT)}>
        <TextField label="Path" code value={typed} onChange={setTyped} />
        <button>Show</button>
        {path !== ROOT && (
          <button type="button" onClick={() => open(ROOT)}>
            Whole document
          </button>
        )}
      </Form>
      <Loaded poll={poll}>{show}</Loaded>
    </>
  );
}
