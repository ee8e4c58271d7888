// Active users: how many are here now, and how many different ones there were in a week.
//
// - Now: a sorted set with the time at which each user was last seen. Whoever is gone is removed on the way.
// - In a week: a HyperLogLog for each day. It takes 12 KB however many users there are, and is wrong by about
//   one percent. PFCOUNT of several days counts a user once. That is fastest on one shard, hence the
//   hash tag in braces.
import { results } from "./batches.js";

const DAY = 86_400; // seconds
const lastSeen = (name) => `{${name}}:last-seen`;
const ofDay = (name, time) => `{${name}}:${new Date(time).toISOString().slice(0, 10)}`;
const minutesAgo = (minutes) => Date.now() - minutes * 60_000;

const counts = (redis, name, minutes) => ({
  /** How many were seen within the last minutes. */
  now: () => redis.zcount(lastSeen(name), minutesAgo(minutes), "+inf"),

  /** How many different users there were on the last days, today included. */
  ofDays(count = 7) {
    const days = Array.from({ length: count }, (_, ago) => ofDay(name, Date.now() - ago * DAY * 1000));
    return redis.pfcount(...days);
  },
});

export function overHttp(redis, { name = "active", minutes = 5 } = {}) {
  return {
    ...counts(redis, name, minutes),

    /** Call this with every request of a user. */
    async seen(user, time = Date.now()) {
      const pipeline = redis.pipeline();
      pipeline.zadd(lastSeen(name), { score: time, member: user });
      pipeline.zremrangebyscore(lastSeen(name), 0, minutesAgo(minutes));
      pipeline.pfadd(ofDay(name, time), user);
      pipeline.expire(ofDay(name, time), 40 * DAY);
      await pipeline.exec();
    },
  };
}

export function overResp(redis, { name = "active", minutes = 5 } = {}) {
  return {
    ...counts(redis, name, minutes),

    async seen(user, time = Date.now()) {
      const pipeline = redis.pipeline();
      pipeline.zadd(lastSeen(name), time, user);
      pipeline.zremrangebyscore(lastSeen(name), 0, minutesAgo(minutes));
      pipeline.pfadd(ofDay(name, time), user);
      pipeline.expire(ofDay(name, time), 40 * DAY);
      results(await pipeline.exec());
    },
  };
}
