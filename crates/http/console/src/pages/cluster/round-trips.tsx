// Brackets above the row of regions, one for each pair, with its round-trip time.
import type { Cluster } from "../../api/types";
import { visible } from "../../text/bytes";
import { milliseconds } from "../../text/format";

const LANE_HEIGHT = 24;

interface Bracket {
  from: number;
  to: number;
  lane: number;
}

/** Short brackets first, each in the lowest lane in which it overlaps no other. */
function brackets(regionCount: number): Bracket[] {
  const placed: Bracket[] = [];
  for (let distance = 1; distance < regionCount; distance++) {
    for (let from = 0, to = distance; to < regionCount; from++, to++) {
      const taken = placed.filter((other) => other.from < to && from < other.to).map(({ lane }) => lane);
      let lane = 1;
      while (taken.includes(lane)) lane++;
      placed.push({ from, to, lane });
    }
  }
  return placed;
}

/** The median over the pairs of nodes that answer. */
function roundTrip({ nodes, round_trips }: Cluster, a?: string, b?: string): number | undefined {
  const regionOf = new Map(nodes.filter(({ up }) => up).map(({ id, region }) => [id, region]));
  const joins = (from: number, to: number) => regionOf.get(from) === a && regionOf.get(to) === b;
  const times = round_trips.filter(({ from, to }) => joins(from, to) || joins(to, from)).map(({ ms }) => ms);
  return times.sort((x, y) => x - y)[(times.length - 1) >> 1];
}

export function RoundTrips({ cluster, regions }: { cluster: Cluster; regions: string[] }) {
  const all = brackets(regions.length);
  if (all.length === 0) return null;
  const height = Math.max(...all.map(({ lane }) => lane)) * LANE_HEIGHT + 12;
  return (
    <ul class="round-trips" aria-label="Round trips" style={{ height: `${height}px` }}>
      {all.map(({ from, to, lane }) => {
        const ms = roundTrip(cluster, regions[from], regions[to]);
        // Longer brackets end nearer to the middle of a region, so that no two share a line.
        const inset = 0.3 * (1 - (to - from) / (regions.length - 1));
        const percent = (columns: number) => `${(100 * columns) / regions.length}%`;
        const style = {
          left: percent(from + 0.5 + inset),
          width: percent(to - from - 2 * inset),
          height: `${lane * LANE_HEIGHT}px`,
        };
        return (
          <li class={ms === undefined ? "unknown" : undefined} style={style}>
            <span>
              <span class="pair">
                {visible(regions[from]!)} to {visible(regions[to]!)}:{" "}
              </span>
              {ms === undefined ? "not measured" : milliseconds(ms)}
            </span>
          </li>
        );
      })}
    </ul>
  );
}
