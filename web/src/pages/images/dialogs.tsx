import { useLocation } from "wouter";

import { step, useCan, useProjects, writeTo } from "@/api";
import { type Image, ImageService } from "@/gen/berth/v1/image_pb";
import type { Snapshot } from "@/gen/berth/v1/snapshot_pb";
import { bytes, nameError } from "@/lib/format";
import { FileField, FormDialog, Progress, Segmented, SelectField, TextArea, TextField, useFields } from "@/ui";

import { ChangeForm, type Closable, ConfirmChange } from "../shared/Change";
import { LabelsField, named, NameField, SecretField, useFirstProject } from "../shared/fields";
import * as read from "../shared/read";
import { isTemporary, ownedBy, ownerOf } from "./owner";
import { startUpload, stopUpload, useUploads } from "./uploads";

export interface ImageFormProps extends Closable {
  /** Of the VM for which the image is meant. */
  project?: string;
  /** Gets the name when the import has begun. */
  after?: (name: string) => void;
}

/** The owner with which a form begins: the cluster, if the account may give it images. */
export function useFirstOwner(wanted?: string): string {
  const [can, project] = [useCan(), useFirstProject("volume.create")];
  return can("image.update", "") ? "" : (wanted ?? project);
}

export function OwnerField(props: { value: string; onChange: (value: string) => void }) {
  const cluster = useCan()("image.update", "") ? [{ value: "", label: "All projects" }] : [];
  const projects = useProjects("volume.create").map((value) => ({ value, label: `Project ${value}` }));
  const hint = props.value
    ? "No other project sees it. It counts against the storage quota."
    : "All projects can read the image, with any secrets on the disk.";
  return <SelectField label="Available to" hint={hint} options={[...cluster, ...projects]} {...props} />;
}

export function ImportImage({ onClose }: Closable) {
  const owner = useFirstOwner();
  const { values, bind } = useFields({
    name: "",
    source: "url",
    urls: "",
    registry: "",
    checksum: "",
    secret: "",
    owner,
    labels: "",
  });
  const byUrl = values.source === "url";
  return (
    <ChangeForm
      title="Import an image"
      submit="Import"
      done={`Importing ${values.name}`}
      method={ImageService.method.importImage}
      request={() => ({
        name: readName(values.name),
        labels: read.labels(values.labels),
        // A URL may contain commas.
        urls: byUrl ? read.text(values.urls).split(/\s+/) : [],
        registry: byUrl ? "" : read.text(values.registry),
        checksum: values.checksum.trim(),
        secret: values.secret,
        ...ownedBy(values.owner),
      })}
      onClose={onClose}
    >
      <NameField placeholder="debian-13" {...bind("name")} error={imageNameError(values.name)} />
      <OwnerField {...bind("owner")} />
      <Segmented
        label="Source"
        options={[
          { value: "url", label: "Web address" },
          { value: "registry", label: "Container disk" },
        ]}
        {...bind("source")}
      />
      {byUrl ? (
        <TextArea
          label="URL"
          rows={2}
          required
          hint="A host downloads, checks and converts the file. Further lines are mirrors."
          {...bind("urls")}
        />
      ) : (
        <TextField
          label="Reference"
          mono
          required
          placeholder="registry.example/disks/debian:13"
          {...bind("registry")}
        />
      )}
      <TextField
        label="Checksum"
        mono
        placeholder="sha256:…"
        hint="Of the file as it is published, or the URL of a checksum file."
        {...bind("checksum")}
      />
      <SecretField label="Credentials" hint="A secret with headers or a password for the server." {...bind("secret")} />
      <LabelsField {...bind("labels")} />
    </ChangeForm>
  );
}

export function UploadProgress({ upload }: { upload: { step: string; doneBytes: number; totalBytes: number } }) {
  const { doneBytes, totalBytes } = upload;
  if (totalBytes === 0) return <Progress label={upload.step} />;
  return (
    <Progress label={upload.step} value={doneBytes / totalBytes} text={`${bytes(doneBytes)} of ${bytes(totalBytes)}`} />
  );
}

/** The name of an image may have dots between its parts. */
export function imageNameError(name: string): string | undefined {
  return nameError(name.replace(/(?<=[a-z0-9])\.(?=[a-z0-9])/g, "-"));
}

export function readName(name: string): string {
  return read.text(imageNameError(name) ? "" : name);
}

function nameOfFile(file: File): string {
  const stem = file.name
    .toLowerCase()
    .replace(/(\.(qcow2|img|raw|iso|vmdk|vhdx?|vdi|ova|tar|zip|bz2|gz|xz|zst))+$/, "");
  return stem
    .replace(/[^a-z0-9]+/g, "-")
    .slice(0, 63)
    .replace(/^-|-$/g, "");
}

