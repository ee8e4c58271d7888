// JSON as text. It is never parsed into values, which would round large numbers and reorder numeric member names.
import { HIDDEN } from "./bytes";

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\}|\[\]|[{}[\],:]/g;
/** Without a limit, the indentation of nested brackets would grow with the square of their number. */
const INDENTS_MAX = 16;

const toEscapes = (text: string) =>
  text.replace(/[^]/g, (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`);

/** An object or an array without the spaces between its tokens, or null for any other text. */
export function compactJson(text: string): string | null {
  if (!/^\s*[{[]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  return text.replace(/("[^"\\]*(?:\\.[^"\\]*)*")|\s+/g, "$1");
}

/** Throws unless the text is one JSON value. */
export function checkJson(text: string) {
  try {
    JSON.parse(text);
  } catch (error) {
    throw new Error(`This is not JSON: ${(error as SyntaxError).message}`, { cause: error });
  }
}

/** Indents compact JSON, and escapes its hidden characters. */
export function indentJson(compact: string): string {
  let depth = 0;
  const lineBreak = () => `\n${"  ".repeat(Math.min(depth, INDENTS_MAX))}`;
  return compact.replace(TOKEN, (token) => {
    if (token === "{" || token === "[") {
      depth++;
      return token + lineBreak();
    }
    if (token === "}" || token === "]") {
      depth--;
      return lineBreak() + token;
    }
    if (token === ",") return token + lineBreak();
    return token === ":" ? ": " : token.replace(HIDDEN, toEscapes);
  });
}
