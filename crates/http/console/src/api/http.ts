// Requests to the HTTP API of the process that has served the page.
import { Store } from "../store";
import { ReplyError } from "./resp";

const TIMEOUT_MS = 30_000;

export class ApiError extends Error {
  /** `status` is 0 if there was no response. */
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }
}

/** The last token that got a 401. */
export const rejectedToken = new Store<string | null>(null);

export const messageOf = (error: unknown) => (error instanceof Error ? error.message : String(error));

/** Whether a request that has failed like this may have been applied. 503 means that it was not. */
export const isOutcomeUnknown = (error: unknown) =>
  error instanceof ApiError
    ? error.status === 0 || (error.status >= 500 && error.status !== 503)
    : error instanceof ReplyError && error.message.startsWith("TIMEOUT");

export function unanswered(): never {
  throw new ApiError(0, "The server does not answer.");
}

export async function send(
  token: string,
  method: string,
  path: string,
  body?: unknown,
  headers?: Record<string, string>,
): Promise<Response> {
  // A header cannot carry other characters.
  if (!/^[ -~]+$/.test(token)) throw new ApiError(401, "A token consists of printable ASCII characters.");
  const response = await fetch(`../${path}`, {
    method,
    headers: { Authorization: `Bearer ${token}`, ...headers },
    body: body === undefined ? undefined : JSON.stringify(body),
    cache: "no-store",
    signal: AbortSignal.timeout(TIMEOUT_MS),
  }).catch(unanswered);
  if (response.ok) return response;
  if (response.status === 401) rejectedToken.set(token);
  throw new ApiError(response.status, await errorText(response));
}

/** The server sends JSON, or RESP if that was asked for. A load balancer in front of it sends text or HTML. */
async function errorText(response: Response): Promise<string> {
  const body = await response.text().catch(unanswered);
  const type = response.headers.get("content-type") ?? "";
  const line = type.startsWith("application/octet-stream") ? /^-(.*)/.exec(body)?.[1] : jsonError(body);
  if (line) return line.replace(/^ERR /, "");
  const text = type.startsWith("text/html") ? /<title>([^<]*)/i.exec(body)?.[1] : body;
  const reason = text?.trim().slice(0, 300) || response.statusText || "no reason";
  return `A proxy in front of the server has answered with status ${response.status}: ${reason}.`;
}

function jsonError(body: string): string | undefined {
  try {
    const { error } = JSON.parse(body) as { error?: unknown };
    return typeof error === "string" ? error : undefined;
  } catch {
    return undefined;
  }
}

/** For `catch`: turns a 404 into null. */
export function absent(error: unknown): null {
  if (error instanceof ApiError && error.status === 404) return null;
  throw error;
}
