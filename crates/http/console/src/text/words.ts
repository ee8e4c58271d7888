// Splits a command line into arguments, with the quoting rules of redis-cli.
import { type Bytes, concat, encode, escapedByte, splitEscapes } from "./bytes";

/** Bare characters, then at most one quoted part, which must end the word. */
const WORD = /([^\s"']*)(?:"((?:\\[^]|[^"\\])*)"|'((?:\\'|\\(?!')|[^'\\])*)')?(?:\s+|$)/y;
const CONTROLS: Record<string, string> = { a: "\x07", b: "\b" };

function doubleQuoted(text: string): Bytes[] {
  return splitEscapes(text).map((part, at) => {
    if (at % 2 === 0) return encode(part);
    const byte = escapedByte(part);
    return byte === undefined ? encode(CONTROLS[part.slice(1)] ?? part.slice(1)) : Uint8Array.of(byte);
  });
}

export function splitWords(line: string): Bytes[] {
  const text = line.trim();
  const words = [];
  for (WORD.lastIndex = 0; WORD.lastIndex < text.length;) {
    const match = WORD.exec(text);
    if (!match) throw new Error("A quote is not closed, or is not followed by a space.");
    const [, bare = "", double = "", single = ""] = match;
    words.push(concat([encode(bare), ...doubleQuoted(double), encode(single.replaceAll("\\'", "'"))]));
  }
  return words;
}
