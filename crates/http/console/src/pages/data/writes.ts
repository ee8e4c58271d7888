// Conditional writes. Applications go on writing while a form is open, and a save must neither overwrite what they
// wrote nor bring back a key that has gone.
import { useRef } from "preact/hooks";
import type { Argument, Command } from "../../api/commands";
import { isOutcomeUnknown, messageOf } from "../../api/http";
import { asText } from "../../api/resp";
import type { Bytes } from "../../text/bytes";
import { useConnection } from "./context";

export interface Write {
  commands: Command[];
  /** Nothing is written unless `check` replies with `expected`. */
  guard?: { check: Command; expected: Argument | null; otherwise?: string };
  /** The key must not exist. Otherwise it must. */
  creates?: boolean;
  /** It needs no more memory, so it may run in a full database. */
  shrinks?: boolean;
  /** Lua that may replace the table `commands`, after the guard has passed. */
  adapt?: string;
  /** What it means if a command replies with nil. */
  ifNil?: string;
}

/**
 * ARGV is the expected result of EXISTS, whether the check must reply with nil, its reply otherwise, and then the
 * check and the commands, each after its length. The reply is a word for the outcome, or an error line. That is a
 * value, because the error of a script would get the script's position added.
 */
const script = ({ shrinks, adapt = "" }: Write) => `${shrinks ? "#!lua flags=allow-oom" : ""}
local key, creates, commands, at = KEYS[1], ARGV[1] == '0', {}, 4
while at <= #ARGV do
  commands[#commands + 1] = {unpack(ARGV, at + 1, at + ARGV[at])}
  at = at + ARGV[at] + 1
end
local function failed(reply) return type(reply) == 'table' and reply.err end

local exists = redis.pcall('EXISTS', key)
if exists ~= tonumber(ARGV[1]) then return failed(exists) or creates and 'exists' or 'gone' end
local found = redis.pcall(unpack(table.remove(commands, 1)))
local expected = ARGV[2] == '0' and (type(found) == 'number' and tonumber(ARGV[3]) or ARGV[3])
if found ~= expected then return failed(found) or 'changed' end
${adapt}
-- A command that the user may not run must fail before another has written.
for _, command in ipairs(commands) do
  if not redis.acl_check_cmd(unpack(command)) then return redis.pcall(unpack(command)).err end
end
for _, command in ipairs(commands) do
  local reply = redis.pcall(unpack(command))
  if not reply or failed(reply) then
    if creates then redis.pcall('UNLINK', key) end
    return failed(reply) or 'nil'
  end
end
return 'written'`;

export const EXISTS = "A key with this name exists already.";
export const GONE = "This key no longer exists: it has expired or was deleted.";
const CHANGED = "Nothing was saved, because the value has changed since it was read. Refresh it and try again.";
const UNKNOWN = "The change may have been made. Repeat it as it is to find out: it is not made twice.";

/**
 * Runs the commands of one form. Until a command has got its reply, repeating it reuses its idempotency key, so that it
 * is applied once.
 */
export function useRunOnce() {
  const { commands } = useConnection();
  const unanswered = useRef(new Map<string, string>());
  return async (...command: Command) => {
    const identity = JSON.stringify(command.map(String));
    const key = unanswered.current.get(identity) ?? crypto.getRandomValues(new Uint32Array(4)).join("-");
    unanswered.current.set(identity, key);
    try {
      const reply = await commands.runOnce(key, command);
      unanswered.current.delete(identity);
      return reply;
    } catch (error) {
      if (isOutcomeUnknown(error)) throw new Error(`${messageOf(error)} ${UNKNOWN}`, { cause: error });
      throw error;
    }
  };
}

/** The writes of one form. One that is not made throws the reason. */
export function useWrite() {
  const runOnce = useRunOnce();
  return async (key: Bytes, write: Write) => {
    const exists = write.creates ? 0 : 1;
    const { check, expected, otherwise = CHANGED } = write.guard ?? { check: ["EXISTS", key], expected: exists };
    const all = [check, ...write.commands].flatMap((command) => [command.length, ...command]);
    const terms = [exists, Number(expected === null), expected ?? ""];
    const outcome = asText(await runOnce("EVAL", script(write), 1, key, ...terms, ...all));
    if (outcome === "written") return;
    const reasons: Record<string, string> = {
      exists: EXISTS,
      gone: `Nothing was saved. ${GONE}`,
      changed: otherwise,
      nil: write.ifNil ?? "Nothing was saved: the server has replied with nil.",
    };
    throw new Error(reasons[outcome] ?? outcome.replace(/^ERR /, ""));
  };
}
