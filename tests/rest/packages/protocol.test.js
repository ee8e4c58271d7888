// The protocol to the byte, as curl and browsers use it.
import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { text as readAll } from "node:stream/consumers";
import { test } from "node:test";
import { gzipSync } from "node:zlib";

import "../app/environment.js";
import { unique, until } from "../app/testing.js";

const { KV_REST_API_URL: url, KV_REST_API_TOKEN: token, KV_REST_API_READ_ONLY_TOKEN: readOnly } = process.env;
const authorization = `Bearer ${token}`;

async function ask(path, { body, method = body === undefined ? "GET" : "POST", headers = {} } = {}) {
  const response = await fetch(url + path, { method, body, headers: { authorization, ...headers } });
  return { status: response.status, headers: response.headers, text: await response.text() };
}

/** Asks, and expects a status and the exact text. */
async function expect(status, text, path, options) {
  const answer = await ask(path, options);
  assert.deepEqual([answer.status, answer.text], [status, text], path);
  assert.equal(answer.headers.get("access-control-allow-origin"), "*", path);
}

/** Asks, and expects a status and an error with a text in it. */
async function refused(status, part, path, options) {
  const answer = await ask(path, options);
  assert.equal(answer.status, status, `${path}: ${answer.text}`);
  const { error, ...rest } = JSON.parse(answer.text);
  assert.ok(error.includes(part) && Object.keys(rest).length === 0, answer.text);
}

test("commands in the path and in the body", async () => {
  await expect(200, '{"result":"OK"}', "/set/a%2Fb/x%20y+z");
  await expect(200, '{"result":"x y+z"}', "/GET/a%2Fb/");
  await expect(200, '{"result":"OK"}', "/set/a?EX=100", { body: '{"v":1}', method: "PUT" });
  await expect(200, '{"result":"{\\"v\\":1}"}', "/get/a");
  assert.match((await ask("/ttl/a")).text, /^\{"result":(100|9\d)\}$/);
  await expect(200, '{"result":"OK"}', "/", { body: '["SET","n",12345678901234567890]' });
  await expect(200, '{"result":"12345678901234567890"}', "/get/n");
  const largest = `["INCRBY","${unique("largest")}",9223372036854775807]`;
  await expect(200, '{"result":9223372036854775807}', "/", { body: largest });
  await expect(200, '{"result":null}', "/get/none");
  await expect(200, "", "/get/a", { method: "HEAD" });
  const bytes = Uint8Array.from([0xff, 0, 10]);
  await expect(200, '{"result":"OK"}', "/set/bytes", { body: bytes });
  await expect(200, '{"result":"/wAK"}', "/get/bytes", { headers: { "upstash-encoding": "base64" } });
  const resp = { "upstash-response-format": "resp2" };
  await expect(200, '$7\r\n{"v":1}\r\n', "/get/a", { headers: resp });
  await expect(200, "+OK\r\n:1\r\n", "/pipeline", { body: '[["SET","r",0],["INCR","r"]]', headers: resp });
  await refused(400, "Upstash-Encoding", "/get/a", { headers: { ...resp, "upstash-encoding": "base64" } });
  await refused(400, "json or resp2", "/get/a", { headers: { "upstash-response-format": "resp9" } });
});

test("pipelines and transactions", async () => {
  const body = '[["SET","p","1"],["HGET","p","x"],["MULTI"],["NOPE"],["INCR","p"]]';
  const answer = await ask("/pipeline", { body });
  const items = JSON.parse(answer.text);
  assert.equal(answer.status, 200);
  assert.deepEqual([items[0], items[4]], [{ result: "OK" }, { result: 2 }]);
  assert.match(items[1].error, /^WRONGTYPE /);
  assert.match(items[2].error, /not available over HTTP/);
  assert.match(items[3].error, /^ERR unknown command 'NOPE'/);
  const failing = '[["SET","p","1"],["HGET","p","x"],["INCR","p"]]';
  const results = JSON.parse((await ask("/multi-exec", { body: failing })).text);
  assert.deepEqual([results[0], results[2]], [{ result: "OK" }, { result: 2 }]);
  assert.match(results[1].error, /^WRONGTYPE /);
  await refused(400, "wrong number of arguments", "/multi-exec", { body: '[["SET","p","9"],["GET"]]' });
  await refused(400, "not available", "/multi-exec", { body: '[["SET","p","9"],["WATCH","p"]]' });
  await expect(200, '{"result":"2"}', "/get/p");
  // Who may not begin a transaction, or not end it, changes nothing, and the connection still works.
  const headers = { authorization: `Bearer ${btoa("loose:secret")}` };
  for (const rules of ['"on",">secret","~*","+@all","-multi"', '"+multi","-exec"']) {
    await expect(200, '{"result":"OK"}', "/", { body: `["ACL","SETUSER","loose",${rules}]` });
    await refused(400, "NOPERM", "/multi-exec", { body: '[["SET","p","9"]]', headers });
    await expect(200, '{"result":"2"}', "/get/p", { headers });
  }
});

