// Links, URLs, and the frame around the pages.
/* global document, innerWidth */
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";
import { button, consoleUrl, field, follow, open, row, sees, status, tile } from "./browser.mjs";
import { api, createDatabase, devToken } from "./cluster.mjs";

await createDatabase("chosen");

test("the console's types come from the OpenAPI document that the server has", async () => {
  const kept = JSON.parse(await readFile(new URL("openapi.json", import.meta.url), "utf8"));
  const { paths, components } = await api("GET", "openapi.json");
  const advice = "crates/http/console/openapi.json is stale: crates/http/README.md tells how to renew it";
  assert.deepEqual({ paths: kept.paths, components: kept.components }, { paths, components }, advice);
});

test("links lead from the cluster to a node, a shard and a database, and each has a URL", async (t) => {
  const page = await open(t, devToken);
  await follow(page.getByRole("group", { name: "Node 2" }), "Node 2");
  await page.reload();
  await sees(page.getByRole("region", { name: "Details" }), "us-west");
  await sees(page.getByRole("region", { name: "Details" }), /B of .*B$/);
  await follow(field(page, "Replicas"), "Shard 1");
  await page.reload();
  await row(field(page, "Replicas"), "Leader").waitFor();
  await follow(page.getByRole("region", { name: "Details" }), "default");
  await page.getByRole("heading", { name: "default" }).waitFor();
  await page.goto(consoleUrl("#/nodes/99"));
  await sees(page, "This node is not in the cluster");
  await page.goto(consoleUrl("#/nodes/abc"));
  await page.getByRole("heading", { level: 1, name: "Cluster" }).waitFor();
});

test("the chosen database is remembered until all are chosen", async (t) => {
  const page = await open(t, devToken, "databases/chosen");
  await page.getByRole("heading", { name: "chosen" }).waitFor();
  const navigation = page.getByRole("navigation");
  await follow(navigation, "Cluster");
  await page.reload();
  for (const name of ["Activity", /^Findings/, "Backups", "Usage", "Data browser", "Events"]) {
    await follow(navigation, name);
    await page.getByRole("heading", { level: 1, name }).waitFor();
    assert.equal(await field(page, "Database").inputValue(), "chosen");
  }
  await row(page, "Database created").waitFor();
  await field(page, "Database").selectOption("All databases");
  await follow(navigation, "Usage");
  assert.equal(page.url(), consoleUrl("#/usage"));
});

test("without answers the state is unknown, and old figures show their age", async (t) => {
  const page = await open(t, devToken);
  await sees(tile(page, "Nodes up"), "3 of 3");
  await sees(status(page), /^(Healthy|Warning|Critical)$/);
  let answer = (route) => route.continue();
  await page.route("**/v1/**", (route) => answer(route));
  const hanging = [];
  for (const fault of [(route) => route.abort(), (route) => hanging.push(route)]) {
    answer = fault;
    await sees(page, /This data is \d+ s old/);
    await sees(status(page), /No answer for \d+ s/);
    await sees(tile(page, "State"), "Unknown");
    await sees(tile(page, "Nodes up"), "3 of 3");
    answer = (route) => route.continue();
    await Promise.allSettled(hanging.map(answer));
    await sees(status(page), /^(Healthy|Warning|Critical)$/);
    await page
      .getByText(/This data is/)
      .first()
      .waitFor({ state: "detached" });
  }
});

test("every page fits a screen of 390 px", async (t) => {
  const page = await open(t, devToken);
  await page.setViewportSize({ width: 390, height: 800 });
  assert.ok(await page.getByRole("navigation").isHidden());
  await button(page, "Menu").click();
  await follow(page, "Settings");
  await page.getByRole("navigation").waitFor({ state: "hidden" });

  const pages =
    "cluster nodes/1 shards/1 databases databases/chosen data activity findings events backups usage audit settings";
  for (const route of pages.split(" ")) {
    await page.goto(consoleUrl(`#/${route}`));
    await page.locator("main .card").first().waitFor();
    await page.locator(".loading").first().waitFor({ state: "detached" });
    const cut = await page.evaluate(() =>
      [...document.querySelectorAll("html, .table, .topology")]
        .filter((element) => element.scrollWidth > Math.min(innerWidth, element.clientWidth) + 1)
        .map((element) => element.innerText.slice(0, 40)),
    );
    assert.deepEqual(cut, [], route);
  }
});
