// What the server offers: some routes for each pattern.
import { setTimeout as pause } from "node:timers/promises";

import * as activeUsers from "./patterns/active_users.js";
import * as batches from "./patterns/batches.js";
import * as cache from "./patterns/cache.js";
import * as counters from "./patterns/counters.js";
import * as hitRate from "./patterns/hit_rate.js";
import * as inbox from "./patterns/inbox.js";
import * as invalidation from "./patterns/invalidation.js";
import * as leaderboard from "./patterns/leaderboard.js";
import * as loginSessions from "./patterns/login_sessions.js";
import * as notifications from "./patterns/notifications.js";
import * as optimisticUpdates from "./patterns/optimistic_updates.js";
import * as sessions from "./patterns/sessions.js";
import * as slidingWindow from "./patterns/sliding_window.js";
import * as tieredLimits from "./patterns/tiered_limits.js";
import * as tokenBucket from "./patterns/token_bucket.js";
import * as warming from "./patterns/warming.js";
import { Refusal, on } from "./routing.js";

const patterns = {
  "active users": activeUsers,
  batches,
  cache,
  counters,
  "hit rate": hitRate,
  inbox,
  invalidation,
  leaderboard,
  "login sessions": loginSessions,
  notifications,
  "optimistic updates": optimisticUpdates,
  sessions,
  "sliding window": slidingWindow,
  "tiered limits": tieredLimits,
  "token bucket": tokenBucket,
  warming,
};

/** All patterns with one client, by name. `way` is "overHttp" or "overResp". */
export function application(way, client) {
  return Object.fromEntries(Object.entries(patterns).map(([name, pattern]) => [name, pattern[way](client)]));
}

/** The source behind the cache: slow. */
async function loadProduct(id) {
  await pause(500);
  return { id, name: `Product ${id}`, loadedAt: new Date() };
}

on("cache", "GET /products/:id", {}, (cache, { id }) => cache.get(`product:${id}`, () => loadProduct(id)));

on("warming", "POST /products", { body: { "product:8": { id: 8 } } }, (warming, { body }) => warming.warm(body));

on("invalidation", "DELETE /products", {}, (invalidation) => invalidation.dropMatching("product:*"));
on("invalidation", "PUT /pages/:site/:page", { body: { title: "Home" } }, (invalidation, { site, page, body }) =>
  invalidation.put(site, page, body),
);
on("invalidation", "GET /pages/:site/:page", {}, (invalidation, { site, page }) => invalidation.get(site, page));
on("invalidation", "DELETE /pages/:site", {}, (invalidation, { site }) => invalidation.dropGroup(site));

on("hit rate", "GET /hit-rate", {}, (hitRate) => hitRate.read());

async function limited(limiter, { user }) {
  const wait = await limiter.take(user);
  if (wait > 0) throw new Refusal(429, `try again in ${wait} ms`, { "retry-after": Math.ceil(wait / 1000) });
  return "admitted";
}

on("sliding window", "POST /sliding-window/:user", {}, limited);
on("token bucket", "POST /token-bucket/:user", {}, limited);

// Stands in for the accounts of a real application.
const tiers = new Map([["bob", "pro"]]);

on("tiered limits", "POST /tiered/:user", { showsHeaders: true }, async (limiter, { user, response }) => {
  const { allowed, headers } = await limiter.take(user, tiers.get(user) ?? "free");
  for (const [name, value] of Object.entries(headers)) response.setHeader(name, value);
  if (!allowed) throw new Refusal(429, "rate limit exceeded");
  return "admitted";
});

on("sessions", "POST /sessions/:user", { body: { device: "phone" } }, (sessions, { user, body }) =>
  sessions.open(user, body),
);
on("sessions", "GET /session", { needsToken: true }, async (sessions, { token }) => {
  const session = await sessions.read(token);
  if (!session) throw new Refusal(401, "the session has ended");
  return session;
});
on("sessions", "DELETE /sessions/:user", {}, (sessions, { user }) => sessions.revokeAll(user));

async function authenticated(sessions, { method, headers }) {
  const result = await sessions.authenticate({ method, cookie: headers.cookie, csrfToken: headers["x-csrf-token"] });
  if (result.status === 401) throw new Refusal(401, "not logged in");
  if (result.status === 403) throw new Refusal(403, "missing or wrong CSRF token");
  return result;
}

// A real application verifies the user's password first.
on("login sessions", "POST /login/:user", { showsHeaders: true }, async (sessions, { user, request, response }) => {
  const { setCookie, csrfToken } = await sessions.login(user, request.headers.cookie);
  response.setHeader("set-cookie", setCookie);
  return { csrfToken };
});
on("login sessions", "GET /me", { needsLogin: true }, async (sessions, { request }) => {
  const { user } = await authenticated(sessions, request);
  return { user };
});
on("login sessions", "POST /logout", { needsLogin: true }, async (sessions, { request, response }) => {
  await authenticated(sessions, request);
  const { setCookie } = await sessions.logout(request.headers.cookie);
  response.setHeader("set-cookie", setCookie);
});

on("inbox", "POST /inbox/:user", { body: { text: "Hello" } }, (inbox, { user, body }) => inbox.send(user, body));
on("inbox", "GET /inbox/:user", {}, (inbox, { user }) => inbox.list(user));
on("inbox", "POST /inbox/:user/:id/read", {}, (inbox, { user, id }) => inbox.markRead(user, id));
on("inbox", "GET /inbox/:user/unread", {}, (inbox, { user }) => inbox.unreadCount(user));

on("notifications", "POST /notifications/:user", { body: { text: "Hello" } }, (notifications, { user, body }) =>
  notifications.send(user, body),
);
on("notifications", "GET /notifications/:user/unread", {}, (notifications, { user }) => notifications.unread(user));
on("notifications", "GET /notifications/:user", {}, (notifications, { user }) => notifications.read(user));
on(
  "notifications",
  "GET /notifications/:user/events",
  { isStream: true },
  async (notifications, { user, response }) => {
    response.writeHead(200, { "content-type": "text/event-stream", "cache-control": "no-store" });
    const send = (notification) => response.write(`data: ${JSON.stringify(notification)}\n\n`);
    const stop = await notifications.listen(user, send);
    response.write(": listening\n\n");
    if (response.closed) stop();
    else response.on("close", stop);
  },
);

on("leaderboard", "POST /scores/:user", { body: { points: 10 } }, (leaderboard, { user, body }) =>
  leaderboard.add(user, body.points),
);
on("leaderboard", "GET /scores", {}, (leaderboard) => leaderboard.top(10));
on("leaderboard", "GET /scores/:user", {}, (leaderboard, { user }) => leaderboard.around(user));

on("counters", "POST /views/:page", {}, (counters, { page }) => counters.count(page));
on("counters", "GET /views/:page", {}, async (counters, { page }) => {
  const [hours, days] = await Promise.all([counters.hours(page, 3), counters.days(page, 3)]);
  return { hours, days };
});

on("active users", "POST /active/:user", {}, (activeUsers, { user }) => activeUsers.seen(user));
on("active users", "GET /active", {}, async (activeUsers) => {
  const [now, week] = await Promise.all([activeUsers.now(), activeUsers.ofDays(7)]);
  return { now, week };
});

on("batches", "POST /stock", { body: { apples: 5, pears: -2 } }, (batches, { body }) => batches.adjust(body));

on("optimistic updates", "PATCH /documents/:id", { body: { title: "Draft" } }, (updates, { id, body }) => {
  const change = (document) => ({ ...document, ...body, version: (document?.version ?? 0) + 1 });
  return updates.update(`document:${id}`, change);
});
