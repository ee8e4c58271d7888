// A queue, a rate limiter and a session store in one region: node regions.cjs REGION STOP_FILE
// It uses the variables of `meridian db env`, runs until the file exists, and prints the median latencies as JSON.
"use strict";

const assert = require("node:assert/strict");
const { existsSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Ratelimit } = require("@upstash/ratelimit");
const { Redis: Upstash } = require("@upstash/redis");
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");

const ROUNDS_MIN = 15;
const PAUSE_MS = 20;

const [region, stopFile] = process.argv.slice(2);

/** Whether an error is that of a connection to this region's own node, which the test stops, or of the SDK's retry. */
const isDisconnect = (error) =>
  /ECONN|EPIPE|Connection is closed|fetch failed|terminated|has sent this request more than once/.test(`${error}`);
const unlessDisconnect = (error) => assert(isDisconnect(error), error);

function connect() {
  return new Redis(process.env.REDIS_URL, { maxRetriesPerRequest: null }).on("error", unlessDisconnect);
}

/** Repeats `round`, and returns the median of its times in milliseconds. */
async function median(round) {
  const times = [];
  while (times.length < ROUNDS_MIN || !existsSync(stopFile)) {
    const start = performance.now();
    await round().then(() => times.push(performance.now() - start), unlessDisconnect);
    await sleep(PAUSE_MS);
  }
  return times.sort((one, other) => one - other)[times.length >> 1];
}

/** From adding a job until a worker has it. A lost job never ends its round. */
async function jobs() {
  const connection = connect();
  const queue = new Queue(region, { connection }).on("error", unlessDisconnect);
  const waiting = new Map();
  const work = async (job) => waiting.get(job.id)?.();
  // A job whose worker loses its node in the middle of a fetch is found by the check for stalled jobs.
  const options = { connection, concurrency: 4, lockDuration: 5000, stalledInterval: 2000, maxStalledCount: 10 };
  const worker = new Worker(region, work, options).on("error", () => {});
  const took = await median(async () => {
    const jobId = `job-${process.pid}-${waiting.size}`;
    const done = new Promise((resolve) => waiting.set(jobId, resolve));
    await queue.add("mail", { to: region }, { jobId });
    await done;
  });
  await worker.close(true);
  return took;
}

async function limits() {
  const redis = new Upstash({ url: process.env.KV_REST_API_URL, token: process.env.KV_REST_API_TOKEN });
  const limiter = new Ratelimit({ redis, limiter: Ratelimit.slidingWindow(1_000_000, "1 h"), timeout: 0 });
  return median(async () => assert((await limiter.limit(region)).success));
}

/** Every fifth request changes its session, and all must see the last change. */
async function sessions() {
  const client = connect();
  const key = `session:${region}`;
  let requests = 0;
  let saved;
  return median(async () => {
    if (requests++ % 5 === 0) {
      saved = JSON.stringify({ requests, cart: Array(40).fill({ sku: "SKU-1", quantity: 2 }) });
      await client.set(key, saved, "EX", 3600);
    }
    assert.equal(await client.get(key), saved);
  });
}

Promise.all([jobs(), limits(), sessions()]).then(([job, limit, session]) => {
  console.log(JSON.stringify({ job, limit, session }));
  process.exit(0);
});
