// The console during failures, and while nodes leave. The last test removes a node.
import assert from "node:assert/strict";
import { test } from "node:test";
import { button, field, follow, open, openUrl, row, sees, status, submit, tile } from "./browser.mjs";
import { api, createDatabase, devToken, eventually, meridian } from "./cluster.mjs";

const isWhole = () =>
  eventually(async () => {
    const { nodes, shards } = await api("GET", "cluster");
    assert.ok(nodes.every(({ up }) => up) && shards.every(({ state }) => state === "ok"));
  });

test("a failover can be watched, and stays among the events", async (t) => {
  // The console of the killed node would miss the failover: the leader returns right after that node.
  const { nodes, shards } = await api("GET", "cluster");
  const { leader } = shards.find(({ databases }) => databases.includes("default"));
  const { region } = nodes.find(({ id }) => id !== leader);
  const [, url] = (await meridian("db", "env", "default", "--region", region)).match(/KV_REST_API_URL="(.*)"/);
  const page = await openUrl(t, `${url}/console/#token=${encodeURIComponent(devToken)}`);
  const leading = page.getByRole("group", { name: /^Node \d/ }).filter({ has: page.getByLabel("shard 1: leader") });
  const old = await leading.getAttribute("aria-label");
  const last = (await api("GET", "events?limit=1"))[0].id;
  // The node may lead again soon after its return, so it stays away for several of the page's polls.
  const drill = meridian("drill", "kill-leader", "--for", "15s");
  await leading.filter({ hasNotText: old }).waitFor();
  await drill;
  await sees(page, "3 of 3");
  const { text } = await eventually(async () => {
    const event = (await api("GET", "events")).find(
      (one) => one.id > last && one.kind === "leader_changed" && one.shards.includes(1),
    );
    assert.ok(event);
    return event;
  });
  await follow(page, "Events");
  await follow(row(page, text).first(), "Shard 1");
  await row(field(page, "Events"), text).first().waitFor();
});

test("a lost region is named on every page, and its database is down, not empty", async (t) => {
  await isWhole();
  const sessions = await createDatabase("sessions", { placement: { home: "eu-west", voters: 1 } });
  await eventually(async () => {
    const shard = (await api("GET", "cluster")).shards.find(({ databases }) => databases.includes("sessions"));
    assert.deepEqual(
      shard.replicas.map(({ node }) => node),
      [3],
    );
  });
  await sessions.run("MSET", "a", 1, "b", 2);
  await eventually(async () => assert.equal((await api("GET", "databases/sessions")).usage.keys, 2));
  const page = await open(t, devToken, "databases");
  const drill = meridian("drill", "region-loss", "eu-west", "--for", "20s", "--force");

  await sees(row(page, "sessions"), /^Down$/);
  await sees(row(page, "sessions"), "one voter");
  await sees(status(page), "Critical");
  await sees(status(page), /region eu-west is down/i);
  await follow(row(page, "sessions"), "sessions");
  await sees(tile(page, "Keys"), /Unknown| ago$/);
  assert.doesNotMatch(await tile(page, "Keys").getByRole("strong").innerText(), /^0/);
  await button(page, "Drop").click();
  await sees(page.getByRole("dialog"), /keys is unknown|It had 2 keys .* ago/);
  await button(page, "Cancel").click();

  await follow(status(page), /region eu-west is down/i);
  await page.getByRole("article").getByRole("link", { name: "sessions" }).waitFor();
  const finding = page.url();
  await follow(page.getByRole("article"), "Node 3");
  await sees(page.locator(".page-header"), "Down");
  await button(page, "Remove").click();
  await sees(page.getByRole("dialog"), "Replicas cannot move");
  await button(page, "Cancel").click();
  await drill;
  await page.goto(finding);
  await sees(page, "no longer reports this finding");
  await api("DELETE", "databases/sessions");
});

test("without a quorum the cause is named, and no figure becomes 0", async (t) => {
  await isWhole();
  const page = await open(t, devToken);
  await sees(tile(page, "Nodes up"), "3 of 3");
  const kill = (node, span) => meridian("drill", "kill-node", node, "--for", span, "--force");
  const first = kill("3", "25s");
  await sees(tile(page, "Nodes up"), "2 of 3");
  const second = kill("2", "18s");
  await sees(tile(page, "Nodes up"), "1 of 3");
  await sees(tile(page, "State"), "Critical");
  await sees(tile(page, "Data"), "Unknown");
  await sees(tile(page, "Commands per second"), /^(–|≥ .+)$/);
  await follow(page, "Events");
  await sees(page, "No events are recorded");
  await follow(page, "Databases");
  await sees(row(page, "tenant"), /^Down$/);
  await sees(row(page, "tenant"), /^–|ago$/);
  await Promise.all([first, second]);
});

test("a node is drained, used again, and removed", async (t) => {
  await isWhole();
  const node = async () => (await api("GET", "cluster")).nodes.find(({ id }) => id === 3);
  const page = await open(t, devToken);
  await follow(page.getByRole("group", { name: "Node 3" }), "Node 3");
  await button(page, "Drain").click();
  await page.getByRole("dialog").locator(".notice.warning").first().waitFor();
  assert.equal((await node()).drained, false);
  await submit(page, "Drain");
  await sees(page.locator(".page-header"), /^Drain(ing|ed)$/);
  assert.equal((await node()).drained, true);
  await button(page, "Use again").click();
  await button(page, "Drain").waitFor();
  assert.equal((await node()).drained, false);

  await isWhole();
  await button(page, "Remove").click();
  await page.getByRole("dialog").locator(".notice.warning").first().waitFor();
  assert.ok(await button(page.getByRole("dialog"), "Remove").isDisabled());
  await submit(page, "Remove", { "Number of the node": "3" });
  await sees(page, "This node is not in the cluster");
  assert.equal(await node(), undefined);
});
