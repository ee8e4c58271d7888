// Runs the tests of this folder in one process, so that they share one browser. Arguments choose files.
// tests/cluster/tests/cluster/console.rs starts a cluster, and sets the variables that cluster.mjs and browser.mjs read.
import { readdir } from "node:fs/promises";
import { after, describe } from "node:test";
import { browser } from "./browser.mjs";

/** These change or disturb the whole cluster, so they run alone, in this order. */
const ALONE = ["settings.test.mjs", "faults.test.mjs"];
/** This one needs a cluster of its own, so it runs only if it is named. */
const SECURE = "secure.test.mjs";
const named = process.argv.slice(2);
const all = (await readdir(import.meta.dirname)).filter((file) => file.endsWith(".test.mjs") && file !== SECURE);
const chosen = named.length > 0 ? named : all;
const files = chosen.filter((file) => !ALONE.includes(file));

describe("the console", () => {
  after(() => browser.close());
  // In reverse order, the reports start first. They mostly wait for the cluster.
  describe("of a healthy cluster", { concurrency: 4 }, async () => {
    for (const file of files.sort().reverse()) await import(`./${file}`);
  });
  describe("of a cluster that changes", async () => {
    for (const file of ALONE.filter((file) => chosen.includes(file))) await import(`./${file}`);
  });
});
