import { Archive, Camera, Plus } from "lucide-react";
import { useLocation } from "wouter";

import { call, useAction, useCan, useProject } from "@/api";
import { type Snapshot, SnapshotService } from "@/gen/berth/v1/snapshot_pb";
import { bytes, dateTime, sentence } from "@/lib/format";
import { Badge, Button, Empty, Page } from "@/ui";

import { JobProgress } from "../activity/jobs";
import { ImageFromSnapshot } from "../images/dialogs";
import { useOpener } from "../shared/Change";
import { Listing, nameColumn, numberColumn, textColumn, timeColumn, useProjectColumn, VmLink } from "../shared/Listing";
import { usePages } from "../shared/paging";
import { announce, DeleteSnapshot, RestoreSnapshot } from "../vms/snapshotDialogs";
import { BackupFiles } from "./BackupFiles";
import { BACKUP_TABS } from "./backupStatus";
import { CloneFromSnapshot, CreateSnapshot } from "./copyDialogs";
import { ExportDisks } from "./ExportDisks";
import { RestoreBackup } from "./RestoreBackup";
import { RestoreVms } from "./RestoreVms";
import { SnapshotSchedules } from "./Schedules";
import { CreateVolume } from "./volumeDialogs";

const CONSISTENCY: Record<string, string> = {
  offline: "VM was off",
  frozen: "Guest was frozen",
  crash: "As after a power cut",
};

function Source({ snapshot: { meta, vm, presentVm = vm, disks } }: { snapshot: Snapshot }) {
  if (!vm) return `Volume ${disks[0]?.volume}`;
  return presentVm ? <VmLink project={meta?.project} name={presentVm} /> : `${vm} (deleted)`;
}

function State({ snapshot }: { snapshot: Snapshot }) {
  const damage = snapshot.disks.find((disk) => disk.damage)?.damage;
  if (damage)
    return (
      <>
        <Badge tone="bad">Damaged</Badge> {sentence(damage)}
      </>
    );
  if (!snapshot.ready) return <JobProgress project={snapshot.meta?.project} uid={snapshot.meta?.uid} />;
  return (
    <>
      <Badge tone="good">Ready</Badge>{" "}
      <span className="muted" title={sentence(snapshot.consistencyReason)}>
        {CONSISTENCY[snapshot.consistency] ?? snapshot.consistency}
        {snapshot.expiresAtMs !== undefined && `, kept until ${dateTime(snapshot.expiresAtMs)}`}
      </span>
    </>
  );
}

/** Snapshots and backups are one kind of object, and differ only in their pool. */
export default function SnapshotsPage() {
  const backup = useLocation()[0].startsWith("/backups");
  const [can, opener, projectColumn] = [useCan(), useOpener(), useProjectColumn()];
  const pages = usePages(
    SnapshotService.method.listSnapshots,
    { project: useProject(), backup },
    (page) => page.snapshots,
  );
  const run = useAction();
  const verify = ({ meta }: Snapshot) =>
    run(`Verifying ${meta?.name}.`, async () => {
      const answer = await call(SnapshotService.method.verifyBackup, { project: meta?.project, name: meta?.name });
      void announce(answer, `${meta?.name} is whole.`);
    });
  const title = backup ? "Backups" : "Snapshots";
  const create = can("volume.create") && (
    <Button variant="primary" icon={Plus} onClick={opener(CreateSnapshot, { backup })}>
      {backup ? "Take backup" : "Take snapshot"}
    </Button>
  );
  return (
    <Page
      fill
      title={title}
      subtitle={
        backup
          ? "Incremental copies of disks in a backup pool. The page of the pool has its schedules."
          : "The data of disks at one moment, stored beside them."
      }
      actions={
        <>
          {backup && can("vm.create") && <Button onClick={opener(RestoreVms, {})}>Restore VMs…</Button>}
          {create}
        </>
      }
      tabs={backup && can("vm.read") ? BACKUP_TABS : undefined}
    >
      <Listing
        label={title}
        {...pages}
        columns={[
          nameColumn(),
          projectColumn,
          {
            key: "of",
            header: "Of",
            grow: 1.2,
            cell: (row) => <Source snapshot={row} />,
            sort: (row) => row.presentVm || row.vm,
          },
          { key: "state", header: "State", grow: 2.2, cell: (row) => <State snapshot={row} /> },
          textColumn("Pool", (row: Snapshot) => [...new Set(row.disks.map((disk) => disk.pool))].join(", "), {
            optional: true,
          }),
          numberColumn(
            backup ? "Added" : "Stored",
            (row: Snapshot) => row.disks.reduce((sum, disk) => sum + disk.storedBytes, 0n),
            bytes,
          ),
          timeColumn("Taken", (row: Snapshot) => row.meta?.createdAtMs),
          ...(backup ? [timeColumn("Verified", (row: Snapshot) => row.verifiedAtMs, { optional: true })] : []),
        ]}
        rowActions={(snapshot) => {
          const may = (...rights: string[]) => rights.every((right) => can(right, snapshot.meta?.project));
          return [
            snapshot.ready &&
              may("volume.update", "volume.delete") && {
                label: "Restore…",
                onSelect: opener(backup ? RestoreBackup : RestoreSnapshot, { snapshot }),
              },
            snapshot.ready &&
              snapshot.vm !== "" &&
              may("vm.create", "volume.create") && {
                label: "Create a VM from it…",
                onSelect: opener(CloneFromSnapshot, { snapshot }),
              },
            snapshot.ready &&
              may("volume.create") && {
                label: "Create a volume from it…",
                onSelect: opener(CreateVolume, { snapshot }),
              },
            snapshot.ready &&
              may("volume.use", "volume.create") && {
                label: "Create an image from it…",
                onSelect: opener(ImageFromSnapshot, { snapshot }),
              },
            snapshot.ready &&
              may("volume.use") && { label: "Export its disks…", onSelect: opener(ExportDisks, { of: snapshot }) },
            backup &&
              may("volume.use", "volume.create") && {
                label: "Browse its files…",
                onSelect: opener(BackupFiles, { snapshot }),
              },
            backup && may("volume.update") && { label: "Verify", onSelect: () => void verify(snapshot) },
            may("volume.delete") && { label: "Delete…", danger: true, onSelect: opener(DeleteSnapshot, { snapshot }) },
          ];
        }}
        empty={
          <Empty icon={backup ? Archive : Camera} title={`No ${title.toLowerCase()}`} action={create}>
            {backup
              ? "A backup survives the loss of the pool that holds the disk. It needs a backup pool: a directory or an S3 bucket."
              : "Take one before a risky change. The VM keeps running."}
          </Empty>
        }
      />
      {!backup && can("cluster.update", "") && <SnapshotSchedules />}
    </Page>
  );
}
