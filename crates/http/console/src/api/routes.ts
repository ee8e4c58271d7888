// The routes of the management API, typed by its OpenAPI document: a route, a parameter or a field that the server
// lacks does not compile.
import { send, unanswered } from "./http";
import type { paths } from "./schema.mjs";

type Method = "get" | "post" | "put" | "patch" | "delete";

/** A method and a path, such as "GET /v1/databases/{name}". */
export type Route = {
  [Path in keyof paths]: { [M in Method]: paths[Path][M] extends object ? `${Uppercase<M>} ${Path}` : never }[Method];
}[keyof paths];

type Operation<R> = R extends `${infer M} ${infer Path extends keyof paths}`
  ? paths[Path][Lowercase<M> & Method]
  : never;
type Json<T> = T extends { content: { "application/json": infer Content } } ? Content : void;
type Names<T> = [T] extends [undefined] ? never : keyof NonNullable<T>;

export type Result<R> =
  Operation<R> extends { responses: infer All } ? Json<All[Exclude<keyof All, "default">]> : never;
export type Body<R> = Operation<R> extends { requestBody?: infer Request } ? Json<NonNullable<Request>> : never;

/** The parameters of the path and of the query, by name, and the body. */
export type Inputs<R> =
  Operation<R> extends { parameters: { path?: infer InPath; query?: infer InQuery } }
    ? Record<Names<InPath>, string | number> &
        Partial<Record<Names<InQuery>, string | number | boolean | null>> & { body?: Body<R> }
    : never;

type Values = Record<string, string | number | boolean | null | undefined>;

function segment(value: Values[string]): string {
  const text = String(value ?? "");
  // The browser would resolve these, and so send the request to another route.
  if (/^\.{0,2}$/.test(text)) throw new Error(`"${text}" cannot be part of a URL. Use the command line.`);
  return encodeURIComponent(text);
}

/** Sends a request, and returns the response unread. Query parameters that are null or empty are left out. */
export function sendTo<R extends Route>(token: string, route: R, inputs: Inputs<R>): Promise<Response> {
  const { body, ...rest } = inputs as { body?: unknown };
  const values = rest as Values;
  const [method, template] = route.split(" /") as [string, string];
  const path = template.replace(/\{(\w+)\}/g, (_, name: string) => segment(values[name]));
  const query = Object.entries(values)
    .filter(([name, value]) => !template.includes(`{${name}}`) && value != null && value !== "")
    .map(([name, value]) => `${name}=${encodeURIComponent(String(value))}`);
  return send(token, method, query.length > 0 ? `${path}?${query.join("&")}` : path, body);
}

export async function request<R extends Route>(token: string, route: R, inputs: Inputs<R>): Promise<Result<R>> {
  const response = await sendTo(token, route, inputs);
  return (response.status === 204 ? undefined : await response.json().catch(unanswered)) as Result<R>;
}
