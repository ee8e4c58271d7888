import { visible } from "../../text/bytes";
import type { Group } from "../../ui/table";

/** Groups rows by their project label, those without one last. If none has a label, there are no headings. */
export function byProject<Row extends { project?: string }>(
  rows: Row[],
  note: (project: string) => string,
): Group<Row>[] {
  const labels = [...new Set(rows.map(({ project }) => project ?? ""))];
  if (labels.every((label) => label === "")) return [{ rows }];
  labels.sort((a, b) => Number(a === "") - Number(b === "") || a.localeCompare(b));
  return labels.map((label) => ({
    heading: (
      <>
        {visible(label) || "No project"} <span class="muted">{note(label)}</span>
      </>
    ),
    rows: rows.filter(({ project }) => (project ?? "") === label),
  }));
}
