import { type HistoryRecord, ObjectKind } from "@/gen/berth/v1/history_pb";

type Change = Pick<HistoryRecord, "requestId" | "kind" | "command">;

/** Their names are generated, and say nothing to people. */
const UNNAMED = new Set([ObjectKind.JOB, ObjectKind.MIGRATION, ObjectKind.CEPH, ObjectKind.CLUSTER_MOBILITY]);

export function hasTellingName(kind: ObjectKind): boolean {
  return !UNNAMED.has(kind);
}

function isNamedByCommand({ kind, command }: Change): boolean {
  // A newer controller may send a kind that has no name here.
  return command.toUpperCase().endsWith(String(ObjectKind[kind]).replaceAll("_", ""));
}

/**
 * One record for each request of a person or program, without the reports of hosts and without logins. A request such
 * as CreateVm also creates volumes, networks and jobs, whose records have the same command.
 */
export function requestedChanges<T extends Change>(records: readonly T[]): T[] {
  const requested = records.filter(({ requestId, kind }) => requestId && kind !== ObjectKind.TOKEN);
  const ids = new Set(requested.map(({ requestId }) => requestId));
  return [...ids].flatMap((id) => {
    const ofRequest = requested.filter(({ requestId }) => requestId === id);
    return (
      ofRequest.find(isNamedByCommand) ?? ofRequest.find(({ kind }) => hasTellingName(kind)) ?? ofRequest.slice(0, 1)
    );
  });
}
