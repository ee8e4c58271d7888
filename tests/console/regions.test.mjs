import assert from "node:assert/strict";
import { test } from "node:test";
import { button, field, openUrl, sees, submit } from "./browser.mjs";
import { eventually, startDev } from "./cluster.mjs";

test("each region has its variables, and a finding's button gives a database a home", async (t) => {
  const url = await startDev(t, "--regions", "fra,iad,sin", "--wan");
  async function call(token, method, path, body) {
    const options = { method, body: body && JSON.stringify(body), headers: { Authorization: `Bearer ${token}` } };
    const response = await fetch(new URL(path, url), options);
    assert.ok(response.ok, `${method} ${path}`);
    return response.status === 204 || response.json();
  }
  const admin = decodeURIComponent(url.hash.replace("#token=", ""));
  for (const region of ["iad", "sin"]) {
    await call(admin, "PUT", `/v1/regions/${region}/endpoints`, { http: `https://${region}.kv.example.com` });
  }
  const placement = { home: "sin", survive: "region" };
  const { tokens } = await call(admin, "POST", "/v1/databases", { name: "shop", placement });
  const page = await openUrl(t, url.href);
  await page.getByRole("navigation").waitFor();

  await page.goto(new URL("#/databases/shop", url).href);
  await sees(page, "sin (home)");
  await button(page, "iad").click();
  await sees(page, /with session reads, otherwise 2\d\d ms/);
  assert.match(await field(page, "Variables").inputValue(), /db env 'shop' --region 'iad' --reads session$/);
  assert.match(await field(page, "Code").inputValue(), /iad\.kv\.example\.com/);

  // The console's process is in fra.
  const { token } = tokens.find(({ access }) => access === "full");
  await call(token, "POST", "/pipeline", Array(2000).fill(["SET", "key", "value"]));
  await page.goto(new URL("#/findings/shop", url).href);
  await button(page, "Make fra its home").click();
  await submit(page, "Move");
  await eventually(async () => assert.equal((await call(admin, "GET", "/v1/databases/shop")).placement.home, "fra"));
});
