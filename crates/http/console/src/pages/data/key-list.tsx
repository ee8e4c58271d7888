// Finds keys by pattern and type. A name without a wildcard is looked up, which needs no scan.
import { useState } from "preact/hooks";
import type { Commands } from "../../api/commands";
import { asBytes, asList, asText, type Reply, ReplyError } from "../../api/resp";
import { type Bytes, equal, preview } from "../../text/bytes";
import { plural } from "../../text/format";
import { hasWildcard, toName, toPattern } from "../../text/pattern";
import { Form, SelectField, TextField } from "../../ui/fields";
import { usePoll } from "../../ui/hooks";
import { Empty, Loaded } from "../../ui/states";
import { useConnection } from "./context";
import { Pager, usePages } from "./pager";
import { fitting, scan, type Slice } from "./paging";
import { TYPE_OPTIONS, typeTitle } from "./types";

interface Search {
  text: string;
  type: string;
}

interface Key {
  name: Bytes;
  type: string;
}

const collator = new Intl.Collator("en", { numeric: true });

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

async function withTypes(commands: Commands, found: Slice<Bytes>, wanted: string): Promise<Slice<Key>> {
  const types = await commands.pipeline(found.rows.map((name) => ["TYPE", name]));
  // SCAN also lists keys that the user may not read. Opening one shows the error.
  const typeOf = (reply?: Reply) => (reply instanceof ReplyError ? "?" : asText(reply));
  const rows = found.rows
    .map((name, at) => ({ name, type: typeOf(types[at]) }))
    .filter(({ type }) => (wanted ? type === wanted : type !== "none"))
    .sort((a, b) => collator.compare(preview(a.name), preview(b.name)));
  return { ...found, rows };
}

/** The list is one stop for Tab, and the arrow keys move inside it. */
function moveFocus(event: KeyboardEvent) {
  const item = (event.target as Element).closest("li");
  const other = { ArrowDown: item?.nextElementSibling, ArrowUp: item?.previousElementSibling }[event.key];
  if (!other) return;
  event.preventDefault();
  other.querySelector("button")?.focus();
}

interface Props {
  selected: Bytes | null;
  version: number;
  onSelect: (name: Bytes) => void;
}

function Keys({ keys, selected, onSelect }: Omit<Props, "version"> & { keys: Key[] }) {
  const current = keys.findIndex(({ name }) => selected && equal(name, selected));
  return (
    <ul class="keys" aria-label="Keys" onKeyDown={moveFocus}>
      {keys.map(({ name, type }, at) => (
        <li>
          <button
            type="button"
            aria-current={at === current}
            tabIndex={at === Math.max(0, current) ? 0 : -1}
            onClick={() => onSelect(name)}
          >
            <span class="code">{preview(name) || "(empty name)"}</span> <small class="muted">{typeTitle(type)}</small>
          </button>
        </li>
      ))}
    </ul>
  );
}

export function KeyList({ version, ...list }: Props) {
  const { commands, mayScan } = useConnection();
  const [text, setText] = useState("");
  const [search, setSearch] = useState<Search>({ text, type: "" });
  const size = usePoll(() => commands.run("DBSIZE"), [], undefined, version).data;
  const pages = usePages(
    async (from) => withTypes(commands, await findNames(commands, mayScan, search, from), search.type),
    search,
    version,
  );

  function widen() {
    const pattern = `*${search.text}*`;
    setText(pattern);
    setSearch({ ...search, text: pattern });
  }

  function nothing(isPaused: boolean) {
    if (isPaused) return <Empty title="No key found so far" />;
    if (!mayScan)
      return (
        <Empty title={search.text ? "No such key" : "Enter the name of a key"}>This token cannot list keys.</Empty>
      );
    if (!search.text || hasWildcard(search.text))
      return <Empty title={size === 0n ? "This database is empty" : "No key found"} />;
    return (
      <Empty title="No such key">
        <button type="button" class="link" onClick={widen}>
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
        <small class="muted">{typeof size === "bigint" && `${plural(Number(size), "key")} in all`}</small>
        <button>Search</button>
      </Form>
      <Loaded poll={pages.poll}>
        {({ rows, next }) => (rows.length > 0 ? <Keys keys={rows} {...list} /> : nothing(next !== null))}
      </Loaded>
      <Pager pages={pages} />
    </section>
  );
}
