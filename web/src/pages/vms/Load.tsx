import { useEffect, useState } from "react";

import { useRead } from "@/api";
import { UsageService } from "@/gen/berth/v1/usage_pb";
import type { Vm } from "@/gen/berth/v1/vm_pb";
import { bytes, percent } from "@/lib/format";
import { None } from "@/ui";

import { isUp } from "./vm";

/** Rows that only scroll past ask nothing. */
const SHOWN_FOR_MS = 700;

/** What a VM uses now. Only the hosts of visible rows are asked, and the rows of one host share the answer. */
export function Load({ vm }: { vm: Vm }) {
  const [stays, setStays] = useState(false);
  useEffect(() => {
    const timer = setTimeout(() => setStays(true), SHOWN_FOR_MS);
    return () => clearTimeout(timer);
  }, []);
  const host = stays && isUp(vm) && vm.status?.hostName;
  const { data } = useRead(UsageService.method.listUsage, host ? { host, limit: 1000 } : undefined, {
    watch: false,
    forget: true,
    everyMs: 20_000,
  });
  const { usage, cpus = 0 } = data?.vms.find(({ uid }) => uid === vm.meta?.uid) ?? {};
  if (usage?.cpus === undefined) return <None />;
  const memory = usage.memoryUsedBytes === undefined ? "" : ` · ${bytes(usage.memoryUsedBytes)}`;
  return (
    <span title="CPU time, and the memory that the guest reports as used">{percent(usage.cpus, cpus) + memory}</span>
  );
}
