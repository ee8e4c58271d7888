import assert from "node:assert/strict";
import { test } from "node:test";
import { browse, createKey, listed, openKey, saveValue, search, type } from "./browse.mjs";
import { button, confirm, field, row, sees, submit } from "./browser.mjs";
import { eventually } from "./cluster.mjs";

// Each case creates a key with one element, adds a second, edits that, and deletes the first.
const COLLECTIONS = {
  hash: [{ Field: "f", Value: "one" }, { Field: "g", Value: "two" }, { Value: "new" }, ["HGETALL", "k"], ["g", "new"]],
  list: [{ Value: "one" }, { Value: "two" }, { Value: "new" }, ["LRANGE", "k", 0, -1], ["new"]],
  set: [{ Member: "one" }, { Member: "two" }, { Member: "new" }, ["SMEMBERS", "k"], ["new"]],
  zset: [
    { Member: "one" },
    { Member: "two", Score: "0.1" },
    { Score: "7.5" },
    ["ZRANGE", "k", 0, -1, "WITHSCORES"],
    ["two", "7.5"],
  ],
  array: [
    { Value: "one" },
    { Index: "9007199254740993", Value: "two" },
    { Value: "new" },
    ["ARMGET", "k", 0, "9007199254740993"],
    [null, "new"],
  ],
  stream: [
    { ID: "1-1", Field: "f", Value: "one" },
    { ID: "2-1", Field: "g", Value: "two" },
    null,
    ["XRANGE", "k", "-", "+"],
    [["2-1", ["g", "two"]]],
  ],
};

test("every type of collection is created and edited", async (t) => {
  const { page, run } = await browse(t, "collections");
  for (const [kind, [first, second, edit, read, expected]] of Object.entries(COLLECTIONS)) {
    await createKey(page, kind, { ...first, "Expires in seconds": "1000" });
    await row(page, "one").waitFor();
    await page.getByRole("button", { name: /^Add / }).press("Enter");
    await submit(page, "Save", second);
    await row(page, "two").waitFor();
    if (edit) {
      await button(row(page, "two"), "Edit").press("Enter");
      await submit(page, "Save", edit);
      await row(page, Object.values(edit)[0]).waitFor();
    }
    await button(row(page, "one"), "Delete").press("Enter");
    await submit(page, "Delete");
    await row(page, "one").waitFor({ state: "detached" });
    assert.deepEqual(await run(...read), expected, kind);
    assert.ok((await run("TTL", "k")) > 900, kind);
    await run("DEL", "k");
  }
});

test("a string is edited, expired, renamed and deleted, and another client's write is not overwritten", async (t) => {
  const { page, run } = await browse(t, "strings");
  await sees(page, "This database is empty");
  await createKey(page, "string", { Value: "one" });
  await button(page, "Expiry").click();
  await submit(page, "Save", { "Expires in seconds": "500" });
  await sees(page, "expires in 8 min");
  await saveValue(page, "two\nC:\\new");
  assert.equal(await run("GET", "k"), "two\nC:\\new");
  assert.ok((await run("TTL", "k")) > 400);

  await run("SET", "k", "theirs");
  await field(page, "Value").fill("mine");
  await button(page, "Save").click();
  await sees(page, "the value has changed");
  assert.equal(await run("GET", "k"), "theirs");

  await button(page, "Revert").click();
  await button(page, "Rename").click();
  await submit(page, "Rename", { "New name": "renamed" });
  assert.deepEqual(await run("KEYS", "*"), ["renamed"]);
  await button(page, "Delete key").click();
  await confirm(page, "Delete", "strings");
  assert.equal(await run("DBSIZE"), 0);
});

test("JSON keeps its large numbers, and a large document is edited by path", async (t) => {
  const { page, run } = await browse(t, "documents");
  await createKey(page, "json", { Value: '{"id":9007199254740993,"2":"b","1":"a"}' });
  await saveValue(page, (await field(page, "Value").inputValue()).replace('"a"', '["c"]'));
  assert.equal(await run("JSON.GET", "k"), '{"id":9007199254740993,"2":"b","1":["c"]}');

  await run("JSON.SET", "large", "$", JSON.stringify({ 'a"b': Array.from({ length: 30_000 }, (_, n) => ({ n })) }));
  await openKey(page, "large");
  await button(page, '$["a\\"b"]').click();
  await button(page, "Next").click();
  await button(page, '$["a\\"b"][51]').click();
  await saveValue(page, '{"n": -1}');
  assert.equal(await run("JSON.GET", "large", "$.*[50:53].n"), "[50,-1,52]");
});

