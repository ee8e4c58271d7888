// The pages that report on the cluster: activity, findings, usage and backups.
import assert from "node:assert/strict";
import { mkdtemp, readFile } from "node:fs/promises";
import { resolve } from "node:path";
import { test } from "node:test";
import { button, field, open, row, sees, submit } from "./browser.mjs";
import { api, createDatabase, devToken, eventually, meridian } from "./cluster.mjs";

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
});

test("the findings are those of the API", async (t) => {
  const page = await open(t, devToken);
  const answered = page.waitForResponse(/v1\/findings/);
  await page.getByRole("link", { name: "Findings" }).click();
  const { findings } = await (await answered).json();
  if (findings.length === 0) await sees(page, "No findings");
  for (const { subject, severity } of findings)
    await sees(page.getByRole("article").filter({ hasText: subject }), severity);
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

test("backups show the range of times that can be restored", async (t) => {
  const page = await open(t, devToken, "backups");
  await sees(page, "No backups are scheduled");
  const folder = resolve(await mkdtemp("backups-"));
  await meridian("backup", "schedule", folder, "--every", "24h", "--keep", "7d", "--archive", "1d");
  await eventually(async () => assert.ok((await api("GET", "databases/busy/backups")).restorable_ms));
  await page.reload();
  await sees(page, folder);
  await sees(row(page, "busy"), /UTC to .* UTC/);
});
