import { test } from "node:test";
import { open, sees } from "./browser.mjs";
import { devToken, meridian } from "./cluster.mjs";

test("a failover can be watched", async (t) => {
  const page = await open(t, devToken);
  const leading = page.getByRole("group", { name: /^Node \d/ }).filter({ has: page.getByLabel("shard 1: leader") });
  const old = await leading.getAttribute("aria-label");
  const drill = meridian("drill", "kill-leader", "--for", "2s");
  await sees(page.getByRole("log"), new RegExp(`(?!${old})Node \\d now leads shard 1`));
  await leading.filter({ hasNotText: old }).waitFor();
  await drill;
  await sees(page, "3 of 3");
});
