// Keys and values are bytes. Escaped text shows any of them without hidden characters, and converts back without loss.

export type Bytes = Uint8Array;

/** Characters that are invisible, or that change the direction of the text around them. U+FE0F only colours an emoji. */
export const HIDDEN = /(?! |\uFE0F)[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}]/gu;

const NAMED: Record<string, string> = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };
const UNNAMED: Record<string, string> = { n: "\n", r: "\r", t: "\t", "\\": "\\" };
/** The well-formed sequences of UTF-8 (RFC 3629, section 4), over a string with one character per byte. */
const UTF8_RUN_OR_BYTE =
  /((?:[^\x80-\xff]|[\xc2-\xdf][\x80-\xbf]|(?:\xe0[\xa0-\xbf]|[\xe1-\xec\xee\xef][\x80-\xbf]|\xed[\x80-\x9f]|(?:\xf0[\x90-\xbf]|[\xf1-\xf3][\x80-\xbf]|\xf4[\x80-\x8f])[\x80-\xbf])[\x80-\xbf]){1,1000})|[^]/g;

const encoder = new TextEncoder();
const lenient = new TextDecoder("utf-8", { ignoreBOM: true });
const strict = new TextDecoder("utf-8", { ignoreBOM: true, fatal: true });

export const encode = (text: string): Bytes => encoder.encode(text);
export const decode = (bytes: Bytes) => lenient.decode(bytes);

export function toUtf8(bytes: Bytes): string | null {
  try {
    return strict.decode(bytes);
  } catch {
    return null;
  }
}

const toLatin1 = (bytes: Bytes) => Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");
const fromLatin1 = (text: string): Bytes => Uint8Array.from(text, (character) => character.charCodeAt(0));
export const toBase64 = (bytes: Bytes) => btoa(toLatin1(bytes));
export const fromBase64 = (text: string) => fromLatin1(atob(text));

export function concat(parts: Bytes[]): Bytes {
  const all = new Uint8Array(parts.reduce((sum, part) => sum + part.length, 0));
  parts.reduce((at, part) => (all.set(part, at), at + part.length), 0);
  return all;
}

export const equal = (a: Bytes, b: Bytes) => a.length === b.length && a.every((byte, at) => byte === b[at]);

const hex = (bytes: Bytes) => Array.from(bytes, (byte) => `\\x${byte.toString(16).padStart(2, "0")}`).join("");

/** For text that is only shown, such as a label. */
export const visible = (text: string) => text.replace(HIDDEN, (hidden) => NAMED[hidden] ?? hex(encode(hidden)));

export function escape(bytes: Bytes): string {
  const escapeText = (text: string) => visible(text.replaceAll("\\", "\\\\"));
  const text = toUtf8(bytes);
  if (text !== null) return escapeText(text);
  return toLatin1(bytes).replace(UTF8_RUN_OR_BYTE, (match, run?: string) =>
    run ? escapeText(decode(fromLatin1(run))) : hex(fromLatin1(match)),
  );
}

/** The byte of `\xNN`, `\n`, `\r`, `\t` or `\\`. */
export function escapedByte(sequence: string): number | undefined {
  return sequence.length === 4 ? parseInt(sequence.slice(2), 16) : UNNAMED[sequence.slice(1)]?.charCodeAt(0);
}

/** Plain text at the even indexes, and the backslash sequences between them at the odd ones. */
export const splitEscapes = (text: string) => text.split(/(\\x[0-9a-fA-F]{2}|\\[^]?)/u);

export function unescape(text: string): Bytes {
  const parts = splitEscapes(text).map((part, at) => {
    if (at % 2 === 0) return encode(part);
    const byte = escapedByte(part);
    if (byte === undefined)
      throw new Error(`${part} is not an escape. Write \\\\ for a backslash, or \\xNN for a byte.`);
    return Uint8Array.of(byte);
  });
  return concat(parts);
}

/** The text of a value that a text area can show and return unchanged, or else null. */
export function toPlainText(bytes: Bytes): string | null {
  const text = toUtf8(bytes);
  return text !== null && text.replace(/[\n\t]/g, "").search(HIDDEN) < 0 ? text : null;
}

/** The escaped beginning of a value. */
export function preview(bytes: Bytes, length = 200): string {
  if (bytes.length <= length) return escape(bytes);
  let end = length;
  // Do not cut inside a character.
  while (end > length - 3 && bytes[end]! >> 6 === 0b10) end--;
  return `${escape(bytes.subarray(0, end))}…`;
}
