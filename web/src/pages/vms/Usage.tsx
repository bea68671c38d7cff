import { ChartSpline } from "lucide-react";
import { useEffect, useState } from "react";

import { useRead } from "@/api";
import { clusterNow } from "@/api/connection";
import { type UsageFigures, type UsageHistory, UsageService } from "@/gen/berth/v1/usage_pb";
import type { Vm } from "@/gen/berth/v1/vm_pb";
import { bytes, duration, sentence } from "@/lib/format";
import { Card, Empty, Grid, Loaded, Notice, Row, Segmented, useSearchParam } from "@/ui";
import { Chart } from "@/ui/Chart";

import { refOf } from "./vm";

const HOUR_MS = 3_600_000;
/** Hosts measure at this interval. */
const REFRESH_MS = 10_000;

const RANGES = [
  { value: "15m", label: "15 min", ms: HOUR_MS / 4 },
  { value: "1h", label: "1 hour", ms: HOUR_MS },
  { value: "6h", label: "6 hours", ms: 6 * HOUR_MS },
  { value: "1d", label: "1 day", ms: 24 * HOUR_MS },
  { value: "7d", label: "7 days", ms: 7 * 24 * HOUR_MS },
  { value: "30d", label: "30 days", ms: 30 * 24 * HOUR_MS },
];

export default function VmUsage({ vm }: { vm: Vm }) {
  const { project, name } = refOf(vm);
  return <Usage target={{ project, name }} />;
}

type Target = { host: string } | { project: string; name: string };

function useHistory(target: Target, chosen: string) {
  const [now, setNow] = useState(clusterNow);
  useEffect(() => {
    const timer = setInterval(() => document.hidden || setNow(clusterNow()), REFRESH_MS);
    return () => clearInterval(timer);
  }, []);
  const range = { fromMs: BigInt(now - (RANGES.find(({ value }) => value === chosen)?.ms ?? HOUR_MS)) };
  const options = { keepPrevious: true, forget: true, watch: false };
  const ofHost = useRead(
    UsageService.method.getHostUsage,
    "host" in target ? { name: target.host, range } : undefined,
    options,
  );
  const ofVm = useRead(UsageService.method.getVmUsage, "host" in target ? undefined : { ...target, range }, options);
  return "host" in target ? ofHost : ofVm;
}

/** CPUs and memory in the last quarter of an hour, if there are figures. */
export function RecentUsage({ vm }: { vm: Vm }) {
  const { project, name } = refOf(vm);
  const { data } = useHistory({ project, name }, "15m");
  return data && data.points.length > 0 && <Charts history={data} limit={2} />;
}

export function Usage({ target }: { target: Target }) {
  const [chosen, choose] = useSearchParam("range", "1h");
  const query = useHistory(target, chosen);
  return (
    <>
      <Row between wrap>
        <Segmented label="Range" value={chosen} onChange={choose} options={RANGES} />
        {query.data && <span className="muted">Averages over {duration(query.data.stepMs)}</span>}
      </Row>
      <Loaded query={query}>{(history) => <Charts history={history} />}</Loaded>
    </>
  );
}

function Charts({ history, limit }: { history: UsageHistory; limit?: number }) {
  const { fromMs, untilMs, stepMs, points, silentHosts } = history;
  // Every step gets a place, so that a time without figures is a gap and not a line.
  const steps = stepMs > 0 ? Number((untilMs - fromMs) / stepMs) : 0;
  const times = Array.from({ length: steps }, (_, index) => Number(fromMs) + index * Number(stepMs));
  const averages = new Map(points.map(({ startMs, average }) => [Number(startMs), average]));
  const series = (labels: Partial<Record<Exclude<keyof UsageFigures, `$${string}`>, string>>) =>
    Object.entries(labels)
      .map(([figure, label]) => ({
        label,
        values: times.map((time) => {
          const value = averages.get(time)?.[figure as keyof typeof labels];
          return value === undefined ? null : Number(value);
        }),
      }))
      .filter(({ values }) => values.some((value) => value !== null));
  const rate = (value: number) => `${bytes(value)}/s`;
  const charts = [
    {
      title: "CPUs",
      series: series({ cpus: "Used", cpuWait: "Waiting for a thread" }),
      format: (value: number) => String(Number(value.toFixed(2))),
      max: history.cpus,
    },
    {
      title: "Memory",
      series: series({ memoryUsedBytes: "Used", memoryResidentBytes: "Taken from the host" }),
      format: bytes,
      max: Number(history.memoryBytes),
      binary: true,
    },
    {
      title: "Disks",
      series: series({ diskReadBytes: "Read", diskWrittenBytes: "Written" }),
      format: rate,
      binary: true,
    },
    {
      title: "Network",
      series: series({ networkReceivedBytes: "Received", networkSentBytes: "Sent" }),
      format: rate,
      binary: true,
    },
  ].filter((chart) => chart.series.length > 0);
  return (
    <>
      {silentHosts.map(({ name, reason }) => (
        <Notice key={name} tone="warn" title={`The figures of ${name} are missing`}>
          {sentence(reason)}
        </Notice>
      ))}
      {charts.length === 0 ? (
        <Card>
          <Empty icon={ChartSpline} title="No figures for this time">
            Hosts measure themselves and their running VMs every 10 seconds. Choose a longer range, or wait a moment.
          </Empty>
        </Card>
      ) : (
        <Grid min={460}>
          {charts.slice(0, limit).map((chart) => (
            <Card key={chart.title}>
              <Chart times={times} {...chart} />
            </Card>
          ))}
        </Grid>
      )}
    </>
  );
}
