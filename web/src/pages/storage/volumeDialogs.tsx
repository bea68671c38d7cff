import { useLocation } from "wouter";

import { call, useAction, useCan, useRead, useReadAll, writeTo } from "@/api";
import { ImageService } from "@/gen/berth/v1/image_pb";
import { PoolService } from "@/gen/berth/v1/pool_pb";
import type { Snapshot } from "@/gen/berth/v1/snapshot_pb";
import { type Volume, VolumePhase, VolumeService } from "@/gen/berth/v1/volume_pb";
import { bytes, enumLabel, sizeInput } from "@/lib/format";
import { Badge, FieldRow, type MenuItem, SelectField, useFields } from "@/ui";

import { usableIn } from "../images/owner";
import { ChangeForm, type Closable, ConfirmChange, useOpener } from "../shared/Change";
import {
  CountField,
  HostField,
  LabelsField,
  named,
  NameField,
  namesOf,
  ProjectField,
  SizeField,
  useFirstProject,
} from "../shared/fields";
import * as read from "../shared/read";
import { CreateSnapshot } from "./copyDialogs";

function target({ meta }: Volume) {
  return { write: writeTo(meta), project: meta?.project ?? "", name: meta?.name ?? "" };
}

export function ClassField({ unset, ...props }: { unset: string; value: string; onChange: (value: string) => void }) {
  const classes = useRead(PoolService.method.listStorageClasses, {}).data?.storageClasses;
  return (
    <SelectField label="Storage class" options={[{ value: "", label: unset }, ...named(namesOf(classes))]} {...props} />
  );
}

/** Creates a blank volume, or a copy of an image, of `volume` or of a disk of `snapshot`. */
export function CreateVolume({ volume, snapshot, onClose }: Closable & { volume?: Volume; snapshot?: Snapshot }) {
  const source = (volume ?? snapshot)?.meta;
  const first = useFirstProject("volume.create");
  const images = useReadAll(ImageService.method.listImages, source ? undefined : {}, (page) => page.images).data;
  const disks = snapshot?.disks.map((disk) => disk.volume) ?? [];
  const { values, bind } = useFields({
    name: "",
    project: source?.project ?? first,
    image: "",
    size: "",
    storageClass: "",
    labels: "",
    disk: disks[0] ?? "",
  });
  const inheritsSize = !!source || values.image !== "";
  return (
    <ChangeForm
      title={source ? `Create a volume from ${source.name}` : "Create a volume"}
      submit="Create"
      done={`Created the volume ${values.name}`}
      method={VolumeService.method.createVolume}
      request={() => ({
        project: values.project,
        name: read.name(values.name),
        labels: read.labels(values.labels),
        storageClass: values.storageClass,
        fromVolume: volume?.meta?.name ?? (disks.length > 1 ? values.disk : ""),
        fromSnapshot: snapshot?.meta?.name ?? "",
        spec: {
          image: values.image,
          sizeBytes: inheritsSize ? (read.optional(read.size, values.size) ?? 0n) : read.size(values.size),
        },
      })}
      onClose={onClose}
    >
      <FieldRow>
        <NameField {...bind("name")} />
        <ProjectField right="volume.create" disabled={!!source} {...bind("project")} />
      </FieldRow>
      {!source && (
        <SelectField
          label="Contents"
          options={[
            { value: "", label: "Blank" },
            ...namesOf(usableIn(values.project, images)).map((value) => ({ value, label: `Image ${value}` })),
          ]}
          {...bind("image")}
        />
      )}
      {disks.length > 1 && <SelectField label="Disk" options={named(disks)} {...bind("disk")} />}
      <FieldRow>
        <SizeField
          label="Size"
          required={!inheritsSize}
          placeholder={inheritsSize ? "That of the source" : "20GiB"}
          {...bind("size")}
        />
        <ClassField unset={source ? "That of the source" : "Default"} {...bind("storageClass")} />
      </FieldRow>
      <LabelsField {...bind("labels")} />
    </ChangeForm>
  );
}

function EditVolume({ volume, onClose }: Closable & { volume: Volume }) {
  const { sizeBytes = 0n, iopsLimit = 0n, bandwidthLimitBytes = 0n } = volume.spec ?? {};
  const { values, bind } = useFields({
    size: sizeInput(sizeBytes),
    iops: iopsLimit ? String(iopsLimit) : "",
    bandwidth: bandwidthLimitBytes ? sizeInput(bandwidthLimitBytes) : "",
  });
  return (
    <ChangeForm
      title={`Resize or limit ${volume.meta?.name}`}
      submit="Save"
      done={`Changed ${volume.meta?.name}`}
      method={VolumeService.method.updateVolume}
      request={() => ({
        ...target(volume),
        ...read.anyOf({
          sizeBytes: read.changed(sizeBytes, read.size(values.size)),
          iopsLimit: read.changed(iopsLimit, read.optional(read.bigCount, values.iops) ?? 0n),
          bandwidthLimitBytes: read.changed(bandwidthLimitBytes, read.optional(read.size, values.bandwidth) ?? 0n),
        }),
      })}
      onClose={onClose}
    >
      <SizeField
        label="Size"
        required
        hint="A volume can only grow. A running guest sees the change at once."
        {...bind("size")}
      />
      <FieldRow>
        <CountField label="Operations per second" placeholder="No limit" {...bind("iops")} />
        <SizeField label="Bytes per second" placeholder="No limit" {...bind("bandwidth")} />
      </FieldRow>
    </ChangeForm>
  );
}

