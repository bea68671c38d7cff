import { useReadAll } from "@/api";
import { BootDevice } from "@/gen/berth/v1/guest_pb";
import { ImageService } from "@/gen/berth/v1/image_pb";
import { Performance } from "@/gen/berth/v1/vm_pb";
import { CheckField, FieldRow, type Fields, SelectField, TextField, useFields } from "@/ui";

import { mayBe } from "../images/kind";
import { usableIn } from "../images/owner";
import { CountField, Repeated, SizeField } from "../shared/fields";
import * as read from "../shared/read";
import type { VmDialogProps } from "./actions";
import { differs, update } from "./edits";
import {
  bootForm,
  editBoot,
  editHardware,
  editTuning,
  hardwareForm,
  type TuningForm,
  tuningForm,
} from "./hardwareForm";
import * as choices from "./options";
import { SpecForm } from "./SpecForm";
import { byName } from "./vm";

const NESTED = [
  { value: "", label: "Where it migrates safely" },
  { value: "true", label: "On" },
  { value: "false", label: "Off" },
];

export function HardwareDialog({ vm, onClose }: VmDialogProps) {
  const { values, bind } = useFields(() => hardwareForm(vm));
  const later = "From the next start.";
  return (
    <SpecForm
      wide
      vm={vm}
      title={`Hardware of ${vm.meta?.name}`}
      steps={() => editHardware(vm, values)}
      onClose={onClose}
    >
      <FieldRow>
        <SelectField label="Bus of the boot disk" options={choices.BUSES} {...bind("bootBus")} />
        <CountField label="Its operations per second" placeholder="No limit" {...bind("bootIops")} />
        <SizeField label="Its bytes per second" placeholder="No limit" {...bind("bootBandwidthBytes")} />
      </FieldRow>
      <FieldRow>
        <SelectField label="NIC model" options={choices.NIC_MODELS} {...bind("nicModel")} />
        <SelectField label="Graphics" options={choices.VIDEOS} {...bind("video")} />
        <SelectField label="Tablet" options={choices.TABLETS} {...bind("tablet")} />
      </FieldRow>
      <FieldRow>
        <SelectField label="Watchdog" options={choices.WATCHDOGS} {...bind("watchdog")} />
        <SelectField label="Clock" options={choices.CLOCKS} {...bind("clock")} />
        <TextField label="Or a time zone" placeholder="Europe/Berlin" {...bind("timeZone")} />
      </FieldRow>
      <FieldRow>
        <TextField label="CPU model" placeholder="The best of all hosts" hint={later} {...bind("cpuModel")} />
        <TextField label="Machine type" placeholder="The newest" hint={later} {...bind("machineType")} />
        <SelectField label="Nested virtualisation" options={NESTED} hint={later} {...bind("nested")} />
      </FieldRow>
      <CheckField label="A write ends only when it is stored" {...bind("writeThrough")} />
      <CheckField label="An IOThread for each disk" {...bind("iothreadPerDisk")} />
      <CheckField label="Tell the guest when it was restored or copied" {...bind("generationId")} />
      {vm.spec?.performance === Performance.HIGH && <CheckField label="Real-time priority" {...bind("realtime")} />}
    </SpecForm>
  );
}

