// An inbox in which each notification is marked as read individually.
//
// A list holds a user's latest notifications, and a set holds the ids of the unread ones. The unread count is the
// size of that set, so it cannot drift as a separate counter would. Marking a notification as read is one SREM, which
// is idempotent. Both keys share a hash tag, which keeps the script on one shard.
import { randomUUID } from "node:crypto";

/**
 * @typedef {object} InboxOptions
 * @property {number} [keep] Notifications kept per user. Older ones are dropped, whether read or not.
 *
 * @typedef {object} InboxEntry
 * @property {string} id
 * @property {boolean} isRead
 * @property {unknown} content
 *
 * @typedef {object} InboxClient
 * @property {(script: string, keys: string[], args: string[]) => Promise<unknown>} runScript
 * @property {(key: string, member: string) => Promise<number>} srem
 * @property {(key: string) => Promise<number>} scard
 */

/** @param {string} user */
const listKey = (user) => `{inbox:${user}}:list`;

/** @param {string} user */
const unreadKey = (user) => `{inbox:${user}}:unread`;

// A list element is the id, a space, and the content as JSON. The first check ignores a request that the client
// retried. Dropped notifications leave the unread set in the same atomic step.
const sendScript = `
  local id, keep = ARGV[1], tonumber(ARGV[3])
  local element = id .. ' ' .. ARGV[2]
  if redis.call('LPOS', KEYS[1], element) then return end
  local length = redis.call('LPUSH', KEYS[1], element)
  redis.call('SADD', KEYS[2], id)
  for _ = keep + 1, length do
    redis.call('SREM', KEYS[2], string.match(redis.call('RPOP', KEYS[1]), '^%S+'))
  end
`;

// The flag keeps this script out of the replicated log.
const listScript = `#!lua flags=no-writes
  return { redis.call('LRANGE', KEYS[1], 0, -1), redis.call('SMEMBERS', KEYS[2]) }
`;

/**
 * @param {InboxClient} client
 * @param {InboxOptions} options
 */
function inbox(client, { keep = 100 }) {
  return {
    /**
     * Adds an unread notification and returns its id.
     *
     * @param {string} user
     * @param {unknown} content Any JSON value.
     */
    async send(user, content) {
      const id = randomUUID();
      const args = [id, JSON.stringify(content ?? null), String(keep)];
      await client.runScript(sendScript, [listKey(user), unreadKey(user)], args);
      return id;
    },

    /**
     * Returns the user's notifications, newest first, without marking them as read.
     *
     * @param {string} user
     * @returns {Promise<InboxEntry[]>}
     */
    async list(user) {
      const reply = await client.runScript(listScript, [listKey(user), unreadKey(user)], []);
      const [elements, unreadIds] = /** @type {string[][]} */ (reply);
      const unread = new Set(unreadIds);
      return elements.map((element) => {
        const id = element.slice(0, element.indexOf(" "));
        return { id, isRead: !unread.has(id), content: JSON.parse(element.slice(id.length)) };
      });
    },

    /**
     * Marks one notification as read. Returns false if it was already read or is not in this user's inbox.
     *
     * @param {string} user
     * @param {string} id
     */
    markRead: async (user, id) => (await client.srem(unreadKey(user), id)) === 1,

    /** @param {string} user */
    unreadCount: (user) => client.scard(unreadKey(user)),
  };
}

/**
 * @param {import("@upstash/redis").Redis} redis
 * @param {InboxOptions} [options]
 */
export function overHttp(redis, options = {}) {
  /** @type {InboxClient} */
  const client = {
    runScript: (script, keys, args) => redis.eval(script, keys, args),
    srem: (key, member) => redis.srem(key, member),
    scard: (key) => redis.scard(key),
  };
  return inbox(client, options);
}

/**
 * @param {import("ioredis").Redis} redis
 * @param {InboxOptions} [options]
 */
export function overResp(redis, options = {}) {
  /** @type {InboxClient} */
  const client = {
    runScript: (script, keys, args) => redis.eval(script, keys.length, ...keys, ...args),
    srem: (key, member) => redis.srem(key, member),
    scard: (key) => redis.scard(key),
  };
  return inbox(client, options);
}
