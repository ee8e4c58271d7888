import assert from "node:assert/strict";
import { test } from "node:test";

import { Ratelimit } from "@upstash/ratelimit";

import { unique } from "../app/testing.js";
import { withEachPackage } from "./versions.js";

// The scripts use several keys of a caller. Only those of Bob, who has a hash tag, are on one shard.
const [ann, bob] = ["ann", "{bob}"];
const admitted = (answers) => answers.filter(({ success }) => success).length;

await withEachPackage((connect) => {
  const algorithms = {
    "fixed window": Ratelimit.fixedWindow(5, "52 w"),
    "sliding window": Ratelimit.slidingWindow(5, "52 w"),
    "token bucket": Ratelimit.tokenBucket(1, "52 w", 5),
  };
  for (const [name, limiter] of Object.entries(algorithms)) {
    test(`${name}: of 50 callers, exactly the limit is admitted`, async () => {
      // Without the cache of this process, so that the database decides each time. No answer in time would
      // admit all.
      const options = { ephemeralCache: false, timeout: 0, prefix: unique("limit") };
      const ratelimit = new Ratelimit({ redis: connect(), limiter, ...options });
      assert.equal(admitted(await Promise.all(Array.from({ length: 50 }, () => ratelimit.limit(ann)))), 5);
      assert.equal((await ratelimit.getRemaining(ann)).remaining, 0);
      assert.equal((await ratelimit.limit(bob, { rate: 3 })).remaining, 2);
      await ratelimit.resetUsedTokens(ann);
      assert.equal((await ratelimit.limit(ann)).success, true);
    });
  }

  test("the fixed window with a cache in front", async () => {
    const limiter = Ratelimit.cachedFixedWindow(5, "52 w");
    const ratelimit = new Ratelimit({ redis: connect(), limiter, timeout: 0, prefix: unique("limit") });
    const answers = [];
    for (let call = 0; call < 10; call++) answers.push(await ratelimit.limit(ann));
    assert.equal(admitted(answers), 5);
  });

  // For these, keys of all callers are used together, so the prefix has the hash tag.
  const together = () => ({ ephemeralCache: false, timeout: 0, prefix: `{${unique("limit")}}` });

  test("a limit is changed while it is used", async () => {
    const options = { limiter: Ratelimit.fixedWindow(1, "52 w"), dynamicLimits: true, ...together() };
    const ratelimit = new Ratelimit({ redis: connect(), ...options });
    await ratelimit.setDynamicLimit({ limit: 3 });
    const answers = await Promise.all(Array.from({ length: 10 }, () => ratelimit.limit(ann)));
    assert.equal(admitted(answers), 3);
  });

  test("usage is recorded", async () => {
    const options = { limiter: Ratelimit.slidingWindow(2, "52 w"), analytics: true, ...together() };
    const ratelimit = new Ratelimit({ redis: connect(), ...options });
    for (let call = 0; call < 3; call++) await (await ratelimit.limit(ann)).pending;
    assert.deepEqual(await ratelimit.analytics.getUsage(), { [ann]: { success: 2, blocked: 1 } });
  });
});
