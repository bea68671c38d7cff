import { Performance, type Vm } from "@/gen/berth/v1/vm_pb";
import { bytes, count } from "@/lib/format";
import { Card, Grid, Properties, Stack } from "@/ui";

import { EditButton } from "./EditButton";
import { BootDialog, DevicesDialog, HardwareDialog, TuningDialog } from "./hardwareDialogs";
import { hardwareOf } from "./hardwareForm";
import * as choices from "./options";
import { labelOf } from "./vm";

export function Boot({ vm }: { vm: Vm }) {
  const media = vm.spec?.guest?.media ?? [];
  const order = hardwareOf(vm).bootOrder.map((device) => labelOf(choices.BOOT_DEVICES, device));
  return (
    <Card title="CDs and boot order" actions={<EditButton vm={vm} what="CDs and boot order" form={BootDialog} />}>
      <Properties
        items={[
          media.length === 0 && ["CD drives", "None"],
          ...media.map(({ name }, index) => [`CD ${index + 1}`, name || "Empty"] as const),
          ["Boot order", order.join(", ") || "Boot disk, then the CDs"],
        ]}
      />
    </Card>
  );
}

export function Hardware({ vm }: { vm: Vm }) {
  const { guest, machine, tuning, devices = [], performance } = vm.spec ?? {};
  const [own, pinned] = [hardwareOf(vm), performance === Performance.HIGH];
  const features = [
    guest?.tpm && "TPM 2.0",
    machine?.nested && "Nested virtualisation",
    own.writeThrough && "Write-through",
    own.iothreadPerDisk && "IOThread for each disk",
    own.generationId && "Generation ID",
    own.realtime && "Real-time priority",
  ];
  const disk = [
    labelOf(choices.BUSES, own.bootBus),
    own.bootIops && `at most ${count(own.bootIops)} operations/s`,
    own.bootBandwidthBytes && `at most ${bytes(own.bootBandwidthBytes)}/s`,
  ];
  return (
    <Grid min={400}>
      <Card title="Hardware" actions={<EditButton vm={vm} what="hardware" form={HardwareDialog} />}>
        <Properties
          items={[
            ["Firmware", labelOf(choices.FIRMWARES, guest?.firmware)],
            ["CPU model", machine?.cpuModel || "That of its host"],
            ["Machine type", machine?.machineType || "The newest of its host"],
            ["Boot disk", disk.filter(Boolean).join(", ")],
            ["NIC model", labelOf(choices.NIC_MODELS, own.nicModel)],
            ["Graphics", labelOf(choices.VIDEOS, own.video)],
            ["Tablet", labelOf(choices.TABLETS, own.tablet)],
            ["Watchdog", labelOf(choices.WATCHDOGS, own.watchdog)],
            ["Clock", own.timeZone || labelOf(choices.CLOCKS, own.clock)],
            ["Features", features.filter(Boolean).join(", ")],
          ]}
        />
      </Card>
      <Stack>
        <Boot vm={vm} />
        <Card title="Tuning" actions={<EditButton vm={vm} what="tuning" form={TuningDialog} />}>
          <Properties
            items={[
              ["CPU topology", labelOf(choices.CPU_SHAPES, tuning?.cpuShape)],
              ["Pages", labelOf(choices.PAGES, tuning?.pages)],
              pinned && ["Cores", labelOf(choices.SMT_POLICIES, tuning?.smt)],
              pinned && ["NUMA nodes", labelOf(choices.NUMA_POLICIES, tuning?.numa)],
              tuning?.dedicatedIothreads && ["IOThreads", tuning.dedicatedIothreads],
              tuning?.dedicatedEmulator && ["QEMU", "Has a CPU thread"],
              tuning?.maxCpus && ["CPUs can grow to", tuning.maxCpus],
              tuning?.maxMemoryBytes && ["Memory can grow to", bytes(tuning.maxMemoryBytes)],
            ]}
          />
        </Card>
        <Card title="PCI devices" actions={<EditButton vm={vm} what="PCI devices" form={DevicesDialog} />}>
          {devices.map((device) => `${device.count} × ${device.kind}`).join(", ") || <p className="muted">None</p>}
        </Card>
      </Stack>
    </Grid>
  );
}
