import { type GuestCluster, GuestClusterPhase as Phase } from "@/gen/berth/v1/guest_cluster_pb";
import { enumLabel } from "@/lib/format";
import { Badge, type Tone } from "@/ui";

export const CONTROL_PLANE = "control-plane";

const TONES: Partial<Record<Phase, Tone>> = { [Phase.READY]: "good", [Phase.DEGRADED]: "warn", [Phase.FAILED]: "bad" };

export function ClusterBadge({ cluster: { status } }: { cluster: GuestCluster }) {
  const tone = status && TONES[status.phase];
  return (
    <Badge tone={tone ?? "info"} busy={!tone}>
      {enumLabel(Phase, status?.phase)}
    </Badge>
  );
}

/** The control plane, and then the workers. */
export function poolsOf({ spec, status }: GuestCluster) {
  const pools = [
    ...(spec?.controlPlane ? [{ ...spec.controlPlane, name: CONTROL_PLANE }] : []),
    ...(spec?.workers ?? []),
  ];
  return pools.map((pool) => ({ ...pool, ready: status?.readyNodes[pool.name] ?? 0 }));
}
