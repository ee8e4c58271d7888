// A key in the list or in the tree: its name, type and expiry.
import type { Commands } from "../../api/commands";
import { asText, ReplyError } from "../../api/resp";
import { type Bytes, equal, preview } from "../../text/bytes";
import { duration } from "../../text/format";
import { keyLink } from "../../ui/links";
import { useConnection } from "./context";
import { typeTitle } from "./types";

export interface Key {
  name: Bytes;
  type: string;
  /** Null if it has no expiry, or if the user may not read that. */
  ttlMs: number | null;
}

export const collator = new Intl.Collator("en", { numeric: true });

/** The keys of these names that exist, sorted. */
export async function describeKeys(commands: Commands, names: Bytes[]): Promise<Key[]> {
  const replies = await commands.pipeline(
    names.flatMap((name) => [
      ["TYPE", name],
      ["PTTL", name],
    ]),
  );
  return names
    .map((name, at) => {
      const [type, ttl] = replies.slice(2 * at);
      // SCAN also lists keys that the user may not read. Opening one shows the error.
      return {
        name,
        type: type instanceof ReplyError ? "?" : asText(type),
        ttlMs: typeof ttl === "bigint" && ttl >= 0n ? Number(ttl) : null,
      };
    })
    .filter(({ type }) => type !== "none")
    .sort((a, b) => collator.compare(preview(a.name), preview(b.name)));
}

interface Props {
  item: Key;
  selected: Bytes | null;
  /** The number of escaped characters that the tree shows above it. */
  skipped?: number;
  tabIndex?: number;
}

export function KeyItem({ item: { name, type, ttlMs }, selected, skipped = 0, tabIndex }: Props) {
  const { database } = useConnection();
  return (
    <li>
      <a href={keyLink(database, name)} aria-current={!!selected && equal(name, selected)} tabIndex={tabIndex}>
        <span class="code">{preview(name, skipped + 200).slice(skipped) || "(empty name)"}</span>{" "}
        {ttlMs !== null && (
          <small class="ttl" title="Time until it expires">
            {duration(ttlMs)}
          </small>
        )}{" "}
        <small class="muted">{typeTitle(type)}</small>
      </a>
    </li>
  );
}
