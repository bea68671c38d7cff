import { Network, Plus } from "lucide-react";

import { perform, step, useCan } from "@/api";
import { type Vm, VmService } from "@/gen/berth/v1/vm_pb";
import {
  Badge,
  Button,
  Card,
  CheckField,
  type Column,
  Confirm,
  Empty,
  FieldRow,
  type Fields,
  None,
  Table,
  TextField,
  useDialog,
  useFields,
} from "@/ui";

import { ChangeForm } from "../shared/Change";
import { CountField } from "../shared/fields";
import type { VmDialogProps } from "./actions";
import { AllowAddress, AllowedAddresses } from "./AllowedAddresses";
import { NetworkField } from "./fields";
import { editNic, type NicForm, nicForm, nicSettings } from "./hardwareForm";
import { SpecForm } from "./SpecForm";
import { isUp, refOf, targetOf } from "./vm";

interface NicRow {
  index: number;
  network: string;
  mac: string;
  v4: string;
  v6: string;
  isDown: boolean;
}

function rowsOf({ nics, spec, status }: Vm): NicRow[] {
  return nics.map(({ address }, index) => {
    const mac = address?.mac ?? "";
    const used = status?.addresses.filter((seen) => seen.mac === mac).map((seen) => seen.address) ?? [];
    return {
      network: spec?.nics?.nics[index]?.network ?? "",
      isDown: spec?.nics?.nics[index]?.options?.linkDown ?? false,
      index,
      mac,
      v4: used.filter((text) => !text.includes(":")).join(", "),
      v6: used.filter((text) => text.includes(":")).join(", "),
    };
  });
}

function mono(text: string) {
  return text ? <span className="mono">{text}</span> : <None />;
}

export function Nics({ vm }: { vm: Vm }) {
  const { project, name } = refOf(vm);
  const can = useCan();
  const dialog = useDialog();
  const mayUpdate = can("vm.update", project);
  const columns: Column<NicRow>[] = [
    { key: "network", header: "Network", cell: ({ network }) => <strong>{network}</strong> },
    {
      key: "status",
      header: "Status",
      width: 124,
      cell: ({ mac, isDown }) => {
        if (isDown) return <Badge tone="warn">Link down</Badge>;
        if (!isUp(vm)) return <Badge>Not in use</Badge>;
        const plugged = vm.observed?.pluggedNics.includes(mac);
        return (
          <Badge tone={plugged ? "good" : "info"} busy={!plugged}>
            {plugged ? "Attached" : "Attaching"}
          </Badge>
        );
      },
    },
    { key: "v4", header: "IPv4", cell: ({ v4 }) => mono(v4) },
    { key: "v6", header: "IPv6", grow: 2, optional: true, cell: ({ v6 }) => mono(v6) },
    { key: "mac", header: "MAC address", width: 170, cell: ({ mac }) => mono(mac) },
  ];
  const remove = ({ mac, network, v4, v6 }: NicRow) => {
    const steps = [step(VmService.method.detachNic, { ...targetOf(vm), mac })];
    dialog.open((close) => (
      <Confirm
        title={`Remove the NIC in ${network}?`}
        action="Remove"
        done="Removing the NIC."
        loses={[`Its addresses: ${[mac, v4, v6].filter(Boolean).join(", ")}`, isUp(vm) && "All connections through it"]}
        equivalent={steps}
        onConfirm={() => perform(steps)}
        onClose={close}
      >
        {`Another VM can get its addresses when ${name} has released it.`}
      </Confirm>
    ));
  };
  const add = mayUpdate && can("network.use", project) && (
    <Button small icon={Plus} onClick={() => dialog.open((close) => <AddDialog vm={vm} onClose={close} />)}>
      Add NIC
    </Button>
  );
  return (
    <>
      <Card flush title="NICs" actions={add}>
        <Table
          label="NICs"
          columns={columns}
          rows={rowsOf(vm)}
          rowKey={({ mac }) => mac}
          rowActions={(nic) => [
            mayUpdate && {
              label: "Options",
              onSelect: () => dialog.open((close) => <OptionsDialog vm={vm} nic={nic} onClose={close} />),
            },
            mayUpdate && {
              label: "Allow a further address",
              onSelect: () => dialog.open((close) => <AllowAddress vm={vm} mac={nic.mac} onClose={close} />),
            },
            mayUpdate && { label: "Remove", danger: true, onSelect: () => remove(nic) },
          ]}
          empty={
            <Empty icon={Network} title="No NICs">
              This VM is in no network. A NIC can be added while it runs.
            </Empty>
          }
        />
      </Card>
      <AllowedAddresses vm={vm} />
    </>
  );
}

function OptionFields({ form: { bind } }: { form: Fields<NicForm> }) {
  return (
    <>
      <FieldRow>
        <CountField label="Megabits per second" placeholder="No limit" {...bind("rateMegabits")} />
        <CountField label="Open connections" placeholder="No limit" {...bind("maxConnections")} />
      </FieldRow>
      <FieldRow>
        <TextField label="Tagged VLANs" mono placeholder="10, 20-29" {...bind("trunk")} />
        <TextField label="Subnets behind the guest" mono placeholder="172.20.1.0/24" {...bind("prefixes")} />
      </FieldRow>
      <TextField
        label="Further MAC addresses"
        mono
        hint="With one, the guest may use any IP address."
        {...bind("furtherMacs")}
      />
      <CheckField label="May answer DHCP and send router advertisements" {...bind("serveDhcp")} />
      <CheckField label="Link down, as with a pulled cable" {...bind("linkDown")} />
    </>
  );
}

function OptionsDialog({ vm, nic: { index, mac }, onClose }: VmDialogProps & { nic: NicRow }) {
  const form = useFields(() => nicForm(vm.spec?.nics?.nics[index]));
  return (
    <SpecForm vm={vm} title={`Options of ${mac}`} steps={() => editNic(vm, index, form.values)} onClose={onClose}>
      <OptionFields form={form} />
    </SpecForm>
  );
}

function AddDialog({ vm, onClose }: VmDialogProps) {
  const { project, name } = refOf(vm);
  const form = useFields({ network: "default", v4: "", mac: "" });
  const options = useFields(() => nicForm());
  const { network, v4, mac } = form.values;
  return (
    <ChangeForm
      title={`Add a NIC to ${name}`}
      submit="Add"
      done="Adding the NIC."
      method={VmService.method.attachNic}
      request={() => ({
        ...targetOf(vm),
        nic: { network, v4: v4.trim(), mac: mac.trim(), ...nicSettings(options.values) },
      })}
      onClose={onClose}
    >
      <NetworkField label="Network" project={project} {...form.bind("network")} />
      <FieldRow>
        <TextField label="IPv4 address" placeholder="The next free one" {...form.bind("v4")} />
        <TextField label="MAC address" placeholder="A new one" {...form.bind("mac")} />
      </FieldRow>
      <OptionFields form={options} />
    </ChangeForm>
  );
}
