// The little that the server needs of a framework: routes with parameters, errors with a status, and a list
// of commands to try everything with.

export const routes = [];

/**
 * Adds a route for a pattern. `handle` gets the pattern and what the request says. `sample` is for trying it: a
 * `body`, `needsToken` for the token of a session, `needsLogin` for a login cookie and its CSRF token, `showsHeaders`
 * if the response headers matter, or `isStream` for an answer without an end.
 */
export function on(pattern, methodAndPath, sample, handle) {
  const [method, path] = methodAndPath.split(" ");
  routes.push({ pattern, method, path, sample, handle });
}

/** An answer other than 200. */
export class Refusal extends Error {
  constructor(status, message, headers) {
    super(message);
    Object.assign(this, { status, headers });
  }
}

/** The route for a method and the segments of a path, with the parameters in it. Undefined if there is none. */
export function find(method, segments) {
  for (const route of routes) {
    const wanted = route.path.split("/").slice(1);
    if (route.method !== method || wanted.length !== segments.length) continue;
    const parameters = {};
    const fits = wanted.every((part, at) => {
      if (!part.startsWith(":")) return part === segments[at];
      parameters[part.slice(1)] = decode(segments[at]);
      return segments[at] !== "";
    });
    if (fits) return { route, parameters };
  }
}

function decode(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    throw new Refusal(400, `${segment} is not percent-encoded`);
  }
}

const examples = { id: 7, site: "shop", page: "home", user: "ann" };

/** A path to try a route with. */
export const examplePath = ({ path }) => path.replace(/:(\w+)/g, (_, name) => examples[name]);

function exampleCommand(route, server) {
  const { body, needsToken, needsLogin, showsHeaders, isStream } = route.sample;
  const options = [
    isStream && "-N",
    showsHeaders && "-i",
    route.method !== "GET" && `-X ${route.method}`,
    needsToken && `-H "Authorization: Bearer $TOKEN"`,
    needsLogin && `-H "Cookie: $COOKIE" -H "X-CSRF-Token: $CSRF_TOKEN"`,
    body && `-d '${JSON.stringify(body)}'`,
  ];
  return ["curl", ...options.filter(Boolean), `${server}/http${examplePath(route)}`].join(" ");
}

/** Commands to try all routes, by pattern. */
export function overview(server) {
  const lines = ["# Over HTTP. The same over RESP: /resp in place of /http"];
  let pattern;
  for (const route of routes) {
    if (route.pattern !== pattern) lines.push("", `# ${route.pattern}`);
    pattern = route.pattern;
    lines.push(exampleCommand(route, server));
  }
  return `${lines.join("\n")}\n`;
}
