import { useRead } from "@/api";
import { SnapshotService, type VmBackups } from "@/gen/berth/v1/snapshot_pb";
import { Badge, Row, Time, type Tone } from "@/ui";

export const BACKUP_TABS = [
  { label: "All backups", href: "/backups" },
  { label: "By VM", href: "/backups/vms" },
];

/** A backup becomes overdue without any change, so its state follows the clock. */
export const REFRESH_MS = 30_000;

/** The lowest rank needs attention first. */
export function stateOf({ overdue, damaged, good, schedules }: VmBackups): { rank: number; tone: Tone; text: string } {
  if (overdue.length > 0) return { rank: 0, tone: "bad", text: "Overdue" };
  if (damaged > 0) return { rank: 1, tone: "warn", text: `${damaged} damaged` };
  if (schedules.length === 0) return { rank: 4, tone: "neutral", text: "No schedule" };
  return good > 0 ? { rank: 3, tone: "good", text: "Up to date" } : { rank: 2, tone: "info", text: "Scheduled" };
}

export function BackupBadge({ backups }: { backups: VmBackups }) {
  const { tone, text } = stateOf(backups);
  return <Badge tone={tone}>{text}</Badge>;
}

export function LastBackup({ project, name }: { project: string; name: string }) {
  const backups = useRead(
    SnapshotService.method.listVmBackups,
    { project, vm: name },
    { forget: true, everyMs: REFRESH_MS },
  ).data?.vms[0];
  return (
    backups && (
      <Row wrap>
        {backups.backedUpAtMs ? <Time ms={backups.backedUpAtMs} /> : "Never"}
        <BackupBadge backups={backups} />
        {!!backups.nextAtMs && (
          <span className="muted">
            Next: <Time ms={backups.nextAtMs} />
          </span>
        )}
      </Row>
    )
  );
}
