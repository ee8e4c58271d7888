import { useState } from "preact/hooks";
import type { Usage } from "../../api/types";
import { Chart } from "../../ui/chart";
import { SelectField } from "../../ui/fields";
import { Card } from "../../ui/layout";
import { measures } from "./amounts";

const DAY_SECONDS = 86_400;

export function Daily({ usage }: { usage: Usage }) {
  const [chosen, setChosen] = useState("");
  const all = measures(usage.currency);
  const { field, title, format } = all.find((measure) => measure.field === chosen) ?? all[0]!;

  const first = new Date(`${usage.month}-01T00:00:00Z`);
  const start = first.getTime() / 1000;
  const end = Date.UTC(first.getUTCFullYear(), first.getUTCMonth() + 1) / 1000;
  const sums: number[] = [];
  for (const period of usage.databases.flatMap(({ periods }) => periods).concat(usage.other_periods)) {
    const day = Math.floor((Date.parse(period.start) / 1000 - start) / DAY_SECONDS);
    sums[day] = (sums[day] ?? 0) + (period[field] ?? 0);
  }
  const values = Array.from(sums, (sum) => sum ?? 0);

  const options = all.map((measure) => [measure.field, measure.title] as const);
  return (
    <Card title="By day" actions={<SelectField label="Show" value={field} options={options} onChange={setChosen} />}>
      <Chart
        key={usage.currency}
        label={`${title} by day`}
        daily
        times={values.map((_, day) => start + day * DAY_SECONDS)}
        span={[start - DAY_SECONDS / 2, end - DAY_SECONDS / 2]}
        series={[{ label: title, values }]}
        format={format}
      />
    </Card>
  );
}