test("markup in names is text, and binary names and values survive an edit", async (t) => {
  const { page, run, bytes } = await browse(t, "bytes");
  const markup = "<img src=x onerror=alert(1)>";
  const name = Buffer.from([0x62, 0xff, 0x00, 0x5c]);
  const value = Buffer.from(Array.from({ length: 256 }, (_, byte) => byte));
  await run("HSET", markup, "<script>alert(2)</script>", "a\r\nb");
  await run("SET", "left\u202eright", "1");
  await run("SET", name, value);
  await search(page, "*");
  await eventually(async () =>
    assert.deepEqual(await listed(page), [markup, "b\\xff\\x00\\\\", "left\\xe2\\x80\\xaeright"]),
  );

  await openKey(page, markup);
  await button(row(page, "<script>alert(2)</script>"), "Edit").click();
  await submit(page, "Save", { Value: `${await field(page, "Value").inputValue()}!` });
  assert.deepEqual(await run("HVALS", markup), ["a\r\nb!"]);
  assert.equal(await page.locator("main img, main script").count(), 0);

  await openKey(page, "b\\xff\\x00\\\\");
  await saveValue(page, `${await field(page, "Value").inputValue()}\\xfe`);
  assert.deepEqual(await bytes("GET", name), Buffer.concat([value, Buffer.from([0xfe])]));
});

test("many keys and large values are read a page at a time", async (t) => {
  const { page, run } = await browse(t, "large");
  const fill = `for i = 1, 5000 do
    redis.call('SET', 'key:' .. i, i) redis.call('HSET', 'hash', 'f' .. i, i) redis.call('RPUSH', 'list', 'e' .. i)
  end`;
  await run("EVAL", fill, 0);
  await run("SETRANGE", "string", 1_000_000, "end");
  const sizes = [];
  page.on("requestfinished", (request) => sizes.push(request.sizes()));
  // A search pauses after a second, so on a busy machine its first page would depend on the speed.
  await page.evaluate((now) => (performance.now = () => now), await page.evaluate(() => performance.now()));

  await search(page, "key:*");
  await eventually(async () => assert.ok((await listed(page)).length >= 40));
  const first = await listed(page);
  assert.ok(first.length < 250);
  await button(page, "Next").click();
  await eventually(async () => assert.ok(!first.includes((await listed(page))[0] ?? first[0])));
  await search(page, "*:499?");
  await eventually(async () => assert.equal((await listed(page)).length, 10));
  await field(page, "Name or pattern").fill("");
  await field(page, "Of type").selectOption("list");
  await eventually(async () => assert.deepEqual(await listed(page), ["list"]));
  await field(page, "Of type").selectOption("");

  await openKey(page, "list");
  await field(page, "From index").fill("4999");
  await page.keyboard.press("Enter");
  await row(page, "e5000").waitFor();
  await openKey(page, "hash");
  await sees(page, "5,000 fields");
  await field(page, "Match").fill("f1234");
  await page.keyboard.press("Enter");
  await eventually(async () => assert.equal(await field(page, "Elements").getByRole("row").count(), 2));
  assert.ok(Math.max(...(await Promise.all(sizes)).map((size) => size.responseBodySize)) < 10_000);

  await openKey(page, "string");
  await sees(page, /^Bytes 0 to/);
  // The size of a later poll could not be read once the page is closed.
  page.removeAllListeners("requestfinished");
  assert.ok(Math.max(...(await Promise.all(sizes)).map((size) => size.responseBodySize)) < 300_000);
});

test("the command line quotes as redis-cli does, and asks before it flushes", async (t) => {
  const { page, run, bytes } = await browse(t, "commands");
  const replies = field(page, "Replies");
  await type(page, String.raw`RPUSH "a b" "\xff\n" 'it\'s'`);
  await sees(replies, "(integer) 2");
  assert.deepEqual(await bytes("LINDEX", "a b", 0), Buffer.from([0xff, 0x0a]));
  await sees(field(page, "Keys"), "a b");
  await type(page, 'LRANGE "a b" 0 -1');
  await sees(replies, String.raw`1) "\xff\n" 2) "it's"`);
  await type(page, 'GET "a b"');
  await sees(replies, "(error) WRONGTYPE");
  await page.keyboard.press("ArrowUp");
  assert.equal(await field(page, "Command").inputValue(), 'GET "a b"');

  await type(page, "flushall");
  await page.getByRole("dialog").waitFor();
  assert.equal(await run("DBSIZE"), 1);
  await confirm(page, "Run", "commands");
  assert.equal(await run("DBSIZE"), 0);
});

