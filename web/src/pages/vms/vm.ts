// What the pages need to know about a VM, and the names of its settings.
import { writeTo } from "@/api/call";
import { EvictionStrategy, Protection } from "@/gen/berth/v1/mobility_pb";
import { Performance, RunStrategy, type Vm, VmPhase } from "@/gen/berth/v1/vm_pb";

export const DELETE_PROTECTION = "kubevirt.io/vm-delete-protection";

export interface VmRef {
  project: string;
  name: string;
  uid: string;
}

export function refOf({ meta }: Vm): VmRef {
  return { project: meta?.project ?? "", name: meta?.name ?? "", uid: meta?.uid ?? "" };
}

/** The fields with which a change names its VM. */
export function targetOf(vm: Vm | VmRef) {
  const ref = "uid" in vm ? vm : refOf(vm);
  return { project: ref.project, name: ref.name, write: writeTo(ref) };
}

export function isIn({ status }: Vm, ...phases: VmPhase[]): boolean {
  return status !== undefined && phases.includes(status.phase);
}

/** Whether QEMU exists, so that consoles can be opened. */
export function isUp(vm: Vm): boolean {
  return isIn(vm, VmPhase.RUNNING, VmPhase.PAUSED, VmPhase.STOPPING);
}

export const TEMPLATES = [
  { value: Performance.HIGH, label: "High", description: "CPU threads of its own, and hugepages." },
  { value: Performance.STANDARD, label: "Standard", description: "Shared CPU threads, booked in full." },
  { value: Performance.DENSITY, label: "Density", description: "Shared CPU threads, overcommitted." },
];

export const RUN_STRATEGIES = [
  { value: RunStrategy.ALWAYS, label: "Always: restart it whenever it ends" },
  { value: RunStrategy.RERUN_ON_FAILURE, label: "Rerun on failure: not after a shutdown" },
  { value: RunStrategy.MANUAL, label: "Manual: once for each start" },
  { value: RunStrategy.ONCE, label: "Once: never restart it" },
  { value: RunStrategy.HALTED, label: "Halted: do not start it" },
];

export const PROTECTIONS = [
  { value: Protection.OFF, label: "Wait for an operator" },
  { value: Protection.ON, label: "Start on another host" },
  { value: Protection.DISPOSABLE, label: "Start on another host with a new disk" },
];

export const EVICTIONS = [
  { value: EvictionStrategy.MIGRATE, label: "Migrate live" },
  { value: EvictionStrategy.MIGRATE_OR_PAUSE, label: "Migrate live, or else paused" },
  { value: EvictionStrategy.MIGRATE_OR_RESTART, label: "Migrate live, or else restart elsewhere" },
  { value: EvictionStrategy.RESTART, label: "Restart on another host" },
  { value: EvictionStrategy.STOP, label: "Shut down" },
  { value: EvictionStrategy.EXTERNAL, label: "Wait for its owner" },
];

export function labelOf<T>(options: readonly { value: T; label: string }[], value: T | undefined): string | undefined {
  return options.find((option) => option.value === value)?.label;
}

export function byName(objects: readonly { meta?: { name: string } | undefined }[] | undefined) {
  return (objects ?? []).map(({ meta }) => ({ value: meta?.name ?? "", label: meta?.name ?? "" }));
}
