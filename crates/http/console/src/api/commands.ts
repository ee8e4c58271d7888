// Runs commands in the database of a token.
import { type Bytes, toBase64, toUtf8 } from "../text/bytes";
import { send } from "./http";
import { parseReplies, type Reply, ReplyError } from "./resp";

export type Argument = string | number | Bytes;
export type Command = Argument[];

function toJson(argument: Argument) {
  if (typeof argument !== "object") return String(argument);
  return toUtf8(argument) ?? { base64: toBase64(argument) };
}

export class Commands {
  constructor(private readonly token: string) {}

  /** A command that fails gives a `ReplyError` in its place. */
  async pipeline(commands: Command[]): Promise<Reply[]> {
    if (commands.length === 0) return [];
    const body = commands.map((command) => command.map(toJson));
    const response = await send(this.token, "POST", "pipeline", body, { "Upstash-Response-Format": "resp2" });
    return parseReplies(new Uint8Array(await response.arrayBuffer()));
  }

  async run(...command: Command): Promise<Reply> {
    const [reply = null] = await this.pipeline([command]);
    if (reply instanceof ReplyError) throw reply;
    return reply;
  }
}