test("JSON in a string is formatted, and saved without the indentation", async (t) => {
  const { page, run } = await browse(t, "formatted");
  await run("SET", "user", '{"id":9007199254740993,"name":"A, {b}"}', "EX", 7200);
  await openKey(page, "user");
  await sees(field(page, "Keys"), /^(2 h|1 h 59 min)$/);
  const text = await field(page, "Value").inputValue();
  assert.equal(text, '{\n  "id": 9007199254740993,\n  "name": "A, {b}"\n}');
  await field(page, "Value").fill("{");
  await button(page, "Save").click();
  await sees(page, "This is not a JSON object");
  await saveValue(page, text.replace("A,", "C ,"));
  assert.equal(await run("GET", "user"), '{"id":9007199254740993,"name":"C , {b}"}');
  assert.ok((await run("TTL", "user")) > 7000);
  await button(page, "Raw").click();
  await saveValue(page, "plain");
  assert.equal(await run("GET", "user"), "plain");
});

test("the tree groups keys by prefix, and a key has a URL", async (t) => {
  const { page, run } = await browse(t, "tree");
  const odd = "a b&c=d#?%+/é";
  await run("EVAL", "for i = 1, 60 do redis.call('SET', 'job[1]:' .. i, i) end", 0);
  await run("MSET", `user:1:${odd}`, "found", "user:1:name", "x", "user:2:name", "x", "top", "x");
  await button(page, "Tree").click();
  const tree = field(page, "Prefixes");
  await button(tree, "user: 3 keys").click();
  await tree.getByRole("link", { name: "2:name" }).waitFor();
  await button(tree, "1: 2 keys").click();
  await tree.getByRole("link", { name: odd }).click();
  assert.equal(await field(page, "Value").inputValue(), "found");
  await button(tree, "job[1]: 60 keys").click();
  await button(tree, "10 more: show as a list").click();
  await sees(field(page, "Keys"), /^job\[1\]:\d+$/);
  await page.reload();
  assert.equal(await field(page, "Value").inputValue(), "found");
});

test("deleting by pattern removes the keys of the preview, and no others", async (t) => {
  const { page, run } = await browse(t, "pattern");
  await run("EVAL", "for i = 1, 450 do redis.call('SET', 'old:' .. i, i) end", 0);
  await run("SET", Buffer.from("old:\xff", "latin1"), "binary");
  await run("SET", "kept", "x");
  await button(page, "Delete by pattern").click();
  await field(page, "Pattern").fill("old:*");
  await sees(field(page, "Preview"), /^451 keys match$/);
  assert.ok(await button(page, "Delete 451 keys").isDisabled());
  await run("SET", "old:later", "x");
  await confirm(page, "Delete 451 keys", "pattern");
  assert.deepEqual((await run("KEYS", "*")).sort(), ["kept", "old:later"]);
  await sees(page, "Deleted 451 of 451 keys that match old:*.");
});

test("a deletion by pattern that is stopped says how far it has come", async (t) => {
  const { page, run } = await browse(t, "stopped");
  await run("EVAL", "for i = 1, 450 do redis.call('SET', 'old:' .. i, i) end", 0);
  await page.route("**/pipeline", async (route) => {
    if (route.request().postData().includes("UNLINK")) {
      await page.keyboard.press("Escape");
      await page.getByRole("dialog").waitFor({ state: "detached" });
    }
    await route.continue();
  });
  await button(page, "Delete by pattern").click();
  await field(page, "Pattern").fill("old:*");
  await confirm(page, "Delete 450 keys", "stopped");
  await sees(page, "Stopped after deleting 200 of 450 keys");
  assert.equal(await run("DBSIZE"), 250);
});

test("keys in other numbered databases are not taken for none", async (t) => {
  const { page, run } = await browse(t, "numbered");
  await run("EVAL", "redis.call('SELECT', 1) redis.call('MSET', 'a', 1, 'b', 2, 'c', 3)", 0);
  // INFO has the last report of a node that is slow to answer.
  await eventually(async () => {
    await page.reload();
    await page.getByText("Number 1 has 3 keys").waitFor({ timeout: 5000 });
  });
  await sees(page, "The numbered database 0 is empty");
});

test("indexes are listed and queried, and their names and contents stay text", async (t) => {
  const { page, run } = await browse(t, "indexes");
  await run("FT.CREATE", "<b>items</b>", "SCHEMA", "price", "NUMERIC");
  await run("HSET", "cheap", "price", "1", "note", "<i>new</i>");
  await run("HSET", "dear", "price", "9");
  await run("HSET", "invalid", "price", "none");
  await button(page, "Indexes").press("Enter");
  await sees(row(page, "<b>items</b>"), "price NUMERIC");
  assert.match(await row(page, "<b>items</b>").innerText(), /<\/b>\s+2\s+1\s/);
  await field(page, "Query").fill("@price:[0 5]");
  await page.keyboard.press("Enter");
  await sees(page, "1 of 1 document");
  await sees(row(page, "cheap"), "note: <i>new</i>");
});
