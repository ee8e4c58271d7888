// The commands that read and change each type of collection. An element is a row with one value for each column.
import type { Command, Commands } from "../../api/commands";
import { asBytes, asList, asPairs, asText, type Reply } from "../../api/resp";
import { type Bytes, decode, encode } from "../../text/bytes";
import { toPattern } from "../../text/pattern";
import { readNumber } from "../../ui/fields";
import type { Slice } from "../../ui/pager";
import { scan } from "./paging";
import type { Write } from "./writes";

export type Row = [Bytes, ...Bytes[]];

export interface Part {
  title: string;
  /** A `name` has one line, a `value` can have many. */
  kind: "number" | "name" | "value";
  /** It identifies the element, and cannot be edited. */
  fixed?: boolean;
  /** It is not asked for when an element is added. */
  automatic?: boolean;
  initial?: string;
}

interface Query {
  commands: Commands;
  key: Bytes;
  filter: string;
  from: string | null;
  rows: number;
}

export interface Collection {
  noun: string;
  parts: Part[];
  /** The parts after the first repeat, as the fields of a stream entry do. */
  repeats?: boolean;
  filter: { label: string; placeholder: string };
  read: (query: Query) => Promise<Slice<Row>>;
  add: (key: Bytes, row: Row) => Write;
  update?: (key: Bytes, old: Row, row: Row) => Write;
  /** A plain command, if that deletes nothing else whatever has happened since the row was read. */
  remove: (key: Bytes, row: Row) => Write | Command;
}

const LAST_ARRAY_INDEX = "18446744073709551614";
const MATCH = { label: "Match", placeholder: "Pattern, such as a*" };
const FROM_INDEX = { label: "From index", placeholder: "0" };

const only = (...command: Command): Write => ({ commands: [command] });
const absent = (check: Command, expected: number | null, what: string) => ({
  check,
  expected,
  otherwise: `This ${what} exists already.`,
});

function scanKey(name: string, { commands, key, filter, from, rows }: Query, parse: (reply?: Reply) => Row[]) {
  return scan(commands, (cursor) => [name, key, cursor, "MATCH", toPattern(filter)], parse, from, rows);
}

/** From one row more than the page holds, whose position is where the next page begins. */
function cut(found: Row[], rows: number, position = (row: Row) => decode(row[0])): Slice<Row> {
  const following = found[rows];
  return { rows: found.slice(0, rows), next: following ? position(following) : null };
}

const hash: Collection = {
  noun: "field",
  parts: [
    { title: "Field", kind: "name", fixed: true },
    { title: "Value", kind: "value" },
  ],
  filter: MATCH,
  read: (query) => scanKey("HSCAN", query, asPairs),
  add: (key, row) => ({ ...only("HSET", key, ...row), guard: absent(["HEXISTS", key, row[0]], 0, "field") }),
  update: (key, [field, old], row) => ({
    ...only("HSETEX", key, "KEEPTTL", "FIELDS", 1, ...row),
    guard: { check: ["HGET", key, field], expected: old! },
  }),
  remove: (key, [field]) => ["HDEL", key, field],
};

const MARKER = `deleted:${crypto.getRandomValues(new Uint32Array(4)).join("-")}`;
/** The first and the last element with a value need no LSET, which a database far over its quota refuses. */
const WITHOUT_MARKER = `
local index = tonumber(commands[1][3])
for _, rank in ipairs({1, -1}) do
  if redis.pcall('LPOS', key, found, 'RANK', rank) == index then
    commands = {{'LREM', key, rank, found}}
    break
  end
end`;

