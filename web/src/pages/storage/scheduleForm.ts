// Converts between a backup schedule and the texts of its form.
import type { BackupSchedule } from "@/gen/berth/v1/pool_pb";
import { sizeInput } from "@/lib/format";

import * as read from "../shared/read";

const MINUTE = 60_000n;
/** The units of the command line, the largest first. */
const UNITS = new Map([
  ["w", 7n * 1440n * MINUTE],
  ["d", 1440n * MINUTE],
  ["h", 60n * MINUTE],
  ["m", MINUTE],
  ["s", 1000n],
  ["ms", 1n],
]);

export function parseInterval(text: string): bigint | undefined {
  const [, digits, unit = ""] = /^(\d{1,10})\s*([a-z]+)$/i.exec(text.trim()) ?? [];
  // A capital M often means months.
  const factor = unit === "M" ? undefined : UNITS.get(unit.toLowerCase());
  if (!digits || !factor) return undefined;
  return BigInt(digits) * factor || undefined;
}

export function intervalText(ms: bigint): string {
  const [unit, factor] = [...UNITS].find(([, size]) => ms % size === 0n) ?? ["ms", 1n];
  return `${ms / factor}${unit}`;
}

export function parseTime(text: string): bigint | undefined {
  const [, hours, minutes] = /^([01]?\d|2[0-3]):([0-5]\d)$/.exec(text.trim()) ?? [];
  return hours && minutes ? (BigInt(hours) * 60n + BigInt(minutes)) * MINUTE : undefined;
}

export function timeText(ms: bigint): string {
  const minutes = ms / MINUTE;
  return [minutes / 60n, minutes % 60n].map((part) => String(part).padStart(2, "0")).join(":");
}

const countText = (count: number | undefined) => (count ? String(count) : "");
const readCount = (text: string) => read.optional(read.count, text) ?? 0;
const readInterval = (text: string) => read.need(parseInterval(text));

/** Without a schedule: the values for a new one. */
export function formOf(schedule?: BackupSchedule) {
  return {
    name: schedule?.name ?? "",
    savesVms: !schedule || schedule.selector !== undefined,
    selector: schedule?.selector ?? "",
    project: schedule?.project ?? "",
    clusterState: schedule?.clusterState ?? false,
    every: schedule ? intervalText(schedule.everyMs) : "1d",
    at: timeText(schedule?.atMs ?? 0n),
    timeZone: schedule ? schedule.timeZone || "UTC" : Intl.DateTimeFormat().resolvedOptions().timeZone,
    last: countText(schedule?.retention?.last),
    daily: countText(schedule?.retention?.daily),
    weekly: countText(schedule?.retention?.weekly),
    monthly: countText(schedule?.retention?.monthly),
    yearly: countText(schedule?.retention?.yearly),
    keepDeleted: schedule?.keepDeletedMs ? intervalText(schedule.keepDeletedMs) : "",
    verifyEvery: schedule?.verifyEveryMs ? intervalText(schedule.verifyEveryMs) : "",
    maxRunning: countText(schedule?.maxRunning),
    bandwidth: schedule?.bandwidthBytes ? sizeInput(schedule.bandwidthBytes) : "",
  };
}

export function scheduleOf(form: ReturnType<typeof formOf>) {
  if (!form.savesVms && !form.clusterState) throw new read.Incomplete();
  return {
    name: read.name(form.name),
    ...(form.savesVms && { selector: form.selector.trim(), project: form.project }),
    clusterState: form.clusterState,
    everyMs: readInterval(form.every),
    atMs: read.need(parseTime(form.at)),
    timeZone: form.timeZone,
    retention: {
      last: readCount(form.last),
      daily: readCount(form.daily),
      weekly: readCount(form.weekly),
      monthly: readCount(form.monthly),
      yearly: readCount(form.yearly),
    },
    keepDeletedMs: read.optional(readInterval, form.keepDeleted) ?? 0n,
    verifyEveryMs: read.optional(readInterval, form.verifyEvery) ?? 0n,
    maxRunning: readCount(form.maxRunning),
    bandwidthBytes: read.optional(read.size, form.bandwidth) ?? 0n,
  };
}
