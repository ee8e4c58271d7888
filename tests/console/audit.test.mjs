import assert from "node:assert/strict";
import { mkdtemp } from "node:fs/promises";
import { test } from "node:test";
import { button, field, follow, openUrl, row, sees } from "./browser.mjs";
import { send, startDev } from "./cluster.mjs";

test("the audit log is read page by page, and by user", async (t) => {
  // The shared cluster has no data directory, and so no audit log.
  const url = await startDev(t, "--nodes", "1", "--data", await mkdtemp("audited-"));
  const post = async (token, path, body) => (await send(token, "POST", `${url.origin}${path}`, body)).json();
  const devToken = url.hash.replace("#token=", "");
  const { token } = await post(devToken, "/v1/administrators", { name: "olga", role: "admin" });
  await post(token, "/v1/databases", { name: "audited" });
  await post(devToken, "/pipeline", Array(30).fill(["SLOWLOG", "RESET"]));

  const page = await openUrl(t, url.href);
  await follow(page, "Audit log");
  await row(page, /slowlog/i)
    .first()
    .waitFor();
  assert.equal(await row(page, "audited").count(), 0);
  await button(page, "Next").click();
  await row(page, "audited").first().waitFor();
  await field(page, "User").fill("olga");
  await button(page, "Show").click();
  await button(page, "Previous").waitFor({ state: "detached" });
  await sees(row(page, "olga").first(), "audited");
  assert.equal(await row(page, /slowlog/i).count(), 0);
});
