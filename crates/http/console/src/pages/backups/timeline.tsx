// A database's past on a line: the range of its archive, its backups and its flushes.
import type { Restore } from "../../api/types";
import { dateTime } from "../../text/format";

/** The state to which a database is restored. It has one of these fields. */
export type Point = Pick<Restore, "at" | "before" | "backup">;

export interface Mark {
  kind: "backup" | "flush";
  timeMs: number;
  title: string;
  point: Point;
}

/** More would only overlap. The lists have them all. */
const MARKS_MAX = 200;

export const isSame = (a: Point, b: Point) => a.at === b.at && a.before === b.before && a.backup === b.backup;

interface Props {
  /** The times that the archive can restore, in Unix milliseconds. */
  range: [number, number] | null;
  marks: Mark[];
  point: Point;
  onChoose: (point: Point) => void;
}

export function Timeline({ range, marks, point, onChoose }: Props) {
  // Monthly backups would squeeze the archive into a corner, so older ones are left to the list.
  const shown = marks
    .filter(({ kind, timeMs }) => !range || kind === "flush" || timeMs >= range[0] - (range[1] - range[0]) - 1000)
    .toSorted((a, b) => a.timeMs - b.timeMs)
    .slice(-MARKS_MAX);
  const times = [...(range ?? []), ...shown.map(({ timeMs }) => timeMs)];
  const [first, last] = [Math.min(...times), Math.max(...times)];
  const share = (ms: number) => `${last === first ? 50 : (100 * ms) / (last - first)}%`;
  // The slider moves in whole seconds, which must lie inside the range.
  const [min, max] = range ? [Math.ceil(range[0] / 1000), Math.floor(range[1] / 1000)] : [0, -1];
  const chosen = Date.parse(point.at?.replace(" UTC", "Z").replace(" ", "T") ?? "") / 1000;
  const choose = (event: { currentTarget: HTMLInputElement }) =>
    onChoose({ at: dateTime(event.currentTarget.valueAsNumber * 1000) });
  return (
    <div class="timeline" role="group" aria-label="Time line">
      <div class="track">
        {min <= max && (
          <input
            type="range"
            aria-label="Time in the archive"
            aria-valuetext={point.at ?? undefined}
            class={Number.isNaN(chosen) ? "unused" : undefined}
            style={{ left: share(min * 1000 - first), width: `calc(${share((max - min) * 1000)} + 16px)` }}
            min={min}
            max={max}
            value={Number.isNaN(chosen) ? max : chosen}
            onInput={choose}
            onClick={choose}
          />
        )}
        {shown.map((mark) => (
          <button
            type="button"
            class={`mark ${mark.kind}`}
            style={{ left: share(mark.timeMs - first) }}
            title={mark.title}
            aria-label={mark.title}
            aria-pressed={isSame(mark.point, point)}
            onClick={() => onChoose(mark.point)}
          />
        ))}
      </div>
      <div class="legend ends">
        <span>{dateTime(first)}</span>
        <span>{dateTime(last)}</span>
      </div>
      <div class="legend">
        <span>
          <i class="swatch series-0" /> Archive: any time
        </span>
        <span>
          <i class="swatch series-1" /> Backup
        </span>
        <span>
          <i class="swatch series-2" /> Flush or drop
        </span>
      </div>
    </div>
  );
}
