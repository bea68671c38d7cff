// The forms for hardware. The API replaces whole groups of settings, so each request begins with what the VM has.
import { create } from "@bufbuild/protobuf";

import { type Hardware, HardwareSchema, NicModel, VideoModel } from "@/gen/berth/v1/guest_pb";
import { NicOptionsSchema, type NicSpec } from "@/gen/berth/v1/network_pb";
import { type Tuning, TuningSchema } from "@/gen/berth/v1/rules_pb";
import { Performance, type Vm } from "@/gen/berth/v1/vm_pb";
import { DiskBus } from "@/gen/berth/v1/volume_pb";
import { sizeInput } from "@/lib/format";

import * as read from "../shared/read";
import { differs, update } from "./edits";

const countText = (count: number | bigint | undefined) => (count ? String(count) : "");
const sizeText = (size: bigint | undefined) => (size ? sizeInput(size) : "");

export function hardwareOf({ spec }: Vm): Hardware {
  const own = spec?.guest?.hardware ?? create(HardwareSchema);
  return {
    ...own,
    bootBus: own.bootBus || DiskBus.VIRTIO,
    nicModel: own.nicModel || NicModel.VIRTIO,
    video: own.video || VideoModel.VGA,
  };
}

export function hardwareForm(vm: Vm) {
  const own = hardwareOf(vm);
  const { cpuModel = "", machineType = "", nested } = vm.spec?.machine ?? {};
  return {
    ...own,
    bootIops: countText(own.bootIops),
    bootBandwidthBytes: sizeText(own.bootBandwidthBytes),
    cpuModel,
    machineType,
    nested: String(nested ?? ""),
  };
}

export function editHardware(vm: Vm, form: ReturnType<typeof hardwareForm>) {
  const before = hardwareForm(vm);
  const { cpuModel, machineType, nested, ...rest } = form;
  const hardware = {
    ...rest,
    timeZone: rest.timeZone.trim(),
    bootIops: read.optional(read.bigCount, rest.bootIops),
    bootBandwidthBytes: read.optional(read.size, rest.bootBandwidthBytes),
  };
  const machine = {
    cpuModel: cpuModel.trim(),
    machineType: machineType.trim(),
    nested: nested ? nested === "true" : undefined,
  };
  return update(
    vm,
    { guest: { hardware }, machine },
    {
      "guest.hardware": differs({ ...before, ...rest }, before),
      "machine.cpu_model": cpuModel !== before.cpuModel,
      "machine.machine_type": machineType !== before.machineType,
      "machine.nested": nested !== before.nested,
    },
  );
}

export function bootForm(vm: Vm) {
  return {
    media: vm.spec?.guest?.media.map(({ name }) => ({ name })) ?? [],
    order: hardwareOf(vm).bootOrder.map((device) => ({ device })),
  };
}

export function editBoot(vm: Vm, { media, order }: ReturnType<typeof bootForm>) {
  const before = bootForm(vm);
  const hardware = { ...hardwareOf(vm), bootOrder: order.map(({ device }) => device) };
  return update(
    vm,
    { guest: { media, hardware } },
    { "guest.media": differs(media, before.media), "guest.hardware": differs(order, before.order) },
  );
}

export function tuningForm(tuning: Tuning = create(TuningSchema)) {
  return {
    ...tuning,
    dedicatedEmulator: tuning.dedicatedEmulator ?? false,
    dedicatedIothreads: countText(tuning.dedicatedIothreads),
    maxCpus: countText(tuning.maxCpus),
    maxMemoryBytes: sizeText(tuning.maxMemoryBytes),
  };
}

export type TuningForm = ReturnType<typeof tuningForm>;

/** Empty fields are left open. */
export function tuningOf(form: TuningForm): Tuning {
  return {
    ...form,
    dedicatedEmulator: form.dedicatedEmulator || undefined,
    dedicatedIothreads: read.optional(read.count, form.dedicatedIothreads),
    maxCpus: read.optional(read.count, form.maxCpus),
    maxMemoryBytes: read.optional(read.size, form.maxMemoryBytes),
  };
}

export function editTuning(vm: Vm, form: TuningForm) {
  const open = tuningOf(form);
  // The preference would fill in what the user has just emptied.
  const { dedicatedEmulator = false, dedicatedIothreads = 0, maxCpus = 0, maxMemoryBytes = 0n } = open;
  const given =
    vm.spec?.performance === Performance.HIGH ? { dedicatedEmulator, dedicatedIothreads } : { maxCpus, maxMemoryBytes };
  return update(vm, { tuning: { ...open, ...given } }, { tuning: differs(form, tuningForm(vm.spec?.tuning)) });
}

export function nicForm(nic?: NicSpec) {
  const own = nic?.options ?? create(NicOptionsSchema);
  return {
    ...own,
    prefixes: nic?.prefixes.join(", ") ?? "",
    trunk: own.trunk.join(", "),
    furtherMacs: own.furtherMacs.join(", "),
    rateMegabits: countText(own.rateMegabits),
    maxConnections: countText(own.maxConnections),
  };
}

export type NicForm = ReturnType<typeof nicForm>;

export function nicSettings({ prefixes, ...form }: NicForm) {
  return {
    prefixes: read.list(prefixes),
    options: {
      ...form,
      trunk: read.list(form.trunk),
      furtherMacs: read.list(form.furtherMacs),
      rateMegabits: read.optional(read.count, form.rateMegabits) ?? 0,
      maxConnections: read.optional(read.count, form.maxConnections) ?? 0,
    },
  };
}

export function editNic(vm: Vm, index: number, form: NicForm) {
  const before = vm.spec?.nics?.nics ?? [];
  const nics = before.map((nic, at) => (at === index ? { ...nic, ...nicSettings(form) } : nic));
  return update(vm, { nics: { nics } }, { nics: differs(form, nicForm(before[index])) });
}
