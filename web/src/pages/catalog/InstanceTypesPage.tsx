import { Plus } from "lucide-react";

import { useCan, useRead, writeTo } from "@/api";
import { Firmware, GuestSystem, SeedFormat } from "@/gen/berth/v1/guest_pb";
import {
  type InstanceType,
  InstanceTypeService,
  type Preference,
  PreferenceService,
} from "@/gen/berth/v1/instancetype_pb";
import { Protection } from "@/gen/berth/v1/mobility_pb";
import { bytes, enumLabel, plural } from "@/lib/format";
import { Button, Card, CheckField, FieldRow, Loaded, Page, SelectField, Table, TextField, useFields } from "@/ui";

import { ChangeForm, type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { CountField, NameField, SizeField } from "../shared/fields";
import { keyOf, nameColumn, numberColumn, type Stored, textColumn } from "../shared/Listing";
import * as read from "../shared/read";
import { DEVICE_HINT, TuningFields } from "../vms/hardwareDialogs";
import { tuningForm, tuningOf } from "../vms/hardwareForm";
import * as choices from "../vms/options";
import { labelOf, PROTECTIONS } from "../vms/vm";
import { Capacity } from "./Capacity";

function CreateType({ onClose }: Closable) {
  const { values, bind } = useFields({ name: "", cpus: "2", memory: "4GiB", kind: "", count: "1" });
  const kind = values.kind.trim();
  return (
    <ChangeForm
      title="Create an instance type"
      submit="Create"
      done={`Created ${values.name}`}
      method={InstanceTypeService.method.createInstanceType}
      request={() => ({
        name: read.name(values.name),
        cpus: read.count(values.cpus),
        memoryBytes: read.size(values.memory),
        device: kind ? { kind, count: read.count(values.count) } : undefined,
      })}
      onClose={onClose}
    >
      <NameField {...bind("name")} />
      <FieldRow>
        <CountField label="CPUs" required {...bind("cpus")} />
        <SizeField label="Memory" required {...bind("memory")} />
      </FieldRow>
      <FieldRow>
        <TextField label="PCI device" mono placeholder="None" hint={DEVICE_HINT} {...bind("kind")} />
        <CountField label="Count" disabled={!kind} {...bind("count")} />
      </FieldRow>
    </ChangeForm>
  );
}

function CreatePreference({ onClose }: Closable) {
  const { values, bind } = useFields({
    name: "",
    system: GuestSystem.UNSPECIFIED,
    firmware: Firmware.UNSPECIFIED,
    seed: SeedFormat.UNSPECIFIED,
    tpm: false,
    protection: Protection.UNSPECIFIED,
  });
  const tuning = useFields(() => tuningForm());
  const { name, protection, tpm, ...guest } = values;
  return (
    <ChangeForm
      wide
      title="Create a preference"
      submit="Create"
      done={`Created ${name}`}
      method={PreferenceService.method.createPreference}
      request={() => ({
        name: read.name(name),
        protection,
        guest: { ...guest, tpm: tpm || undefined },
        tuning: tuningOf(tuning.values),
      })}
      onClose={onClose}
    >
      <FieldRow>
        <NameField {...bind("name")} />
        <SelectField
          label="When the host dies"
          options={[{ value: Protection.UNSPECIFIED, label: "As the project says" }, ...PROTECTIONS]}
          {...bind("protection")}
        />
      </FieldRow>
      <FieldRow>
        <SelectField label="System" options={choices.SYSTEMS} {...bind("system")} />
        <SelectField label="Firmware" options={choices.FIRMWARES} {...bind("firmware")} />
        <SelectField label="User data as" options={choices.SEEDS} {...bind("seed")} />
      </FieldRow>
      <CheckField label="Add a TPM 2.0" {...bind("tpm")} />
      <TuningFields form={tuning} />
    </ChangeForm>
  );
}

function Delete({ meta, isType, onClose }: Closable & Stored & { isType: boolean }) {
  const props = {
    title: `Delete ${meta?.name}?`,
    action: "Delete",
    done: `Deleted ${meta?.name}`,
    request: () => ({ write: writeTo(meta), name: meta?.name ?? "" }),
    children: "VMs that were created with it keep their settings.",
    onClose,
  };
  return isType ? (
    <ConfirmChange {...props} method={InstanceTypeService.method.deleteInstanceType} />
  ) : (
    <ConfirmChange {...props} method={PreferenceService.method.deletePreference} />
  );
}

function settingsOf({ guest, tuning, protection }: Preference): string {
  return [
    guest?.system && enumLabel(GuestSystem, guest.system),
    guest?.firmware && labelOf(choices.FIRMWARES, guest.firmware),
    guest?.tpm && "TPM",
    guest?.seed && labelOf(choices.SEEDS, guest.seed),
    tuning?.cpuShape && labelOf(choices.CPU_SHAPES, tuning.cpuShape),
    tuning?.pages && `Pages of ${labelOf(choices.PAGES, tuning.pages)}`,
    tuning?.smt && `Cores: ${labelOf(choices.SMT_POLICIES, tuning.smt)}`,
    tuning?.numa && `NUMA nodes: ${labelOf(choices.NUMA_POLICIES, tuning.numa)}`,
    tuning?.dedicatedEmulator && "A CPU thread for QEMU",
    tuning?.dedicatedIothreads && plural(tuning.dedicatedIothreads, "IOThread"),
    tuning?.maxCpus && `Grows to ${plural(tuning.maxCpus, "CPU")}`,
    tuning?.maxMemoryBytes && `Grows to ${bytes(tuning.maxMemoryBytes)}`,
    protection && `If its host dies: ${labelOf(PROTECTIONS, protection)}`,
  ]
    .filter(Boolean)
    .join(" · ");
}

const ORIGIN = textColumn<{ builtIn: boolean }>("Origin", ({ builtIn }) => (builtIn ? "Built in" : "Custom"), {
  width: 110,
});

export default function InstanceTypesPage() {
  const [mayChange, opener] = [useCan()("catalog.update", ""), useOpener()];
  const mayCreate = useCan()("vm.create");
  const types = useRead(InstanceTypeService.method.listInstanceTypes, {});
  const preferences = useRead(PreferenceService.method.listPreferences, {});
  const actions =
    (isType: boolean) =>
    ({ meta, builtIn }: InstanceType | Preference) => [
      isType && mayCreate && { label: "How many fit?", onSelect: opener(Capacity, { instanceType: meta?.name ?? "" }) },
      mayChange && !builtIn && { label: "Delete…", danger: true, onSelect: opener(Delete, { meta, isType }) },
    ];
  return (
    <Page title="Instance types" subtitle="Named sizes and named defaults for new VMs.">
      <Card
        flush
        title="Sizes"
        actions={
          mayChange && (
            <Button small icon={Plus} onClick={opener(CreateType, {})}>
              Create instance type
            </Button>
          )
        }
      >
        <Loaded query={types}>
          {({ instanceTypes }) => (
            <Table<InstanceType>
              label="Instance types"
              rows={instanceTypes.toSorted((a, b) => a.cpus - b.cpus || Number(a.memoryBytes - b.memoryBytes))}
              rowKey={keyOf}
              rowActions={actions(true)}
              columns={[
                nameColumn(),
                textColumn("Devices", ({ device }) => (device ? `${device.count} × ${device.kind}` : "")),
                numberColumn("CPUs", ({ cpus }) => cpus),
                numberColumn("Memory", ({ memoryBytes }) => memoryBytes, bytes),
                ORIGIN,
              ]}
            />
          )}
        </Loaded>
      </Card>
      <Card
        flush
        title="Preferences"
        actions={
          mayChange && (
            <Button small icon={Plus} onClick={opener(CreatePreference, {})}>
              Create preference
            </Button>
          )
        }
      >
        <Loaded query={preferences}>
          {(list) => (
            <Table<Preference>
              wrap
              label="Preferences"
              rows={list.preferences}
              rowKey={keyOf}
              rowActions={actions(false)}
              columns={[nameColumn(), textColumn("Settings", settingsOf, { grow: 5 }), ORIGIN]}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
