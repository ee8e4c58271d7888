// Reads keys and elements one page at a time, so that the work does not grow with the size of the data.
import { type Command, type Commands, ReplyTooLarge } from "../../api/commands";
import { asList, asText, type Reply } from "../../api/resp";
import type { Slice } from "../../ui/pager";

export const PAGE_ROWS = 50;
const SCAN_COUNT_MAX = 20_000;
/** A search for rare names pauses until the user asks for more, and sooner if it has something to show. */
const PAUSE_AFTER_MS = { withMatches: 1000, without: 5000 };

/** Fills a page from a command of the SCAN family, in steps that grow while matches are rare. */
export async function scan<Row>(
  commands: Commands,
  command: (cursor: string) => Command,
  parse: (reply: Reply | undefined) => Row[],
  from: string | null,
  wanted: number,
): Promise<Slice<Row>> {
  const began = performance.now();
  const rows: Row[] = [];
  let [cursor, count, searched] = [from ?? "0", wanted, 0];
  for (;;) {
    const [next, items] = asList(await commands.run(...command(cursor), "COUNT", count));
    const found = parse(items);
    if (found.length > 4 * wanted && count > wanted) {
      // The step has run into many matches. Repeating it in smaller ones keeps the page short.
      count = Math.max(wanted, count >> 3);
      continue;
    }
    rows.push(...found);
    cursor = asText(next);
    searched += count;
    if (cursor === "0") return { rows, next: null };
    if (rows.length >= 0.8 * wanted) return { rows, next: cursor };
    const patience = rows.length > 0 ? PAUSE_AFTER_MS.withMatches : PAUSE_AFTER_MS.without;
    if (performance.now() - began > patience) return { rows, next: cursor, searched };
    if (found.length < wanted / 4) count = Math.min(SCAN_COUNT_MAX, count * 4);
  }
}

/** Asks for fewer rows if they are too large for one reply. */
export async function fitting<T>(read: (rows: number) => Promise<T>, rows = PAGE_ROWS): Promise<T> {
  try {
    return await read(rows);
  } catch (error) {
    if (error instanceof ReplyTooLarge && rows > 1) return fitting(read, Math.ceil(rows / 8));
    throw error;
  }
}
