import { Camera } from "lucide-react";

import { useCan, useReadAll } from "@/api";
import { type Snapshot, SnapshotService } from "@/gen/berth/v1/snapshot_pb";
import type { Vm } from "@/gen/berth/v1/vm_pb";
import { bytes } from "@/lib/format";
import { Badge, Button, Card, type Column, Empty, Loaded, Table, Time, useDialog } from "@/ui";

import { RestoreBackup } from "../storage/RestoreBackup";
import { DeleteSnapshot, RestoreSnapshot, TakeSnapshot } from "./snapshotDialogs";
import { refOf } from "./vm";

const CONSISTENCY: Record<string, string> = {
  offline: "VM was stopped",
  frozen: "File systems frozen",
  crash: "As after a power cut",
};

function Status({ snapshot: { ready, disks } }: { snapshot: Snapshot }) {
  const damage = disks.find((disk) => disk.damage)?.damage;
  return (
    <Badge tone={damage ? "bad" : ready ? "good" : "info"} busy={!damage && !ready} title={damage}>
      {damage ? "Damaged" : ready ? "Ready" : "Writing"}
    </Badge>
  );
}

const COLUMNS: Column<Snapshot>[] = [
  {
    key: "name",
    header: "Name",
    grow: 2,
    sort: ({ meta }) => meta?.name ?? "",
    cell: ({ meta }) => <strong>{meta?.name}</strong>,
  },
  { key: "status", header: "Status", width: 120, cell: (snapshot) => <Status snapshot={snapshot} /> },
  { key: "kind", header: "Kind", cell: ({ backup, disks }) => (backup ? `Backup in ${disks[0]?.pool}` : "Snapshot") },
  {
    key: "consistency",
    header: "Consistency",
    optional: true,
    cell: ({ consistency, consistencyReason }) => (
      <span title={consistencyReason}>{CONSISTENCY[consistency] ?? consistency}</span>
    ),
  },
  {
    key: "size",
    header: "Stored",
    width: 100,
    align: "end",
    cell: ({ disks }) => bytes(disks.reduce((sum, disk) => sum + disk.storedBytes, 0n)),
  },
  {
    key: "taken",
    header: "Taken",
    width: 116,
    align: "end",
    sort: ({ meta }) => meta?.createdAtMs ?? 0,
    cell: ({ meta }) => <Time ms={meta?.createdAtMs} />,
  },
  {
    key: "verified",
    header: "Verified",
    width: 116,
    align: "end",
    optional: true,
    cell: ({ verifiedAtMs }) => <Time ms={verifiedAtMs} />,
  },
];

export function Snapshots({ vm }: { vm: Vm }) {
  const { project, name } = refOf(vm);
  const can = useCan();
  const dialog = useDialog();
  const may = (...rights: string[]) => rights.every((right) => can(right, project));
  const query = useReadAll(SnapshotService.method.listSnapshots, { project, vm: name }, (page) =>
    page.snapshots.filter((snapshot) => (snapshot.presentVm ?? snapshot.vm) === name),
  );
  const take = may("volume.create", "volume.use", "vm.update") && (
    <Button small icon={Camera} onClick={() => dialog.open((close) => <TakeSnapshot vm={vm} onClose={close} />)}>
      Take snapshot
    </Button>
  );
  return (
    <Card flush title="Snapshots and backups" actions={take}>
      <Loaded query={query}>
        {(snapshots) => (
          <Table
            label="Snapshots"
            columns={COLUMNS}
            rows={snapshots.toSorted((a, b) => Number(b.meta?.createdAtMs) - Number(a.meta?.createdAtMs))}
            rowKey={({ meta }) => meta?.uid ?? ""}
            rowActions={(snapshot) => [
              may("volume.update", "volume.delete", "vm.update") && {
                label: "Restore",
                disabled: !snapshot.ready,
                onSelect: () =>
                  dialog.open((close) =>
                    snapshot.backup ? (
                      <RestoreBackup snapshot={snapshot} onClose={close} />
                    ) : (
                      <RestoreSnapshot snapshot={snapshot} onClose={close} />
                    ),
                  ),
              },
              may("volume.delete") && {
                label: "Delete",
                danger: true,
                onSelect: () => dialog.open((close) => <DeleteSnapshot snapshot={snapshot} onClose={close} />),
              },
            ]}
            empty={
              <Empty icon={Camera} title="No snapshots yet">
                Take one before a risky change. The VM keeps running meanwhile.
              </Empty>
            }
          />
        )}
      </Loaded>
    </Card>
  );
}
