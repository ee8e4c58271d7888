// A node in a process of its own, with TLS, a backup key and a bucket.
import assert from "node:assert/strict";
import { test } from "node:test";
import { openKey, saveValue } from "./browse.mjs";
import { button, consoleUrl, field, follow, open, row, sees, submit } from "./browser.mjs";
import { api, client, createDatabase, devToken } from "./cluster.mjs";

const bucket = `s3://${process.env.BUCKET}`;

async function secretOf(name) {
  return client((await api("POST", `databases/${name}/tokens`, {})).token).run("GET", "secret");
}

test("over TLS, a key is edited, backed up to S3 with encryption, and restored", { concurrency: 1 }, async (t) => {
  const { run } = await createDatabase("shop");
  await run("SET", "secret", "first");
  const page = await open(t, devToken, "databases/shop");
  const isDone = (text) => sees(row(field(page, "Jobs"), text), /^Done$/);

  async function restoreAs(name) {
    await button(page, "Restore…").click();
    await submit(page, "Restore", { "Name of the new database": name });
    await isDone(name);
    return secretOf(name);
  }

  await t.test("the URLs for clients have TLS", async () => {
    await sees(page, /^rediss:\/\/[\d.]+:\d+$/);
    await sees(page, "NODE_EXTRA_CA_CERTS");
  });

  await t.test("a key is edited", async () => {
    await follow(page, "Browse data");
    await button(page, "Create a token and browse").click();
    await openKey(page, "secret");
    await saveValue(page, "second");
    assert.equal(await run("GET", "secret"), "second");
  });

  await t.test("an unknown bucket is refused in the words of S3", async () => {
    await page.goto(consoleUrl("#/backups/shop"));
    await button(page, "Schedule backups").click();
    await field(page, "Destination").fill("s3://unknown/prod");
    await button(page, "Save").click();
    await sees(page.getByRole("dialog").getByRole("alert"), "NoSuchBucket");
  });

  await t.test("a scheduled backup is encrypted, and the latest moment is restored", async () => {
    await field(page, "Encryption").selectOption("on");
    await submit(page, "Save", { Destination: `${bucket}/prod` });
    await sees(page, "With the key");
    await sees(row(field(page, "Backups"), "Scheduled"), /^Encrypted$/);
    await sees(page, "The latest moment");
    assert.equal(await restoreAs("latest"), "second");
  });

  await t.test("a backup under another prefix is encrypted, listed and restored", async () => {
    await run("SET", "secret", "third");
    await button(page, "Back up now").click();
    await submit(page, "Back up", { Destination: `${bucket}/manual` });
    await isDone(`In ${bucket}/manual`);
    await sees(row(field(page, "Backups"), "Manual"), /^Encrypted$/);
    await follow(row(field(page, "Backups"), "Manual"), "Restore this");
    assert.equal(await restoreAs("by-hand"), "third");
  });
});
