// Notifications: a user's last ones, how many are unread, and word of a new one at once.
//
// Sending is one transaction. Whoever hears of a notification finds it in the list, and the number of unread
// ones fits. The list is trimmed with every notification, so it never grows beyond `keep`. The hash tag
// {USER} keeps the keys of a user on one shard, where a transaction is fastest.
import { results } from "./batches.js";

const list = (user) => `{${user}}:notifications`;
const count = (user) => `{${user}}:unread`;
const channel = (user) => `notifications:${user}`;

export function overHttp(redis, { keep = 100 } = {}) {
  return {
    async send(user, notification) {
      const transaction = redis.multi();
      transaction.lpush(list(user), notification);
      transaction.ltrim(list(user), 0, keep - 1);
      transaction.incr(count(user));
      transaction.publish(channel(user), notification);
      await transaction.exec();
    },

    /** How many came since the last `read`, of those that are still in the list. */
    unread: async (user) => Math.min((await redis.get(count(user))) ?? 0, keep),

    /** All notifications, the newest first. They count as read then. */
    async read(user) {
      const [notifications] = await redis.multi().lrange(list(user), 0, -1).del(count(user)).exec();
      return notifications;
    },

    /** Calls `heard` with each new notification until the function that it returns is called. */
    async listen(user, heard) {
      // A stream of its own, which is not opened again if it breaks: then `listen` and `read` once more.
      const subscription = redis.subscribe([channel(user)]);
      subscription.on("message", ({ message }) => heard(message));
      await new Promise((resolve, reject) => {
        subscription.on("subscribe", resolve);
        subscription.on("error", reject);
      });
      return () => subscription.unsubscribe();
    },
  };
}

export function overResp(redis, { keep = 100 } = {}) {
  return {
    async send(user, notification) {
      const text = JSON.stringify(notification);
      const transaction = redis.multi();
      transaction.lpush(list(user), text);
      transaction.ltrim(list(user), 0, keep - 1);
      transaction.incr(count(user));
      transaction.publish(channel(user), text);
      results(await transaction.exec());
    },

    unread: async (user) => Math.min(Number(await redis.get(count(user))), keep),

    async read(user) {
      const [notifications] = results(await redis.multi().lrange(list(user), 0, -1).del(count(user)).exec());
      return notifications.map((text) => JSON.parse(text));
    },

    async listen(user, heard) {
      // A connection that has subscribed takes no other commands, so it is one of its own. If it breaks,
      // ioredis connects and subscribes again, but nobody repeats what was sent meanwhile: `read` has it.
      const subscriber = redis.duplicate();
      subscriber.on("message", (_, text) => heard(JSON.parse(text)));
      await subscriber.subscribe(channel(user));
      return () => subscriber.disconnect();
    },
  };
}
