// The types of keys, by the names that TYPE gives them over HTTP.

export const JSON_TYPE = "json";

/** `length` is the command that counts a value in constant time, in units of `one` and `many`. */
export const TYPES: Record<
  string,
  { title: string; length?: { command: string; one: string; many?: string } } | undefined
> = {
  string: { title: "String", length: { command: "STRLEN", one: "byte" } },
  hash: { title: "Hash", length: { command: "HLEN", one: "field" } },
  list: { title: "List", length: { command: "LLEN", one: "element" } },
  set: { title: "Set", length: { command: "SCARD", one: "member" } },
  zset: { title: "Sorted set", length: { command: "ZCARD", one: "member" } },
  stream: { title: "Stream", length: { command: "XLEN", one: "entry", many: "entries" } },
  [JSON_TYPE]: { title: "JSON" },
  array: { title: "Array", length: { command: "ARCOUNT", one: "element" } },
};

export const typeTitle = (type: string) => TYPES[type]?.title ?? type;
export const TYPE_OPTIONS = Object.keys(TYPES).map((type) => [type, typeTitle(type)] as const);
