import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { promisify } from "node:util";
import { button, confirm, field, open, row, sees, submit, tile } from "./browser.mjs";
import { api, client, createDatabase, devToken, eventually, python, send } from "./cluster.mjs";

test("a database is created, altered and dropped", async (t) => {
  const project = "<b>web</b>";
  const page = await open(t, devToken, "databases");
  await button(page, "Create database").click();
  await row(field(page, "Latency"), "eu-west").waitFor();
  const explained = page.waitForRequest((request) => request.postData()?.includes('"home":"eu-west"'));
  await field(page, "Home region").selectOption("eu-west");
  await explained;
  await field(page, "Home region").selectOption("");
  await sees(row(field(page, "Failures"), "us-west"), "Survives");

  await field(page, "Name").fill("Not a name");
  await button(page, "Create").click();
  await page.getByRole("dialog").locator("footer").getByRole("alert").waitFor();
  await submit(page, "Create", { Name: "shop", Project: project });
  const [, token] = /^KV_REST_API_TOKEN="(.+)"$/m.exec(await field(page, "Code").inputValue());
  assert.equal(await client(token).run("SET", "a", "1"), "OK");
  await button(page, "Done").click();

  await button(page, "Alter").click();
  await api("PATCH", "databases/shop", { connections: 77 });
  await field(page, "Eviction").selectOption("allkeys-lru");
  const dialog = page.getByRole("dialog");
  await field(dialog, "Memory").fill("much");
  await button(page, "Save").click();
  await sees(dialog, "Memory must be a size");
  await field(dialog, "Memory").fill("512000000");
  await button(page, "Save").click();
  await sees(dialog, "Memory must be a size with a unit");
  await submit(page, "Save", { Memory: "64 MB", "Monthly budget": "12.5" });
  const { limits } = await api("GET", "databases/shop");
  assert.deepEqual(
    [limits.total_memory_bytes, limits.eviction, limits.budget, limits.connections],
    [64 << 20, "allkeys-lru", 12.5, 77],
  );

  await page.getByRole("link", { name: "Databases" }).click();
  await page.getByRole("rowgroup").filter({ hasText: project }).getByRole("link", { name: "shop" }).click();
  await button(page, "Drop").click();
  await field(page, "Name of the database").fill("sho");
  assert.ok(await button(dialog, "Drop").isDisabled());
  await confirm(page, "Drop", "shop");
  await button(page, "Create database").waitFor();
  assert.equal((await send(devToken, "GET", "/v1/databases/shop")).status, 404);
});

test("tokens are created and revoked, and the .env block is copied", async (t) => {
  await createDatabase("blog");
  const page = await open(t, devToken, "databases/blog");
  await button(page, "Create token").click();
  await field(page, "Read-only").check();
  await submit(page, "Create", { Label: "reports" });
  const reader = client(await field(page, "Credentials").inputValue());
  await assert.rejects(reader.run("SET", "a", "1"), /NOPERM/);
  await page.keyboard.press("Escape");

  await button(page, "Create .env").click();
  await button(page.getByRole("dialog"), "Copy").click();
  await sees(page, "Copied");
  const [, token] = /^KV_REST_API_TOKEN="(.+)"$/m.exec(await page.evaluate(() => navigator.clipboard.readText()));
  await client(token).run("SET", "a", "1");
  assert.equal(await reader.run("GET", "a"), "1");
  await button(page, "Done").click();

  await button(row(page, "reports"), "Revoke").click();
  await confirm(page, "Revoke", "blog");
  await row(page, "reports").waitFor({ state: "detached" });
  await assert.rejects(reader.run("GET", "a"));
});

test("a new database comes with code that runs as it is", async (t) => {
  const page = await open(t, devToken, "databases");
  await button(page, "Create database").click();
  await submit(page, "Create", { Name: "first" });
  const node = ["node", "--input-type=module", "--eval"];
  const programs = { "@vercel/kv": node, Upstash: node, ioredis: node, "redis-cli": ["sh", "-c"] };
  const [, token] = /^KV_REST_API_TOKEN="(.+)"$/m.exec(await field(page, "Code").inputValue());
  for (const [title, [program, ...words]] of Object.entries({ ...programs, "redis-py": [python, "-c"] })) {
    await button(page, title).click();
    const { stdout } = await promisify(execFile)(program, [...words, await field(page, "Code").inputValue()]);
    assert.match(stdout, /hello\n$/, title);
    assert.equal(await client(token).run("DEL", "greeting"), 1, title);
  }
  assert.equal((await api("GET", "databases/first/tokens")).length, 2);

  await button(page, "ioredis").click();
  const [url] = /redis:\/\/[^"]+/.exec(await field(page, "Code").inputValue());
  await button(page, "Done").click();
  await sees(page.getByRole("region", { name: "Connect" }), url);
});

test("the memory of a spread database is compared with the limit of all its shards", async (t) => {
  await createDatabase("wide", { limits: { memory_bytes: 1 << 20 }, placement: { spread: 2 } });
  const page = await open(t, devToken, "databases/wide");
  await sees(tile(page, "Memory"), "Limit 2 MB");
  await button(page, "Alter").click();
  await submit(page, "Save", { Memory: "3M", "Memory per shard": "" });
  await sees(tile(page, "Memory"), "Limit 2.86 MB");
  assert.equal((await api("GET", "databases/wide")).memory_limit_bytes, 3_000_000);
});

test("lowering the durability names the risk and needs the database's name", async (t) => {
  await createDatabase("cache");
  const page = await open(t, devToken, "databases/cache");
  await button(page, "Alter").click();
  const dialog = page.getByRole("dialog");
  await field(dialog, "Durability").selectOption("memory");
  await sees(dialog, "may be lost if most voters");
  assert.ok(await button(page, "Save").isDisabled());
  await confirm(page, "Save", "cache");
  await sees(page, "Memory. The writes of the last 100 ms");
  assert.equal((await api("GET", "databases/cache")).placement.durability, "memory");
});

test("a memory limit below the size of the database names its effect and needs the database's name", async (t) => {
  const { run } = await createDatabase("grown");
  await run("SETRANGE", "large", 100_000, "x");
  await eventually(async () => assert.ok((await api("GET", "databases/grown")).usage.memory_bytes > 100_000));
  const page = await open(t, devToken, "databases/grown");
  await button(page, "Alter").click();
  await field(page.getByRole("dialog"), "Memory").fill("512 B");
  await sees(page, "Writes will fail with OOM");
  assert.ok(await button(page, "Save").isDisabled());
  await confirm(page, "Save", "grown");
  await eventually(() => assert.rejects(run("SET", "a", "1"), /OOM/));
  await sees(page.getByRole("main").locator(".notice"), "512 B");
  await api("DELETE", "databases/grown");
});
