// Runs commands in the database of a token.
import { type Bytes, concat, toBase64, toUtf8 } from "../text/bytes";
import { send, unanswered } from "./http";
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
    const { done, value } = await reader.read().catch(unanswered);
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
  async pipeline(commands: Command[], headers?: Record<string, string>): Promise<Reply[]> {
    if (commands.length === 0) return [];
    const body = commands.map((command) => command.map(toJson));
    const all = { "Upstash-Response-Format": "resp2", ...headers };
    return parseReplies(await readBounded(await send(this.token, "POST", "pipeline", body, all)));
  }

  async run(...command: Command): Promise<Reply> {
    return onlyReply(await this.pipeline([command]));
  }

  /** A repetition with the same idempotency key gets the first reply, and is not executed. */
  async runOnce(idempotencyKey: string, command: Command): Promise<Reply> {
    return onlyReply(await this.pipeline([command], { "Idempotency-Key": idempotencyKey }));
  }
}

function onlyReply([reply = null]: Reply[]): Reply {
  if (reply instanceof ReplyError) throw reply;
  return reply;
}
