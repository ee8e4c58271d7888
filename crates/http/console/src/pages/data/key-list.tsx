// Finds keys by pattern and type. A name without a wildcard is looked up, which needs no scan.
import { useMemo, useState } from "preact/hooks";
import type { Commands } from "../../api/commands";
import { asBytes, asList } from "../../api/resp";
import { type Bytes, equal } from "../../text/bytes";
import { plural } from "../../text/format";
import { hasWildcard, toName, toPattern } from "../../text/pattern";
import { Form, Segments, SelectField, TextField } from "../../ui/fields";
import { usePoll } from "../../ui/hooks";
import { Pager, type Slice, usePages } from "../../ui/pager";
import { Empty, Loaded } from "../../ui/states";
import { useConnection } from "./context";
import { describeKeys, type Key, KeyItem } from "./key-item";
import { KeyTree } from "./key-tree";
import type { Search } from "./matches";
import { OtherDatabases, readOtherDatabases } from "./other-databases";
import { fitting, scan } from "./paging";
import { TYPE_OPTIONS } from "./types";

async function findNames(
  commands: Commands,
  mayScan: boolean,
  { text, type }: Search,
  from: string | null,
): Promise<Slice<Bytes>> {
  const name = mayScan && hasWildcard(text) ? null : toName(text);
  if (name || !mayScan) return { rows: name ? [name] : [], next: null };
  const command = (cursor: string) => ["SCAN", cursor, "MATCH", toPattern(text), ...(type ? ["TYPE", type] : [])];
  return fitting((rows) => scan(commands, command, (reply) => asList(reply).map(asBytes), from, rows));
}

/** The list is one stop for Tab, and the arrow keys move inside it. */
function moveFocus(event: KeyboardEvent) {
  const item = (event.target as Element).closest("li");
  const other = { ArrowDown: item?.nextElementSibling, ArrowUp: item?.previousElementSibling }[event.key];
  if (!other) return;
  event.preventDefault();
  other.querySelector("a")?.focus();
}

function Keys({ keys, selected }: { keys: Key[]; selected: Bytes | null }) {
  const current = keys.findIndex(({ name }) => selected && equal(name, selected));
  return (
    <ul class="keys" aria-label="Keys" onKeyDown={moveFocus}>
      {keys.map((key, at) => (
        <KeyItem item={key} selected={selected} tabIndex={at === Math.max(0, current) ? 0 : -1} />
      ))}
    </ul>
  );
}

const VIEWS = [
  ["list", "List"],
  ["tree", "Tree"],
] as const;

export function KeyList({ version, selected }: { version: number; selected: Bytes | null }) {
  const { commands, mayScan, mayInspect } = useConnection();
  const [text, setText] = useState("");
  const [search, setSearch] = useState<Search>({ text, type: "" });
  const size = usePoll(() => commands.run("DBSIZE"), [], undefined, version).data;
  const others = usePoll(
    async () => (mayInspect ? readOtherDatabases(commands) : undefined),
    [],
    undefined,
    version,
  ).data;
  const [view, setView] = useState<"list" | "tree">("list");
  async function read(from: string | null): Promise<Slice<Key>> {
    if (view === "tree") return { rows: [], next: null };
    const found = await findNames(commands, mayScan, search, from);
    const keys = await describeKeys(commands, found.rows);
    return { ...found, rows: keys.filter(({ type }) => !search.type || type === search.type) };
  }
  const pages = usePages(
    read,
    useMemo(() => ({}), [search, view]),
    version,
  );

  function list(pattern: string) {
    setText(pattern);
    setSearch({ ...search, text: pattern });
    setView("list");
  }

  function nothing(isPaused: boolean) {
    if (isPaused) return <Empty title="No key found so far" />;
    if (!mayScan)
      return (
        <Empty title={search.text ? "No such key" : "Enter the name of a key"}>This token cannot list keys.</Empty>
      );
    if (!search.text || hasWildcard(search.text)) {
      const empty = others?.length === 0 ? "This database is empty" : "The numbered database 0 is empty";
      return <Empty title={size === 0n ? empty : "No key found"} />;
    }
    return (
      <Empty title="No such key">
        <button type="button" class="link" onClick={() => list(`*${search.text}*`)}>
          Search for names that contain it
        </button>
      </Empty>
    );
  }

  return (
    <section class="card key-list" aria-label="Search">
      <Form class="search" onSubmit={() => setSearch({ ...search, text })}>
        <TextField
          label={mayScan ? "Name or pattern" : "Key name"}
          placeholder={mayScan ? "user:*" : ""}
          code
          value={text}
          onChange={setText}
        />
        {mayScan && (
          <SelectField
            label="Of type"
            value={search.type}
            options={[["", "Any"], ...TYPE_OPTIONS]}
            onChange={(type) => setSearch({ text, type })}
          />
        )}
        <div class="actions">
          {mayScan && <Segments label="View" value={view} options={VIEWS} onChange={setView} />}
          <small class="muted">
            {typeof size === "bigint" && `${plural(Number(size), "key")} ${others?.length ? "in number 0" : "in all"}`}
          </small>
        </div>
        <button>Search</button>
      </Form>
      <OtherDatabases others={others ?? []} />
      {view === "tree" ? (
        <KeyTree search={search} version={version} selected={selected} onList={list} />
      ) : (
        <Loaded poll={pages.poll}>
          {({ rows, next }) => (rows.length > 0 ? <Keys keys={rows} selected={selected} /> : nothing(next !== null))}
        </Loaded>
      )}
      <Pager pages={pages} />
    </section>
  );
}
