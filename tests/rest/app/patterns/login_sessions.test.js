import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";

import { bothWays, until } from "../testing.js";
import * as loginSessions from "./login_sessions.js";

/** Logs in, and returns the Cookie header that a browser would then send, with the session's database key. */
async function logIn(sessions, user, previousCookie) {
  const { setCookie, csrfToken } = await sessions.login(user, previousCookie);
  const [cookie] = setCookie.split(";");
  const key = `login:${createHash("sha256").update(cookie.split("=")[1]).digest("hex")}`;
  return { setCookie, cookie, csrfToken, key };
}

const statusOf = async (sessions, request) => (await sessions.authenticate({ method: "GET", ...request })).status;

bothWays(loginSessions, ({ create, redis }) => {
  test("the cookie is restricted to this host, HTTPS and same-site requests", async () => {
    const { setCookie } = await logIn(create(), "ann");
    assert.match(setCookie, /^__Host-session=[\w-]{43}; Max-Age=43200; Path=\/; HttpOnly; Secure; SameSite=Lax$/);
  });

  test("only the session cookie identifies the user", async () => {
    const sessions = create();
    const { cookie, csrfToken, key } = await logIn(sessions, "ann");
    const found = await create().authenticate({ method: "GET", cookie: `theme=dark; ${cookie}; a=b` });
    assert.deepEqual(found, { status: 200, user: "ann", csrfToken });
    const fromDump = [key, key.slice("login:".length), csrfToken].map((value) => `__Host-session=${value}`);
    for (const invalid of [undefined, "", "__Host-session=", `x${cookie}`, `${cookie}x`, ...fromDump]) {
      assert.equal(await statusOf(sessions, { cookie: invalid }), 401, invalid);
    }
  });

  test("a request that changes state needs the CSRF token of its own session", async () => {
    const sessions = create();
    const [{ cookie, csrfToken }, other] = [await logIn(sessions, "ann"), await logIn(sessions, "bob")];
    for (const method of ["POST", "PUT", "PATCH", "DELETE"]) {
      for (const wrong of [undefined, "", "short", other.csrfToken]) {
        assert.equal(await statusOf(sessions, { method, cookie, csrfToken: wrong }), 403, method);
      }
      assert.equal(await statusOf(sessions, { method, cookie, csrfToken }), 200, method);
      assert.equal(await statusOf(sessions, { method, csrfToken }), 401, method);
    }
  });

  test("a login replaces the previous session, and a logout ends it", async () => {
    const sessions = create();
    const planted = await logIn(sessions, "bob");
    const { cookie } = await logIn(sessions, "ann", planted.cookie);
    assert.equal(await statusOf(sessions, { cookie: planted.cookie }), 401);
    assert.equal(await statusOf(sessions, { cookie }), 200);
    assert.match((await sessions.logout(cookie)).setCookie, /^__Host-session=; Max-Age=0; Path=\/;.* Secure;/);
    assert.equal(await statusOf(create(), { cookie }), 401);
  });

  test("use renews the idle timeout, and an unused session expires", async () => {
    const active = await logIn(create({ idleSeconds: 100 }), "ann");
    assert.equal(await statusOf(create({ idleSeconds: 1000 }), { cookie: active.cookie }), 200);
    assert.ok((await redis.ttl(active.key)) > 100);
    const idle = await logIn(create({ idleSeconds: 1 }), "bob");
    await until("the idle session expires", async () => (await redis.exists(idle.key)) === 0);
    assert.equal(await statusOf(create(), { cookie: idle.cookie }), 401);
  });

  test("a session in constant use ends after its lifetime", async () => {
    const sessions = create({ lifetimeSeconds: 1 });
    const { cookie, key } = await logIn(sessions, "ann");
    await until("the session ends", async () => (await statusOf(sessions, { cookie })) === 401);
    assert.equal(await redis.exists(key), 0);
  });
});
