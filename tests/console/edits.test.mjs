// Edits that meet another client, an expiry, a lost reply or a limit.
import assert from "node:assert/strict";
import { test } from "node:test";
import { browse, createKey, openKey, saveValue, search, type } from "./browse.mjs";
import { button, field, follow, row, sees, submit } from "./browser.mjs";
import { api, eventually } from "./cluster.mjs";

const dialogOf = (page) => page.getByRole("dialog");
const add = (page) => page.getByRole("button", { name: /^Add / }).click();
const isWrite = (route) => /"(EVAL|RENAMENX)"/.test(route.request().postData());

/** Submits the open dialog, which must show this error, and cancels it. */
async function isRefused(page, action, values, error) {
  for (const [label, value] of Object.entries(values)) await field(dialogOf(page), label).fill(value);
  await button(dialogOf(page), action).click();
  await sees(dialogOf(page).getByRole("alert"), error);
  await button(page, "Cancel").click();
}

/** Lets `instead` answer the next write. */
async function interceptWrite(page, instead) {
  let isArmed = true;
  await page.route("**/pipeline", (route) => {
    if (!isArmed || !isWrite(route)) return route.fallback();
    isArmed = false;
    return instead(route);
  });
}

/** Clicks the button. The server gets the write, but the page no reply. */
async function loseReply(page, action) {
  await interceptWrite(page, (route) => route.fetch().then(() => route.abort()));
  await action.click();
  await sees(page, "The change may have been made");
}

test("JSON is saved only where its parent exists", async (t) => {
  const { page, run } = await browse(t, "parents");
  await run("JSON.SET", "j", "$", '{"a":1}');
  await openKey(page, "j");
  await field(page, "Path").fill("$.settings.theme");
  await page.keyboard.press("Enter");
  await sees(page, "Nothing is at this path");
  await field(page, "Value").fill('"dark"');
  await button(page, "Save").click();
  await sees(page, "the parent of this path");
  await sees(page, "Not saved yet");

  await run("JSON.SET", "j", "$.settings", "{}");
  await saveValue(page, ' "dark" ');
  assert.equal(await run("JSON.GET", "j"), '{"a":1,"settings":{"theme":"dark"}}');
});

test("a value that another client overwrites at once is not called saved", async (t) => {
  const { page, run } = await browse(t, "overwritten");
  await run("SET", "k", "old");
  await openKey(page, "k");
  await interceptWrite(page, async (route) => {
    const response = await route.fetch();
    await run("SET", "k", "theirs");
    await route.fulfill({ response });
  });
  await field(page, "Value").fill("mine");
  await button(page, "Save").click();
  await sees(page, "Written, but the value has changed since");
  assert.equal(await field(page, "Value").inputValue(), "theirs");
});

test("saving an expiry neither drops nor extends another client's", async (t) => {
  const { page, run } = await browse(t, "expiries");
  const expiry = field(page, "Expires in seconds");
  await run("SET", "e", "v");
  await openKey(page, "e");
  await sees(page, "no expiry");
  await run("EXPIRE", "e", 600);
  const time = await run("PEXPIRETIME", "e");
  await button(page, "Expiry").click();
  assert.ok(Number(await expiry.inputValue()) > 500);
  await submit(page, "Save");
  assert.equal(await run("PEXPIRETIME", "e"), time);

  await button(page, "Expiry").click();
  await expiry.fill("");
  await run("PEXPIREAT", "e", time + 1);
  await isRefused(page, "Save", {}, "the expiry has changed");
  assert.equal(await run("PEXPIRETIME", "e"), time + 1);

  await button(page, "Expiry").click();
  await submit(page, "Save", { "Expires in seconds": "" });
  assert.equal(await run("TTL", "e"), -1);
});

const ADDITIONS = {
  set: [["SADD", "set", "a"], { Member: "b" }],
  hash: [["HSET", "hash", "f", "a"], { Field: "g" }],
  list: [["RPUSH", "list", "a"], { Value: "b" }],
  zset: [["ZADD", "zset", 1, "a"], { Member: "b" }],
  stream: [["XADD", "stream", "*", "f", "a"], { Field: "g" }],
  array: [["ARSET", "array", 0, "a"], { Index: "1" }],
};

test("no edit brings back a key or a field that has gone", async (t) => {
  const { page, run } = await browse(t, "gone");
  for (const [key, [command, values]] of Object.entries(ADDITIONS)) {
    await run(...command);
    await openKey(page, key);
    await add(page);
    await run("PEXPIREAT", key, 1);
    await isRefused(page, "Save", values, "This key no longer exists");
    await sees(page, "This key does not exist");
  }
  assert.equal(await run("DBSIZE"), 0);

  // A script gets false for a nil reply.
  await run("HSET", "flags", "beta", "false", "other", "1");
  await openKey(page, "flags");
  await button(row(page, "beta"), "Edit").click();
  await run("HDEL", "flags", "beta");
  await isRefused(page, "Save", { Value: "true" }, "the value has changed");
  assert.deepEqual(await run("HKEYS", "flags"), ["other"]);
});

test("the header counts down to the expiry", async (t) => {
  const { page, run } = await browse(t, "countdown");
  await run("SET", "k", "v", "EX", 600);
  await openKey(page, "k");
  await sees(page, /expires in (10|9) min/);
  await page.evaluate((later) => (Date.now = () => later), Date.now() + 700_000);
  await sees(page, "its expiry has passed");
});

