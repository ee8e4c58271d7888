import type { Activity, ActivityPoint } from "../../api/types";
import { visible } from "../../text/bytes";
import { bytes, compact, milliseconds, percent } from "../../text/format";
import { Chart, type Series } from "../../ui/chart";
import { Card } from "../../ui/layout";
import { Empty } from "../../ui/states";

type Breakdown = "commands" | "errors";
type Figure = Exclude<keyof ActivityPoint, Breakdown>;
/** Undefined is a gap. */
type Points = (ActivityPoint | undefined)[];

/** The limit of each figure that has one. */
export type ChartLimits = Partial<Record<Figure, number | null>>;

interface Definition {
  title: string;
  format: (value: number | null) => string;
  series: Record<string, Figure> | Breakdown;
  max?: number;
  /** Left out while all its values are zero. */
  isOptional?: boolean;
}

/** With the rest, as many as the theme has colours. */
const NAMES_SHOWN = 5;
/** The API's name for all that is not among the most frequent. */
const OTHER = "other";

const CHARTS: Definition[] = [
  {
    title: "Commands per second",
    format: compact,
    series: { All: "commands_per_second", Reads: "reads_per_second", Writes: "writes_per_second" },
  },
  { title: "Commands by name", format: compact, series: "commands" },
  { title: "Latency", format: milliseconds, series: { Median: "p50_ms", "99th percentile": "p99_ms" } },
  { title: "Memory", format: bytes, series: { Data: "memory_bytes" } },
  {
    title: "Errors per second",
    format: compact,
    series: { Errors: "errors_per_second", Throttled: "throttled_per_second" },
  },
  { title: "Errors by code", format: compact, series: "errors" },
  {
    title: "Transactions over shards per second",
    format: compact,
    series: {
      Transactions: "transactions_per_second",
      Retries: "transaction_retries_per_second",
      "Lock waits": "lock_waits_per_second",
    },
    isOptional: true,
  },
  { title: "Hit rate", format: percent, series: { Hits: "hit_rate" }, max: 1 },
  { title: "Keys", format: compact, series: { Keys: "keys", "Evicted per second": "evictions_per_second" } },
  {
    title: "Traffic per second",
    format: bytes,
    series: { In: "input_bytes_per_second", Out: "output_bytes_per_second" },
  },
  { title: "Clients", format: compact, series: { Connected: "clients", "New per second": "connections_per_second" } },
];

/** The API leaves out steps without data. A point without rates breaks the line there. */
function withGaps({ points, step_seconds }: Activity): { seconds: number; rates?: ActivityPoint }[] {
  return points.flatMap((rates, at) => {
    const point = { seconds: rates.time_ms / 1000, rates };
    const nextMs = points[at + 1]?.time_ms ?? rates.time_ms;
    return nextMs - rates.time_ms > 1500 * step_seconds ? [point, { seconds: point.seconds + step_seconds }] : [point];
  });
}

/** A series for each of the most frequent names in the range, and one for the rest. */
function byName(points: Points, field: Breakdown): Series[] {
  const totals = new Map<string, number>();
  for (const [name, rate] of points.flatMap((point) => Object.entries(point?.[field] ?? {}))) {
    totals.set(name, (totals.get(name) ?? 0) + rate);
  }
  const ranked = [...totals].filter(([name]) => name !== OTHER).sort(([, a], [, b]) => b - a);
  // In alphabetical order, so that two names do not swap their colours when one overtakes the other.
  const shown = ranked
    .slice(0, NAMES_SHOWN)
    .map(([name]) => name)
    .sort();
  const series = (label: string, includes: (name: string) => boolean): Series => ({
    label,
    values: points.map((point) =>
      point ? Object.entries(point[field]).reduce((sum, [name, rate]) => (includes(name) ? sum + rate : sum), 0) : null,
    ),
  });
  return [
    ...shown.map((name) => series(visible(name), (other) => other === name)),
    ...(totals.size > shown.length ? [series("Other", (name) => !shown.includes(name))] : []),
  ];
}

function byFigure(points: Points, figures: Record<string, Figure>, limits: ChartLimits): Series[] {
  const limit = Object.values(figures)
    .map((field) => limits[field])
    .find(Boolean);
  return [
    ...Object.entries(figures).map(([label, field]) => ({
      label,
      values: points.map((point) => point?.[field] ?? null),
    })),
    ...(limit ? [{ label: "Limit", values: points.map(() => limit), isLimit: true }] : []),
  ];
}

export function Charts({ activity, limits, seconds }: { activity: Activity; limits: ChartLimits; seconds: number }) {
  const steps = withGaps(activity);
  const times = steps.map((step) => step.seconds);
  const points = steps.map(({ rates }) => rates);
  // The axis follows the cluster's clock, from which that of the browser may differ.
  const end = times.at(-1);
  if (end === undefined) {
    return (
      <div class="card">
        <Empty title="No measurements in this range yet">The charts appear with the first one.</Empty>
      </div>
    );
  }
  return (
    <div class="columns">
      {CHARTS.map(({ title, series: wanted, format, max, isOptional }) => {
        const series = typeof wanted === "string" ? byName(points, wanted) : byFigure(points, wanted, limits);
        if (isOptional && !series.some(({ values }) => values.some(Boolean))) {
          return null;
        }
        return (
          <Card key={title} title={title}>
            {series.length === 0 ? (
              <Empty title="None in this range" />
            ) : (
              <Chart
                label={title}
                times={times}
                span={[end - seconds, end]}
                format={format}
                max={max}
                series={series}
              />
            )}
          </Card>
        );
      })}
    </div>
  );
}
