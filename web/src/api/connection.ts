// The session's token, and the controller to which requests go.
import type { Transport } from "@connectrpc/connect";
import { createGrpcWebTransport } from "@connectrpc/connect-web";

import { LoginService } from "@/gen/berth/v1/session_pb";
import { createSavedStore, createStore } from "@/lib/store";

import type { ApiError } from "./error";
import { pause } from "./retry";

const PROBE_MS = 5000;

/** All tabs share the session, so logging out in one ends it in all. */
export const token = createSavedStore("berth.session", { acrossTabs: true });
/** Whose token it is or was; empty after a logout. It is set before the token. */
export const tokenAccount = createSavedStore("berth.account", { acrossTabs: true });
/** Whether the last session ended without the user logging out. */
export const sessionWasEnded = createStore(false);
/** The origins of the other controllers. They are called only while the page's own does not answer. */
export const otherOrigins = createStore<readonly string[]>([]);

let origin = location.origin;
let probing = false;
let clockOffsetMs = 0;

export function currentOrigin(): string {
  return origin;
}

/** The time by the controller's clock. The cluster rejects request IDs from a clock that is far off. */
export function clusterNow(): number {
  return Date.now() + clockOffsetMs;
}

export function noteDate(headers: Headers): void {
  const offset = Date.parse(headers.get("date") ?? "") - Date.now();
  if (!Number.isNaN(offset)) clockOffsetMs = Math.abs(offset) > 30_000 ? offset : 0;
}

export function transportTo(baseUrl: string): Transport {
  return createGrpcWebTransport({ baseUrl });
}

/** Learns from a failed request: the session is over, or the next controller is tried. */
export function noteFailure(error: ApiError, used: { origin: string; token: string }): void {
  if (error.endsSession && used.token && used.token === token.get()) {
    sessionWasEnded.set(true);
    token.set("");
  }
  // Requests that fail together move on only once.
  if (!error.isTransient || used.origin !== origin) return;
  const all = [location.origin, ...otherOrigins.get()];
  origin = all[(all.indexOf(origin) + 1) % all.length] ?? location.origin;
  if (!probing) void returnHome();
}

async function returnHome(): Promise<void> {
  probing = true;
  while (origin !== location.origin) {
    await pause(PROBE_MS);
    try {
      const timeout = AbortSignal.timeout(PROBE_MS);
      await transportTo(location.origin).unary(LoginService.method.getLoginOptions, timeout, undefined, undefined, {});
      origin = location.origin;
    } catch {
      // Still away.
    }
  }
  probing = false;
}
