import type { Meta } from "@/gen/berth/v1/common_pb";

/** What is under way, then the rest; in each part the newest first. */
export function runningFirst<T extends { meta?: Meta | undefined }>(
  rows: readonly T[],
  isRunning: (row: T) => boolean,
): T[] {
  const created = (row: T) => Number(row.meta?.createdAtMs ?? 0);
  return rows.toSorted((a, b) => Number(isRunning(b)) - Number(isRunning(a)) || created(b) - created(a));
}