/** With `image`, it resumes the upload of that image. */
export function UploadImage({ image, project, after, onClose }: ImageFormProps & { image?: Image }) {
  const owner = useFirstOwner(project);
  const { values, bind, set } = useFields({
    owner,
    name: image?.meta?.name ?? "",
    file: undefined as File | undefined,
    checksum: "",
    labels: "",
  });
  const upload = useUploads().find(({ name }) => name === values.name);
  const { file } = values;
  const request = read.attempt(() => ({
    name: readName(values.name),
    labels: image?.meta?.labels ?? read.labels(values.labels),
    checksum: values.checksum.trim(),
    file: read.need(file?.size ? file : undefined),
    ...ownedBy(image ? ownerOf(image) : values.owner),
    ...(image && isTemporary(image) && { keep: false }),
  }));
  return (
    <FormDialog
      title={image ? `Resume the upload of ${values.name}` : "Upload an image"}
      submit={image ? "Resume" : "Upload"}
      invalid={!request}
      equivalent={[
        request &&
          step(ImageService.method.importImage, {
            name: request.name,
            labels: request.labels,
            checksum: request.checksum,
            uploadSizeBytes: BigInt(request.file.size),
            privateProject: request.privateProject,
            keep: request.keep,
          }),
      ]}
      onSubmit={() => startUpload(read.need(request)).then(() => after?.(values.name))}
      onClose={onClose}
    >
      <FileField
        label="File"
        required
        error={file?.size === 0 && "This file is empty."}
        hint={
          image
            ? "Choose the same file again. Only what the host lacks is sent."
            : "qcow2, raw, ISO, VMDK, VDI or VHD, also compressed or in a tar, OVA or zip archive."
        }
        onChange={(chosen) => {
          set("file", chosen);
          if (!values.name) set("name", nameOfFile(chosen));
        }}
      />
      {!image && <NameField {...bind("name")} error={imageNameError(values.name)} />}
      {!image && <OwnerField {...bind("owner")} />}
      <TextField
        label="Checksum"
        mono
        placeholder="sha256:…"
        hint="If you leave it empty, this page reads the file once to compute it."
        {...bind("checksum")}
      />
      {!image && <LabelsField {...bind("labels")} />}
      {upload && <UploadProgress upload={upload} />}
    </FormDialog>
  );
}

export function ImageFromSnapshot({ snapshot: { meta, disks }, onClose }: Closable & { snapshot: Snapshot }) {
  const [, navigate] = useLocation();
  const owner = useCan()("image.update", "") ? "" : (meta?.project ?? "");
  const { values, bind } = useFields({ name: "", owner, volume: disks[0]?.volume ?? "", labels: "" });
  const upload = useUploads().find(({ name }) => name === values.name);
  const request = read.attempt(() => ({
    name: readName(values.name),
    labels: read.labels(values.labels),
    checksum: "",
    file: { project: meta?.project ?? "", name: meta?.name ?? "", volume: values.volume },
    ...ownedBy(values.owner),
  }));
  return (
    <FormDialog
      title={`Create an image from ${meta?.name}`}
      submit="Create"
      invalid={!request}
      onSubmit={async () => {
        await startUpload(read.need(request));
        navigate("/images");
      }}
      onClose={onClose}
    >
      <p>The data passes through this tab, so keep it open.</p>
      <NameField {...bind("name")} error={imageNameError(values.name)} />
      <OwnerField {...bind("owner")} />
      {disks.length > 1 && (
        <SelectField label="Disk" options={named(disks.map(({ volume }) => volume))} {...bind("volume")} />
      )}
      <LabelsField {...bind("labels")} />
      {upload && <UploadProgress upload={upload} />}
    </FormDialog>
  );
}

export function RefreshImage({ image: { meta, importJob }, onClose }: Closable & { image: Image }) {
  const { values, bind } = useFields({ checksum: "" });
  return (
    <ChangeForm
      title={`Refresh the image ${meta?.name}`}
      submit="Refresh"
      done={`Refreshing ${meta?.name}`}
      method={ImageService.method.importImage}
      request={() => ({ name: meta?.name ?? "", refresh: true, checksum: values.checksum.trim() })}
      onClose={onClose}
    >
      <p>A host downloads it again. New disks get the new file, and existing ones keep theirs.</p>
      <TextField
        label="Checksum"
        mono
        placeholder={importJob?.imageImport?.expectedChecksum}
        hint="Of the new file, or the URL of a checksum file. Empty keeps the earlier one."
        {...bind("checksum")}
      />
    </ChangeForm>
  );
}

export function DeleteImage({ image: { meta, spec }, onClose }: Closable & { image: Image }) {
  const [, navigate] = useLocation();
  const name = meta?.name ?? "";
  return (
    <ConfirmChange
      title={spec ? `Delete the image ${name}?` : `Discard the import of ${name}?`}
      action={spec ? "Delete" : "Discard"}
      done={`Deleted ${name}`}
      method={ImageService.method.deleteImage}
      request={() => ({ write: writeTo(meta), name })}
      after={() => {
        stopUpload(name);
        navigate("/images");
      }}
      loses={[
        spec
          ? "The image: new VMs and volumes cannot be made from it until it is imported again."
          : "What was received so far.",
      ]}
      onClose={onClose}
    >
      {spec && <p>An image that a VM uses cannot be deleted. Hosts keep its file until they need the space.</p>}
    </ConfirmChange>
  );
}
