// When a request is sent again, and with which ID. No I/O of its own.
import { Code } from "@connectrpc/connect";

import { ApiError } from "./error";

/** A "change" may be repeated, because of its request ID or its nature; a request that is "once" may not. */
export type RequestKind = "read" | "change" | "once";

const RETRY_FOR_MS = 30_000;

export function pause(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const done = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", done);
      resolve();
    };
    const timer = setTimeout(done, signal?.aborted ? 0 : ms);
    signal?.addEventListener("abort", done);
  });
}

/** Grows to about three seconds, with jitter so that the browsers of a lost controller do not return together. */
export function backoffMs(failures: number): number {
  return Math.min(100 * 2 ** failures, 3000) * (0.75 + Math.random() / 2);
}

export async function withRetries<T>(kind: RequestKind, attempt: () => Promise<T>, signal?: AbortSignal): Promise<T> {
  const deadline = performance.now() + RETRY_FOR_MS;
  let mayHaveArrived = false;
  for (let failures = 0; ; failures += 1) {
    try {
      return await attempt();
    } catch (cause) {
      signal?.throwIfAborted();
      const error = ApiError.from(cause);
      if (!error.isTransient) throw error;
      mayHaveArrived ||= error.mayHaveArrived;
      // One attempt that timed out must not use up the time of all others.
      const exhausted = failures >= 3 && performance.now() >= deadline;
      if (exhausted || (kind === "once" && mayHaveArrived)) throw finalError(kind, error, mayHaveArrived);
      await pause(backoffMs(failures), signal);
    }
  }
}

function finalError(kind: RequestKind, last: ApiError, mayHaveArrived: boolean): ApiError {
  if (kind !== "read" && mayHaveArrived) {
    return new ApiError("no controller confirmed the request, so it may or may not have been executed", {
      grpcCode: Code.Unavailable,
      code: "BE-5002",
      hint: "check the result before you repeat it",
      outcomeUnknown: true,
    });
  }
  if (!last.isUnanswered) return last;
  return new ApiError("no controller answers", {
    grpcCode: Code.Unavailable,
    code: "BE-5008",
    hint: "check your network, and that the controllers run",
  });
}

export function randomHex(digits: number): string {
  const random = crypto.getRandomValues(new Uint8Array(Math.ceil(digits / 2)));
  return Array.from(random, (byte) => byte.toString(16).padStart(2, "0"))
    .join("")
    .slice(0, digits);
}

/** A UUID of version 7. */
export function newRequestId(nowMs: number): string {
  const time = Math.floor(nowMs).toString(16).padStart(12, "0");
  const variant = (8 + (parseInt(randomHex(1), 16) % 4)).toString(16);
  return `${time.slice(0, 8)}-${time.slice(8)}-7${randomHex(3)}-${variant}${randomHex(3)}-${randomHex(12)}`;
}

const KEEP_UNCONFIRMED_MS = 5 * 60_000;

/** Changes whose outcome is unknown. A user who presses the button again sends the same ID, and nothing happens twice. */
export class UnconfirmedChanges {
  readonly #entries = new Map<string, { method: string; id: string; untilMs: number }>();

  idFor(method: string, body: string, nowMs: number): string {
    const entry = this.#entries.get(`${method} ${body}`);
    return entry && nowMs < entry.untilMs ? entry.id : newRequestId(nowMs);
  }

  remember(method: string, body: string, id: string, nowMs: number): void {
    this.#entries.set(`${method} ${body}`, { method, id, untilMs: nowMs + KEEP_UNCONFIRMED_MS });
  }

  /** After a change of another kind, such as a start after a stop, the same request again is a new intention. */
  answered(method: string, body: string): void {
    this.#entries.delete(`${method} ${body}`);
    for (const [key, entry] of this.#entries) {
      if (entry.method !== method) this.#entries.delete(key);
    }
  }
}
