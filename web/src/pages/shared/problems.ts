import { useRead } from "@/api";
import { ObjectKind } from "@/gen/berth/v1/history_pb";
import { type Problem, ProblemService, Severity } from "@/gen/berth/v1/problem_pb";
import { localTimes, roundSizes, sentence } from "@/lib/format";
import { path } from "@/lib/paths";
import type { Tone } from "@/ui";

/** Problems also begin when time passes, which no watch reports. Silences are settings. */
const POLLED = { everyMs: 10_000, kinds: [ObjectKind.SETTINGS] };

/** The page that lists each kind of object. */
export const LISTS: Record<string, string> = {
  cluster: "/controllers",
  controller: "/controllers",
  host: "/hosts",
  pool: "/pools",
  ceph: "/ceph",
  peer: "/addresses/peers",
  receiver: "/problems/receivers",
  token: "/accounts/tokens",
  project: "/projects",
  vm: "/vms",
  backup: "/backups",
  guestcluster: "/kube",
};
const HAS_OWN_PAGE = new Set(["host", "pool", "project", "vm", "guestcluster"]);

export function useProblems(of: { objectKind?: string; object?: string } = {}) {
  return useRead(ProblemService.method.listProblems, of, POLLED);
}

export function problemPath({ objectKind, object }: Problem): string {
  return (LISTS[objectKind] ?? "/problems") + (HAS_OWN_PAGE.has(objectKind) ? path(...object.split("/")) : "");
}

/** What belongs to no project concerns all of them. */
export function concerns({ objectKind, object }: Problem, project: string): boolean {
  const hasProject = objectKind === "project" || object.includes("/");
  return !project || !hasProject || object.split("/")[0] === project;
}

export function severityTone(severity: Severity): Tone {
  if (severity === Severity.CRITICAL) return "bad";
  return severity === Severity.INFO ? "info" : "warn";
}

export function titleOf({ title }: Problem): string {
  return sentence(title).replace(/\.$/, "");
}

export function causeOf({ cause }: Problem): string {
  return sentence(localTimes(roundSizes(cause)));
}
