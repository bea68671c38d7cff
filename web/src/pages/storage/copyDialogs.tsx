import { useLocation } from "wouter";

import { useCan, useRead } from "@/api";
import { PoolService } from "@/gen/berth/v1/pool_pb";
import { type Snapshot, SnapshotService } from "@/gen/berth/v1/snapshot_pb";
import { VmService } from "@/gen/berth/v1/vm_pb";
import type { Volume } from "@/gen/berth/v1/volume_pb";
import { vmPath } from "@/lib/paths";
import { CheckField, FieldRow, Segmented, SelectField, TextField, useFields } from "@/ui";

import { ChangeForm, type Closable } from "../shared/Change";
import { named, NameField, namesOf, ProjectField, useFirstProject, VmField } from "../shared/fields";
import * as read from "../shared/read";
import { holdsBackups } from "./pools";

export function CreateSnapshot({ volume, backup, onClose }: Closable & { volume?: Volume; backup: boolean }) {
  const first = useFirstProject("volume.create");
  const pools = useRead(
    PoolService.method.listPools,
    useCan()("host.read", "") && backup ? {} : undefined,
  ).data?.pools.filter(holdsBackups);
  const { values, bind } = useFields({
    project: volume?.meta?.project ?? first,
    of: volume ? "volume" : "vm",
    source: volume?.meta?.name ?? "",
    name: "",
    pool: "",
    freezes: true,
  });
  const noun = backup ? "backup" : "snapshot";
  return (
    <ChangeForm
      title={`Take a ${noun}${volume ? ` of ${values.source}` : ""}`}
      submit={`Take ${noun}`}
      done={`Taking the ${noun} ${values.name}`}
      method={SnapshotService.method.createSnapshot}
      request={() => ({
        project: values.project,
        name: read.name(values.name),
        [values.of]: read.text(values.source),
        backup,
        pool: values.pool.trim(),
        freezeMs: values.freezes ? undefined : 0n,
      })}
      onClose={onClose}
    >
      <FieldRow>
        <NameField {...bind("name")} />
        <ProjectField right="volume.create" disabled={!!volume} {...bind("project")} />
      </FieldRow>
      {!volume && (
        <Segmented
          label="Of"
          options={[
            { value: "vm", label: "All disks of a VM" },
            { value: "volume", label: "One volume" },
          ]}
          {...bind("of")}
        />
      )}
      {!volume &&
        (values.of === "vm" ? (
          <VmField label="VM" required project={values.project} {...bind("source")} />
        ) : (
          <TextField label="Volume" mono required {...bind("source")} />
        ))}
      {pools && (
        <SelectField
          label="Backup pool"
          error={pools.length === 0 && "There is no backup pool. Create one under Pools first."}
          options={[
            { value: "", label: pools.length === 1 ? `The only one, ${pools[0]?.meta?.name}` : "Choose…" },
            ...(pools.length > 1 ? named(namesOf(pools)) : []),
          ]}
          {...bind("pool")}
        />
      )}
      {backup && !pools && <TextField label="Backup pool" mono placeholder="The only one" {...bind("pool")} />}
      <CheckField
        label="Freeze the guest's file systems meanwhile"
        hint="Needs the guest agent. Without it, the data is as after a power cut."
        {...bind("freezes")}
      />
    </ChangeForm>
  );
}

export function CloneFromSnapshot({ snapshot: { meta }, onClose }: Closable & { snapshot: Snapshot }) {
  const [, navigate] = useLocation();
  const { values, bind } = useFields({ name: "" });
  const project = meta?.project ?? "";
  return (
    <ChangeForm
      title={`Create a VM from ${meta?.name}`}
      submit="Create"
      done={`Created ${values.name}`}
      method={VmService.method.cloneVm}
      request={() => ({ project, name: read.name(values.name), fromSnapshot: meta?.name ?? "" })}
      after={() => navigate(vmPath(project, values.name))}
      onClose={onClose}
    >
      <NameField hint="The VM gets copies of the disks, new addresses and no user data." {...bind("name")} />
    </ChangeForm>
  );
}
