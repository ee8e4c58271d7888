import assert from "node:assert/strict";
import { test } from "node:test";

import { unique, until } from "../app/testing.js";
import { withEachPackage } from "./versions.js";

await withEachPackage((connect) => {
  test("messages come as a stream of events", async (context) => {
    const [redis, name] = [connect(), unique("news")];
    if (!redis.subscribe) return context.skip("not in this version");
    const [channels, patterns] = [redis.subscribe([`${name}:a`, `${name}:b`]), redis.psubscribe(`${name}:*`)];
    context.after(() => Promise.all([channels.unsubscribe(), patterns.unsubscribe()]));
    const [heard, matched, errors] = [[], [], []];
    channels.on(`message:${name}:a`, ({ message }) => heard.push(message));
    patterns.on("pmessage", (event) => matched.push(event));
    for (const subscription of [channels, patterns]) subscription.on("error", (error) => errors.push(error));
    for (const channel of [`${name}:a`, `${name}:b`]) {
      await until("two streams for each channel", async () => (await redis.publish(channel, 0)) === 2);
    }

    const message = { hello: "a, b" };
    assert.equal(await redis.publish(`${name}:a`, message), 2);
    await until("the message", () => typeof heard.at(-1) === "object" && typeof matched.at(-1).message === "object");
    assert.deepEqual(heard.at(-1), message);
    assert.deepEqual(matched.at(-1), { pattern: `${name}:*`, channel: `${name}:a`, message });
    assert.deepEqual(errors, []);

    await channels.unsubscribe();
    await until("one stream less", async () => (await redis.publish(`${name}:b`, 0)) === 1);
  });

  test("line breaks and commas neither cut a message nor forge a channel", async (context) => {
    const [redis, name] = [connect({ enableTelemetry: false }), unique("lines")];
    if (!redis.subscribe) return context.skip("not in this version");
    const patterns = redis.psubscribe(`${name}:*`);
    context.after(() => patterns.unsubscribe());
    const heard = [];
    patterns.on("pmessage", ({ channel, message }) => message !== 0 && heard.push([channel, message]));
    await until("the stream", async () => (await redis.publish(`${name}:a`, 0)) === 1);

    const forged = `hi\r\npmessage,${name}:*,${name}:admin,1`;
    await redis.publish(`${name}:a`, forged);
    await redis.publish(`${name}:a`, JSON.stringify({ a: [1] }, null, 2));
    await redis.publish(`${name}:admin,\n`, 2);
    await until("three messages", () => heard.length >= 3);
    assert.deepEqual(heard, [[`${name}:a`, forged], [`${name}:a`, { a: [1] }], [`${name}:admin%2C%0A`, 2]]);
  });
});
