import assert from "node:assert/strict";
import { test } from "node:test";

import { bothWays, parallel, unique } from "../testing.js";
import * as inbox from "./inbox.js";

bothWays(inbox, ({ create, redis, way }) => {
  test("marking one notification as read leaves the others unread", async () => {
    const [{ send, list, markRead, unreadCount }, user] = [create(), unique("ann")];
    assert.deepEqual([await list(user), await unreadCount(user)], [[], 0]);
    const first = await send(user, { text: "Your order has shipped" });
    const second = await send(user, "42");
    assert.equal(await markRead(user, first), true);
    assert.deepEqual(await list(user), [
      { id: second, isRead: false, content: "42" },
      { id: first, isRead: true, content: { text: "Your order has shipped" } },
    ]);
    assert.equal(await unreadCount(user), 1);
  });

  test("an unknown id, or that of another user, changes nothing", async () => {
    const [{ send, markRead, unreadCount }, user] = [create(), unique("ann")];
    const id = await send(user, {});
    assert.equal(await markRead(user, "unknown"), false);
    assert.equal(await markRead(unique("bob"), id), false);
    assert.equal(await unreadCount(user), 1);
  });

  test("of 50 parallel calls, exactly one marks a notification as read", async () => {
    const [clients, user] = [Array.from({ length: 5 }, () => create()), unique("ann")];
    const [id] = await parallel(3, clients, ({ send }, number) => send(user, { number }));
    const marked = await parallel(50, clients, ({ markRead }) => markRead(user, id));
    assert.equal(marked.filter(Boolean).length, 1);
    assert.equal(await clients[0].unreadCount(user), 2);
  });

  test("dropped notifications do not count as unread", async () => {
    const [clients, user] = [Array.from({ length: 5 }, () => create({ keep: 10 })), unique("ann")];
    const oldest = await clients[0].send(user, {});
    await parallel(60, clients, async ({ send, markRead }, number) => {
      const id = await send(user, { number });
      if (number % 2 === 0) await markRead(user, id);
    });
    const kept = await clients[0].list(user);
    assert.equal(kept.length, 10);
    for (const { isRead, content } of kept) assert.equal(isRead, content.number % 2 === 0);
    assert.equal(await clients[0].unreadCount(user), kept.filter(({ isRead }) => !isRead).length);
    assert.equal(await clients[0].markRead(user, oldest), false);
  });

  test("a send that the client retries is stored once", async () => {
    const retrying = {
      async eval(...args) {
        await redis.eval(...args);
        return redis.eval(...args);
      },
    };
    const user = unique("ann");
    await inbox[way](retrying).send(user, {});
    assert.equal((await create().list(user)).length, 1);
  });
});
