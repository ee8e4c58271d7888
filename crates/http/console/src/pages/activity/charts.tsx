import type { Activity, Rates } from "../../api/types";
import { bytes, compact, milliseconds, percent } from "../../text/format";
import { Chart } from "../../ui/chart";
import { Card } from "../../ui/layout";
import { Empty } from "../../ui/states";

interface Definition {
  title: string;
  format: (value: number | null) => string;
  series: Record<string, keyof Rates>;
  max?: number;
}

const CHARTS: Definition[] = [
  {
    title: "Commands per second",
    format: compact,
    series: { All: "commands_per_second", Reads: "reads_per_second", Writes: "writes_per_second" },
  },
  { title: "Latency", format: milliseconds, series: { Median: "p50_ms", "99th percentile": "p99_ms" } },
  { title: "Hit rate", format: percent, series: { Hits: "hit_rate" }, max: 1 },
  { title: "Memory", format: bytes, series: { Data: "memory_bytes" } },
  {
    title: "Errors per second",
    format: compact,
    series: { Errors: "errors_per_second", Throttled: "throttled_per_second", Evictions: "evictions_per_second" },
  },
  {
    title: "Traffic per second",
    format: bytes,
    series: { In: "input_bytes_per_second", Out: "output_bytes_per_second" },
  },
  { title: "Clients", format: compact, series: { Connected: "clients", "New per second": "connections_per_second" } },
  { title: "Keys", format: compact, series: { Keys: "keys" } },
];

/** The API leaves out steps without data. A point without rates breaks the line there. */
function withGaps({ points, step_seconds }: Activity): { seconds: number; rates?: Rates }[] {
  return points.flatMap((rates, at) => {
    const point = { seconds: rates.time_ms / 1000, rates };
    const nextMs = points[at + 1]?.time_ms ?? rates.time_ms;
    return nextMs - rates.time_ms > 1500 * step_seconds ? [point, { seconds: point.seconds + step_seconds }] : [point];
  });
}

export function Charts({ activity, seconds }: { activity: Activity; seconds: number }) {
  const points = withGaps(activity);
  const times = points.map((point) => point.seconds);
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
      {CHARTS.map(({ title, series, format, max }) => (
        <Card key={title} title={title}>
          <Chart
            label={title}
            times={times}
            span={[end - seconds, end]}
            format={format}
            max={max}
            series={Object.entries(series).map(([label, field]) => ({
              label,
              values: points.map(({ rates }) => rates?.[field] ?? null),
            }))}
          />
        </Card>
      ))}
    </div>
  );
}
