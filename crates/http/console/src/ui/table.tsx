import type { ComponentChildren } from "preact";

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

export function Table<Row>({ label, columns, rows = [], groups = [{ rows }], rowKey, isCompact }: Props<Row>) {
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
        {groups.map((group) => (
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
    </div>
  );
}
