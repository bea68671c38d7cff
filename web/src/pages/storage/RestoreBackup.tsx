import { useRead, useReadAll, writeTo } from "@/api";
import { type Snapshot, SnapshotService } from "@/gen/berth/v1/snapshot_pb";
import { VmService } from "@/gen/berth/v1/vm_pb";
import { VolumeService } from "@/gen/berth/v1/volume_pb";
import { dateTime } from "@/lib/format";
import { CheckField, ErrorNotice, FieldRow, Notice, Segmented, SelectField, TextField, useFields } from "@/ui";

import { ChangeForm, type Closable } from "../shared/Change";
import { NameField, ProjectField, Repeated } from "../shared/fields";
import * as read from "../shared/read";
import { ClassField, NetworkField } from "../vms/fields";
import { announce, MustStop } from "../vms/snapshotDialogs";
import { isUp } from "../vms/vm";

export const INSTANT_HINT = "It reads from the backup until a job has filled its disks, which must be in a directory.";
const MODES = [
  { value: "replace", label: "Replace the present data" },
  { value: "new", label: "As a copy" },
];

export function RestoreBackup({ snapshot, onClose }: Closable & { snapshot: Snapshot }) {
  const { project = "", name = "", createdAtMs = 0 } = snapshot.meta ?? {};
  const { values, bind } = useFields({
    volume: "",
    mode: "replace",
    newName: "",
    project,
    storageClass: "",
    keeps: undefined as boolean | undefined,
    starts: true,
    instant: false,
    networks: [] as { from: string; to: string }[],
  });
  const presentName = snapshot.presentVm ?? snapshot.vm;
  const original = useRead(VmService.method.getVm, presentName ? { project, name: presentName } : undefined, {
    forget: true,
  });
  const volumes = useReadAll(VolumeService.method.listVolumes, { project }, (page) => page.volumes, { forget: true });
  const vm = original.error?.isNotFound ? undefined : original.data?.vm;
  const isKnown = !original.isLoading && !volumes.isLoading;

  const isWhole = snapshot.vm !== "" && values.volume === "";
  const disks = snapshot.disks
    .map(({ volume }) => volume)
    .filter((volume) => !values.volume || volume === values.volume);
  const remaining = volumes.data?.filter(({ meta }) => disks.includes(meta?.name ?? "")) ?? [];
  const hasBootDisk = disks[0]?.startsWith("vm/");
  const exists = hasBootDisk ? !!vm : remaining.length > 0;
  const replaces = exists && values.mode === "replace";
  const running = replaces && vm && isUp(vm) && (hasBootDisk || remaining[0]?.vm === presentName) ? vm : undefined;
  const isHome = values.project === project;
  const mayKeep = isWhole && !exists && isHome && remaining.length > 0;
  const keepVolumes = mayKeep && (values.keeps ?? remaining.every((volume) => !volume.vm));
  const needsName = (isHome && (exists || (mayKeep && !keepVolumes))) || (!isWhole && hasBootDisk);

  const request = () => {
    if (!isKnown || running) throw new read.Incomplete();
    const source = { write: writeTo(snapshot.meta), project, name, volume: values.volume };
    if (replaces) return source;
    return {
      ...source,
      newName: needsName ? read.name(values.newName) : read.optional(read.name, values.newName),
      // With any option, no data is replaced.
      newProject: values.project,
      storageClass: values.storageClass,
      ...(isWhole && {
        keepVolumes,
        halted: !values.starts,
        instant: values.starts && values.instant,
        networks: Object.fromEntries(values.networks.map(({ from, to }) => [read.text(from), to])),
      }),
    };
  };
  return (
    <ChangeForm
      title={`Restore ${name}`}
      submit="Restore"
      danger={replaces}
      method={SnapshotService.method.restoreBackup}
      request={request}
      after={({ job }) => void announce({ job }, `${name} is restored.`)}
      onClose={onClose}
    >
      <ErrorNotice error={volumes.error} />
      {snapshot.vm && (
        <SelectField
          label="What to restore"
          options={[
            { value: "", label: `The VM ${presentName || snapshot.vm} with all disks` },
            ...snapshot.disks.map(({ volume }, index) => ({
              value: volume,
              label: `Only ${index === 0 ? "its boot disk" : volume}`,
            })),
          ]}
          {...bind("volume")}
        />
      )}
      {exists && <Segmented label="How" options={MODES} {...bind("mode")} />}
      {replaces && (
        <Notice tone="bad" title="What is lost">
          Everything that was written to {disks.join(", ").replace(/^vm\/[^,]+/, `vm/${presentName}`)} since{" "}
          {dateTime(createdAtMs)}.
        </Notice>
      )}
      {running && <MustStop vm={running} />}
      {isKnown && !replaces && (
        <>
          <FieldRow>
            <NameField
              label="New name"
              required={needsName}
              placeholder={needsName ? "" : "As before"}
              {...bind("newName")}
            />
            <ProjectField right="volume.create" {...bind("project")} />
          </FieldRow>
          <ClassField unset="As before" {...bind("storageClass")} />
          {mayKeep && (
            <CheckField
              label={`Attach ${remaining.map(({ meta }) => meta?.name).join(", ")} with the present data`}
              hint="What still exists may be newer than the backup. Without this, the VM needs a new name, and gets copies from the backup."
              {...bind("keeps")}
              value={keepVolumes}
            />
          )}
          {isWhole && <CheckField label="Start the VM if it was meant to run" {...bind("starts")} />}
          {isWhole && values.starts && <CheckField label="Start at once" hint={INSTANT_HINT} {...bind("instant")} />}
          {isWhole && (
            <Repeated label="Other networks" noun="network" blank={{ from: "", to: "default" }} {...bind("networks")}>
              {(pair, change) => (
                <FieldRow>
                  <TextField
                    label="In the backup"
                    mono
                    required
                    value={pair.from}
                    onChange={(from) => change({ from })}
                  />
                  <NetworkField
                    label="Now"
                    project={values.project}
                    value={pair.to}
                    onChange={(to) => change({ to })}
                  />
                </FieldRow>
              )}
            </Repeated>
          )}
        </>
      )}
    </ChangeForm>
  );
}
