// Generates the API's types from openapi.json. With --check it writes nothing, and fails if they are stale.
import { readFile, writeFile } from "node:fs/promises";
import process from "node:process";
import { URL } from "node:url";
import openapiTypescript, { astToString } from "openapi-typescript";

const HEADER = "// Generated from openapi.json by `npm run build`. Do not edit.\n";
const file = new URL("src/api/schema.d.mts", import.meta.url);
const document = JSON.parse(await readFile(new URL("openapi.json", import.meta.url), "utf8"));
const types = HEADER + astToString(await openapiTypescript(document));

if (!process.argv.includes("--check")) {
  await writeFile(file, types);
} else if (types !== (await readFile(file, "utf8"))) {
  process.stderr.write("src/api/schema.d.mts is out of date: run `npm run build` in crates/http/console\n");
  process.exitCode = 1;
}
