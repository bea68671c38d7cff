import { ArrowRightLeft } from "lucide-react";

import { useCan, useProject, useRead, useReadAll, writeTo } from "@/api";
import { type Migration, MigrationCause, MigrationService } from "@/gen/berth/v1/migration_pb";
import { MigrationMethod, MigrationState } from "@/gen/berth/v1/mobility_pb";
import { bytes, duration, enumLabel, sentence } from "@/lib/format";
import { Badge, Dialog, Empty, LinkButton, Loaded, Progress, Properties, Stack, Time } from "@/ui";

import { type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { HostLink, Listing, textColumn, timeColumn, useProjectColumn, VmLink } from "../shared/Listing";
import { runningFirst } from "./order";

export const isRunning = ({ state }: Migration) => state !== MigrationState.DONE && state !== MigrationState.ABORTED;

function StateBadge({ migration }: { migration: Migration }) {
  const { state } = migration;
  const tone = state === MigrationState.DONE ? "good" : state >= MigrationState.ABORTING ? "warn" : "info";
  return (
    <Badge tone={tone} busy={isRunning(migration)}>
      {enumLabel(MigrationState, state)}
    </Badge>
  );
}

/** The figures of a copy change without a new revision. */
function useCurrent(migration: Migration, active: boolean) {
  const input = { project: migration.meta?.project ?? "", name: migration.meta?.uid ?? "" };
  return useRead(MigrationService.method.getMigration, active ? input : undefined, { everyMs: 1000 });
}

export function MigrationResult({ migration }: { migration: Migration }) {
  const copying = migration.state === MigrationState.COPYING;
  const figures = useCurrent(migration, copying).data?.migration?.figures ?? migration.figures;
  if (copying) {
    const total = figures ? figures.memoryTotalBytes + figures.diskTotalBytes : 0n;
    if (!figures || total === 0n) return <Progress label="Copied" text="Starting" />;
    const left = figures.memoryRemainingBytes + figures.diskRemainingBytes;
    return (
      <Progress
        label="Copied"
        value={1 - Number(left) / Number(total)}
        text={`${bytes(left)} left · ${bytes(figures.transferBytesPerSecond)}/s`}
      />
    );
  }
  if (migration.message || migration.state !== MigrationState.DONE || !figures) return sentence(migration.message);
  const pause = figures.downtimeMs === undefined ? "" : ` · paused for ${duration(figures.downtimeMs)}`;
  return <span className="muted">{`Took ${duration(figures.elapsedMs)}${pause}`}</span>;
}

function Details({ migration: listed, onClose }: Closable & { migration: Migration }) {
  return (
    <Dialog title={`Migration of ${listed.vm}`} onClose={onClose}>
      <Loaded query={useCurrent(listed, true)}>
        {({ migration = listed }) => {
          const { figures, settings } = migration;
          return (
            <Stack>
              <MigrationResult migration={migration} />
              <Properties
                items={[
                  ["State", <StateBadge key="state" migration={migration} />],
                  ["From", migration.source],
                  ["To", migration.target],
                  ["Method", enumLabel(MigrationMethod, migration.method)],
                  ["Cause", enumLabel(MigrationCause, migration.cause)],
                  ["Started", <Time key="started" ms={migration.startedAtMs} />],
                  figures && [
                    "Memory sent",
                    `${bytes(figures.memorySentBytes)} for ${bytes(figures.memoryTotalBytes)}, in pass ${figures.passes}`,
                  ],
                  figures?.diskTotalBytes && [
                    "Local disks",
                    `${bytes(figures.diskRemainingBytes)} of ${bytes(figures.diskTotalBytes)} left`,
                  ],
                  figures && ["Guest changes", `${bytes(figures.dirtyBytesPerSecond)}/s`],
                  figures?.throttlePercent && ["Guest slowed by", `${figures.throttlePercent}%`],
                  settings && ["Longest pause allowed", duration(settings.maxDowntimeMs)],
                ]}
              />
            </Stack>
          );
        }}
      </Loaded>
    </Dialog>
  );
}

function Cancel({ migration, onClose }: Closable & { migration: Migration }) {
  return (
    <ConfirmChange
      title={`Abort the migration of ${migration.vm}?`}
      action="Abort"
      done="The migration is being aborted"
      method={MigrationService.method.cancelMigration}
      request={() => ({
        write: writeTo(migration.meta),
        project: migration.meta?.project ?? "",
        name: migration.meta?.uid ?? "",
      })}
      onClose={onClose}
    >
      The VM keeps running on {migration.source}. What was copied is discarded.
    </ConfirmChange>
  );
}

export function Migrations() {
  const [can, opener, projectColumn] = [useCan(), useOpener(), useProjectColumn()];
  const query = useReadAll(
    MigrationService.method.listMigrations,
    { project: useProject() },
    (page) => page.migrations,
  );
  return (
    <Listing
      label="Migrations"
      query={{ ...query, data: query.data && runningFirst(query.data, isRunning) }}
      keywords={(row) =>
        `${row.vm} ${row.source} ${row.target} ${enumLabel(MigrationState, row.state)} ${enumLabel(MigrationCause, row.cause)}`
      }
      columns={[
        {
          key: "vm",
          header: "VM",
          grow: 1.3,
          cell: (row) => <VmLink project={row.meta?.project} name={row.vm} />,
          sort: (row) => row.vm,
        },
        projectColumn,
        { key: "from", header: "From", cell: (row) => <HostLink name={row.source} />, sort: (row) => row.source },
        { key: "to", header: "To", cell: (row) => <HostLink name={row.target} />, sort: (row) => row.target },
        {
          key: "state",
          header: "State",
          width: 120,
          cell: (row) => <StateBadge migration={row} />,
          sort: (row) => row.state,
        },
        { key: "result", header: "Progress", grow: 2.5, cell: (row) => <MigrationResult migration={row} /> },
        textColumn("Cause", (row: Migration) => enumLabel(MigrationCause, row.cause), { width: 104, optional: true }),
        timeColumn("Requested", (row: Migration) => row.meta?.createdAtMs, { optional: true }),
      ]}
      rowActions={(migration) => [
        { label: "Details", onSelect: opener(Details, { migration }) },
        migration.state < MigrationState.SWITCHED &&
          can("vm.update", migration.meta?.project) && {
            label: "Abort…",
            danger: true,
            onSelect: opener(Cancel, { migration }),
          },
      ]}
      empty={
        <Empty icon={ArrowRightLeft} title="No migrations" action={<LinkButton href="/vms">Go to the VMs</LinkButton>}>
          Migrate a VM from its page, or drain a host to move all its VMs.
        </Empty>
      }
    />
  );
}
