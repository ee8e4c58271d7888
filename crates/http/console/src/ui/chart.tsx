// A time series chart. Its legend gives the values under the pointer, or else the latest ones.
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { useStore } from "../store";
import { clock } from "../text/format";
import { theme } from "../theme";

export interface Series {
  label: string;
  /** A null is a gap. */
  values: (number | null)[];
  /** Draws it dashed. */
  isLimit?: boolean;
}

interface Props {
  label: string;
  /** Unix times in seconds. */
  times: number[];
  span: [number, number];
  series: Series[];
  format: (value: number | null) => string;
  /** The top of the axis, if it does not follow the values. */
  max?: number;
  /** Draws one bar for each day. */
  daily?: boolean;
}

const HEIGHT = 170;
const DAY_SECONDS = 86_400;
/** Ticks that are round in KB, MB and GB. */
const POWERS_OF_TWO = Array.from({ length: 50 }, (_, exponent) => 2 ** exponent);

const day = (seconds: number) =>
  new Date(seconds * 1000).toLocaleDateString("en", { month: "short", day: "numeric", timeZone: "UTC" });

function options(element: HTMLElement, latest: () => Props, onCursor: (at: number | null) => void): uPlot.Options {
  const style = getComputedStyle(element);
  const color = (name: string) => style.getPropertyValue(name).trim();
  const { series, format, daily, max } = latest();
  const axis = { stroke: color("--muted"), font: `11px ${style.fontFamily}`, ticks: { show: false } };
  const tick = (seconds: number, step: number) =>
    daily ? day(seconds) : clock(seconds * 1000).slice(0, step < 60 ? 8 : 5);
  return {
    width: element.clientWidth,
    height: HEIGHT,
    padding: [10, 16, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, points: { show: !daily && undefined } },
    hooks: { setCursor: [(plot) => onCursor(plot.cursor.idx ?? null)] },
    scales: {
      x: { time: false, range: () => latest().span },
      y: { range: (_plot, _least, most) => [0, max ?? (most > 0 ? most * 1.15 : 1)] },
    },
    axes: [
      {
        ...axis,
        size: 28,
        space: 70,
        grid: { show: false },
        incrs: daily
          ? [1, 2, 4, 7, 14].map((days) => days * DAY_SECONDS)
          : [30, 60, 120, 300, 600, 900, 1800, 3600, 10_800, 21_600, 43_200],
        values: (_plot, ticks, _axis, _space, step) => ticks.map((seconds) => tick(seconds, step)),
      },
      {
        ...axis,
        size: 72,
        space: 32,
        grid: { stroke: color("--line"), width: 1 },
        ...(format(1024).includes("KB") && { incrs: POWERS_OF_TWO }),
        values: (_plot, ticks) => ticks.map(format),
      },
    ],
    series: [
      {},
      ...series.map(({ isLimit }, at): uPlot.Series => {
        if (isLimit)
          return { stroke: color("--bad"), width: 1.25, dash: [6, 4], spanGaps: true, points: { show: false } };
        const stroke = color(`--series-${at}`);
        if (daily)
          return { fill: stroke, width: 0, points: { show: false }, paths: uPlot.paths.bars!({ size: [0.7] }) };
        return { stroke, width: 1.75, fill: at === 0 ? `${stroke}1a` : undefined, points: { size: 4, fill: stroke } };
      }),
    ],
  };
}

export function Chart(props: Props) {
  const { label, times, series, format, daily } = props;
  const element = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  const latest = useRef(props);
  latest.current = props;
  const [cursor, setCursor] = useState<number | null>(null);
  const data = (): uPlot.AlignedData => [times, ...series.map(({ values }) => values)];

  useLayoutEffect(() => {
    const parent = element.current!;
    const created = new uPlot(
      options(parent, () => latest.current, setCursor),
      data(),
      parent,
    );
    const observer = new ResizeObserver(() => created.setSize({ width: parent.clientWidth, height: HEIGHT }));
    observer.observe(parent);
    plot.current = created;
    return () => {
      observer.disconnect();
      created.destroy();
    };
  }, [useStore(theme), label, series.map(({ label }) => label).join("\n")]);
  useLayoutEffect(() => plot.current?.setData(data()), [times, series]);

  const at = cursor ?? times.length - 1;
  const time = times[at];
  return (
    <figure class="chart">
      <figcaption class="legend">
        {series.map(({ label, values, isLimit }, index) => (
          <span>
            <i class={isLimit ? "swatch limit" : `swatch series-${index}`} /> {label}{" "}
            <strong>{format(values[at] ?? null)}</strong>
          </span>
        ))}
        {time !== undefined && <span class="time">{daily ? day(time) : `${clock(time * 1000)} UTC`}</span>}
      </figcaption>
      <div ref={element} class="plot" role="img" aria-label={`Chart: ${label}`} />
    </figure>
  );
}
