// The cluster under test, reached without the console: to prepare data, and to see what the console has really done.
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { realpathSync } from "node:fs";
import { resolve } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";

const { CONSOLE_URL, NODE_ADDRESS, BINARY } = process.env;

/** scripts/setup installs the clients for Python beside those for Node.js. */
export const python = resolve(realpathSync("node_modules"), "../../python/bin/python");

export const devUrl = new URL(CONSOLE_URL);
export const devToken = decodeURIComponent(devUrl.hash.replace("#token=", ""));

export function send(token, method, path, body, headers) {
  const options = {
    method,
    body: body && JSON.stringify(body),
    headers: { Authorization: `Bearer ${token}`, ...headers },
  };
  return fetch(new URL(path, devUrl.origin), options);
}

export async function api(method, path, body) {
  const response = await send(devToken, method, `/v1/${path}`, body);
  const text = await response.text();
  assert.ok(response.ok, `${method} ${path}: ${text}`);
  return text && JSON.parse(text);
}

/** `run` returns the reply of a command, and `bytes` that of one which replies with a binary string. */
export function client(token) {
  async function call(command, headers) {
    const body = command.map((word) => (Buffer.isBuffer(word) ? { base64: word.toString("base64") } : word));
    const { result, error } = await (await send(token, "POST", "/", body, headers)).json();
    if (error) throw new Error(error);
    return result;
  }
  return {
    run: (...command) => call(command),
    bytes: async (...command) => Buffer.from(await call(command, { "Upstash-Encoding": "base64" }), "base64"),
  };
}

export async function createDatabase(name, settings) {
  const { tokens } = await api("POST", "databases", { name, ...settings });
  const [token, readOnlyToken] = ["full", "read-only"].map(
    (kind) => tokens.find(({ access }) => access === kind).token,
  );
  return { name, token, readOnlyToken, ...client(token) };
}

export async function meridian(...words) {
  // The caller's MERIDIAN_ variables must not reach the command.
  const { stdout } = await promisify(execFile)(BINARY, [...words, "--address", NODE_ADDRESS], { env: {} });
  return stdout.trim();
}

/** Starts another cluster for the length of a test, and returns the URL of its console. */
export async function startDev(test, ...options) {
  const words = ["dev", "--port", "0", "--http-port", "0", "--cluster-port", "0", ...options];
  const dev = spawn(BINARY, words, { env: {}, stdio: ["ignore", "pipe", "inherit"] });
  const exited = once(dev, "exit");
  test.after(() => dev.kill() && exited);
  for await (const line of createInterface(dev.stdout)) {
    const [, url] = /^ +console +(\S+)/.exec(line) ?? [];
    if (url) return new URL(url);
  }
  assert.fail("`meridian dev` has printed no URL");
}

export const roleToken = (name, role) => meridian("admin", "token", "create", name, "--role", role);

/** Repeats `check` until it no longer throws. */
export async function eventually(check) {
  for (const deadline = Date.now() + 40_000; ; await setTimeout(25)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}
