// What the user types to search: a glob pattern, in which bytes are escaped as in the names that the console shows.
import { type Bytes, concat, encode, escapedByte, splitEscapes, unescape } from "./bytes";

const BACKSLASH = 92;

export function toPattern(text: string): Bytes {
  const parts = splitEscapes(text || "*").map((part, at) => {
    const byte = at % 2 === 1 ? escapedByte(part) : undefined;
    return byte === undefined ? encode(part) : Uint8Array.of(BACKSLASH, byte);
  });
  return concat(parts);
}

/** The pattern for all names that begin with an escaped text. */
export const prefixPattern = (prefix: string) => `${prefix.replace(/[*?[]/g, "\\$&")}*`;

export const hasWildcard = (text: string) => splitEscapes(text).some((part, at) => at % 2 === 0 && /[*?[]/.test(part));

/** The key whose name is `text`, if that can be a name. */
export function toName(text: string): Bytes | null {
  try {
    return text === "" ? null : unescape(text);
  } catch {
    return null;
  }
}
