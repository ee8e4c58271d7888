// Parses RESP2, the only reply format of the HTTP API that keeps both the bytes and the type of a value.
import { type Bytes, decode } from "../text/bytes";

export class ReplyError extends Error {}

/** A string is a status such as OK. Integers are bigints, because array indexes use all 64 bits. */
export type Reply = Bytes | string | bigint | null | ReplyError | Reply[];

const CARRIAGE_RETURN = 13;

export function parseReplies(input: Bytes): Reply[] {
  let at = 0;

  function next(): Reply {
    const end = input.indexOf(CARRIAGE_RETURN, at);
    if (end < 0) throw new Error("The reply is incomplete.");
    const kind = String.fromCharCode(input[at]!);
    const line = decode(input.subarray(at + 1, end));
    at = end + 2;
    if (kind === "+") return line;
    if (kind === "-") return new ReplyError(line);
    if (kind === ":") return BigInt(line);
    const length = Number(line);
    if (length < 0) return null;
    if (kind === "*") return Array.from({ length }, next);
    if (kind !== "$" || at + length > input.length) throw new Error("The reply is malformed.");
    at += length + 2;
    return input.subarray(at - length - 2, at - 2);
  }

  const replies = [];
  while (at < input.length) replies.push(next());
  return replies;
}

function checked(reply: Reply | undefined): Exclude<Reply, ReplyError> {
  if (reply instanceof ReplyError) throw reply;
  return reply ?? null;
}

export function asList(reply: Reply | undefined): Reply[] {
  const value = checked(reply);
  return Array.isArray(value) ? value : [];
}

export function asBytes(reply: Reply | undefined): Bytes {
  const value = checked(reply);
  if (value instanceof Uint8Array) return value;
  return new TextEncoder().encode(Array.isArray(value) ? "" : String(value ?? ""));
}

export const asText = (reply: Reply | undefined) => decode(asBytes(reply));
export const asNumber = (reply: Reply | undefined) => Number(asText(reply));

/** Groups a flat list such as field, value, field, value. */
export function asPairs(reply: Reply | undefined): [Bytes, Bytes][] {
  const list = asList(reply).map(asBytes);
  return Array.from({ length: list.length >> 1 }, (_, at) => [list[2 * at]!, list[2 * at + 1]!]);
}
