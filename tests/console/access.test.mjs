/* global location */
import assert from "node:assert/strict";
import { test } from "node:test";
import {
  button,
  consoleUrl,
  field,
  follow,
  open,
  openUrl,
  pagesOf,
  row,
  sees,
  status,
  submit,
  tile,
} from "./browser.mjs";
import { api, createDatabase, devUrl, eventually, meridian, roleToken, send } from "./cluster.mjs";

const tenant = await createDatabase("tenant");
await createDatabase("neighbour");
await tenant.run("SET", "greeting", "hello");

/** The buttons that do more than show or copy something. */
const changes = (page) =>
  page.locator("main button:not([aria-pressed])").filter({ hasNotText: /Copy|Refresh|Show|more$/ });

test("the URL of `meridian dev` opens the cluster, and its token leaves the address bar", async (t) => {
  const page = await openUrl(t, devUrl.href);
  await sees(page, "3 of 3");
  assert.equal(await page.evaluate(() => location.href), consoleUrl());
  assert.deepEqual(await page.context().cookies(), []);
  assert.deepEqual((await page.getByRole("heading", { level: 3 }).allInnerTexts()).sort(), [
    "eu-west",
    "us-east",
    "us-west",
  ]);
  await page.getByLabel("meta: leader").waitFor();
  await sees(page.getByLabel("Round trips"), /\d ms/);
});

test("the page comes with a strict Content-Security-Policy", async () => {
  const policy = (await fetch(consoleUrl())).headers.get("content-security-policy");
  for (const directive of ["default-src 'none'", "script-src 'self'", "frame-ancestors 'none'"])
    assert.ok(policy.includes(directive), policy);
  assert.doesNotMatch(policy, /unsafe/);
});

test("a tenant signs in by keyboard, and sees only its own database", async (t) => {
  const page = await openUrl(t, consoleUrl());
  await field(page, "Token").fill("wrong");
  await page.keyboard.press("Enter");
  await sees(page, "This token is wrong");
  await field(page, "Token").fill(tenant.token);
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: "tenant" }).waitFor();
  assert.deepEqual(await pagesOf(page), ["Databases", "Data browser", "Activity", "Findings", "Backups", "Usage"]);

  const refused = [];
  page.on("response", (response) => response.status() === 403 && refused.push(response.url()));
  for (const name of ["activity", "backups", "usage", "databases"]) {
    const answered = page.waitForResponse(name === "databases" ? /databases\/tenant$/ : new RegExp(`tenant/${name}`));
    await page.goto(consoleUrl(`#/${name}/neighbour`));
    await answered;
  }
  await sees(page, "Read consistency");
  assert.deepEqual(refused, []);
  await button(page, "ioredis").waitFor();
  assert.equal(await changes(page).count(), 0);

  // A link with another token must not replace the login by itself.
  await page.goto("about:blank");
  await page.goto(devUrl.href);
  await sees(page.getByRole("dialog"), "with the role admin");
  await button(page, "Cancel").click();
  await page.getByRole("heading", { name: "tenant" }).waitFor();
  await button(page, "Sign out").click();
  await field(page, "Token").waitFor();
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
});

test("a link with a token switches the user after a question, or says why it cannot", async (t) => {
  const page = await open(t, tenant.token);
  await page.goto(consoleUrl("#token=wrong"));
  await sees(page.getByRole("dialog"), "invalid or missing auth token");
  await button(page, "Close").click();
  await page.goto(devUrl.href);
  await submit(page, "Switch");
  await sees(page, "Role admin");
});

test("a tenant whose daily quota is used up still sees why, and can sign out", async (t) => {
  const { token, run } = await createDatabase("exhausted", { limits: { commands_per_day: 20 } });
  t.after(() => api("DELETE", "databases/exhausted"));
  await eventually(() => assert.rejects(run("GET", "a"), /max daily request limit/));
  const page = await open(t, token);
  await page.reload();
  await sees(page.getByRole("main"), "max daily request limit exceeded");
  await follow(page, "Data browser");
  await sees(page.getByRole("region", { name: "Search" }), "max daily request limit exceeded");
  await follow(page, "Usage");
  await tile(page, "Commands").waitFor();
  await sees(status(page), "is at a quota");
  await page.getByRole("navigation").getByRole("link", { name: "Findings" }).click();
  await sees(page.getByRole("article"), "20 commands per day");
  await button(page, "Sign out").click();
  await field(page, "Token").waitFor();
});

test("a read-only token opens keys by name, and is signed out when it is revoked", async (t) => {
  const { id, token } = await api("POST", "databases/tenant/tokens", { read_only: true });
  const page = await open(t, token);
  assert.deepEqual(await pagesOf(page), ["Data browser"]);
  await field(page, "Key name").fill("greeting");
  await page.keyboard.press("Enter");
  await field(page, "Keys").getByRole("link").click();
  assert.equal(await field(page, "Value").inputValue(), "hello");
  assert.equal(await field(page, "Value").isEditable(), false);
  assert.equal(await page.getByRole("button", { name: /Save|Delete|Create|Rename/ }).count(), 0);

  await api("DELETE", `databases/tenant/tokens/${id}`);
  await button(page, "Refresh").click();
  await sees(page, "The token is no longer valid");
});

test("the role view can change nothing, and has no data browser", async (t) => {
  const token = await roleToken("vera", "view");
  const page = await open(t, token, "databases/tenant");
  await row(page, "read-only").first().waitFor();
  assert.ok(!(await pagesOf(page)).includes("Data browser"));
  assert.ok(!(await pagesOf(page)).includes("Audit log"));
  for (const route of ["databases/tenant", "nodes/1", "backups/tenant", "findings", "settings"]) {
    await page.goto(consoleUrl(`#/${route}`));
    await page.locator("main .card").first().waitFor();
    await page.locator(".loading").first().waitFor({ state: "detached" });
    assert.deepEqual(await changes(page).allInnerTexts(), [], route);
  }
  assert.equal((await send(token, "DELETE", "/v1/databases/tenant")).status, 403);
});

test("an administrator browses a tenant's keys with a token that ends with the login", async (t) => {
  const page = await open(t, await roleToken("adam", "admin"), "data/tenant");
  const granted = async () => (await api("GET", "databases/tenant/tokens")).filter(({ label }) => label === "console");
  await button(page, "Create a token and browse").waitFor();
  assert.deepEqual(await granted(), []);
  await button(page, "Create a token and browse").click();
  await sees(field(page, "Keys"), "greeting");
  assert.ok((await granted())[0].expires);
  await button(page, "Sign out").click();
  await field(page, "Token").waitFor();
  assert.deepEqual(await granted(), []);
});

test("the token of the data browser ends when the administrator's token is revoked", async (t) => {
  const page = await open(t, await roleToken("lea", "admin"), "data/neighbour");
  await button(page, "Create a token and browse").click();
  await sees(page, "This database is empty");
  const [{ token }] = JSON.parse(await page.evaluate(() => sessionStorage.getItem("meridian.grants")));
  await meridian("admin", "token", "revoke", "lea");
  assert.equal((await send(token, "GET", "/get/greeting")).status, 401);
});
