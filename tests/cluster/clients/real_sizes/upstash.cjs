// Chat histories and sessions through @upstash/redis: node upstash.cjs URL SIZE STEP...
// With REST_URL and REST_TOKEN it uses HTTP. A Redis has none, so there the SDK's requests go through ioredis.
"use strict";

const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const { Redis: Upstash } = require("@upstash/redis");
const Redis = require("ioredis");

const MESSAGES = 12;
const IN_FLIGHT = 100;
const DAY_S = 86_400;
const BRIEF_S = 20;

const [url, sizeText, ...names] = process.argv.slice(2);
const chats = Number(sizeText) / 50;
const sessions = Number(sizeText) / 5;

function connect() {
  const { REST_URL, REST_TOKEN } = process.env;
  if (REST_URL) {
    return new Upstash({ url: REST_URL, token: REST_TOKEN });
  }
  const connection = new Redis(url);
  /** @param {[string, ...string[]]} command */
  const call = async (command) => ({ result: await connection.call(...command) });
  /** @type {(request: {path?: string[], body?: any}) => Promise<any>} */
  const request = ({ path, body }) => (path?.length ? Promise.all(body.map(call)) : call(body));
  return new Upstash({ request });
}

const redis = connect();

/**
 * Runs `work` for each number below `count`, many at a time.
 * @param {number} count
 * @param {(number: number) => Promise<unknown>} work
 */
async function each(count, work) {
  for (let first = 0; first < count; first += IN_FLIGHT) {
    await Promise.all(Array.from({ length: Math.min(IN_FLIGHT, count - first) }, (_, index) => work(first + index)));
  }
}

/**
 * @param {number} chat
 * @param {number} turn
 */
function message(chat, turn) {
  return { role: turn % 2 ? "assistant" : "user", content: `turn ${turn} of chat ${chat}. `.repeat(10 + ((chat + turn) % 60)) };
}

/** @param {number} number */
function session(number) {
  return { user: number, csrf: number.toString(36).repeat(40), cart: [number % 7, number % 11] };
}

/** @type {Record<string, () => Promise<void>>} */
const steps = {
  // All chats get a turn before any gets the next, so each has left the cache by then.
  async chat() {
    for (let turn = 0; turn < MESSAGES; turn += 4) {
      await each(chats, async (chat) => {
        const earlier = await redis.lrange(`chat:${chat}`, -1, -1);
        assert.deepEqual(earlier, turn ? [message(chat, turn - 1)] : []);
        await redis.rpush(`chat:${chat}`, ...[0, 1, 2, 3].map((more) => message(chat, turn + more)));
        await redis.zadd(`chats:${chat % 1000}`, { score: turn, member: `chat:${chat}` });
      });
    }
  },

  // Every other session is brief, and every fourth is prolonged in time.
  async log_in() {
    await each(sessions, async (number) => {
      await redis.set(`session:${number}`, session(number), { ex: number % 2 ? BRIEF_S : DAY_S });
      if (number % 4 === 1) {
        assert.deepEqual(await redis.getex(`session:${number}`, { ex: DAY_S }), session(number));
      }
    });
    while (await redis.exists(`session:${sessions - 1}`)) {
      await sleep(200);
    }
    await each(sessions / 100, async (number) => {
      assert.deepEqual(await redis.get(`session:${number}`), number % 4 === 3 ? null : session(number));
    });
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
