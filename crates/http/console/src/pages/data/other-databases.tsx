// Says where the keys are that HTTP cannot reach: it has only the numbered database 0.
import type { Commands } from "../../api/commands";
import { asText } from "../../api/resp";
import { plural } from "../../text/format";
import { Notice } from "../../ui/states";

interface Numbered {
  index: string;
  keys: number;
}

/** The numbered databases but 0 that have keys. */
export async function readOtherDatabases(commands: Commands): Promise<Numbered[]> {
  const lines = asText(await commands.run("INFO", "keyspace")).matchAll(/^db([1-9]\d*):keys=(\d+)/gm);
  return Array.from(lines, ([, index, keys]) => ({ index: index!, keys: Number(keys) }));
}

export function OtherDatabases({ others }: { others: Numbered[] }) {
  if (others.length === 0) return null;
  return (
    <Notice tone="info">
      <span>
        The console shows only the numbered database 0.{" "}
        {others.map(({ index, keys }) => `Number ${index} has ${plural(keys, "key")}. `)}
        Use a Redis client with <code>SELECT</code> for those.
      </span>
    </Notice>
  );
}
