import { useEffect, useEffectEvent, useRef, useState } from "react";
import UPlot from "uplot";
import "uplot/dist/uPlot.min.css";

import { dateTime } from "@/lib/format";
import { resolveColor, useTheme } from "@/lib/theme";

import "./Chart.css";

export interface Series {
  label: string;
  /** One value for each time; null leaves a gap. */
  values: readonly (number | null | undefined)[];
}

interface ChartProps {
  title: string;
  /** Milliseconds since 1970, ascending. */
  times: readonly number[];
  series: readonly Series[];
  format: (value: number) => string;
  /** The least value that the axis reaches. */
  max?: number | undefined;
  /** Puts the marks of the axis at powers of two, for bytes. */
  binary?: boolean | undefined;
}

const HEIGHT = 170;
const FONT = "11px Inter, sans-serif";
const POWERS_OF_TWO = Array.from({ length: 60 }, (_, power) => 2 ** power);
const CLOCK = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit" });
const DAY = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });

/** Values over time. The legend shows the latest ones, or those under the pointer. */
export function Chart({ title, times, series, format, max, binary }: ChartProps) {
  const box = useRef<HTMLDivElement>(null);
  const plot = useRef<UPlot>(null);
  const [pointed, setPointed] = useState<number>();
  const { dark } = useTheme();
  const lines = series.length;
  const formatMark = useEffectEvent(format);

  useEffect(() => {
    const element = box.current;
    if (!element) return undefined;
    const axis = { stroke: resolveColor("--text-3"), font: FONT, ticks: { show: false } };
    const created = new UPlot(
      {
        width: element.clientWidth,
        height: HEIGHT,
        ms: 1,
        padding: [8, 16, 0, 0],
        legend: { show: false },
        cursor: { y: false, drag: { x: false, y: false }, sync: { key: "usage" } },
        scales: {
          y: { range: (_plot, _low, high) => [0, Math.max(max ?? 0, (high ?? 0) * 1.05) || (binary ? 1024 : 1)] },
        },
        axes: [
          {
            ...axis,
            size: 28,
            space: 70,
            grid: { show: false },
            values: (_plot, marks, _axis, _space, step) =>
              marks.map((ms) => (step >= 86_400_000 ? DAY : CLOCK).format(ms)),
          },
          {
            ...axis,
            size: 72,
            grid: { stroke: resolveColor("--border"), width: 1 },
            values: (_plot, marks) => marks.map((mark) => formatMark(mark)),
            ...(binary && { incrs: POWERS_OF_TWO }),
          },
        ],
        series: [
          {},
          ...Array.from({ length: lines }, (_, index) => ({
            stroke: resolveColor(`--series-${index + 1}`),
            fill: resolveColor(`--series-${index + 1}`, 0.1),
            width: 1.5,
            points: { show: false },
          })),
        ],
        hooks: { setCursor: [({ cursor }) => setPointed(cursor.idx ?? undefined)] },
      },
      [[], ...Array.from({ length: lines }, () => [])],
      element,
    );
    plot.current = created;
    const observer = new ResizeObserver(() => created.setSize({ width: element.clientWidth, height: HEIGHT }));
    observer.observe(element);
    return () => {
      observer.disconnect();
      created.destroy();
    };
  }, [lines, max, binary, dark]);

  // After every render, because the effect above may have replaced the plot.
  const drawn = useRef<unknown[]>([]);
  useEffect(() => {
    const inputs = [plot.current, times, series];
    if (inputs.every((input, index) => input === drawn.current[index])) return;
    drawn.current = inputs;
    plot.current?.setData([[...times], ...series.map(({ values }) => values.map((value) => value ?? null))]);
  });

  const pointedTime = pointed === undefined ? undefined : times[pointed];
  return (
    <figure className="chart">
      <figcaption>
        <strong>{title}</strong>
        {series.map(({ label, values }, index) => {
          const value = pointed === undefined ? values.findLast((known) => typeof known === "number") : values[pointed];
          return (
            <span key={label}>
              <i style={{ background: `var(--series-${index + 1})` }} />
              <span className="muted">{label}</span> {typeof value === "number" ? format(value) : "–"}
            </span>
          );
        })}
      </figcaption>
      <div ref={box} className="chart-plot" role="img" aria-label={`${title} over time`} style={{ height: HEIGHT }} />
      {pointedTime !== undefined && <span className="chart-time muted">{dateTime(pointedTime)}</span>}
    </figure>
  );
}
