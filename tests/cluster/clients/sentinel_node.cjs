// The Sentinel modes of ioredis and node-redis, with the libraries on NODE_PATH:
// node sentinel_node.cjs HOST PORT FOLDER ioredis|ioredis-deaf|node-redis NAME USER PASSWORD
//
// `ioredis-deaf` subscribes to no events, which is the default of ioredis.
//
// It is given one sentinel and must discover the others. It writes until FOLDER/stop exists, and retries nothing itself.
"use strict";

const { createSentinel } = require("@redis/client");
const { Redis } = require("ioredis");
const { writeUntilTold, say } = require("./cluster_writer.cjs");

const [host, port, folder, library, name, username, password] = process.argv.slice(2);
const sentinels = [{ host, port: Number(port) }];

// A lost connection is part of the test. Without a listener, it would end the process.
const ignore = () => {};

async function ioredis() {
  const login = { username, password, sentinelUsername: username, sentinelPassword: password };
  const client = new Redis({ name, sentinels, failoverDetector: library === "ioredis", ...login }).on("error", ignore);
  return { client, close: () => client.disconnect() };
}

async function nodeRedis() {
  const login = { username, password };
  const client = createSentinel({ name, sentinelRootNodes: sentinels, nodeClientOptions: login, sentinelClientOptions: login });
  await client.on("error", ignore).connect();
  return { client, close: () => client.destroy() };
}

async function main() {
  say(folder, "errors", 0);
  const { client, close } = await (library === "node-redis" ? nodeRedis() : ioredis());
  await writeUntilTold(
    folder,
    (key, value) => client.set(`${library}:${key}`, value),
    (key) => client.get(`${library}:${key}`),
  );
  await close();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
