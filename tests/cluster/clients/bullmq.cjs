// A BullMQ producer and workers that run through a migration: node bullmq.cjs FOLDER SOURCE_URL MERIDIAN_URL.
//
// Workers run at both sides, as during a deployment, and the producer turns to the other side when one refuses. The files
// FOLDER/source and FOLDER/meridian count the jobs done there. Once FOLDER/stop exists, every job that was added must complete
// at the source, exactly once.
"use strict";

const assert = require("node:assert/strict");
const fs = require("node:fs");
const path = require("node:path");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");
const { say } = require("./cluster_writer.cjs");

const [folder, ...urls] = process.argv.slice(2);

// A side refuses writes for most of the test, so errors are expected.
function quiet(emitter) {
  return emitter.on("error", () => {});
}

async function connect(url) {
  for (;;) {
    const connection = quiet(new Redis(url, { maxRetriesPerRequest: null, lazyConnect: true }));
    try {
      await connection.connect();
      return connection;
    } catch {
      // The user does not exist at meridian until the migration has brought it along.
      connection.disconnect();
      await sleep(50);
    }
  }
}

async function open(url, name) {
  const connection = await connect(url);
  let done = 0;
  // A job that was active at a switch has lost its worker, and is taken again once its lock has expired.
  const options = { connection, concurrency: 4, lockDuration: 2000, stalledInterval: 500, maxStalledCount: 1000 };
  const work = async (job) => {
    await sleep(20);
    return job.data.number;
  };
  const worker = quiet(new Worker("jobs", work, { ...options, drainDelay: 1, runRetryDelay: 100 }));
  worker.on("completed", () => say(folder, name, ++done));
  return quiet(new Queue("jobs", { connection, skipMetasUpdate: true }));
}

async function main() {
  const queues = [await open(urls[0], "source")];
  open(urls[1], "meridian").then((queue) => queues.push(queue));
  let added = 0;
  for (let side = 0; !fs.existsSync(path.join(folder, "stop")); await sleep(15)) {
    try {
      // Some jobs wait in the sorted set of delayed ones.
      await queues[side].add("job", { number: added }, { delay: added % 5 === 0 ? 300 : 0 });
      added++;
    } catch (error) {
      assert.match(String(error), /READONLY/);
      side = (side + 1) % queues.length;
    }
  }
  const [source] = queues;
  while ((await source.getCompletedCount()) < added) {
    assert.equal(await source.getFailedCount(), 0);
    await sleep(50);
  }
  const results = (await source.getCompleted()).map((job) => job.returnvalue).sort((one, other) => one - other);
  assert.deepEqual(results, [...Array(added).keys()]);
  console.log(`${added} jobs were added, and each is completed once`);
}

main().then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
