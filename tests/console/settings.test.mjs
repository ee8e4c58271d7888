// The settings of the whole cluster.
import assert from "node:assert/strict";
import { test } from "node:test";
import { button, field, follow, open, row, sees, status, submit } from "./browser.mjs";
import { api, createDatabase, devToken, eventually, meridian, send } from "./cluster.mjs";

test("the cluster gets a name, which a tenant sees too", async (t) => {
  const name = "<i>production</i>";
  const page = await open(t, devToken, "settings");
  await button(page, "Rename").click();
  await submit(page, "Save", { "Name of the cluster": name });
  await sees(status(page), name);
  assert.ok((await page.title()).endsWith(name));
  await sees(status(await open(t, (await createDatabase("named")).readOnlyToken)), name);
});

test("endpoints are set, shown with a database, and removed", async (t) => {
  const endpoints = async () => (await api("GET", "regions")).find(({ name }) => name === "us-west").endpoints;
  const page = await open(t, devToken, "settings");
  await button(row(page, "us-west"), "Edit").click();
  await submit(page, "Save");
  await button(row(page, "us-west"), "Edit").click();
  await field(page, "Redis URL").fill("ftp://kv.example.com");
  await button(page, "Save").click();
  await page.getByRole("dialog").getByRole("alert").waitFor();
  await submit(page, "Save", { "Redis URL": "rediss://kv.example.com:6380", "HTTP URL": "https://kv.example.com" });
  assert.equal((await endpoints()).redis.port, 6380);

  await follow(page, "Databases");
  await follow(page, "default");
  await button(page, "ioredis").click();
  assert.match(await field(page, "Code").inputValue(), /rediss:\/\/kv\.example\.com:6380/);
  await page.getByText("NODE_EXTRA_CA_CERTS").waitFor();

  await follow(page, "Settings");
  await button(row(page, "us-west"), "Edit").click();
  await submit(page, "Save", { "Redis URL": "", "HTTP URL": "" });
  assert.equal((await endpoints()).redis, null);
});

test("an administrator is added and revoked", async (t) => {
  const page = await open(t, devToken, "settings");
  await button(page, "Add administrator").click();
  await field(page, "Role").selectOption("admin");
  await field(page, "Expires").selectOption("In a day");
  await submit(page, "Add", { Name: "olga" });
  const token = await field(page, "Credentials").inputValue();
  await button(page, "Done").click();
  assert.ok((await api("GET", "administrators")).find(({ name }) => name === "olga").expires);
  assert.equal((await send(token, "POST", "/v1/databases", { name: "of-olga" })).status, 201);

  await button(row(page, "olga"), "Revoke").click();
  await submit(page, "Revoke");
  await row(page, "olga").waitFor({ state: "detached" });
  assert.equal((await send(token, "GET", "/v1/session")).status, 401);
});

test("a setting of the cluster is changed and reset", async (t) => {
  const setting = async () => (await api("GET", "settings")).find(({ name }) => name === "rebalance_after");
  const before = await setting();
  const page = await open(t, devToken, "settings");
  await button(row(page, "rebalance_after"), "Change").click();
  await field(page, "Value").fill("soon");
  await button(page, "Save").click();
  await page.getByRole("dialog").getByRole("alert").waitFor();
  await submit(page, "Save", { Value: "600 seconds" });
  assert.deepEqual(await setting(), { ...before, value: "10m", source: "cluster" });
  await sees(row(page, "rebalance_after"), "10m");

  await button(row(page, "rebalance_after"), "Reset").click();
  await submit(page, "Reset");
  assert.deepEqual(await setting(), before);
});

test("no administrator locks themselves out, and one who is locked out learns why", async (t) => {
  const page = await open(t, devToken, "databases/default");
  await button(page, "Alter").click();
  await field(page, "Allowed networks").fill("10.0.0.0/8");
  await button(page, "Save").click();
  await sees(page.getByRole("dialog"), "would lock you out");
  assert.equal((await api("GET", "databases/default")).limits.allowed_ips, undefined);
  await submit(page, "Save", { "Allowed networks": "10.0.0.0/8, 127.0.0.1" });

  await meridian("db", "alter", "default", "--allow-ip", "10.0.0.0/8");
  try {
    const { error } = await (await send(devToken, "GET", "/v1/session")).json();
    await page.reload();
    await sees(page, "The cluster refuses the request");
    await sees(page, error.replace(/^ERR /, ""));
  } finally {
    await meridian("db", "alter", "default", "--allow-ip", "any");
  }
  await eventually(() => api("GET", "session"));
  await button(page, "Retry").click();
  await button(page, "Alter").waitFor();
});
