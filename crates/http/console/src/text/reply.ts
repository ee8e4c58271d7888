// Prints a reply as redis-cli does, up to a size that a page can show.
import { type Reply, ReplyError } from "../api/resp";
import { preview, toPlainText, visible } from "./bytes";
import { count } from "./format";

const LINES_MAX = 1000;
const STRING_BYTES_MAX = 16 * 1024;
const CHARACTERS_MAX = 256 * 1024;

function scalar(reply: Exclude<Reply, Reply[]>): string {
  if (reply === null) return "(nil)";
  if (reply instanceof ReplyError) return `(error) ${visible(reply.message)}`;
  if (typeof reply === "bigint") return `(integer) ${reply}`;
  if (typeof reply === "string") return visible(reply);
  const rest = reply.length > STRING_BYTES_MAX ? ` (${count(reply.length)} bytes)` : "";
  return `"${preview(reply, STRING_BYTES_MAX).replaceAll('"', '\\"')}"${rest}`;
}

function* lines(reply: Reply): Generator<string, void, void> {
  if (!Array.isArray(reply)) return yield scalar(reply);
  if (reply.length === 0) return yield "(empty array)";
  const width = String(reply.length).length + 2;
  for (const [at, element] of reply.entries()) {
    let label = `${at + 1}) `;
    for (const line of lines(element)) {
      yield label.padStart(width) + line;
      label = "";
    }
  }
}

export function printReply(reply: Reply): string {
  const shown = [];
  let characters = 0;
  for (const line of lines(reply)) {
    if (shown.length === LINES_MAX || characters > CHARACTERS_MAX)
      return `${shown.join("\n")}\n(the rest is not shown)`;
    shown.push(line);
    characters += line.length;
  }
  return shown.join("\n");
}

/** For the commands whose reply is a report of several lines, such as INFO. */
export function printReport(reply: Reply): string {
  if (!(reply instanceof Uint8Array)) return printReply(reply);
  return toPlainText(reply.filter((byte) => byte !== 13))?.trimEnd() ?? printReply(reply);
}
