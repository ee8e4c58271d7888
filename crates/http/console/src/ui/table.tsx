import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { count } from "../text/format";

export interface Column<Row> {
  title: string;
  cell: (row: Row) => ComponentChildren;
  /** `number` is right-aligned, `code` holds keys and values, `text` needs room, and `buttons` hides the title. */
  kind?: "number" | "code" | "text" | "buttons";
}

export interface Group<Row> {
  heading?: ComponentChildren;
  rows: Row[];
}

interface Props<Row> {
  label: string;
  /** `false` leaves a column out. */
  columns: (Column<Row> | false)[];
  rows?: Row[];
  groups?: Group<Row>[];
  /** Identifies a row with buttons, so that the focus stays with it when other rows come or go. */
  rowKey?: (row: Row) => string;
  /** Its columns fit side by side on any screen. */
  isCompact?: boolean;
}

/** On a narrow screen, a table with more columns shows each row as a block. */
const COLUMNS_SIDE_BY_SIDE = 3;

/** A longer table shows this many more rows at each request, because a browser takes seconds for a hundred thousand. */
const ROWS_AT_ONCE = 1000;

function firstRows<Row>(groups: Group<Row>[], most: number) {
  let before = 0;
  return groups.flatMap((group) => {
    const room = most - before;
    before += group.rows.length;
    return room > 0 ? [{ ...group, rows: group.rows.slice(0, room) }] : [];
  });
}

export function Table<Row>({ label, columns, rows = [], groups = [{ rows }], rowKey, isCompact }: Props<Row>) {
  const [most, setMost] = useState(ROWS_AT_ONCE);
  const hidden = groups.reduce((sum, group) => sum + group.rows.length, 0) - most;
  const shown = columns.filter((column) => column !== false);
  return (
    <div class={shown.length > COLUMNS_SIDE_BY_SIDE && !isCompact ? "table stacks" : "table"}>
      <table aria-label={label}>
        <thead>
          <tr>
            {shown.map(({ title, kind }) => (
              <th scope="col" class={kind}>
                {kind === "buttons" ? <span class="unseen">{title}</span> : title}
              </th>
            ))}
          </tr>
        </thead>
        {firstRows(groups, most).map((group) => (
          <tbody>
            {group.heading && (
              <tr class="group">
                <th scope="rowgroup" colSpan={shown.length}>
                  {group.heading}
                </th>
              </tr>
            )}
            {group.rows.map((row) => (
              <tr key={rowKey?.(row)}>
                {shown.map(({ title, cell, kind }) => (
                  <td class={kind} data-title={title}>
                    <div>{cell(row)}</div>
                  </td>
                ))}
              </tr>
            ))}
          </tbody>
        ))}
      </table>
      {hidden > 0 && (
        <button type="button" class="link" onClick={() => setMost(most + ROWS_AT_ONCE)}>
          Show more of the other {count(hidden)}
        </button>
      )}
    </div>
  );
}
