// What hosts really use, as opposed to what is booked on them.
import { useRead } from "@/api";
import type { PoolSpace } from "@/gen/berth/v1/pool_pb";
import { type HostUsage, UsageService } from "@/gen/berth/v1/usage_pb";
import { bytes } from "@/lib/format";
import { Meter, None } from "@/ui";

/** The controller asks every host for its load, so this is read by the clock and not after changes. */
export const MEASURED = { watch: false, everyMs: 20_000 };

export function useLoad() {
  return useRead(UsageService.method.listUsage, { limit: 1 }, MEASURED);
}

function sum(hosts: readonly HostUsage[], figure: (host: HostUsage) => number | bigint | undefined): number {
  return hosts.reduce((total, host) => total + Number(figure(host)), 0);
}

export function CpuLoad({ hosts }: { hosts: readonly HostUsage[] }) {
  const known = hosts.filter(({ usage }) => usage?.cpus !== undefined);
  if (known.length === 0) return <None />;
  return <Meter label="CPU load" value={sum(known, ({ usage }) => usage?.cpus)} max={sum(known, ({ cpus }) => cpus)} />;
}

export function MemoryLoad({ hosts }: { hosts: readonly HostUsage[] }) {
  const known = hosts.filter(({ usage }) => usage?.memoryUsedBytes !== undefined);
  return (
    <BytesMeter
      label="Memory in use"
      value={sum(known, ({ usage }) => usage?.memoryUsedBytes)}
      max={sum(known, ({ memoryBytes }) => memoryBytes)}
    />
  );
}

export function SpaceUsed({ label, space }: { label: string; space: PoolSpace | undefined }) {
  const { capacityBytes = 0n, freeBytes = 0n } = space ?? {};
  return <BytesMeter label={label} value={Number(capacityBytes - freeBytes)} max={Number(capacityBytes)} />;
}

function BytesMeter(meter: { label: string; value: number; max: number }) {
  return meter.max > 0 ? <Meter {...meter} text={`${bytes(meter.value)} of ${bytes(meter.max)}`} /> : <None />;
}
