import { useParams } from "wouter";

import { useRead } from "@/api";
import { type PoolHost, PoolService, type StoragePool } from "@/gen/berth/v1/pool_pb";
import { bytes, dateTime, sentence } from "@/lib/format";
import { Badge, Card, Empty, Grid, Loaded, Page, Properties, Stack, Table } from "@/ui";

import { ActionsMenu, HostLink, textColumn } from "../shared/Listing";
import { holdsBackups, kindOf, PoolBadge, SpaceMeter, usePoolActions } from "./pools";
import { Schedules } from "./Schedules";

function HostState({ host }: { host: PoolHost }) {
  if (host.ready) return <Badge tone="good">Ready</Badge>;
  return host.checked ? (
    <Badge tone="warn">Not ready</Badge>
  ) : (
    <Badge tone="info" busy>
      Checking
    </Badge>
  );
}

function Details({ pool }: { pool: StoragePool }) {
  const { spec, space } = pool;
  return (
    <>
      <Grid min={380}>
        <Card title="Pool">
          <Properties
            items={[
              ["Kind", kindOf(pool)],
              spec?.location && ["Location", <code key="location">{spec.location}</code>],
              spec?.devices.length && ["LUNs", spec.devices.join(", ")],
              spec?.witnessLun && ["Witness LUN", spec.witnessLun],
              spec?.monitors.length && ["Monitors", spec.monitors.join(", ")],
              spec?.user && ["User", `client.${spec.user}`],
              spec?.nfs && ["NFS", `${spec.nfs} ${spec.nfsOptions}`],
              spec?.target && ["iSCSI", `${spec.target} at ${spec.portals.join(", ")}`],
              pool.health && ["Health", pool.health],
              spec?.copy && ["Copy of", spec.copy.source],
              spec?.copy && ["Complete as of", pool.copyCompleteAtMs ? dateTime(pool.copyCompleteAtMs) : "Not yet"],
              pool.copyFailure && ["Last failure", sentence(pool.copyFailure)],
              spec?.secret && ["Keys", `Secret ${spec.secret}`],
              holdsBackups(pool) && ["Encrypted", spec?.key ? `With the key in secret ${spec.key}` : "No"],
              spec?.access === "read-only" && ["Access", "Read-only"],
              pool.withheld && ["Withheld", "Since the restore of this cluster, until you take it over"],
              ["Shared", pool.shared ? "Yes, all its hosts see the same data" : "No, each host has its own"],
            ]}
          />
        </Card>
        <Card title="Space">
          <Stack>
            {space?.capacityBytes ? (
              <SpaceMeter space={space} />
            ) : (
              <p className="muted">No host has reported its size.</p>
            )}
            {!holdsBackups(pool) && (
              <Properties
                items={[
                  ["Sizes of all disks", bytes(space?.bookedBytes ?? 0)],
                  ["Overcommit", `Up to ${spec?.overcommitPercent || 400}%`],
                  spec?.preallocate && ["Allocation", "Disks get all their space at their first use"],
                ]}
              />
            )}
          </Stack>
        </Card>
      </Grid>
      {holdsBackups(pool) && spec?.access !== "read-only" && !spec?.copy && <Schedules pool={pool} />}
      <Card flush title="Hosts">
        <Table<PoolHost>
          label="Hosts"
          rows={pool.hosts}
          rowKey={(host) => host.host}
          columns={[
            { key: "host", header: "Host", cell: (host) => <HostLink name={host.host} />, sort: (host) => host.host },
            {
              key: "state",
              header: "State",
              width: 124,
              cell: (host) => <HostState host={host} />,
              sort: (host) => Number(host.ready),
            },
            textColumn(
              "Details",
              (host) => sentence(host.reason) || [host.fileSystem, ...host.capabilities].filter(Boolean).join(", "),
              { grow: 3 },
            ),
            { key: "used", header: "Used", grow: 1.5, cell: (host) => <SpaceMeter space={host.space} /> },
          ]}
          empty={<Empty title="No hosts">Hosts check the pool as soon as they have joined.</Empty>}
        />
      </Card>
    </>
  );
}

export default function PoolPage() {
  const { name = "" } = useParams();
  const actionsOf = usePoolActions();
  const query = useRead(PoolService.method.getPool, { name });
  const pool = query.data?.pool;
  return (
    <Page
      title={name}
      crumbs={[{ label: "Pools", href: "/pools" }]}
      badge={pool && <PoolBadge pool={pool} />}
      actions={pool && <ActionsMenu items={actionsOf(pool)} />}
    >
      <Loaded query={query}>{() => pool && <Details pool={pool} />}</Loaded>
    </Page>
  );
}
