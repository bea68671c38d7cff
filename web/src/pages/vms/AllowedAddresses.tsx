// Further addresses that the NICs of a VM may use, such as that of keepalived.
import { useCan, useReadAll } from "@/api";
import { NetworkObjectKind, NetworkObjectService } from "@/gen/berth/v1/network_object_pb";
import type { Vm } from "@/gen/berth/v1/vm_pb";
import { Card, ErrorNotice, Table, TextField, useFields } from "@/ui";

import { ChangeForm, ConfirmChange, useOpener } from "../shared/Change";
import { someOf, textColumn } from "../shared/Listing";
import * as read from "../shared/read";
import type { VmDialogProps } from "./actions";
import { refOf, targetOf } from "./vm";

interface Allowed {
  address: string;
  mac: string;
  others: string[];
}

function requestFor(vm: Vm, mac: string, address: string, allowed: boolean) {
  const { name, ...target } = targetOf(vm);
  return { ...target, vm: name, mac, address, allowed };
}

export function AllowAddress({ vm, mac, onClose }: VmDialogProps & { mac: string }) {
  const { values, bind } = useFields({ address: "" });
  return (
    <ChangeForm
      title={`Allow ${mac} a further address`}
      submit="Allow"
      done={`Allowed ${values.address.trim()}`}
      method={NetworkObjectService.method.allowAddress}
      request={() => requestFor(vm, mac, read.text(values.address), true)}
      onClose={onClose}
    >
      <TextField
        mono
        required
        label="Address"
        hint="One of the NIC's subnet, which the guest sets itself. Several VMs can share it, as with keepalived."
        {...bind("address")}
      />
    </ChangeForm>
  );
}

function Forbid({ vm, mac, address, onClose }: VmDialogProps & Allowed) {
  return (
    <ConfirmChange
      title={`Forbid ${address}?`}
      action="Forbid"
      done={`Forbade ${address}`}
      method={NetworkObjectService.method.allowAddress}
      request={() => requestFor(vm, mac, address, false)}
      loses={[`The connections of ${refOf(vm).name} with this address.`]}
      onClose={onClose}
    />
  );
}

export function AllowedAddresses({ vm }: { vm: Vm }) {
  const [{ project, name }, can, opener] = [refOf(vm), useCan(), useOpener()];
  const { data = [], error } = useReadAll(
    NetworkObjectService.method.listNetworkObjects,
    can("network.read", project) ? { kind: NetworkObjectKind.SHARED_ADDRESS, project } : undefined,
    (page) => page.objects,
  );
  const rows = data.flatMap(({ spec }) => {
    if (spec?.kind.case !== "sharedAddress") return [];
    const { address, nics } = spec.kind.value;
    const others = read.without(
      nics.map((nic) => nic.vm),
      [name],
    );
    return nics.filter((nic) => nic.vm === name).map(({ mac }) => ({ address, mac, others }));
  });
  if (rows.length === 0) return <ErrorNotice error={error} />;
  return (
    <Card flush title="Allowed addresses" description="Each leads to the NIC that has announced it last.">
      <Table<Allowed>
        label="Allowed addresses"
        rows={rows}
        rowKey={({ address, mac }) => `${address} ${mac}`}
        columns={[
          textColumn("Address", (row) => row.address),
          textColumn("NIC", (row) => row.mac),
          textColumn("Shared with", (row) => someOf(row.others)),
        ]}
        rowActions={(row) => [
          can("vm.update", project) && { label: "Forbid", danger: true, onSelect: opener(Forbid, { vm, ...row }) },
        ]}
      />
    </Card>
  );
}