test("calls that Upstash answers and Redis refuses", async () => {
  const name = unique("lenient").replace(/\W/g, "");
  const code =
    `#!lua name=${name}\nredis.register_function('${name}r', function(keys) return redis.call('GET', keys[1]) end)\n` +
    `redis.register_function('${name}w', function(keys) return redis.call('DEL', keys[1]) end)`;
  const calls = [
    [["SET", name, "1"], { result: "OK" }],
    [["COPY", name, name], { result: 0 }],
    [["UNLINK"], { result: 0 }],
    [["ZADD", `{${name}}z`, 1, "a", 2, "b", 3, "c"], { result: 3 }],
    [["ZRANGE", `{${name}}z`, 0, -1, "LIMIT", 1, 1], { result: ["b"] }],
    [["UNLINK", name], { result: 1 }],
  ];
  for (const path of ["/pipeline", "/multi-exec"]) {
    await ask("/", { body: JSON.stringify(["DEL", `{${name}}z`]) });
    const answer = await ask(path, { body: JSON.stringify(calls.map(([call]) => call)) });
    assert.deepEqual(JSON.parse(answer.text), calls.map(([, result]) => result), path);
  }
  await expect(200, '[{"result":0}]', "/multi-exec", { body: '[["UNLINK"]]' });
  await expect(200, '{"result":0}', "/unlink");
  await expect(200, `{"result":"${name}"}`, "/", { body: JSON.stringify(["FUNCTION", "LOAD", code]) });
  await expect(200, '{"result":null}', `/fcall_ro/${name}r/1/${name}`);
  await refused(400, "commands are not allowed from read-only", `/fcall_ro/${name}w/1/${name}`);
  const added = Array.from({ length: 150 }, (_, n) => ["XADD", `${name}s`, "MAXLEN", "~", 30, "*", "n", n]);
  await ask("/pipeline", { body: JSON.stringify(added) });
  await expect(200, '{"result":30}', `/xlen/${name}s`);
});

test("tokens that the server makes", async () => {
  const call = async (...words) => JSON.parse((await ask("/", { body: JSON.stringify(words) })).text);
  const bearer = (token) => ({ headers: { authorization: `Bearer ${token}` } });
  await call("ACL", "SETUSER", "teller", "on", "resetpass", ">hush", "~*", "+get");
  const { result: token } = await call("ACL", "RESTTOKEN", "teller", "hush");
  await expect(200, '{"result":null}', "/get/none", bearer(token));
  const { error } = await call("ACL", "RESTTOKEN", "teller", "wrong");
  assert.equal(error, 'ERR Wrong password or user "teller" does not exist');
  const { result: generated } = await call("ACL", "GENTOKEN", "teller");
  await refused(401, "WRONGPASS", "/get/none", bearer(generated));
  await call("ACL", "SETUSER", "teller", "resetpass", `>${generated}`);
  await expect(200, '{"result":null}', "/get/none", bearer(generated));
  await refused(401, "WRONGPASS", "/get/none", bearer(token));
});