function MoveVolume({ volume, onClose }: Closable & { volume: Volume }) {
  const { values, bind } = useFields({ storageClass: "", host: "" });
  return (
    <ChangeForm
      title={`Move ${volume.meta?.name}`}
      submit="Move"
      done={`Moving ${volume.meta?.name}`}
      method={VolumeService.method.moveVolume}
      request={() => {
        read.text(values.storageClass + values.host);
        return { ...target(volume), storageClass: values.storageClass, host: values.host.trim() };
      }}
      onClose={onClose}
    >
      <p>
        It is in the pool {volume.pool}
        {volume.host && ` on ${volume.host}`}. Its VM can keep running while it moves.
      </p>
      <ClassField unset="Keep the pool" {...bind("storageClass")} />
      {!volume.vm && (
        <HostField label="Host" placeholder="Keep the host" hint="Only for a local pool." {...bind("host")} />
      )}
    </ChangeForm>
  );
}

function DeleteVolume({ volume, onClose }: Closable & { volume: Volume }) {
  const [, navigate] = useLocation();
  const name = volume.meta?.name ?? "";
  return (
    <ConfirmChange
      title={`Delete the volume ${name}?`}
      action="Delete"
      done={`Deleted the volume ${name}`}
      typeName={name}
      method={VolumeService.method.deleteVolume}
      request={() => target(volume)}
      after={() => navigate(`/volumes${location.search}`)}
      loses={[`All data on this disk of ${bytes(volume.spec?.sizeBytes ?? 0)}.`]}
      onClose={onClose}
    />
  );
}

export function useVolumeActions(): (volume: Volume) => MenuItem[] {
  const [can, opener, run] = [useCan(), useOpener(), useAction()];
  return (volume) => {
    const [project, name] = [volume.meta?.project, volume.meta?.name];
    const [mayUpdate, mayCopy] = [
      can("volume.update", project),
      can("volume.create", project) && can("volume.use", project),
    ];
    const excludeFromBackups = volume.meta?.labels["berth.dev/exclude-from-backups"]?.toLowerCase() !== "true";
    const exclude = () =>
      run(`Backups of its VM now ${excludeFromBackups ? "leave out" : "have"} ${name}`, () =>
        call(VolumeService.method.updateVolume, { ...target(volume), excludeFromBackups }),
      );
    const deleteProtected = !volume.deleteProtected;
    const protect = () =>
      run(`${name} is ${deleteProtected ? "now" : "no longer"} protected against deletion`, () =>
        call(VolumeService.method.protectVolume, { ...target(volume), deleteProtected }),
      );
    return [
      mayUpdate && { label: "Resize or limit…", onSelect: opener(EditVolume, { volume }) },
      mayUpdate && { label: "Move…", onSelect: opener(MoveVolume, { volume }) },
      mayCopy && { label: "Copy…", onSelect: opener(CreateVolume, { volume }) },
      mayCopy && { label: "Take a snapshot…", onSelect: opener(CreateSnapshot, { volume, backup: false }) },
      mayCopy && { label: "Back up…", onSelect: opener(CreateSnapshot, { volume, backup: true }) },
      mayUpdate &&
        can("volume.delete", project) &&
        !volume.bootDisk && {
          label: excludeFromBackups ? "Leave out of backups" : "Include in backups",
          onSelect: exclude,
        },
      mayUpdate && { label: deleteProtected ? "Protect against deletion" : "Allow deletion", onSelect: protect },
      can("volume.delete", project) && {
        label: volume.vm ? "Delete (detach it first)" : volume.deleteProtected ? "Delete (protected)" : "Delete…",
        danger: true,
        disabled: volume.vm !== "" || volume.deleteProtected,
        onSelect: opener(DeleteVolume, { volume }),
      },
    ];
  };
}

export function VolumeBadge({ volume }: { volume: Volume }) {
  if (volume.job && !volume.job.endedAtMs)
    return (
      <Badge tone="info" busy title={volume.job.description}>
        Copying
      </Badge>
    );
  if (volume.phase === VolumePhase.PLUGGED) return <Badge tone="good">Attached</Badge>;
  return (
    <Badge tone={volume.phase === VolumePhase.FREE ? "neutral" : "info"} busy={volume.phase === VolumePhase.RELEASING}>
      {enumLabel(VolumePhase, volume.phase)}
    </Badge>
  );
}
