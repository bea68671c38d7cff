import { Scale } from "lucide-react";

import { useCan, useRead } from "@/api";
import { type ClusterMobilityAnswer, MigrationService, RebalanceMode } from "@/gen/berth/v1/migration_pb";
import { PlacementService, type Proposal } from "@/gen/berth/v1/placement_pb";
import { bytes, duration, plural, sentence, sizeInput } from "@/lib/format";
import { Button, Card, ChoiceField, Empty, FieldRow, Loaded, Properties, Table, toast, useFields } from "@/ui";

import { ChangeForm, type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { CountField, SizeField } from "../shared/fields";
import { HostLink, timeColumn, VmLink } from "../shared/Listing";
import * as read from "../shared/read";

function EditLimits({ current: { spec, meta }, onClose }: Closable & { current: ClusterMobilityAnswer }) {
  const bandwidth = spec?.defaults?.bandwidthBytesPerSecond;
  const { values, bind } = useFields({
    cluster: String(spec?.maxPerCluster ?? ""),
    host: String(spec?.maxPerHost ?? ""),
    downtime: String(spec?.defaults?.maxDowntimeMs ?? ""),
    bandwidth: bandwidth ? sizeInput(bandwidth) : "",
    mode: spec?.rebalance || RebalanceMode.MANUAL,
    busy: String(spec?.busyCpuPercent ?? ""),
    external: spec?.migrateExternalAfterMs ? String(spec.migrateExternalAfterMs / 1000n) : "",
  });
  return (
    <ChangeForm
      title="Change the limits of migrations"
      submit="Save"
      done="Saved the limits"
      method={MigrationService.method.updateClusterMobility}
      request={() => ({
        // The request replaces all settings, so it must not undo what someone else has just changed.
        write: { expectedRevision: meta?.revision },
        spec: {
          maxPerCluster: read.count(values.cluster),
          maxPerHost: read.count(values.host),
          rebalance: values.mode,
          busyCpuPercent: read.optional(read.count, values.busy),
          migrateExternalAfterMs: (read.optional(read.bigCount, values.external) ?? 0n) * 1000n,
          defaults: {
            streams: spec?.defaults?.streams,
            compression: spec?.defaults?.compression,
            autoConverge: spec?.defaults?.autoConverge,
            timePerGibMs: spec?.defaults?.timePerGibMs,
            onStall: spec?.defaults?.onStall ?? 0,
            maxDowntimeMs: read.optional(read.bigCount, values.downtime),
            bandwidthBytesPerSecond: read.optional(read.size, values.bandwidth),
          },
        },
      })}
      onClose={onClose}
    >
      <FieldRow>
        <CountField label="At once in the cluster" required {...bind("cluster")} />
        <CountField label="At once for each host" required {...bind("host")} />
      </FieldRow>
      <FieldRow>
        <CountField label="Longest pause in ms" placeholder="Default" {...bind("downtime")} />
        <SizeField label="Bandwidth per second" placeholder="No limit" {...bind("bandwidth")} />
      </FieldRow>
      <ChoiceField
        label="Rebalancing"
        options={[
          { value: RebalanceMode.MANUAL, label: "Manual", description: "Moves are only proposed." },
          {
            value: RebalanceMode.AUTOMATIC,
            label: "Automatic",
            description: "A move is made once it has been proposed for some time.",
          },
        ]}
        {...bind("mode")}
      />
      <CountField label="Busy above this CPU use, in percent" placeholder="Load is ignored" {...bind("busy")} />
      <CountField
        label="Drains migrate VMs with external eviction after, in seconds"
        placeholder="They wait for the owner"
        {...bind("external")}
      />
    </ChangeForm>
  );
}

function Rebalance({ moves, onClose }: Closable & { moves: number }) {
  return (
    <ConfirmChange
      title="Make the proposed moves?"
      action="Migrate"
      danger={false}
      method={MigrationService.method.rebalance}
      request={() => ({})}
      after={({ migrations, skipped }) => {
        toast.success(`Queued ${plural(migrations.length, "migration")}`);
        if (skipped[0])
          toast.error(new Error(`${plural(skipped.length, "move")} skipped; ${skipped[0].name}: ${skipped[0].reason}`));
      }}
      onClose={onClose}
    >
      This queues up to {plural(moves, "live migration")}. The guests keep running.
    </ConfirmChange>
  );
}

export function Rebalancing() {
  const opener = useOpener();
  const mayChange = useCan()("host.update", "");
  const proposals = useRead(PlacementService.method.listProposals, {}, { everyMs: 30_000 });
  const limits = useRead(MigrationService.method.getClusterMobility, {});
  const moves = proposals.data?.proposals.length ?? 0;
  return (
    <>
      <Card
        flush
        title="Proposed moves"
        description="The leader looks every five minutes for moves that improve spread, fragmentation or load."
        actions={
          mayChange &&
          moves > 0 && (
            <Button variant="primary" onClick={opener(Rebalance, { moves })}>
              Make these moves
            </Button>
          )
        }
      >
        <Loaded query={proposals}>
          {(data) => (
            <Table<Proposal>
              wrap
              label="Proposed moves"
              rows={data.proposals}
              rowKey={(row) => row.vm}
              columns={[
                {
                  key: "vm",
                  header: "VM",
                  grow: 2,
                  cell: (row) => <VmLink qualified project={row.project} name={row.name} />,
                },
                { key: "from", header: "From", cell: (row) => <HostLink name={row.from} /> },
                { key: "to", header: "To", cell: (row) => <HostLink name={row.to} /> },
                { key: "why", header: "Why", grow: 4, cell: (row) => sentence(row.why) },
                timeColumn("Since", (row) => row.sinceMs, { optional: true }),
              ]}
              empty={<Empty icon={Scale} title="No move would improve the cluster" />}
            />
          )}
        </Loaded>
      </Card>
      <Card
        title="Limits"
        actions={
          mayChange && limits.data && <Button onClick={opener(EditLimits, { current: limits.data })}>Change</Button>
        }
      >
        <Loaded query={limits}>
          {({ spec }) => (
            <Properties
              items={[
                ["Migrations at once", `${spec?.maxPerCluster} in the cluster, ${spec?.maxPerHost} for each host`],
                ["Longest pause", spec?.defaults?.maxDowntimeMs ? duration(spec.defaults.maxDowntimeMs) : "Default"],
                [
                  "Bandwidth",
                  spec?.defaults?.bandwidthBytesPerSecond
                    ? `${bytes(spec.defaults.bandwidthBytesPerSecond)}/s`
                    : "No limit",
                ],
                ["Rebalancing", spec?.rebalance === RebalanceMode.AUTOMATIC ? "Automatic" : "Manual"],
                ["Busy hosts", spec?.busyCpuPercent ? `Above ${spec.busyCpuPercent}% CPU use` : "Load is ignored"],
                [
                  "External eviction",
                  spec?.migrateExternalAfterMs
                    ? `Migrate after ${duration(Number(spec.migrateExternalAfterMs))}`
                    : "Wait for the owner",
                ],
              ]}
            />
          )}
        </Loaded>
      </Card>
    </>
  );
}
