// The cluster client of node-redis with its default settings and without retries, so that every failure counts:
// node cluster_node_redis_strict.cjs HOST PORT FOLDER [replicas], with the library on NODE_PATH.
//
// Concurrent workers write and read until FOLDER/stop exists. FOLDER/acknowledged and FOLDER/errors show the progress.
// Without `replicas`, a second client is idle until then, except for its shard channels. The server cannot move an idle client off a replica.
"use strict";

const assert = require("node:assert/strict");
const fs = require("node:fs");
const path = require("node:path");
const { createCluster } = require("@redis/client");
const { say } = require("./cluster_writer.cjs");

const WORKERS = 4;
// Enough keys to reach every shard.
const IDLE_CLIENT_KEYS = 50;

const CHANNELS = ["a", "b", "c", "d", "e", "f"];

const [host, port, folder, mode] = process.argv.slice(2);
const useReplicas = mode === "replicas";
let acknowledged = 0;
let errors = 0;

function fail(subject, error) {
  console.log(`${subject}: ${error}`);
  say(folder, "errors", ++errors);
}

async function connect(name) {
  const cluster = createCluster({ rootNodes: [{ socket: { host, port: Number(port) } }], useReplicas });
  cluster.on("error", (error) => fail(`error event of the ${name} client`, error));
  return cluster.connect();
}

async function writeAndRead(cluster, key) {
  try {
    assert.equal(await cluster.incr(key), 1);
    const value = await cluster.get(key);
    // A replica may lag.
    assert.ok(value === "1" || (value === null && useReplicas), `read ${value}`);
    acknowledged++;
  } catch (error) {
    fail(key, error);
  }
}

async function work(cluster, worker) {
  for (let sequence = 0; !fs.existsSync(path.join(folder, "stop")); sequence++) {
    await writeAndRead(cluster, `${process.pid}:${worker}:${sequence}`);
    say(folder, "acknowledged", acknowledged);
  }
}

async function main() {
  const busy = await connect("busy");
  const idle = useReplicas ? busy : await connect("idle");
  const heard = new Set();
  const channels = useReplicas ? [] : CHANNELS;
  for (const channel of channels) await idle.sSubscribe(channel, () => heard.add(channel));
  await Promise.all(Array.from({ length: WORKERS }, (_, worker) => work(busy, worker)));
  await Promise.all(Array.from({ length: IDLE_CLIENT_KEYS }, (_, n) => writeAndRead(idle, `${process.pid}:idle:${n}`)));
  const deadline = Date.now() + 20_000;
  for (const channel of channels) {
    while (!heard.has(channel)) {
      assert.ok(Date.now() < deadline, `the subscription to ${channel} is lost`);
      await busy.sPublish(channel, "hello");
    }
  }
  console.log(`${acknowledged} acknowledged, ${errors} errors`);
  for (const cluster of new Set([busy, idle])) cluster.destroy();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
