// Moves through pages. A cursor leads only forward, so those of the earlier pages are kept.
import { useMemo, useState } from "preact/hooks";
import { compact } from "../text/format";
import { usePoll } from "./hooks";

export interface Slice<Row> {
  rows: Row[];
  /** Where the next page begins, or null after the last one. */
  next: string | null;
  /** About how many entries a search has looked at, if it paused before the page was full. */
  searched?: number;
}

/** Starts again at the first page when `query` changes, and reads the current page again when `version` does. */
export function usePages<Row>(
  read: (from: string | null) => Promise<Slice<Row>>,
  query: unknown,
  version?: number,
  intervalMs?: number,
) {
  const subject = useMemo(() => ({}), [query]);
  const [trail, setTrail] = useState({ subject, cursors: [] as string[] });
  const cursors = trail.subject === subject ? trail.cursors : [];
  const from = cursors.at(-1) ?? null;
  const poll = usePoll(() => read(from), [subject, from], intervalMs, version);
  const next = poll.data?.next;
  return {
    poll,
    number: cursors.length + 1,
    back: from === null ? undefined : () => setTrail({ subject, cursors: cursors.slice(0, -1) }),
    forward: next == null ? undefined : () => setTrail({ subject, cursors: [...cursors, next] }),
  };
}

export function Pager({ pages: { poll, number, back, forward } }: { pages: ReturnType<typeof usePages> }) {
  if (!back && !forward && (number === 1 || poll.data)) return null;
  const searched = poll.data?.searched;
  // Unlike `disabled`, aria-disabled lets a button keep the focus while its page loads.
  return (
    <div class="pager">
      <span class="muted">{searched ? `Searched ${compact(searched)}${back ? " more" : ""}` : `Page ${number}`}</span>
      <button type="button" class="small" aria-disabled={!back} onClick={back}>
        Previous
      </button>
      <button type="button" class="small" aria-disabled={!forward} onClick={forward}>
        {searched ? "Keep searching" : "Next"}
      </button>
    </div>
  );
}
