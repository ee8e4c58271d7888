// Backlogs in BullMQ: node bullmq.cjs URL SIZE STEP...
"use strict";

const assert = require("node:assert/strict");
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");

const BATCH = 1000;
const HOUR_MS = 3_600_000;
const START_MS = 1_700_000_000_000;
const TOKEN = "worker";

const [url, sizeText, ...names] = process.argv.slice(2);
const size = Number(sizeText);

let now = START_MS;
Date.now = () => now;

const connection = new Redis(url, { maxRetriesPerRequest: null });
const queue = new Queue("mail", { connection });

/** @param {number} number */
function mail(number) {
  return { to: `user${number}@example.com`, template: "newsletter" };
}

/**
 * The numbers from `first` to `size`, in batches.
 * @param {number} first
 */
function* batches(first) {
  for (let from = first; from <= size; from += BATCH) {
    yield Array.from({ length: Math.min(BATCH, size - from + 1) }, (_, index) => from + index);
  }
}

/**
 * A worker that takes jobs only when asked to. Its locks outlast any test.
 * @param {Partial<import("bullmq").WorkerOptions>} options
 */
function worker(options = {}) {
  return new Worker("mail", null, { connection, lockDuration: HOUR_MS, ...options });
}

/**
 * Finishes one job, and copies it until there are `size`: BullMQ has no call that finishes jobs in bulk.
 * @param {"completed" | "failed"} state
 */
async function fillFinished(state) {
  await queue.add("send", mail(1));
  const job = await worker().getNextJob(TOKEN, { block: false });
  if (state === "completed") {
    await job.moveToCompleted("sent", TOKEN, false);
  } else {
    await job.moveToFailed(Object.assign(new Error("refused"), { stack: "at send" }), TOKEN, false);
  }
  const fields = await connection.hgetall(queue.toKey("1"));
  for (const ids of batches(2)) {
    const pipeline = connection.pipeline();
    for (const id of ids) {
      pipeline.hset(queue.toKey(String(id)), { ...fields, data: JSON.stringify(mail(id)), finishedOn: now + id });
    }
    pipeline.zadd(queue.toKey(state), ...ids.flatMap((id) => [now + id, id]));
    for (const [error] of await pipeline.exec()) {
      assert.ifError(error);
    }
  }
  await connection.set(queue.toKey("id"), size);
  await expectCounts({ [state]: size });
}

/** @param {Record<string, number>} wanted */
async function expectCounts(wanted) {
  assert.deepEqual(await queue.getJobCounts(...Object.keys(wanted)), wanted);
}

/** @type {Record<string, () => Promise<void>>} */
const steps = {
  async schedule() {
    for (const numbers of batches(1)) {
      await queue.addBulk(numbers.map((number) => ({ name: "send", data: mail(number), opts: { delay: HOUR_MS } })));
      now++;
    }
    await expectCounts({ delayed: size });
  },

  // Each time a worker takes a job, it moves a thousand due ones to the waiting list.
  async fall_due() {
    now = START_MS + 2 * HOUR_MS;
    const taker = worker();
    let completed = 0;
    for (; (await queue.getDelayedCount()) > 0; completed++) {
      const job = await taker.getNextJob(TOKEN, { block: false });
      await job.moveToCompleted("sent", TOKEN, false);
    }
    await expectCounts({ waiting: size - completed, completed });
  },

  async drain() {
    await queue.drain();
    await expectCounts({ waiting: 0 });
  },

  complete: () => fillFinished("completed"),

  // The first completion after `removeOnComplete` is configured removes the whole excess.
  async trim() {
    now = START_MS + HOUR_MS;
    await queue.add("send", mail(0));
    const job = await worker({ removeOnComplete: { count: 1000 } }).getNextJob(TOKEN, { block: false });
    await job.moveToCompleted("sent", TOKEN, false);
    await expectCounts({ completed: 1000 });
  },

  fail: () => fillFinished("failed"),

  async retry() {
    await queue.retryJobs();
    await expectCounts({ failed: 0, waiting: size });
  },
};

async function main() {
  for (const name of names) {
    await steps[name]();
  }
}

main().then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
