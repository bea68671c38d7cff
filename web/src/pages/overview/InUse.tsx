import { Link } from "wouter";

import { useRead } from "@/api";
import { PoolService, type StoragePool } from "@/gen/berth/v1/pool_pb";
import { plural } from "@/lib/format";
import { Card, ErrorNotice, Stack } from "@/ui";

import { CpuLoad, MEASURED, MemoryLoad, SpaceUsed, useLoad } from "../hosts/load";

const POOLS_SHOWN = 4;

const freeShare = ({ space }: StoragePool) => Number(space?.freeBytes) / Number(space?.capacityBytes);

/** The measured load of all hosts, and the fullest pools. */
export function InUse({ alive }: { alive: number }) {
  const { data, error } = useLoad();
  const hosts = data?.hosts.filter(({ usage }) => usage?.cpus !== undefined) ?? [];
  const pools = (useRead(PoolService.method.listPools, {}, MEASURED).data?.pools ?? [])
    .filter(({ space }) => space?.capacityBytes)
    .toSorted((a, b) => freeShare(a) - freeShare(b));
  return (
    <Card title="In use now">
      <Stack>
        {hosts.length > 0 && (
          <>
            <CpuLoad hosts={hosts} />
            <MemoryLoad hosts={hosts} />
          </>
        )}
        {data && hosts.length < alive && (
          <p className="muted">The load of {plural(alive - hosts.length, "host")} is unknown.</p>
        )}
        <ErrorNotice error={error} />
        {pools.slice(0, POOLS_SHOWN).map(({ meta, space }) => (
          <SpaceUsed key={meta?.name} label={`Pool ${meta?.name}`} space={space} />
        ))}
        {pools.length > POOLS_SHOWN && <Link href="/pools">All pools</Link>}
      </Stack>
    </Card>
  );
}