test("a backslash in a name is a backslash, unless escapes are chosen", async (t) => {
  const { page, run } = await browse(t, "backslashes");
  await createKey(page, "hash", { Name: "C:\\new", Field: "CORP\\tom" });
  assert.deepEqual(await run("HKEYS", "C:\\new"), ["CORP\\tom"]);
  await button(page, "Rename").click();
  await dialogOf(page).getByRole("checkbox").check();
  await submit(page, "Rename", { "New name": "a\\tb" });
  assert.deepEqual(await run("KEYS", "*"), ["a\tb"]);
});

test("a change whose reply is lost is made once", async (t) => {
  const { page, run } = await browse(t, "lost");
  const elements = () => run("LRANGE", "list", 0, -1);
  await run("RPUSH", "list", "a");
  await openKey(page, "list");
  await add(page);
  await field(page, "Value").fill("a");
  await loseReply(page, button(page, "Save"));
  await submit(page, "Save");
  assert.deepEqual(await elements(), ["a", "a"]);

  await add(page);
  await submit(page, "Save", { Value: "a" });
  assert.deepEqual(await elements(), ["a", "a", "a"]);

  await button(row(page, /^\s*1/), "Delete").click();
  await loseReply(page, button(dialogOf(page), "Delete"));
  await submit(page, "Delete");
  assert.deepEqual(await elements(), ["a", "a"]);

  await button(page, "Rename").click();
  await field(page, "New name").fill("renamed");
  await loseReply(page, button(dialogOf(page), "Rename"));
  await submit(page, "Rename");

  await run("SET", "k", "old");
  await openKey(page, "k");
  await field(page, "Value").fill("new");
  await loseReply(page, button(page, "Save"));
  await button(page, "Save").click();
  await sees(page, /^Saved$/);
});

test("a full database can be made smaller, and refuses growth in its own words", async (t) => {
  const { page, run } = await browse(t, "full");
  const limit = (bytes) => api("PATCH", "databases/full", { limits: { total_memory_bytes: bytes } });
  const remove = (index) => button(row(page, new RegExp(`^\\s*${index}`)), "Delete").click();
  await run("RPUSH", "list", "a", "b", "a", "a");
  await run("SET", "k", "long");
  await run("SET", "large", "x".repeat(300_000));
  await limit(200_000);
  await eventually(() => assert.rejects(run("SET", "k", "long"), /OOM/));

  await openKey(page, "k");
  await field(page, "Value").fill("longer");
  await button(page, "Save").click();
  await sees(page, /^OOM command not allowed/);
  await saveValue(page, "s");
  await openKey(page, "list");
  await remove(2);
  await submit(page, "Delete");
  assert.deepEqual(await run("LRANGE", "list", 0, -1), ["a", "b", "a"]);

  await limit(50_000);
  const grow = "#!lua flags=allow-oom\nreturn redis.call('SET', 'k', 's')";
  await eventually(() => assert.rejects(run("EVAL", grow, 0), /OOM/));
  await remove(2);
  await submit(page, "Delete");
  assert.deepEqual(await run("LRANGE", "list", 0, -1), ["a", "b"]);
  await api("DELETE", "databases/full");
});

test("errors have the words of the server or its proxy, without those of the console's script", async (t) => {
  const { page, run } = await browse(t, "errors");
  for (const [kind, values, error] of [
    ["zset", { Score: "high" }, /^value is not a valid float$/],
    ["stream", { ID: "first" }, /^Invalid stream ID specified as stream command argument$/],
    ["json", { Value: "{" }, /^(?!.*script).+$/],
  ]) {
    await button(page, "Create key").click();
    await field(page, "Type").selectOption(kind);
    await isRefused(page, "Create", { Name: "k", ...values }, error);
  }
  assert.equal(await run("DBSIZE"), 0);

  const body = "<html><head><title>502 Bad Gateway</title></head></html>";
  await interceptWrite(page, (route) => route.fulfill({ status: 502, contentType: "text/html", body }));
  await button(page, "Create key").click();
  await isRefused(page, "Create", { Name: "k" }, /Bad Gateway\. The change may have been made/);
});

test("a draft is discarded only after a question", async (t) => {
  const { page, run } = await browse(t, "drafts");
  const value = field(page, "Value");
  await run("MSET", "k", '{"a":1}', "other", "x");
  await openKey(page, "k");
  await search(page, "*");
  await value.fill("[2]");
  await type(page, "SET k []");
  await sees(field(page, "Replies"), "OK");
  const other = field(page, "Keys").getByRole("link", { name: "other" });
  const url = page.url();
  for (const control of [button(page, "Refresh"), button(page, "Raw"), other, button(page, "Sign out")]) {
    await control.click();
    await button(dialogOf(page), "Cancel").click();
    assert.deepEqual([await value.inputValue(), page.url()], ["[2]", url]);
  }
  await button(page, "Refresh").click();
  await submit(page, "Discard");
  await eventually(async () => assert.equal(await value.inputValue(), "[]"));

  await value.fill("[3]");
  await follow(page, "Usage");
  await submit(page, "Discard");
  await page.getByRole("heading", { name: "Usage" }).first().waitFor();
});
