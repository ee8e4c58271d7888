// Requests to the HTTP API of the process that has served the page.
import { Store } from "../store";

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

async function errorText(response: Response): Promise<string> {
  const body = (await response.json().catch(() => null)) as { error?: string } | null;
  return body?.error?.replace(/^ERR /, "") ?? `The server answered with status ${response.status}.`;
}

/** For `catch`: turns a 404 into null. */
export function absent(error: unknown): null {
  if (error instanceof ApiError && error.status === 404) return null;
  throw error;
}
