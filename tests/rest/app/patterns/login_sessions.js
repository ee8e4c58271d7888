// Login sessions for browsers: a session cookie, and a CSRF token for requests that change state.
//
// The cookie holds only a random id. The database key is the SHA-256 hash of that id, so a dump of the database
// contains no usable cookie. A session ends after an idle timeout, and at the latest after its absolute lifetime.
import { createHash, randomBytes, timingSafeEqual } from "node:crypto";

/**
 * @typedef {object} LoginOptions
 * @property {number} [idleSeconds] A session ends if it is unused for this long.
 * @property {number} [lifetimeSeconds] A session ends this long after the login, even if it is in use.
 *
 * @typedef {object} LoginSession
 * @property {string} user
 * @property {string} csrfToken
 * @property {number} expiresAt Unix time in milliseconds, by the clock of the application.
 *
 * @typedef {object} SessionStore
 * @property {(key: string, session: LoginSession, seconds: number) => Promise<unknown>} put
 * @property {(key: string, seconds: number) => Promise<LoginSession | null>} touch Reads, and renews the expiry.
 * @property {(key: string) => Promise<unknown>} remove
 *
 * @typedef {{ status: 200, user: string, csrfToken: string } | { status: 401 | 403 }} Authentication
 */

// Browsers accept a __Host- cookie only if it is Secure, has Path=/ and has no Domain, so a subdomain cannot set it.
const COOKIE_NAME = "__Host-session";
const COOKIE_ATTRIBUTES = "Path=/; HttpOnly; Secure; SameSite=Lax";
// Handlers of these methods must not change state, because they need no CSRF token.
const SAFE_METHODS = new Set(["GET", "HEAD", "OPTIONS"]);

const randomToken = () => randomBytes(32).toString("base64url");

/** @param {string} text */
const sha256 = (text) => createHash("sha256").update(text).digest();

/** @param {string} id */
const sessionKey = (id) => `login:${sha256(id).toString("hex")}`;

/**
 * The session id in a Cookie header, if it has one.
 *
 * @param {string} [header]
 */
function sessionId(header = "") {
  const cookies = header.split(";").map((cookie) => cookie.trim());
  return cookies.find((cookie) => cookie.startsWith(`${COOKIE_NAME}=`))?.slice(COOKIE_NAME.length + 1);
}

/**
 * @param {SessionStore} store
 * @param {LoginOptions} options
 */
function loginSessions(store, { idleSeconds = 30 * 60, lifetimeSeconds = 12 * 3600 }) {
  /** @param {string} [cookie] */
  async function revoke(cookie) {
    const id = sessionId(cookie);
    if (id) await store.remove(sessionKey(id));
  }

  return {
    /**
     * Starts a session for a user whose credentials you have verified. Returns the Set-Cookie header, and the CSRF
     * token to embed in the page.
     *
     * @param {string} user
     * @param {string} [cookie] The request's Cookie header. Its session is deleted, which prevents session fixation.
     */
    async login(user, cookie) {
      await revoke(cookie);
      const [id, csrfToken] = [randomToken(), randomToken()];
      const session = { user, csrfToken, expiresAt: Date.now() + lifetimeSeconds * 1000 };
      await store.put(sessionKey(id), session, idleSeconds);
      return { setCookie: `${COOKIE_NAME}=${id}; Max-Age=${lifetimeSeconds}; ${COOKIE_ATTRIBUTES}`, csrfToken };
    },

    /**
     * Identifies the user of a request. The status is 401 without a valid session, and 403 if a request that may
     * change state lacks the session's CSRF token.
     *
     * @param {{ method: string, cookie?: string, csrfToken?: string }} request
     * @returns {Promise<Authentication>}
     */
    async authenticate({ method, cookie, csrfToken = "" }) {
      const id = sessionId(cookie);
      // GETEX cannot recreate a session that a concurrent logout has deleted, as GET followed by SET would.
      const session = id ? await store.touch(sessionKey(id), idleSeconds) : null;
      if (!session) return { status: 401 };
      if (Date.now() >= session.expiresAt) {
        await revoke(cookie);
        return { status: 401 };
      }
      // Hashing gives both sides the equal length that the constant-time comparison needs.
      const hasToken = timingSafeEqual(sha256(csrfToken), sha256(session.csrfToken));
      if (!SAFE_METHODS.has(method) && !hasToken) return { status: 403 };
      return { status: 200, user: session.user, csrfToken: session.csrfToken };
    },

    /**
     * Ends a session, and returns the Set-Cookie header that deletes its cookie. Authenticate the request first.
     *
     * @param {string} [cookie]
     */
    async logout(cookie) {
      await revoke(cookie);
      return { setCookie: `${COOKIE_NAME}=; Max-Age=0; ${COOKIE_ATTRIBUTES}` };
    },
  };
}

/**
 * @param {import("@upstash/redis").Redis} redis
 * @param {LoginOptions} [options]
 */
export function overHttp(redis, options = {}) {
  /** @type {SessionStore} */
  const store = {
    put: (key, session, seconds) => redis.set(key, session, { ex: seconds }),
    touch: (key, seconds) => redis.getex(key, { ex: seconds }),
    remove: (key) => redis.del(key),
  };
  return loginSessions(store, options);
}

/**
 * @param {import("ioredis").Redis} redis
 * @param {LoginOptions} [options]
 */
export function overResp(redis, options = {}) {
  /** @type {SessionStore} */
  const store = {
    put: (key, session, seconds) => redis.set(key, JSON.stringify(session), "EX", seconds),
    touch: async (key, seconds) => JSON.parse((await redis.getex(key, "EX", seconds)) ?? "null"),
    remove: (key) => redis.del(key),
  };
  return loginSessions(store, options);
}
