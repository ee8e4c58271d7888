// Tiered rate limits: each plan has its own limit per fixed window, and every response reports it in headers.
//
// One script checks and counts, so concurrent requests cannot exceed the limit. The counter belongs to the caller,
// not to the tier, so a change of plan applies at once and does not reset the count.

/**
 * @typedef {object} TierOptions
 * @property {Record<string, number>} [limits] Requests per window, by the name of the tier.
 * @property {number} [windowMs] Length of a window, which starts with the caller's first request.
 *
 * @typedef {object} RateLimitDecision
 * @property {boolean} allowed
 * @property {Record<string, string>} headers To send with the response, whether or not the request is allowed.
 */

const DEFAULT_LIMITS = { free: 10, pro: 100, enterprise: 1000 };

// Returns whether the request is allowed, the count including it, and the milliseconds left in the window.
// Rejected requests are not counted, or they would use up the higher limit of a caller who then upgrades.
const script = `
  local limit, window = tonumber(ARGV[1]), tonumber(ARGV[2])
  local count = tonumber(redis.call('GET', KEYS[1]) or 0)
  local allowed = count < limit
  if allowed then
    count = redis.call('INCR', KEYS[1])
    redis.call('PEXPIRE', KEYS[1], window, 'NX')
  end
  local ttl = redis.call('PTTL', KEYS[1])
  return { allowed and 1 or 0, count, ttl < 0 and window or ttl }
`;

/**
 * @param {(key: string, args: string[]) => Promise<unknown>} runScript
 * @param {TierOptions} options
 */
function tieredLimiter(runScript, { limits = DEFAULT_LIMITS, windowMs = 60_000 }) {
  return {
    /**
     * Counts one request. Throws a RangeError for an unknown tier.
     *
     * @param {string} caller
     * @param {string} tier Must come from the caller's account, never from the request.
     * @returns {Promise<RateLimitDecision>}
     */
    async take(caller, tier) {
      if (!Object.hasOwn(limits, tier)) throw new RangeError(`unknown tier: ${tier}`);
      const limit = limits[tier];
      const reply = await runScript(`tiered:${caller}`, [String(limit), String(windowMs)]);
      const [allowed, count, ttlMs] = /** @type {number[]} */ (reply);
      // Rounded up, so that a client that waits this long is in the next window.
      const resetSeconds = String(Math.max(1, Math.ceil(ttlMs / 1000)));
      return {
        allowed: allowed === 1,
        headers: {
          "X-RateLimit-Limit": String(limit),
          // The count exceeds the limit after a downgrade.
          "X-RateLimit-Remaining": String(Math.max(0, limit - count)),
          "X-RateLimit-Reset": resetSeconds,
          ...(allowed === 1 ? {} : { "Retry-After": resetSeconds }),
        },
      };
    },
  };
}

/**
 * @param {import("@upstash/redis").Redis} redis
 * @param {TierOptions} [options]
 */
export function overHttp(redis, options = {}) {
  return tieredLimiter((key, args) => redis.eval(script, [key], args), options);
}

/**
 * @param {import("ioredis").Redis} redis
 * @param {TierOptions} [options]
 */
export function overResp(redis, options = {}) {
  return tieredLimiter((key, args) => redis.eval(script, 1, key, ...args), options);
}
