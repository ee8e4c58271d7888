// Runs the tests of this folder in one process, so that they share one browser: `node run.mjs [FILE…]`.
// tests/cluster/tests/cluster/console.rs starts a cluster, and sets the variables that cluster.mjs and browser.mjs read.
import { readdir } from "node:fs/promises";
import { test } from "node:test";
import { browser } from "./browser.mjs";

const all = (await readdir(import.meta.dirname)).filter((file) => file.endsWith(".test.mjs")).sort();
for (const file of process.argv.length > 2 ? process.argv.slice(2) : all) await import(`./${file}`);
// An `after` hook would wait for the process to be idle, which the browser prevents.
test("the browser closes", () => browser.close());
