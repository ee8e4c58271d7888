// Runs commands in the database of a token.
import { type Bytes, concat, toBase64, toUtf8 } from "../text/bytes";
import { send } from "./http";
import { parseReplies, type Reply, ReplyError } from "./resp";

export type Argument = string | number | Bytes;
export type Command = Argument[];

function toJson(argument: Argument) {
  if (typeof argument !== "object") return String(argument);
  return toUtf8(argument) ?? { base64: toBase64(argument) };
}

const REPLY_MB_MAX = 8;

export class ReplyTooLarge extends Error {
  constructor() {
    super(`The reply is larger than the ${REPLY_MB_MAX} MB that the console reads.`);
  }
}

/** A count bounds the elements of a reply but not their size, and one element can have hundreds of megabytes. */
async function readBounded(response: Response): Promise<Bytes> {
  const reader = response.body!.getReader();
  const chunks = [];
  for (let size = 0; size <= REPLY_MB_MAX * 2 ** 20;) {
    const { done, value } = await reader.read();
    if (done) return concat(chunks);
    chunks.push(value);
    size += value.length;
  }
  await reader.cancel();
  throw new ReplyTooLarge();
}

export class Commands {
  constructor(private readonly token: string) {}

  /** A command that fails gives a `ReplyError` in its place. */
  async pipeline(commands: Command[]): Promise<Reply[]> {
    if (commands.length === 0) return [];
    const body = commands.map((command) => command.map(toJson));
    const response = await send(this.token, "POST", "pipeline", body, { "Upstash-Response-Format": "resp2" });
    return parseReplies(await readBounded(response));
  }

  async run(...command: Command): Promise<Reply> {
    const [reply = null] = await this.pipeline([command]);
    if (reply instanceof ReplyError) throw reply;
    return reply;
  }
}
