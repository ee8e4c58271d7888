// The parsers and formatters of this folder.
import assert from "node:assert/strict";
import { test } from "node:test";
import { decode, encode, escape, preview, toPlainText, unescape } from "./bytes";
import * as format from "./format";
import { compactJson, indentJson } from "./json";
import { hasWildcard, prefixPattern, toName, toPattern } from "./pattern";
import { isNumber, link, parseRoute } from "./route";
import { splitWords } from "./words";

void test("sizes are read as on the command line, and written so that they read back", () => {
  const sizes = { "0": 0, "7 B": 7, "512MB": 512 * 2 ** 20, "512m": 512e6, " 1.5 GiB ": 1.5 * 2 ** 30 };
  for (const [text, size] of Object.entries(sizes)) assert.equal(format.parseBytes(text), size, text);
  for (const text of ["", "MB", "-1", "1e3", "1,5 MB", "1 XB", "1 MB 2"])
    assert.equal(format.parseBytes(text), null, text);
  for (const size of [0, 1, 1000, 1024, 2 ** 20 + 1, 3 * 2 ** 40])
    assert.equal(format.parseBytes(format.exactBytes(size)), size);
  assert.deepEqual([1023, 1024, 100_000].map(format.bytes), ["1,023 B", "1 KB", "97.7 KB"]);
});

void test("durations need a clear unit, and times are in UTC", () => {
  for (const seconds of [0, 1, 90, 120, 7200, 90_000, 604_800])
    assert.equal(format.parseSeconds(format.exactSeconds(seconds)), seconds);
  for (const text of ["", "3", "3m", "1.5 h", "-1 s", "1 h 5 min"]) assert.equal(format.parseSeconds(text), null, text);
  assert.deepEqual([0, 59_600, 3_605_000, 90_061_000].map(format.duration), ["0 ms", "1 min", "1 h", "1 d 1 h"]);
  assert.equal(format.dateTime("2026-12-25T10:00:00.999+01:00"), "2026-12-25 09:00:00 UTC");
  assert.equal(format.dateTime("soon"), format.DASH);
});

void test("an unknown figure is a dash, and a small one is not 0", () => {
  const { bytes, compact, count, dateTime, decimal, duration, milliseconds, percent } = format;
  for (const show of [bytes, compact, count, dateTime, decimal, duration, milliseconds, percent]) {
    assert.deepEqual([show(null), show(undefined)], [format.DASH, format.DASH], show.name);
  }
  assert.deepEqual([format.sum([1, 2]), format.sum([1, null, 2])], [3, null]);
  assert.equal(decimal(0.0001), "<0.001");
});

void test("escaped text converts back to the same bytes", () => {
  // The bytes at which UTF-8 changes its rules, and those of escapes.
  const edges = [0, 10, 0x5c, 0x78, 0x7f, 0x80, 0x8f, 0x90, 0x9f, 0xa0, 0xbf, 0xc1, 0xc2, 0xe0, 0xed, 0xf0, 0xf4, 0xff];
  const triples = edges.flatMap((a) => edges.flatMap((b) => edges.map((c) => [a, b, c])));
  for (const bytes of triples.flatMap((triple) => [Uint8Array.from(triple), Uint8Array.of(...triple, 0x80)])) {
    assert.deepEqual(unescape(escape(bytes)), bytes);
  }
  assert.equal(escape(encode("\uFEFFé \\n\n\u202E")), String.raw`\xef\xbb\xbfé \\n\n\xe2\x80\xae`);
  for (const text of ["\\", "\\q", "\\x1"]) assert.throws(() => unescape(text), /is not an escape/);
  assert.equal(preview(encode("aéé"), 4), "aé…");
  assert.deepEqual(["a\n\tb", "a\r\nb"].map(encode).map(toPlainText), ["a\n\tb", null]);
});

void test("an escaped byte in a pattern is never a wildcard", () => {
  assert.equal(decode(toPattern("")), "*");
  assert.equal(decode(toPattern(String.raw`a\x2a\\*`)), String.raw`a\*\\*`);
  assert.equal(decode(toPattern(prefixPattern("a[?*:"))), String.raw`a\[\?\*:*`);
  assert.deepEqual(["a*", "a\\*", "a\\\\*", "a\\x2a"].map(hasWildcard), [true, false, true, false]);
  assert.deepEqual(["", "a\\", "\\x00"].map(toName), [null, null, Uint8Array.of(0)]);
});

void test("a command line is split as redis-cli does", () => {
  const words = splitWords(String.raw` SET  "a \"b\x41\n" 'it\'s \n' "" x\n `).map(decode);
  assert.deepEqual(words, ["SET", 'a "bA\n', "it's \\n", "", "x\\n"]);
  for (const line of ['GET "a', "GET 'a", 'GET "a"b']) assert.throws(() => splitWords(line), /quote/);
});

void test("JSON keeps its numbers, its order and its strings through indentation", () => {
  const json = String.raw`{"2":12345678901234567890,"1":[1.0,{},[]],"s":"a, {\"b\": [ ]}\\"}`;
  assert.equal(compactJson(indentJson(json)), json);
  assert.equal(indentJson('{"a":[1,"\u202E"]}'), '{\n  "a": [\n    1,\n    "\\u202e"\n  ]\n}');
  for (const text of ["", "1", '"a"', "{a:1}", "[1,]", "[1 2]"]) assert.equal(compactJson(text), null, text);
  assert.ok(indentJson("[".repeat(2000) + "]".repeat(2000)).length < 200_000);
});

void test("a route carries any query, but only a name as its subject", () => {
  const key = "a b+&=?#/%\\x00";
  const { page, subject, query } = parseRoute(link("data", "shop-1", { key }));
  assert.deepEqual([page, subject, query.get("key")], ["data", "shop-1", key]);
  assert.deepEqual(
    [link("shards", 0), link("events", null), link("events", "")],
    ["#/shards/0", "#/events", "#/events"],
  );
  for (const hash of ["", "#token=a", "#/data/..", "#/data/a/b", "#/data/a%2Fb"])
    assert.equal(parseRoute(hash).page, "", hash);
  assert.deepEqual(["0", "12", null, "0x1", "1.5"].map(isNumber), [true, true, false, false, false]);
});
