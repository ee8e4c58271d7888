// Backups and restores. A cluster has one schedule, so these are steps of one test.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtemp } from "node:fs/promises";
import { resolve } from "node:path";
import { test } from "node:test";
import { button, confirm, consoleUrl, field, follow, open, row, sees, submit } from "./browser.mjs";
import { api, client, createDatabase, devToken, eventually, roleToken, send } from "./cluster.mjs";

const orders = await createDatabase("orders");
await orders.run("MSET", "first", "1", "second", "1");

const schedule = async () => (await api("GET", "backups")).schedule;

async function contentsOf(name) {
  const { run } = client((await api("POST", `databases/${name}/tokens`, {})).token);
  return run("MGET", "first", "second");
}

test("backups are scheduled, made and restored", { concurrency: 1 }, async (t) => {
  const page = await open(t, devToken, "backups");
  const folder = resolve(await mkdtemp("backups-"));
  const isDone = (text) => sees(row(field(page, "Jobs"), text), /^Done$/);
  const timeline = page.getByRole("group", { name: "Time line" });
  let afterChange;

  await t.test("a schedule is set, and a change that loses something asks first", async () => {
    await sees(page, "No backups are scheduled");
    await button(page, "Schedule backups").click();
    await field(page, "Destination").fill(folder);
    await field(page, "Archive of changes").fill("3m");
    await button(page, "Save").click();
    await sees(page, "with the unit d, h, min or s");
    const sent = page.waitForRequest("**/v1/backups/schedule");
    await submit(page, "Save", { "Archive of changes": "7 d" });
    assert.ok(!("encrypt" in (await sent).postDataJSON()), "the server's default must apply");
    await sees(page, folder);
    await sees(row(field(page, "Databases"), "orders"), /UTC to .* UTC/);

    await button(page, "Edit schedule").click();
    await field(page, "Archive of changes").fill("2 d");
    await button(page, "Save").click();
    await button(page, "Save anyway").waitFor();
    assert.equal((await schedule()).archive_ms, 7 * 86_400_000);
    await submit(page, "Save anyway");
    const { archive_ms, every_ms, destination } = await schedule();
    assert.deepEqual([archive_ms, every_ms, destination], [2 * 86_400_000, 86_400_000, folder]);
  });

  await t.test("an archive without a report is unknown, not OK", async () => {
    await page.route(/\/v1\/backups(\?|$)/, async (route) => {
      const status = await (await route.fetch()).json();
      const databases = status.databases.map((state) => ({ ...state, lag_ms: null, restorable_ms: null }));
      await route.fulfill({ json: { ...status, databases } });
    });
    await button(page, "Refresh").click();
    await sees(row(field(page, "Databases"), "orders"), "Archive unknown");
    await page.unrouteAll({ behavior: "wait" });
  });

  await t.test("a backup is made now, listed, and restored", async () => {
    await follow(row(field(page, "Databases"), "orders"), "Restore");
    await button(page, "Back up now").click();
    await submit(page, "Back up");
    await isDone("Backup of orders");
    await orders.run("SET", "second", "2");
    afterChange = Math.ceil(Date.now() / 1000);
    await follow(row(field(page, "Backups"), "Manual"), "Restore this");
    await button(page, "Restore…").click();
    await field(page, "Name of the new database").fill("default");
    await sees(page, "This database exists");
    await submit(page, "Restore", { "Name of the new database": "orders" });
    await sees(row(field(page, "Jobs"), "Failed"), /has 2 keys/);
    assert.deepEqual(await row(field(page, "Jobs"), "Failed").locator("code").allInnerTexts(), []);
    assert.doesNotMatch(await row(field(page, "Jobs"), "Failed").innerText(), /`/);
    await button(page, "Restore…").click();
    await submit(page, "Restore", { "Name of the new database": "from-backup" });
    await isDone("from-backup");
    assert.deepEqual(await contentsOf("from-backup"), ["1", "1"]);
  });

  await t.test("a flush is undone from the time line", async () => {
    await eventually(() => assert.ok(Date.now() > afterChange * 1000));
    await orders.run("SET", "second", "3");
    await orders.run("FLUSHALL");
    await orders.run("SET", "after", "the flush");
    await sees(row(field(page, "Flushes"), "FLUSHALL"), /^2$/);
    await timeline.getByRole("button", { name: /Just before the FLUSHALL/ }).press("Enter");
    await button(page, "Restore…").click();
    await field(page, "Restore into").selectOption("rewind");
    assert.ok(await button(page, "Restore").isDisabled());
    await confirm(page, "Restore", "orders");
    await isDone("Restore into orders");
    assert.deepEqual(await orders.run("MGET", "first", "second"), ["1", "3"]);
    await sees(row(field(page, "Flushes"), "Undo the rewind"), /^Rewind$/);
    assert.equal(await row(field(page, "Flushes"), "FLUSHALL").count(), 1);
  });

  await t.test("a time is chosen with the slider, and the job shows its progress", async () => {
    await field(timeline, "Time in the archive").fill(String(afterChange));
    await button(page, "Restore…").click();
    // A job of two keys is over before the page sees it run.
    await page.route("**/v1/jobs", async (route) => {
      const progress = { phase: "restoring", done: 1, total: 2 };
      const jobs = await (await route.fetch()).json();
      const slowed = (job) => (job.request.as === "from-time" ? { ...job, state: "running", progress } : job);
      await route.fulfill({ json: jobs.map(slowed) });
    });
    await submit(page, "Restore", { "Name of the new database": "from-time" });
    assert.equal(await field(row(page, "from-time"), "Progress").getAttribute("aria-valuenow"), "50");
    await page.unrouteAll({ behavior: "wait" });
    await isDone("from-time");
    assert.deepEqual(await contentsOf("from-time"), ["1", "2"]);
  });

  await t.test("a running job is cancelled", async () => {
    await orders.run("SET", "large", randomBytes(200_000));
    const { id } = await api("POST", "backups", { databases: ["orders"], rate: 1000 });
    await button(field(page, "Jobs"), "Cancel").click();
    await submit(page, "Stop");
    await sees(field(page, "Jobs"), "Cancelled");
    assert.equal((await api("GET", `jobs/${id}`)).state, "cancelled");
  });

  await t.test("a stopped restore is finished", async () => {
    const done = (await api("GET", "jobs")).find(({ request }) => request.mode === "rewind");
    // Small restores end before they can be stopped, so the page is told of one.
    const request = { ...done.request, mode: "missing" };
    const requested = new Date().toISOString();
    const stopped = { ...done, id: "stopped", state: "cancelled", requested, request, finish: request };
    await page.route("**/v1/jobs", async (route) => {
      const jobs = await (await route.fetch()).json();
      await route.fulfill({ json: [stopped, ...jobs] });
    });
    await orders.run("DEL", "first");
    await button(page, "Finish").click();
    await confirm(page, "Finish", "orders");
    stopped.finish = null;
    await button(page, "Finish").waitFor({ state: "detached" });
    await eventually(async () => assert.equal((await api("GET", "jobs"))[0].state, "done"));
    assert.equal(await orders.run("GET", "first"), "1");
    await page.unrouteAll({ behavior: "wait" });
  });

  await t.test("a dropped database is restored under its name", async () => {
    await api("DELETE", "databases/orders");
    await eventually(async () => assert.equal((await api("GET", "backups/flushes?database=orders"))[0].kind, "drop"));
    await field(page, "Database").selectOption("All databases");
    await follow(row(field(page, "Flushes"), "orders").filter({ hasText: "Drop" }), "Restore to before");
    await button(page, "Restore…").click();
    await eventually(async () => assert.equal(await field(page, "Name of the new database").inputValue(), "orders"));
    await submit(page, "Restore");
    await eventually(async () => assert.deepEqual(await contentsOf("orders"), ["1", "3"]));
  });

  await t.test("the backup of a dropped database revives no token that was revoked since", async () => {
    const returning = await createDatabase("returning");
    await returning.run("SET", "first", "1");
    const { id } = await api("POST", "backups", { databases: ["returning"] });
    await eventually(async () => assert.equal((await api("GET", `jobs/${id}`)).state, "done"));
    for (const token of await api("GET", "databases/returning/tokens")) {
      await api("DELETE", `databases/returning/tokens/${token.id}`);
    }
    const current = client((await api("POST", "databases/returning/tokens", {})).token);
    await api("DELETE", "databases/returning");

    const tab = await open(t, devToken, "backups");
    await field(row(field(tab, "Backups"), "Manual").first(), "Restore a database").selectOption("returning");
    await button(tab, "Restore…").click();
    await submit(tab, "Restore", { "Name of the new database": "returning" });
    await eventually(async () => assert.equal(await current.run("GET", "first"), "1"));
    assert.equal((await send(returning.token, "POST", "/", ["GET", "first"])).status, 401);
  });

  await t.test("the backups of a schedule that is removed stay listed, and are restored", async () => {
    await button(page, "Remove").click();
    await submit(page, "Remove");
    await sees(page, "No backups are scheduled");
    assert.equal(await schedule(), null);
    await follow(row(field(page, "Backups"), "Manual"), "Restore this");
    await button(page, "Restore…").click();
    await submit(page, "Restore", { "Name of the new database": "from-former" });
    await isDone("from-former");
    assert.deepEqual(await contentsOf("from-former"), ["1", "1"]);
  });

  await t.test("a backup without a schedule is listed, says where it is, and is restored", async () => {
    const other = resolve(await mkdtemp("backups-"));
    await button(page, "Back up now").click();
    await submit(page, "Back up", { Destination: other });
    await isDone(`In ${other}`);
    await page.goto(consoleUrl("#/backups"));
    await eventually(async () => assert.equal(await field(page, "Folder or bucket").inputValue(), other));
    await field(page, "Restore a database").selectOption("orders");
    await button(page, "Restore…").click();
    await submit(page, "Restore", { "Name of the new database": "from-manual" });
    await isDone("from-manual");
    assert.deepEqual(await contentsOf("from-manual"), ["1", "3"]);

    const viewer = await roleToken("lister", "view");
    assert.equal((await send(viewer, "GET", `/v1/backups/list?destination=${other}`)).status, 403);
  });

  await t.test("a schedule without an archive has no flushes, which is no error", async () => {
    await button(page, "Schedule backups").click();
    await submit(page, "Save", { Destination: resolve(await mkdtemp("backups-")), "Archive of changes": "" });
    await sees(page, "None in the archive");
    await api("DELETE", "backups/schedule");
  });
});
