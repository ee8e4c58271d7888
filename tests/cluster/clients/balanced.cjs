// An application that knows only the variables of `meridian db env`, and leaves every client option at its default.
//   node --env-file=.env balanced.cjs FOLDER
//
// Each writer increments a counter of its own, so every reply shows whether a write was lost or applied twice. The test
// makes the number in FOLDER/phase odd while it kills nodes that have clients. A request may fail, or be applied twice
// because its client library resent it, only if it overlaps such a phase and its connection broke.
"use strict";

const assert = require("node:assert/strict");
const diagnostics = require("node:diagnostics_channel");
const { once } = require("node:events");
const fs = require("node:fs");
const path = require("node:path");
const { setTimeout: sleep } = require("node:timers/promises");

const { kv } = require("@vercel/kv");
const Redis = require("ioredis");

const { say } = require("./cluster_writer.cjs");

const WRITERS_PER_CLIENT = 3;
// Limits the load.
const PAUSE_MS = 25;

const folder = process.argv[2];
const phase = () => Number(fs.readFileSync(path.join(folder, "phase"), "utf8"));
const isStopped = () => fs.existsSync(path.join(folder, "stop"));

let acknowledged = 0;
// A round ends when every writer has had a write acknowledged in it. FOLDER/rounds counts them.
let rounds = 0;
const doneInRound = new Set();
const disturbances = [];

function noteAcknowledged(key) {
  acknowledged++;
  if (doneInRound.add(key).size === 2 * WRITERS_PER_CLIENT) {
    doneInRound.clear();
    say(folder, "rounds", ++rounds);
  }
}

// Counts the requests of `fetch` whose connection broke, before or behind the balancer.
let httpBreaks = 0;
diagnostics.subscribe("undici:request:error", () => httpBreaks++);
diagnostics.subscribe("undici:request:headers", ({ response }) => response.statusCode === 502 && httpBreaks++);

// `breaks` returns how often the client has lost a connection.
async function write(client, key, breaks) {
  let value = 0;
  // Increments that got an error, and so may be applied at any time.
  let unknown = 0;
  while (!isStopped()) {
    const [began, breaksBefore] = [phase(), breaks()];
    const disturbed = (what) => {
      assert.ok(began % 2 === 1 || phase() !== began, `${key} in phase ${began}, without a fault: ${what}`);
      assert.ok(breaks() > breaksBefore, `${key} in phase ${began}, at a running node: ${what}`);
      disturbances.push(`${key} in phase ${began}: ${what}`);
    };
    const reply = await client.incr(key).catch((error) => error);
    if (reply instanceof Error) {
      disturbed(reply.message);
      unknown++;
    } else {
      assert.ok(reply > value, `${key}: an acknowledged write is lost: ${reply} follows ${value}`);
      const surplus = reply - value - 1;
      if (surplus > unknown) disturbed(`applied twice: ${reply} follows ${value}`);
      unknown = Math.max(0, unknown - surplus);
      value = reply;
      noteAcknowledged(key);
    }
    await sleep(PAUSE_MS);
  }
  const stored = Number(await client.get(key));
  assert.ok(stored >= value && stored <= value + unknown, `${key} is ${stored} after the reply ${value}`);
}

// Publishes until the subscription that `listen` attaches to gets a message.
async function expectMessage(publisher, listen) {
  let hasArrived = false;
  listen(() => (hasArrived = true));
  while (!hasArrived) {
    await publisher.publish("news", "hello");
    await sleep(PAUSE_MS);
  }
}

// An event stream ends with its node, so each check opens a new one. ioredis renews its subscription by itself.
async function checkSubscriptions(redis, subscriber) {
  const stream = kv.subscribe("news");
  await expectMessage(redis, (arrived) => stream.on("message", arrived));
  await stream.unsubscribe();
  await expectMessage(kv, (arrived) => subscriber.once("message", arrived));
}

async function connect() {
  const redis = new Redis(process.env.REDIS_URL);
  await once(redis, "ready");
  // ioredis reconnects after these, and they fail no command.
  return redis.on("error", (error) => console.log(`connection: ${error.message}`));
}

// Each of these writers has its own connection, so that they are spread over the nodes.
async function writeWithIoredis(key) {
  const redis = await connect();
  let breaks = 0;
  redis.on("close", () => breaks++);
  await write(redis, key, () => breaks);
  redis.disconnect();
}

async function main() {
  const [redis, subscriber] = [await connect(), await connect()];
  await subscriber.subscribe("news");
  await checkSubscriptions(redis, subscriber);
  const writers = [];
  for (let writer = 0; writer < WRITERS_PER_CLIENT; writer++) {
    writers.push(write(kv, `kv:${writer}`, () => httpBreaks));
    writers.push(writeWithIoredis(`ioredis:${writer}`));
  }
  await Promise.all(writers);
  await checkSubscriptions(redis, subscriber);
  console.log([`${acknowledged} acknowledged, ${disturbances.length} disturbed`, ...disturbances].join("\n"));
  redis.disconnect();
  subscriber.disconnect();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
