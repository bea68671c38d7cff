// Turns the forms for an existing VM into requests that change only what the user has changed.
import { type Step, step } from "@/api/steps";
import { EvictionStrategy, Protection } from "@/gen/berth/v1/mobility_pb";
import { Performance, RunStrategy, type Vm, VmService } from "@/gen/berth/v1/vm_pb";
import { labelsInput, parseBytes, parseCount, parseLabels, sizeInput } from "@/lib/format";

import { targetOf } from "./vm";

const { updateVm, updateLabels } = VmService.method;

function changedFields(changes: Record<string, boolean>): string[] {
  return Object.keys(changes).filter((field) => changes[field]);
}

export function sizeForm({ spec }: Vm) {
  return {
    cpus: String(spec?.cpus ?? ""),
    memory: sizeInput(spec?.memoryBytes ?? 0),
    disk: sizeInput(spec?.diskSizeBytes ?? 0),
    performance: spec?.performance ?? Performance.UNSPECIFIED,
  };
}

/** No step if nothing has changed or a value is invalid. `whileRunning`: a running VM can take the change. */
export function resize(vm: Vm, form: ReturnType<typeof sizeForm>): { steps: Step[]; whileRunning: boolean } {
  const [cpus, memoryBytes, diskSizeBytes] = [parseCount(form.cpus), parseBytes(form.memory), parseBytes(form.disk)];
  const { spec: before } = vm;
  if (!before || !cpus || !memoryBytes || !diskSizeBytes) return { steps: [], whileRunning: true };
  const changes = {
    cpus: cpus !== before.cpus,
    memory_bytes: memoryBytes !== before.memoryBytes,
    disk_size_bytes: diskSizeBytes !== before.diskSizeBytes,
    performance: form.performance !== before.performance,
  };
  const fields = changedFields(changes);
  const spec = { cpus, memoryBytes, diskSizeBytes, performance: form.performance };
  const whileRunning =
    !changes.disk_size_bytes &&
    !changes.performance &&
    (!changes.cpus || (cpus > (before.cpus ?? 0) && cpus <= (before.tuning?.maxCpus ?? 0))) &&
    (!changes.memory_bytes ||
      (memoryBytes > (before.memoryBytes ?? 0) && memoryBytes <= (before.tuning?.maxMemoryBytes ?? 0)));
  return { steps: fields.length > 0 ? [step(updateVm, { ...targetOf(vm), spec, fields })] : [], whileRunning };
}

export function settingsForm({ meta, spec }: Vm) {
  return {
    labels: labelsInput(meta?.labels),
    runStrategy: spec?.runStrategy ?? RunStrategy.ALWAYS,
    grace: String(Math.round(Number(spec?.graceMs ?? 30_000) / 1000)),
    eviction: spec?.mobility?.eviction ?? EvictionStrategy.UNSPECIFIED,
    protection: (spec?.mobility?.protection || Protection.OFF) as Protection,
    hostGroup: spec?.rules?.hostGroup ?? "",
  };
}

export function editSettings(vm: Vm, form: ReturnType<typeof settingsForm>): Step[] {
  const before = settingsForm(vm);
  const labels = parseLabels(form.labels);
  const grace = parseCount(form.grace);
  if (!labels || grace === undefined) return [];

  const fields = changedFields({
    run_strategy: form.runStrategy !== before.runStrategy,
    grace_ms: form.grace !== before.grace,
    "mobility.eviction": form.eviction !== before.eviction,
    "mobility.protection": form.protection !== before.protection,
    "rules.host_group": form.hostGroup !== before.hostGroup,
  });
  const spec = {
    runStrategy: form.runStrategy,
    graceMs: BigInt(grace) * 1000n,
    mobility: { eviction: form.eviction, protection: form.protection },
    rules: { hostGroup: form.hostGroup.trim() },
  };
  const steps = fields.length > 0 ? [step(updateVm, { ...targetOf(vm), spec, fields })] : [];

  const old = vm.meta?.labels ?? {};
  const set = Object.entries(labels).filter(([key, value]) => old[key] !== value);
  const remove = Object.keys(old).filter((key) => !Object.hasOwn(labels, key));
  if (form.labels !== before.labels && set.length + remove.length > 0) {
    steps.push(step(updateLabels, { ...targetOf(vm), set: Object.fromEntries(set), remove }));
  }
  return steps;
}
