// A server to try the patterns with curl: `npm start`, then `curl localhost:3000`.
import { createServer } from "node:http";

import { connectHttp, connectResp } from "./clients.js";
import { application } from "./routes.js";
import { Refusal, find, overview } from "./routing.js";

const LARGEST_BODY = 1 << 20;

// Every pattern is there twice: below /http and below /resp.
const applications = {
  http: application("overHttp", connectHttp()),
  resp: application("overResp", connectResp()),
};

async function readJson(request) {
  const parts = [];
  let size = 0;
  for await (const part of request) {
    size += part.length;
    if (size > LARGEST_BODY) throw new Refusal(413, "the body is too large");
    parts.push(part);
  }
  if (size === 0) return undefined;
  try {
    return JSON.parse(Buffer.concat(parts));
  } catch (error) {
    throw new Refusal(400, `the body is no JSON: ${error.message}`);
  }
}

const isObject = (value) => typeof value === "object" && value !== null && !Array.isArray(value);

async function answer(request, response) {
  const [, way, ...path] = request.url.split("/");
  if (way === "") return response.end(overview(`http://${request.headers.host}`));
  const found = Object.hasOwn(applications, way) && find(request.method, path);
  if (!found) throw new Refusal(404, "there is no such route: / lists them");
  const { route, parameters } = found;
  const body = await readJson(request);
  if (route.sample.body && !isObject(body)) {
    throw new Refusal(400, `this needs a body such as ${JSON.stringify(route.sample.body)}`);
  }
  const token = request.headers.authorization?.replace(/^Bearer /, "") ?? "";
  const pattern = applications[way][route.pattern];
  const result = await route.handle(pattern, { ...parameters, body, token, request, response });
  // A stream of events has answered by itself.
  if (!response.headersSent) send(response, 200, result ?? null);
}

function send(response, status, value, headers) {
  response.writeHead(status, { "content-type": "application/json", ...headers });
  response.end(`${JSON.stringify(value)}\n`);
}

const server = createServer((request, response) => {
  answer(request, response).catch((error) => {
    if (!(error instanceof Refusal)) console.error(error);
    if (response.headersSent) response.destroy();
    else send(response, error.status ?? 500, { error: error.message }, error.headers);
  });
});

server.listen(process.env.PORT ?? 3000, "localhost", () => {
  console.log(`curl http://localhost:${server.address().port}    # lists what there is to try`);
});