export function BootDialog({ vm, onClose }: VmDialogProps) {
  const images = useReadAll(ImageService.method.listImages, {}, (page) => page.images.filter(mayBe("cd"))).data;
  const cds = [{ value: "", label: "Empty" }, ...byName(usableIn(vm.meta?.project, images))];
  const { values, bind } = useFields(() => bootForm(vm));
  const devices = choices.BOOT_DEVICES.filter(
    ({ value }) => value === BootDevice.NETWORK || value < BootDevice.CD1 + values.media.length,
  );
  const unused = devices.find(({ value }) => !values.order.some(({ device }) => device === value));
  return (
    <SpecForm
      vm={vm}
      title={`CDs and boot order of ${vm.meta?.name}`}
      steps={() => editBoot(vm, values)}
      onClose={onClose}
    >
      <Repeated
        label="CD drives"
        noun="drive"
        blank={{ name: "" }}
        hint="CDs can be changed while the VM runs."
        {...bind("media")}
      >
        {(drive, change) => (
          <SelectField label="CD" options={cds} value={drive.name} onChange={(name) => change({ name })} />
        )}
      </Repeated>
      <Repeated
        label="Boot order"
        noun="device"
        blank={{ device: unused?.value ?? BootDevice.DISK }}
        hint="Only these are tried. Without any: the boot disk, then the CDs."
        {...bind("order")}
      >
        {(entry, change) => (
          <SelectField
            label="Device"
            options={devices}
            value={entry.device}
            onChange={(device) => change({ device })}
          />
        )}
      </Repeated>
    </SpecForm>
  );
}

export const DEVICE_HINT = "Vendor and device ID, such as 10de:2204.";

export function DevicesDialog({ vm, onClose }: VmDialogProps) {
  const before = vm.spec?.devices.map(({ kind, count }) => ({ kind, count: String(count) })) ?? [];
  const { values, bind } = useFields({ devices: before });
  const steps = () => {
    const devices = values.devices.map(({ kind, count }) => ({ kind: read.text(kind), count: read.count(count) }));
    return update(vm, { devices }, { devices: differs(values.devices, before) });
  };
  return (
    <SpecForm vm={vm} title={`PCI devices of ${vm.meta?.name}`} steps={steps} onClose={onClose}>
      <Repeated
        label="Devices of the host for this VM alone"
        noun="device"
        blank={{ kind: "", count: "1" }}
        {...bind("devices")}
      >
        {(device, change) => (
          <FieldRow>
            <TextField
              label="Kind"
              mono
              required
              hint={DEVICE_HINT}
              value={device.kind}
              onChange={(kind) => change({ kind })}
            />
            <CountField label="Count" required value={device.count} onChange={(count) => change({ count })} />
          </FieldRow>
        )}
      </Repeated>
    </SpecForm>
  );
}

/** Without `pinned`, it has the fields for both kinds of VMs. */
export function TuningFields({ form: { bind }, pinned }: { form: Fields<TuningForm>; pinned?: boolean }) {
  const [high, shared] = pinned === undefined ? ["Only with High.", "Not with High."] : [];
  return (
    <>
      <FieldRow>
        <SelectField label="CPU topology" options={choices.CPU_SHAPES} {...bind("cpuShape")} />
        {!pinned && <CountField label="CPUs can grow to" hint={shared} {...bind("maxCpus")} />}
        {!pinned && <SizeField label="Memory can grow to" hint={shared} {...bind("maxMemoryBytes")} />}
      </FieldRow>
      {pinned !== false && (
        <>
          <FieldRow>
            <SelectField label="Pages" options={choices.PAGES} hint={high} {...bind("pages")} />
            <SelectField label="Cores" options={choices.SMT_POLICIES} hint={high} {...bind("smt")} />
            <SelectField label="NUMA nodes" options={choices.NUMA_POLICIES} hint={high} {...bind("numa")} />
          </FieldRow>
          <CountField label="IOThreads with a CPU thread each" hint={high} {...bind("dedicatedIothreads")} />
          <CheckField label="A CPU thread for QEMU itself" hint={high} {...bind("dedicatedEmulator")} />
        </>
      )}
    </>
  );
}

export function TuningDialog({ vm, onClose }: VmDialogProps) {
  const form = useFields(() => tuningForm(vm.spec?.tuning));
  return (
    <SpecForm
      wide
      vm={vm}
      title={`Tuning of ${vm.meta?.name}`}
      steps={() => editTuning(vm, form.values)}
      onClose={onClose}
    >
      <TuningFields form={form} pinned={vm.spec?.performance === Performance.HIGH} />
    </SpecForm>
  );
}
