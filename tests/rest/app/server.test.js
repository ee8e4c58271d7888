import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { readFile, readdir } from "node:fs/promises";
import { after, before, test } from "node:test";

import "./routes.js";
import { examplePath, routes } from "./routing.js";
import { unique } from "./testing.js";

let child, server;

before(async () => {
  const environment = { ...process.env, PORT: "0" };
  child = spawn(process.execPath, [new URL("server.js", import.meta.url).pathname], { env: environment });
  child.stderr.pipe(process.stderr);
  const [said] = await child.stdout.take(1).toArray();
  server = String(said).match(/http:\S+/)[0];
});

after(() => child.kill());

async function ask(method, path, { body, token, login } = {}) {
  const headers = { ...login, ...(token && { authorization: `Bearer ${token}` }) };
  const response = await fetch(server + path, { method, headers, body: body && JSON.stringify(body) });
  return { status: response.status, headers: response.headers, value: await response.json() };
}

/** Logs in, and returns the headers that a page then sends with its requests. */
async function logIn(way) {
  const { headers, value } = await ask("POST", `/${way}/login/ann`);
  return { cookie: headers.get("set-cookie").split(";")[0], "x-csrf-token": value.csrfToken };
}

for (const way of ["http", "resp"]) {
  test(`every route answers, over ${way}`, async () => {
    const { value: token } = await ask("POST", `/${way}/sessions/ann`, { body: { device: "phone" } });
    for (const route of routes.filter(({ sample }) => !sample.isStream)) {
      const { status, value } = await ask(route.method, `/${way}${examplePath(route)}`, {
        ...route.sample,
        token,
        login: route.sample.needsLogin && (await logIn(way)),
      });
      assert.equal(status, 200, `${route.method} ${route.path}: ${JSON.stringify(value)}`);
    }
    assert.equal((await ask("GET", `/${way}/session`, { token })).status, 401, "its user has revoked all");
  });

  test(`the eleventh call within a window is refused, over ${way}`, async () => {
    const path = `/${way}/sliding-window/${unique("ann")}`;
    const answers = await Promise.all(Array.from({ length: 11 }, () => ask("POST", path)));
    const refused = answers.filter(({ status }) => status !== 200);
    assert.deepEqual(
      refused.map(({ status }) => status),
      [429],
    );
    assert.match(refused[0].headers.get("retry-after"), /^\d+$/);
  });

  test(`tiered limits send their headers with successes and rejections, over ${way}`, async () => {
    const path = `/${way}/tiered/${unique("ann")}`;
    const answers = await Promise.all(Array.from({ length: 11 }, () => ask("POST", path)));
    assert.ok(answers.every(({ headers }) => headers.get("x-ratelimit-limit") === "10"));
    const rejected = answers.filter(({ headers }) => headers.has("retry-after"));
    assert.deepEqual(
      rejected.map(({ status }) => status),
      [429],
    );
  });

  test(`a logout needs the CSRF token, over ${way}`, async () => {
    const login = await logIn(way);
    assert.equal((await ask("POST", `/${way}/logout`, { login: { cookie: login.cookie } })).status, 403);
    assert.deepEqual((await ask("GET", `/${way}/me`, { login })).value, { user: "ann" });
    assert.equal((await ask("POST", `/${way}/logout`, { login })).status, 200);
    assert.equal((await ask("GET", `/${way}/me`, { login })).status, 401);
  });

  test(`notifications are streamed, over ${way}`, async () => {
    const path = `/${way}/notifications/${unique("ann")}`;
    const response = await fetch(`${server}${path}/events`);
    let text = "";
    for await (const part of response.body.pipeThrough(new TextDecoderStream())) {
      if (text === "") await ask("POST", path, { body: { text: "hello" } });
      text += part;
      if (text.includes("data: ")) break;
    }
    assert.equal(text, ': listening\n\ndata: {"text":"hello"}\n\n');
  });
}

test("bad requests are told what is wrong", async () => {
  const expected = [
    ["GET", "/http/nothing", undefined, 404, /no such route/],
    ["GET", "/constructor/scores", undefined, 404, /no such route/],
    ["GET", "/http/products/%zz", undefined, 400, /percent-encoded/],
    ["POST", "/http/stock", undefined, 400, /needs a body such as/],
    ["POST", "/http/stock", "apples", 400, /needs a body such as/],
    ["POST", "/http/stock", { apples: "x".repeat(2 << 20) }, 413, /too large/],
  ];
  for (const [method, path, body, status, error] of expected) {
    const answer = await ask(method, path, { body });
    assert.equal(answer.status, status, path);
    assert.match(answer.value.error, error);
  }
});

test("README.md has all patterns", async () => {
  const readme = await readFile(new URL("../README.md", import.meta.url), "utf8");
  const files = await readdir(new URL("patterns", import.meta.url));
  for (const file of files.filter((name) => !name.endsWith(".test.js"))) {
    assert.ok(readme.includes(`(app/patterns/${file})`), file);
  }
});
