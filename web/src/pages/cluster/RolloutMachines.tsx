import { MachineStage, type RolloutMachine } from "@/gen/berth/v1/update_pb";
import { enumLabel, sentence } from "@/lib/format";
import { Badge, None, Table, type Tone } from "@/ui";

import { HostLink, textColumn } from "../shared/Listing";

const TONES: Partial<Record<MachineStage, Tone>> = {
  [MachineStage.DRAINING]: "info",
  [MachineStage.UPDATING]: "info",
  [MachineStage.DONE]: "good",
  [MachineStage.FAILED]: "bad",
  [MachineStage.SKIPPED]: "warn",
};

function role({ host, controller }: RolloutMachine): string {
  if (host && controller) return "Both";
  return host ? "Host" : "Controller";
}

export function RolloutMachines({ machines }: { machines: RolloutMachine[] }) {
  return (
    <Table<RolloutMachine>
      wrap={machines.length < 12}
      label="Machines"
      rows={machines}
      rowKey={(machine) => `${role(machine)}/${machine.name}`}
      columns={[
        {
          key: "name",
          header: "Machine",
          cell: ({ host, name }) => (host ? <HostLink name={name} /> : name),
          sort: (machine) => machine.name,
        },
        { key: "batch", header: "Batch", width: 80, cell: (machine) => machine.batch || <None /> },
        textColumn("Role", role, { width: 110, optional: true }),
        textColumn("Before", (machine) => machine.previousVersion, { optional: true }),
        {
          key: "stage",
          header: "Stage",
          width: 120,
          cell: ({ stage }) => <Badge tone={TONES[stage] ?? "neutral"}>{enumLabel(MachineStage, stage)}</Badge>,
          sort: (machine) => machine.stage,
        },
        textColumn("Message", (machine) => sentence(machine.message), { grow: 3 }),
      ]}
    />
  );
}