test("errors and limits", async () => {
  for (const headers of [{ authorization: "Bearer wrong" }, { authorization: "Bearer " }, { authorization: "" }]) {
    await refused(401, "WRONGPASS", "/get/a", { headers });
  }
  await refused(400, "NOPERM", "/set/a/1", { headers: { authorization: `Bearer ${readOnly}` } });
  await refused(400, "NOPERM", "/scan/0", { headers: { authorization: `Bearer ${readOnly}` } });
  await refused(405, "method", "/get/a", { method: "DELETE" });
  await refused(405, "POST", "/pipeline");
  await refused(400, "argument 2 is null", "/", { body: '["SET","a",null]' });
  await refused(400, "invalid request", "/", { body: "not JSON" });
  await refused(400, "invalid request", "/pipeline", { body: '["GET","a"]' });
  await refused(400, "no command", "/pipeline", { body: "[]" });
  await refused(400, "invalid request", "/");
  await refused(400, "not available", "/blpop/a/0");
  await refused(413, "max request size exceeded", "/set/a", { body: new Uint8Array(130 << 20) });
  await refused(400, "max single record size exceeded", "/set/a", { body: new Uint8Array(65 << 20) });
  // And the connection still works.
  await expect(200, '{"result":"PONG"}', "/ping");
});

test("pages of any origin", async () => {
  const headers = {
    "access-control-request-method": "POST",
    "access-control-request-headers": "authorization,x-y",
  };
  const preflight = await fetch(url, { method: "OPTIONS", headers });
  assert.equal(preflight.status, 204);
  assert.equal(preflight.headers.get("access-control-allow-headers"), "authorization,x-y");
  const response = await fetch(`${url}/get/none?_token=${encodeURIComponent(token)}`);
  assert.equal(await response.text(), '{"result":null}');
});

/** Reads a stream until so many events have come that count, then closes it. */
async function events(path, count, then, counts = () => true) {
  const closing = new AbortController();
  const response = await fetch(`${url}/${path}`, { headers: { authorization }, signal: closing.signal });
  assert.equal(response.headers.get("content-type"), "text/event-stream");
  const found = [];
  let text = "";
  for await (const chunk of response.body.pipeThrough(new TextDecoderStream())) {
    text += chunk;
    const parts = text.split("\n\n");
    text = parts.pop();
    if (found.length === 0 && parts.some(counts)) await then();
    found.push(...parts.filter(counts));
    if (found.length >= count) break;
  }
  closing.abort();
  return found;
}

test("streams of events", async () => {
  const publish = async () => {
    await expect(200, '{"result":1}', "/publish/news/a,b");
  };
  assert.deepEqual(await events("subscribe/news", 2, publish), ["data: subscribe,news,1", "data: message,news,a,b"]);
  assert.deepEqual(await events("psubscribe/n*", 2, publish), ["data: psubscribe,n*,1", "data: pmessage,n*,news,a,b"]);
  // Whoever has closed the stream does not count any more.
  while ((await ask("/publish/news/x")).text !== '{"result":0}');
  // Other tests use the server at the same time.
  const isOurs = (event) => event === 'data: "OK"' || event.includes("watched");
  const [first, second] = await events("monitor", 2, () => ask("/get/watched"), isOurs);
  assert.equal(first, 'data: "OK"');
  assert.match(second, /^data: \d+\.\d{6} \[0 \S+:\d+\] "get" "watched"$/);
  await refused(400, "wrong number of arguments", "/subscribe");
});

test("a body may be compressed, and JSON may begin with a byte order mark", async () => {
  const [key, headers] = [unique("gzip"), { "content-encoding": "gzip" }];
  await expect(200, '{"result":"OK"}', `/set/${key}`, { body: gzipSync("hello"), headers });
  await expect(200, '[{"result":"hello"}]', "/pipeline", { body: gzipSync(`\ufeff[["GET","${key}"]]`), headers });
  await refused(400, "not valid gzip", `/set/${key}`, { body: "plain", headers });
  await refused(415, "Content-Encoding", `/set/${key}`, { body: "plain", headers: { "content-encoding": "br" } });
});

test("closing the sending side leaves a request its answer, and ends a stream", { skip: !url.startsWith("http:") }, async () => {
  const { hostname, port } = new URL(url);
  const request = (path) => `GET ${path} HTTP/1.1\r\nhost: x\r\nauthorization: ${authorization}\r\n\r\n`;
  const name = unique("half");
  assert.match(await readAll(connect(port, hostname).end(request(`/incr/${name}`))), /\{"result":1\}$/);

  const stream = connect(port, hostname);
  stream.write(request(`/subscribe/${name}`));
  await once(stream, "data");
  stream.end();
  await until("the end of the subscription", async () => (await ask(`/pubsub/numsub/${name}`)).text.endsWith(",0]}"));
});
