import { type CephDisk, CephService } from "@/gen/berth/v1/ceph_pb";
import { FieldRow, SelectField, TextField, useFields } from "@/ui";

import { ChangeForm, type Closable, ConfirmChange } from "../shared/Change";
import { HostField, NameField, SizeField } from "../shared/fields";
import * as read from "../shared/read";

export function InitCeph({ onClose }: Closable) {
  const { values, bind } = useFields({
    hosts: "",
    pool: "ceph",
    failureDomain: "host",
    network: "",
    replication: "",
    memory: "5GiB",
  });
  return (
    <ChangeForm
      title="Set up Ceph"
      submit="Set up"
      done="Ceph is being set up"
      method={CephService.method.initCeph}
      request={() => ({
        hosts: read.list(read.text(values.hosts)),
        spec: {
          pool: read.name(values.pool),
          failureDomain: values.failureDomain,
          network: values.network.trim(),
          replicationNetwork: values.replication.trim(),
          diskMemoryBytes: read.size(values.memory),
        },
      })}
      onClose={onClose}
    >
      <TextField
        mono
        required
        label="Hosts of the monitors"
        hint="Three or five, separated by commas. Once the monitors start, these settings are final."
        {...bind("hosts")}
      />
      <FieldRow>
        <NameField label="Pool" {...bind("pool")} />
        <SelectField
          label="Each copy in another"
          options={[
            { value: "host", label: "Host" },
            { value: "rack", label: "Rack" },
            { value: "zone", label: "Zone" },
          ]}
          {...bind("failureDomain")}
        />
      </FieldRow>
      <FieldRow>
        <TextField mono label="Subnet" hint="Empty uses the addresses of the hosts." {...bind("network")} />
        <TextField mono label="Replication network" hint="Empty uses the same subnet." {...bind("replication")} />
      </FieldRow>
      <SizeField required label="Memory for each disk" {...bind("memory")} />
    </ChangeForm>
  );
}

export function AddMonitor({ onClose }: Closable) {
  const { values, bind } = useFields({ host: "" });
  return (
    <ChangeForm
      title="Add a monitor"
      submit="Add"
      done={`Adding a monitor on ${values.host}`}
      method={CephService.method.addCephMonitor}
      request={() => ({ host: read.name(values.host) })}
      onClose={onClose}
    >
      <HostField required label="Host" {...bind("host")} />
    </ChangeForm>
  );
}

export function AddDisk({ onClose }: Closable) {
  const { values, bind } = useFields({ host: "", device: "", erase: "" });
  return (
    <ChangeForm
      title="Add a disk to Ceph"
      submit="Add"
      done={`${values.host} checks the disk`}
      method={CephService.method.addCephDisk}
      request={() => ({ host: read.name(values.host), device: read.text(values.device), erase: values.erase.trim() })}
      onClose={onClose}
    >
      <FieldRow>
        <HostField required label="Host" {...bind("host")} />
        <TextField mono required label="Disk" placeholder="/dev/sdb" {...bind("device")} />
      </FieldRow>
      <TextField
        mono
        label="Erase"
        hint="A disk that holds anything is refused. Type its path again to destroy what it holds."
        {...bind("erase")}
      />
    </ChangeForm>
  );
}

export function RemoveDisk({ disk: { host, osd, device }, onClose }: Closable & { disk: CephDisk }) {
  const disk = osd === undefined ? device : `osd.${osd}`;
  return (
    <ConfirmChange
      title={`Remove ${disk} of ${host}?`}
      action="Remove"
      done={`Removing ${disk}`}
      method={CephService.method.removeCephDisk}
      request={() => ({ host, disk })}
      loses={["Its space. Ceph first moves its data to the other disks."]}
      onClose={onClose}
    />
  );
}
