import { ApiError } from "@/api/error";

const AT_ONCE = 8;

export interface BulkProgress<T> {
  succeeded: number;
  failures: readonly { target: T; error: ApiError }[];
}

/**
 * Acts on each target, a few at a time. A refusal concerns only its target. When the cluster does not answer, or on
 * abort, the rest is left alone.
 */
export async function actOnAll<T>(
  targets: readonly T[],
  act: (target: T) => Promise<unknown>,
  report: (progress: BulkProgress<T>) => void,
  signal: AbortSignal,
): Promise<BulkProgress<T>> {
  let progress: BulkProgress<T> = { succeeded: 0, failures: [] };
  let unreachable = false;
  const queue = targets.values();
  const work = async () => {
    for (const target of queue) {
      if (signal.aborted || unreachable) return;
      try {
        await act(target);
        progress = { ...progress, succeeded: progress.succeeded + 1 };
      } catch (cause) {
        const error = ApiError.from(cause);
        unreachable ||= error.isTransient || error.endsSession;
        progress = { ...progress, failures: [...progress.failures, { target, error }] };
      }
      report(progress);
    }
  };
  await Promise.all(Array.from({ length: AT_ONCE }, work));
  return progress;
}
