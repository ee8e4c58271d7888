import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";

import { bothWays, parallel, unique } from "../testing.js";
import * as tieredLimits from "./tiered_limits.js";

const options = { limits: { suspended: 0, free: 3, pro: 40 }, windowMs: 600_000 };

bothWays(tieredLimits, ({ create }) => {
  test("each tier admits exactly its limit of 100 parallel requests", async () => {
    const limiters = Array.from({ length: 10 }, () => create(options));
    for (const [tier, limit] of Object.entries(options.limits)) {
      const user = unique(tier);
      const decisions = await parallel(100, limiters, ({ take }) => take(user, tier));
      const admitted = decisions.filter(({ allowed }) => allowed);
      const remaining = admitted.map(({ headers }) => Number(headers["X-RateLimit-Remaining"]));
      assert.deepEqual(
        remaining.sort((a, b) => a - b),
        Array.from({ length: limit }, (_, at) => at),
      );
    }
  });

  test("headers report the limit, and only a rejection has Retry-After", async () => {
    const [{ take }, user] = [create(options), unique("ann")];
    assert.deepEqual(await take(user, "free"), {
      allowed: true,
      headers: { "X-RateLimit-Limit": "3", "X-RateLimit-Remaining": "2", "X-RateLimit-Reset": "600" },
    });
    await take(user, "free");
    await take(user, "free");
    const { allowed, headers } = await take(user, "free");
    assert.deepEqual([allowed, headers["X-RateLimit-Remaining"]], [false, "0"]);
    assert.equal(headers["Retry-After"], headers["X-RateLimit-Reset"]);
    assert.ok(headers["Retry-After"] > 0 && headers["Retry-After"] <= 600, headers["Retry-After"]);
  });

  test("a change of tier applies within the window, and rejections are not counted", async () => {
    const [{ take }, user] = [create(options), unique("ann")];
    for (let count = 0; count < 6; count++) await take(user, "free");
    assert.equal((await take(user, "pro")).headers["X-RateLimit-Remaining"], "36");
    const downgraded = await take(user, "free");
    assert.deepEqual([downgraded.allowed, downgraded.headers["X-RateLimit-Remaining"]], [false, "0"]);
  });

  test("a client that waits for Retry-After is admitted", async () => {
    const [{ take }, user] = [create({ limits: { free: 1 }, windowMs: 500 }), unique("ann")];
    let decision;
    do decision = await take(user, "free");
    while (decision.allowed);
    await pause(decision.headers["Retry-After"] * 1000);
    assert.equal((await take(user, "free")).allowed, true);
  });

  test("an unknown tier is an error", async () => {
    const { take } = create(options);
    for (const tier of ["gold", "constructor", undefined]) await assert.rejects(take("ann", tier), RangeError);
  });
});
