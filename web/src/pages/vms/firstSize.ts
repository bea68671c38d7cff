import { useEffect, useState } from "react";

import { call } from "@/api";
import { PlacementService } from "@/gen/berth/v1/placement_pb";
import { Performance } from "@/gen/berth/v1/vm_pb";
import { parseBytes } from "@/lib/format";

const PLAIN = { performance: Performance.STANDARD, cpus: "2", memory: "2GiB" };
/** The best first. */
const SIZES = [
  { ...PLAIN, performance: Performance.HIGH },
  PLAIN,
  { ...PLAIN, cpus: "1", memory: "1GiB" },
  { performance: Performance.DENSITY, cpus: "1", memory: "1GiB" },
  { performance: Performance.DENSITY, cpus: "1", memory: "512MiB" },
];

async function findSize(project: string, signal: AbortSignal) {
  let accepted;
  for (const size of SIZES) {
    const blank = { diskSizeBytes: 1n << 20n, guest: { media: [{}] }, nics: {} };
    const spec = {
      ...blank,
      performance: size.performance,
      cpus: Number(size.cpus),
      memoryBytes: parseBytes(size.memory),
    };
    const { vms } = await call(
      PlacementService.method.planVms,
      { vms: [{ project, name: "name-not-chosen-yet", spec }] },
      { signal },
    );
    if (vms[0]?.explanation?.chosen) return size;
    // A VM that has to wait for a host should not also have to wait for hugepages.
    if (!vms[0]?.error && size.performance !== Performance.HIGH) accepted ??= size;
  }
  return accepted ?? PLAIN;
}

/** The size with which a form begins: one that a host can take now. It is asked once, so that it never changes by itself. */
export function useFirstSize(project: string) {
  const [size, setSize] = useState<typeof PLAIN>();
  useEffect(() => {
    const shown = new AbortController();
    // The form asks the planner too, and shows its error.
    findSize(project, shown.signal).then(setSize, () => shown.signal.aborted || setSize(PLAIN));
    return () => shown.abort();
  }, [project]);
  return size;
}
