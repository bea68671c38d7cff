// Turns the forms for an existing VM into requests that change only what the user has changed.
import { isMessage, type MessageInitShape, toJson } from "@bufbuild/protobuf";

import { type Step, step } from "@/api/steps";
import { EvictionStrategy, Protection } from "@/gen/berth/v1/mobility_pb";
import { CpuShape } from "@/gen/berth/v1/rules_pb";
import {
  Performance,
  RunStrategy,
  UpdateVmRequestSchema,
  type Vm,
  VmService,
  VmSpecSchema,
} from "@/gen/berth/v1/vm_pb";
import { labelsInput, parseBytes, parseCount, parseLabels, sizeInput } from "@/lib/format";

import { refOf, targetOf } from "./vm";

const { updateVm, updateLabels } = VmService.method;

/** No step if none of the fields has changed. */
export function update(vm: Vm, spec: MessageInitShape<typeof VmSpecSchema>, changes: Record<string, boolean>): Step[] {
  const fields = Object.keys(changes).filter((field) => changes[field]);
  return fields.length > 0 ? [step(updateVm, { ...targetOf(vm), spec, fields })] : [];
}

/** Groups of settings are written whole, which would undo what somebody else has changed in them. */
export function conflicts(steps: readonly Step[], opened: Vm, current: Vm): boolean {
  const fields = steps.flatMap(({ request }) => (isMessage(request, UpdateVmRequestSchema) ? request.fields : []));
  const written = ({ spec }: Vm) => {
    const json: unknown = spec && toJson(VmSpecSchema, spec, { useProtoFieldName: true });
    return fields.map((field) => field.split(".").reduce((part, key) => Object(part)[key], json));
  };
  return refOf(opened).uid !== refOf(current).uid || differs(written(opened), written(current));
}

/** Compares the values of forms. */
export function differs(one: object | string, other: object | string): boolean {
  return JSON.stringify(one) !== JSON.stringify(other);
}

export function sizeForm({ spec }: Vm) {
  return {
    cpus: String(spec?.cpus ?? ""),
    memory: sizeInput(spec?.memoryBytes ?? 0),
    disk: sizeInput(spec?.diskSizeBytes ?? 0),
    performance: spec?.performance ?? Performance.UNSPECIFIED,
  };
}

/** No step if nothing has changed or a value is invalid. */
export function resize(vm: Vm, form: ReturnType<typeof sizeForm>): Step[] {
  const [cpus, memoryBytes, diskSizeBytes] = [parseCount(form.cpus), parseBytes(form.memory), parseBytes(form.disk)];
  const { spec: before } = vm;
  if (!before || !cpus || !memoryBytes || !diskSizeBytes) return [];
  const changes = {
    cpus: cpus !== before.cpus,
    memory_bytes: memoryBytes !== before.memoryBytes,
    disk_size_bytes: diskSizeBytes !== before.diskSizeBytes,
    performance: form.performance !== before.performance,
  };
  // Another performance resets the tuning, so what holds for it too is sent again.
  const { cpuShape, maxCpus, maxMemoryBytes } = before.tuning ?? {};
  const tuning = {
    ...(cpuShape === CpuShape.SOCKETS && { cpuShape }),
    ...(form.performance !== Performance.HIGH && {
      maxCpus: maxCpus || undefined,
      maxMemoryBytes: maxMemoryBytes || undefined,
    }),
  };
  const spec = { cpus, memoryBytes, diskSizeBytes, performance: form.performance, tuning };
  return update(vm, spec, { ...changes, tuning: changes.performance && Object.values(tuning).some(Boolean) });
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

  const changes = {
    run_strategy: form.runStrategy !== before.runStrategy,
    grace_ms: form.grace !== before.grace,
    "mobility.eviction": form.eviction !== before.eviction,
    "mobility.protection": form.protection !== before.protection,
    "rules.host_group": form.hostGroup !== before.hostGroup,
  };
  const spec = {
    runStrategy: form.runStrategy,
    graceMs: BigInt(grace) * 1000n,
    mobility: { eviction: form.eviction, protection: form.protection },
    rules: { hostGroup: form.hostGroup.trim() },
  };
  const steps = update(vm, spec, changes);

  const old = vm.meta?.labels ?? {};
  const set = Object.entries(labels).filter(([key, value]) => old[key] !== value);
  const remove = Object.keys(old).filter((key) => !Object.hasOwn(labels, key));
  if (form.labels !== before.labels && set.length + remove.length > 0) {
    steps.push(step(updateLabels, { ...targetOf(vm), set: Object.fromEntries(set), remove }));
  }
  return steps;
}
