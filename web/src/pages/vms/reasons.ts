// Words for the scores of the planner.
import type { HostVerdict } from "@/gen/berth/v1/vm_pb";
import { words } from "@/lib/format";

const WORSE: Record<string, (own: bigint, best: bigint) => string> = {
  taints: () => "It has taints that the VM should avoid",
  skew: () => "The VMs would be spread less evenly",
  unmet: () => "It meets fewer of the VM's preferences",
  nodes: (own, best) => `The VM would span ${own} NUMA nodes instead of ${best}`,
  caches: (own, best) => `The VM would span ${own} CPU caches instead of ${best}`,
  vms_on_host: (own, best) => `It has more VMs: ${own} against ${best}`,
  image_fetch: () => "It would have to fetch the image first",
  leftover: () => "The VM fits less tightly, which would split up free CPUs",
};

/** Why a host ranks behind the best one: the first number of the score that differs decides. */
export function whyBehind(verdict: HostVerdict, best: HostVerdict): string {
  for (const [index, { name, value }] of verdict.score.entries()) {
    const bestValue = best.score[index]?.value ?? value;
    if (value !== bestValue) return WORSE[name]?.(value, bestValue) ?? `${words(name)}: ${value} against ${bestValue}`;
  }
  return "Just as good; the name decides";
}
