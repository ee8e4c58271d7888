// Steps in the data browser.
import assert from "node:assert/strict";
import { button, field, open, sees, submit } from "./browser.mjs";
import { createDatabase, eventually } from "./cluster.mjs";

export async function browse(t, name, settings) {
  const database = await createDatabase(name, settings);
  return { ...database, page: await open(t, database.token, "data") };
}

export async function search(page, text) {
  await field(page, "Name or pattern").fill(text);
  await page.keyboard.press("Enter");
}

export const listed = (page) => field(page, "Keys").locator(".code").allTextContents();

export async function openKey(page, name) {
  await search(page, name);
  await eventually(async () => assert.deepEqual(await listed(page), [name]));
  await field(page, "Keys").getByRole("link").press("Enter");
  await page.getByRole("heading", { name, exact: true }).waitFor();
}

export async function createKey(page, type, values) {
  await button(page, "Create key").press("Enter");
  await field(page, "Type").selectOption(type);
  await submit(page, "Create", { Name: "k", ...values });
}

export async function saveValue(page, text) {
  await field(page, "Value").fill(text);
  await button(page, "Save").press("Enter");
  await sees(page, /^Saved$/);
}

export async function type(page, line) {
  await field(page, "Command").fill(line);
  await page.keyboard.press("Enter");
}
