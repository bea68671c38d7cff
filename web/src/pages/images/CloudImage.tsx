import { ImageService } from "@/gen/berth/v1/image_pb";
import { SelectField, TextField, useFields } from "@/ui";

import { ChangeForm } from "../shared/Change";
import { NameField } from "../shared/fields";
import * as read from "../shared/read";
import { type ImageFormProps, imageNameError, OwnerField, readName, useFirstOwner } from "./dialogs";
import { ownedBy } from "./owner";

function published(name: string, label: string, directory: string, file: string, sums: string) {
  return { value: name, label, url: `https://${directory}/${file}`, checksum: `https://${directory}/${sums}` };
}

const debian = (version: number, release: string) =>
  published(
    `debian-${version}`,
    `Debian ${version}`,
    `cloud.debian.org/images/cloud/${release}/latest`,
    `debian-${version}-generic-amd64.qcow2`,
    "SHA512SUMS",
  );
const ubuntu = (version: string, release: string) =>
  published(
    `ubuntu-${version}`,
    `Ubuntu ${version} LTS`,
    `cloud-images.ubuntu.com/${release}/current`,
    `${release}-server-cloudimg-amd64.img`,
    "SHA256SUMS",
  );
const alma = (version: number) =>
  published(
    `almalinux-${version}`,
    `AlmaLinux ${version}`,
    `repo.almalinux.org/almalinux/${version}/cloud/x86_64/images`,
    `AlmaLinux-${version}-GenericCloud-latest.x86_64.qcow2`,
    "CHECKSUM",
  );
const rocky = (version: number) =>
  published(
    `rocky-${version}`,
    `Rocky Linux ${version}`,
    `dl.rockylinux.org/pub/rocky/${version}/images/x86_64`,
    `Rocky-${version}-GenericCloud-Base.latest.x86_64.qcow2`,
    "CHECKSUM",
  );

/** Only addresses that always have the newest build, so that a refresh works. */
const DISTRIBUTIONS = [
  debian(13, "trixie"),
  debian(12, "bookworm"),
  ubuntu("24.04", "noble"),
  ubuntu("22.04", "jammy"),
  alma(10),
  alma(9),
  rocky(10),
  rocky(9),
];

export function CloudImage({ project, after, onClose }: ImageFormProps) {
  const owner = useFirstOwner(project);
  const { values, bind, set } = useFields({
    chosen: "",
    name: "",
    url: "",
    checksum: "",
    owner,
  });
  const choose = (name: string) => {
    const { url = "", checksum = "" } = DISTRIBUTIONS.find(({ value }) => value === name) ?? {};
    set("chosen", name);
    set("name", name);
    set("url", url);
    set("checksum", checksum);
  };
  return (
    <ChangeForm
      wide
      title="Get a cloud image"
      submit="Import"
      done={`Importing ${values.name}`}
      method={ImageService.method.importImage}
      request={() => ({
        name: readName(values.name),
        urls: [read.text(values.url)],
        checksum: read.text(values.checksum),
        ...ownedBy(values.owner),
      })}
      after={() => after?.(values.name)}
      onClose={onClose}
    >
      <SelectField label="Distribution" options={DISTRIBUTIONS} value={values.chosen} onChange={choose} />
      <NameField {...bind("name")} error={imageNameError(values.name)} />
      <TextField
        label="URL"
        required
        hint="A host downloads it when you press Import. You can name a mirror instead."
        {...bind("url")}
      />
      <TextField label="Checksum file" required {...bind("checksum")} />
      <OwnerField {...bind("owner")} />
    </ChangeForm>
  );
}