const list: Collection = {
  noun: "element",
  parts: [
    { title: "Index", kind: "number", fixed: true, automatic: true },
    { title: "Value", kind: "value" },
  ],
  filter: FROM_INDEX,
  async read({ commands, key, filter, from, rows }) {
    const start = readNumber("The index", from ?? filter);
    const [values, length] = await commands.pipeline([
      ["LRANGE", key, start, start + rows - 1],
      ["LLEN", key],
    ]);
    return {
      rows: asList(values).map((value, at) => [encode(String(start + at)), asBytes(value)]),
      next: start + rows < Number(asText(length)) ? String(start + rows) : null,
    };
  },
  add: (key, [, value]) => only("RPUSH", key, value!),
  update: (key, [index, old], row) => ({
    ...only("LSET", key, ...row),
    guard: { check: ["LINDEX", key, index], expected: old! },
  }),
  // Lists delete by value only, so the element first gets a value that no other has.
  remove: (key, [index, old]) => ({
    commands: [
      ["LSET", key, index, MARKER],
      ["LREM", key, 1, MARKER],
    ],
    guard: { check: ["LINDEX", key, index], expected: old! },
    adapt: WITHOUT_MARKER,
  }),
};

const set: Collection = {
  noun: "member",
  parts: [{ title: "Member", kind: "value" }],
  filter: MATCH,
  read: (query) => scanKey("SSCAN", query, (reply) => asList(reply).map((member) => [asBytes(member)])),
  add: (key, [member]) => ({ ...only("SADD", key, member), guard: absent(["SISMEMBER", key, member], 0, "member") }),
  // Adding comes first: a set that is empty for a moment would lose its expiry.
  update: (key, [old], [member]) => ({
    commands: [
      ["SADD", key, member],
      ["SREM", key, old],
    ],
    guard: { check: ["SISMEMBER", key, old], expected: 1 },
  }),
  remove: (key, [member]) => ["SREM", key, member],
};

const zset: Collection = {
  noun: "member",
  parts: [
    { title: "Member", kind: "name", fixed: true },
    { title: "Score", kind: "number", initial: "0" },
  ],
  filter: MATCH,
  async read(query) {
    const { commands, key, filter, from, rows } = query;
    if (filter) return scanKey("ZSCAN", query, asPairs);
    const start = Number(from);
    const found = asPairs(await commands.run("ZRANGE", key, start, start + rows, "WITHSCORES"));
    return cut(found, rows, () => String(start + rows));
  },
  add: (key, [member, score]) => ({
    ...only("ZADD", key, score!, member),
    guard: absent(["ZSCORE", key, member], null, "member"),
  }),
  update: (key, [member, old], [, score]) => ({
    ...only("ZADD", key, score!, member),
    guard: { check: ["ZSCORE", key, member], expected: old! },
  }),
  remove: (key, [member]) => ["ZREM", key, member],
};

const stream: Collection = {
  noun: "entry",
  parts: [
    { title: "ID", kind: "number", initial: "*" },
    { title: "Field", kind: "name" },
    { title: "Value", kind: "value" },
  ],
  repeats: true,
  filter: { label: "Back from ID", placeholder: "The newest" },
  async read({ commands, key, filter, from, rows }) {
    const entries = asList(await commands.run("XREVRANGE", key, from ?? (filter || "+"), "-", "COUNT", rows + 1));
    return cut(
      entries.map(asList).map(([id, fields]) => [asBytes(id), ...asList(fields).map(asBytes)]),
      rows,
    );
  },
  add: (key, row) => only("XADD", key, ...row),
  remove: (key, [id]) => ["XDEL", key, id],
};

const array: Collection = {
  noun: "element",
  parts: [
    { title: "Index", kind: "number", fixed: true, initial: "0" },
    { title: "Value", kind: "value" },
  ],
  filter: FROM_INDEX,
  async read({ commands, key, filter, from, rows }) {
    const found = await commands.run("ARSCAN", key, from ?? (filter || 0), LAST_ARRAY_INDEX, "LIMIT", rows + 1);
    return cut(asList(found).flatMap(asPairs), rows);
  },
  add: (key, row) => ({ ...only("ARSET", key, ...row), guard: absent(["ARGET", key, row[0]], null, "index") }),
  update: (key, [index, old], row) => ({
    ...only("ARSET", key, ...row),
    guard: { check: ["ARGET", key, index], expected: old! },
  }),
  remove: (key, [index, old]) => ({
    ...only("ARDEL", key, index),
    guard: { check: ["ARGET", key, index], expected: old! },
  }),
};

export const COLLECTIONS: Record<string, Collection | undefined> = { hash, list, set, zset, stream, array };
