// The pages that report on the cluster: activity, findings and usage.
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";
import { button, field, follow, open, row, sees, status, submit } from "./browser.mjs";
import { api, createDatabase, devToken, eventually } from "./cluster.mjs";

// Measurements take some seconds to arrive, so the load runs before the first test of the suite.
const busy = await createDatabase("busy", { project: "metered" });
await busy.run("SET", "<i>big</i>", "x".repeat(2_000_000));
await busy.run("EVAL", "for i = 1, 3e6 do end return 'slow'", 0);

test("activity has charts, the slow log and big keys", async (t) => {
  const page = await open(t, devToken, "activity/busy");
  await row(field(page, "Slow log"), "return 'slow'").waitFor();
  await row(field(page, "Big keys"), "<i>big</i>").waitFor();
  await sees(page.getByRole("region", { name: "Memory" }), /[\d.]+ MB/);
  for (const name of ["Commands per second", "Latency", "Hit rate", "Memory", "Errors per second"]) {
    await field(page, `Chart: ${name}`).locator("canvas").waitFor();
  }
  const background = () =>
    page.locator("body").evaluate((body) => body.computedStyleMap().get("background-color").toString());
  const light = await background();
  await button(page, "Dark theme").click();
  assert.notEqual(await background(), light);
  await button(page, "Light theme").click();

  await follow(field(page, "Big keys"), "<i>big</i>");
  await button(page, "Create a token and browse").click();
  await page.getByRole("heading", { name: "<i>big</i>" }).waitFor();
});

test("a spread database has a chart of its transactions, retries and waits for locks", async (t) => {
  const spread = await createDatabase("locking", { placement: { spread: 2 } });
  await eventually(async () => {
    await spread.run("MSET", "a", 1, "b", 1, "c", 1, "d", 1);
    const { points } = await api("GET", "databases/locking/activity");
    assert.ok(points.some((point) => point.transactions_per_second > 0));
  });
  const page = await open(t, devToken, "activity/locking");
  const chart = page.getByRole("region", { name: "Transactions over shards per second" });
  for (const series of [/Transactions \d/, /Retries \d/, /Lock waits \d/]) await sees(chart, series);
  await api("DELETE", "databases/locking");
});

test("a full database has a finding, which is muted, and charts with its limit and its errors", async (t) => {
  const full = await createDatabase("full", { limits: { total_memory_bytes: 100_000 } });
  await full.run("SET", "filler", "x".repeat(150_000));
  const page = await open(t, devToken, "findings/full");
  const finding = await eventually(async () => {
    await assert.rejects(full.run("SET", "more", "x"), /OOM/);
    const { findings } = await api("GET", "findings");
    const found = findings.find(({ database, severity }) => database === "full" && severity === "critical");
    assert.ok(found);
    return found;
  });
  const article = page.getByRole("article").filter({ has: page.getByText(finding.check, { exact: true }) });
  await sees(article, "Critical");
  await sees(status(page), "Critical");
  assert.match(await article.getByRole("link", { name: "Alter the database" }).getAttribute("href"), /databases\/full$/);
  await button(article, "Mute").click();
  await field(page, "For").selectOption("An hour");
  await submit(page, "Mute", { Reason: "<b>known</b>" });
  await sees(article, "Muted until");
  const [{ check, database }] = await api("GET", "mutes");
  assert.deepEqual([check, database], [finding.check, "full"]);
  await button(row(page, "<b>known</b>"), "Unmute").click();
  await button(article, "Mute").waitFor();
  assert.deepEqual(await api("GET", "mutes"), []);

  await follow(page, "Activity");
  await sees(page.getByRole("region", { name: "Memory" }), /Limit 97\.7 KB/);
  await sees(page.getByRole("region", { name: "Commands by name" }), "SET");
  await sees(page.getByRole("region", { name: "Errors by code" }), "OOM");
  await api("DELETE", "databases/full");
});

test("usage is grouped by project, gets a cost from the price list, and is downloaded", async (t) => {
  await eventually(async () => assert.ok((await api("GET", "databases/busy/usage")).total.input_bytes > 2e6));
  const page = await open(t, devToken, "usage");
  await row(page.getByRole("rowgroup").filter({ hasText: "metered" }), "busy").waitFor();
  await button(page, "Set prices").click();
  await submit(page, "Save", { Currency: "EUR", "GB in": "1000" });
  await sees(row(page, "busy"), /^[12]\.\d\d EUR/);
  const download = page.waitForEvent("download");
  await button(page, "Download CSV").click();
  assert.match(await readFile(await (await download).path(), "utf8"), /busy/);
});
