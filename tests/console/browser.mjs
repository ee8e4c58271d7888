// Opens the console in Chromium. Every test also fails on a script error, a violation of the
// Content-Security-Policy, a script dialog or a request to another origin.
/* global addEventListener */
import assert from "node:assert/strict";
import { createHash, X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { chromium } from "playwright-core";
import { devUrl } from "./cluster.mjs";

/** The option with which Chromium trusts the key of this certificate, and no other unknown one. */
function trusting(file) {
  const key = new X509Certificate(readFileSync(file)).publicKey.export({ type: "spki", format: "der" });
  return `--ignore-certificate-errors-spki-list=${createHash("sha256").update(key).digest("base64")}`;
}

const { CHROMIUM, CERTIFICATE } = process.env;
export const browser = await chromium.launch({
  executablePath: CHROMIUM,
  args: CERTIFICATE ? [trusting(CERTIFICATE)] : [],
});
const context = await browser.newContext({
  viewport: { width: 1360, height: 900 },
  permissions: ["clipboard-read", "clipboard-write"],
});
context.setDefaultTimeout(40_000);

/** A new tab has its own sessionStorage, and so no login. */
export async function openUrl(test, url) {
  const page = await context.newPage();
  const faults = [];
  page.on("pageerror", (error) => faults.push(error.message));
  page.on("dialog", (dialog) => faults.push(`dialog: ${dialog.message()}`) && dialog.dismiss());
  page.on("request", (request) => new URL(request.url()).origin === new URL(url).origin || faults.push(request.url()));
  await page.addInitScript(() =>
    addEventListener("securitypolicyviolation", (event) => {
      throw new Error(`violates ${event.violatedDirective}`);
    }),
  );
  test.after(async () => {
    await page.close();
    assert.deepEqual(faults, []);
  });
  await page.goto(url);
  return page;
}

export const consoleUrl = (fragment = "") => `${devUrl.origin}${devUrl.pathname}${fragment}`;

export async function open(test, token, route) {
  const page = await openUrl(test, consoleUrl(`#token=${encodeURIComponent(token)}`));
  await page.getByRole("navigation").waitFor();
  if (route) await page.goto(consoleUrl(`#/${route}`));
  return page;
}

export const button = (scope, name) => scope.getByRole("button", { name, exact: true });
export const field = (scope, label) => scope.getByLabel(label, { exact: true });
export const row = (scope, text) => scope.getByRole("row").filter({ hasText: text });
export const sees = (scope, text) => scope.getByText(text).first().waitFor();
export const follow = (scope, name) => scope.getByRole("link", { name, exact: true }).first().click();
export const tile = (page, name) => page.getByRole("group", { name, exact: true });
export const status = (page) => page.getByRole("region", { name: "Status" });
export const pagesOf = (page) => page.getByRole("navigation").locator("a > span:first-of-type").allInnerTexts();

/** Fills in the open dialog, submits it, and waits until it has closed. */
export async function submit(page, action, values = {}) {
  const dialog = page.getByRole("dialog").filter({ has: button(page, action) });
  for (const [label, value] of Object.entries(values)) await field(dialog, label).fill(value);
  await button(dialog, action).and(page.locator(":enabled")).press("Enter");
  await dialog.waitFor({ state: "detached" }).catch(async () => assert.fail(`still open: ${await dialog.innerText()}`));
}

export const confirm = (page, action, database) => submit(page, action, { "Name of the database": database });
