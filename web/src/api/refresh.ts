// The cache of answers, and when they are read again.
import { type Query, QueryClient } from "@tanstack/react-query";

import { ObjectKind } from "@/gen/berth/v1/history_pb";
import { createStore } from "@/lib/store";

import { ApiError } from "./error";

/** An answer is read at most this often, however busy the cluster is. */
const MIN_INTERVAL_MS = 1000;
const AFTER_ERROR_MS = 5000;
const TICK_MS = 100;

export const queryClient = new QueryClient({
  defaultOptions: {
    queries: {
      // Calls are repeated below the cache, and a controller may be reachable while the browser thinks it is offline.
      retry: false,
      networkMode: "always",
      refetchOnWindowFocus: false,
      refetchOnReconnect: false,
      gcTime: 30_000,
    },
  },
});

const { VM, HOST, IMAGE, JOB, POOL, VOLUME } = ObjectKind;

/** The kinds on which the answers of a service depend. A service that is not listed is read again after any change. */
export const KINDS: Record<string, readonly ObjectKind[]> = {
  AccountService: [ObjectKind.ACCOUNT, ObjectKind.ROLE, ObjectKind.PROJECT],
  CredentialService: [ObjectKind.TOKEN, ObjectKind.AUTHORITY, ObjectKind.ACCOUNT],
  ImageService: [IMAGE, JOB, HOST],
  InstanceTypeService: [ObjectKind.INSTANCE_TYPE],
  JobService: [JOB],
  LoginService: [],
  PreferenceService: [ObjectKind.PREFERENCE],
  SecretService: [ObjectKind.SECRET],
  SessionService: [ObjectKind.TOKEN, ObjectKind.ACCOUNT],
  SettingsService: [ObjectKind.SETTINGS, ObjectKind.NOTIFICATIONS],
  SnapshotService: [ObjectKind.SNAPSHOT, JOB, POOL],
  UpdateService: [ObjectKind.UPDATE_SETTINGS, ObjectKind.ROLLOUT, ObjectKind.ROLLOUT_MACHINE],
  UsageService: [],
  VolumeService: [VOLUME, VM, JOB, POOL],
};

function dependsOn(kinds: unknown, changed: readonly ObjectKind[]): boolean {
  return changed.some((kind) => !Array.isArray(kinds) || kinds.includes(kind));
}

/** Why something that is shown could not be read again, if the cause may pass. */
export const readFailure = createStore<ApiError | undefined>(undefined);

const outdated = new Set<Query>();

function markOutdated(concerns: (query: Query) => boolean): void {
  for (const query of queryClient.getQueryCache().findAll({ type: "active" })) {
    if (concerns(query)) outdated.add(query);
  }
  readOutdated();
}

export function refreshKinds(changed: readonly ObjectKind[]): void {
  markOutdated(({ meta }) => meta?.["watch"] === true && dependsOn(meta["kinds"], changed));
}

export function refreshEverything(): void {
  markOutdated(() => true);
}

export function refreshAfterChange(): void {
  markOutdated(({ meta }) => meta?.["watch"] === true);
}

function readOutdated(): void {
  if (document.hidden) return;
  for (const query of outdated) {
    const { fetchStatus, dataUpdatedAt, errorUpdatedAt } = query.state;
    // A read that is under way may have begun before the change, so another one follows it.
    if (fetchStatus !== "idle") continue;
    const age = Math.abs(Date.now() - Math.max(dataUpdatedAt, errorUpdatedAt));
    if (age < MIN_INTERVAL_MS) continue;
    outdated.delete(query);
    void queryClient.refetchQueries({ predicate: (other) => other === query, type: "active" });
  }
}

function retryFailed(): void {
  const isTransient = ({ state }: Query) => state.error instanceof ApiError && state.error.isTransient;
  const failed = queryClient.getQueryCache().findAll({ type: "active", predicate: isTransient });
  const error = failed.find(({ meta }) => meta?.["watch"] === true)?.state.error;
  readFailure.set(error instanceof ApiError ? error : undefined);
  markOutdated((query) => isTransient(query) && Date.now() - query.state.errorUpdatedAt > AFTER_ERROR_MS);
}

/** Keeps shown answers current until the returned function is called. */
export function startRefreshing(): () => void {
  const timers = [setInterval(readOutdated, TICK_MS), setInterval(retryFailed, MIN_INTERVAL_MS)];
  return () => {
    timers.forEach(clearInterval);
    outdated.clear();
    readFailure.set(undefined);
  };
}
