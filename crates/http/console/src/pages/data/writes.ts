// Conditional writes. Applications go on writing while a form is open, and a save must not overwrite what they wrote.
import type { Argument, Command, Commands } from "../../api/commands";
import type { Bytes } from "../../text/bytes";

/** ARGV is the expected reply, then commands, each after its length. The first command is the check. */
const COMPARE_AND_SET = `
local at = 2
while at <= #ARGV do
  local last = at + ARGV[at]
  local reply = redis.call(unpack(ARGV, at + 1, last))
  if at == 2 and tostring(reply) ~= ARGV[1] then return 0 end
  at = last + 1
end
return 1`;

export interface Write {
  commands: Command[];
  /** Nothing is written unless `check` replies with `expected`. A nil reply is "false". */
  guard?: { check: Command; expected: Argument; otherwise?: string };
}

const CONFLICT = "Nothing was saved, because the value has changed since it was read. Refresh it and try again.";

export async function write(connection: Commands, key: Bytes, { commands, guard }: Write) {
  if (!guard) {
    for (const command of commands) await connection.run(...command);
    return;
  }
  const all = [guard.check, ...commands].flatMap((command) => [command.length, ...command]);
  const reply = await connection.run("EVAL", COMPARE_AND_SET, 1, key, guard.expected, ...all);
  if (reply === 0n) throw new Error(guard.otherwise ?? CONFLICT);
}
