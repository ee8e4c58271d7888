// Collects the names that match a pattern, up to a limit: for the tree, and for the preview of a deletion.
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { messageOf } from "../../api/http";
import { asBytes, asList, asText } from "../../api/resp";
import { type Bytes, escape } from "../../text/bytes";
import { toPattern } from "../../text/pattern";
import { useConnection } from "./context";
import { fitting } from "./paging";

const STEP = 1000;
/** A search pauses after this many names or this long, until the user asks for more. */
const PAUSE_AFTER = { names: 10_000, ms: 5000 };
const HELD_MAX = { names: 100_000, bytes: 32 * 2 ** 20 };

export interface Search {
  text: string;
  type: string;
}

export interface Matches {
  /** By their escaped text, because SCAN may return a name twice. */
  names: Map<string, Bytes>;
  /** `full` holds as many names as the console can, and `paused` can go on. */
  state: "searching" | "paused" | "full" | "complete";
  error?: string;
  resume: () => void;
}

/** Starts again when `search` or `version` changes. Null searches nothing. */
export function useMatches(search: Search | null, version?: number): Matches {
  const { commands } = useConnection();
  const found = useMemo(() => ({ names: new Map<string, Bytes>(), bytes: 0, cursor: "0" }), [search, version]);
  const [progress, setProgress] = useState<{ of?: object; state: Matches["state"]; error?: string }>();
  const [rounds, setRounds] = useState(0);
  const latest = useRef<object>(null);

  async function collect({ text, type }: Search, isCurrent: () => boolean): Promise<Matches["state"]> {
    const [began, before] = [performance.now(), found.names.size];
    const options = ["MATCH", toPattern(text), ...(type ? ["TYPE", type] : [])];
    while (found.names.size - before < PAUSE_AFTER.names && performance.now() - began < PAUSE_AFTER.ms) {
      const step = (count: number) => commands.run("SCAN", found.cursor, ...options, "COUNT", count);
      const [cursor, names] = asList(await fitting(step, STEP));
      if (!isCurrent()) break;
      for (const name of asList(names).map(asBytes)) {
        found.names.set(escape(name), name);
        found.bytes += name.length;
      }
      found.cursor = asText(cursor);
      if (found.cursor === "0") return "complete";
      if (found.names.size >= HELD_MAX.names || found.bytes >= HELD_MAX.bytes) return "full";
      setProgress({ of: found, state: "searching" });
    }
    return "paused";
  }

  useEffect(() => {
    if (!search) return;
    const run = (latest.current = {});
    const isCurrent = () => latest.current === run;
    setProgress({ of: found, state: "searching" });
    collect(search, isCurrent).then(
      (state) => isCurrent() && setProgress({ of: found, state }),
      (error: unknown) => isCurrent() && setProgress({ of: found, state: "paused", error: messageOf(error) }),
    );
    return () => void (latest.current = null);
  }, [found, rounds]);

  const { state, error } = progress?.of === found ? progress : { state: "searching" as const, error: undefined };
  return { names: found.names, state, error, resume: () => setRounds((old) => old + 1) };
}
