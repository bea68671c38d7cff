import { type Vm, VmPhase } from "@/gen/berth/v1/vm_pb";
import { ConditionStatus } from "@/gen/berth/v1/common_pb";
import { enumLabel } from "@/lib/format";
import { Badge, type Tone } from "@/ui";

const TONES: Partial<Record<VmPhase, Tone>> = {
  [VmPhase.PENDING]: "warn",
  [VmPhase.ASSIGNED]: "info",
  [VmPhase.STARTING]: "info",
  [VmPhase.RUNNING]: "good",
  [VmPhase.PAUSED]: "warn",
  [VmPhase.STOPPING]: "info",
  [VmPhase.FAILING]: "bad",
  [VmPhase.DELETING]: "info",
  [VmPhase.UNKNOWN]: "bad",
};

export function phaseTone(phase: VmPhase | undefined): Tone {
  return TONES[phase ?? VmPhase.UNSPECIFIED] ?? "neutral";
}

export function PhaseBadge({ phase, title }: { phase: VmPhase | undefined; title?: string | undefined }) {
  const tone = phaseTone(phase);
  return (
    <Badge tone={tone} busy={tone === "info"} title={title || undefined}>
      {enumLabel(VmPhase, phase)}
    </Badge>
  );
}

/** The phase; a migration does not change that, but is worth seeing. */
export function VmBadge({ vm: { status } }: { vm: Vm }) {
  const migrating = status?.conditions.find(
    ({ kind, status: is }) => kind === "Migrating" && is === ConditionStatus.TRUE,
  );
  return migrating && status?.phase === VmPhase.RUNNING ? (
    <Badge tone="info" busy title={migrating.message}>
      Migrating
    </Badge>
  ) : (
    <PhaseBadge phase={status?.phase} title={status?.message} />
  );
}
