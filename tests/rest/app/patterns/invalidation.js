// Invalidation: removing cached entries because what they were made of has changed.
//
// - By a tracking set: a group of entries has a set with the names of its keys, so that dropping the group
//   costs as much as the group is large, not as the database is.
// - By a pattern: for keys that nobody tracks. SCAN goes through the whole database, some keys at a time.
//   KEYS would do it in one go, while everybody else waits.
//
// The braces are a hash tag: all keys with the same text in them are on the same shard. That speeds up the
// transaction over an entry and its tracking set, so that there is never one without the other.
import { results } from "./batches.js";

const entry = (group, name) => `{${group}}:entry:${name}`;
const tracked = (group) => `{${group}}:tracked`;

export function overHttp(redis, { ttl = 300 } = {}) {
  return {
    get: (group, name) => redis.get(entry(group, name)),

    async put(group, name, value) {
      const transaction = redis.multi();
      transaction.set(entry(group, name), value, { ex: ttl });
      transaction.sadd(tracked(group), entry(group, name));
      // As long as its youngest entry.
      transaction.expire(tracked(group), ttl);
      await transaction.exec();
    },

    /** Drops a group and returns how many entries were removed. */
    async dropGroup(group) {
      const keys = await redis.smembers(tracked(group));
      if (keys.length === 0) return 0;
      // SREM and not DEL: what was put since SMEMBERS stays tracked.
      const [dropped] = await redis
        .multi()
        .unlink(...keys)
        .srem(tracked(group), ...keys)
        .exec();
      return dropped;
    },

    /** Drops all keys that match a pattern such as `product:*` and returns how many that were. */
    async dropMatching(pattern) {
      let [cursor, dropped] = ["0", 0];
      do {
        const [next, keys] = await redis.scan(cursor, { match: pattern, count: 1000 });
        if (keys.length > 0) dropped += await redis.unlink(...keys);
        cursor = next;
      } while (cursor !== "0");
      return dropped;
    },
  };
}

export function overResp(redis, { ttl = 300 } = {}) {
  return {
    get: async (group, name) => JSON.parse(await redis.get(entry(group, name))),

    async put(group, name, value) {
      const transaction = redis.multi();
      transaction.set(entry(group, name), JSON.stringify(value), "EX", ttl);
      transaction.sadd(tracked(group), entry(group, name));
      transaction.expire(tracked(group), ttl);
      results(await transaction.exec());
    },

    async dropGroup(group) {
      const keys = await redis.smembers(tracked(group));
      if (keys.length === 0) return 0;
      const [dropped] = results(await redis.multi().unlink(keys).srem(tracked(group), keys).exec());
      return dropped;
    },

    async dropMatching(pattern) {
      let dropped = 0;
      for await (const keys of redis.scanStream({ match: pattern, count: 1000 })) {
        if (keys.length > 0) dropped += await redis.unlink(keys);
      }
      return dropped;
    },
  };
}
