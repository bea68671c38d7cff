import { useLocation } from "wouter";

import { useCan, useRead, writeTo } from "@/api";
import { PoolService, type PoolSpace, type StoragePool } from "@/gen/berth/v1/pool_pb";
import { bytes, plural } from "@/lib/format";
import {
  Badge,
  CheckField,
  FieldRow,
  type MenuItem,
  Meter,
  None,
  SelectField,
  TextArea,
  TextField,
  useFields,
} from "@/ui";

import { ChangeForm, type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { CountField, NameField, SecretField } from "../shared/fields";
import * as read from "../shared/read";
import { EditCopy, StopCopying } from "./poolCopy";
import { PoolKey } from "./PoolKey";

const KINDS = [
  { value: "directory", label: "Directory on each host", field: "Path", example: "/srv/berth" },
  { value: "shared-directory", label: "Shared directory", field: "Path", example: "/mnt/nfs/berth" },
  { value: "lvm-thin", label: "LVM thin pool", field: "Volume group and pool", example: "vg0/thin" },
  { value: "shared-lvm", label: "LVM on an array", field: "", example: "" },
  { value: "block", label: "LUNs of an array", field: "", example: "" },
  { value: "rbd", label: "Ceph RBD", field: "Pool in Ceph", example: "vms" },
  { value: "backup-directory", label: "Backups in a directory", field: "Path", example: "/mnt/backup" },
  { value: "s3", label: "Backups in S3", field: "URL of the bucket", example: "https://s3.example/bucket/prefix" },
];

const ACCESS = [
  { value: "", label: "There are none" },
  { value: "read-only", label: "Only read them" },
  { value: "take-over", label: "Take over, and lock it out" },
];

const isBackupKind = (kind: string | undefined) => kind === "s3" || kind === "backup-directory";
const isLunKind = (kind: string | undefined) => kind === "block" || kind === "shared-lvm";
const OVERCOMMIT_HINT = "The sizes of all disks together may be this many percent of the capacity.";
const MONITORS_HINT = "Each HOST or HOST:PORT, with commas between them.";

export function holdsBackups({ spec }: StoragePool): boolean {
  return isBackupKind(spec?.kind);
}

export function kindOf({ spec }: StoragePool): string {
  return KINDS.find(({ value }) => value === spec?.kind)?.label ?? spec?.kind ?? "";
}

export function PoolBadge({ pool }: { pool: StoragePool }) {
  if (pool.health.startsWith("HEALTH_ERR")) return <Badge tone="bad">Ceph error</Badge>;
  if (pool.health.startsWith("HEALTH_WARN")) return <Badge tone="warn">Ceph warning</Badge>;
  if (pool.health && isLunKind(pool.spec?.kind)) return <Badge tone="warn">Needs attention</Badge>;
  if (pool.copyFailure) return <Badge tone="warn">Copy fails</Badge>;
  if (pool.withheld) return <Badge tone="warn">Withheld</Badge>;
  if (pool.readyHosts > 0 && pool.missingImages.length > 0) return <Badge tone="warn">Lacks images</Badge>;
  return pool.readyHosts > 0 ? (
    <Badge tone="good">On {plural(pool.readyHosts, "host")}</Badge>
  ) : (
    <Badge tone="warn">On no host</Badge>
  );
}

export function SpaceMeter({ space }: { space: PoolSpace | undefined }) {
  if (!space?.capacityBytes) return <None />;
  const used = space.capacityBytes - space.freeBytes;
  return (
    <Meter
      label="Used"
      value={used}
      max={space.capacityBytes}
      text={`${bytes(used)} of ${bytes(space.capacityBytes)}`}
    />
  );
}

export function CreatePool({ onClose }: Closable) {
  const { values, bind } = useFields({
    name: "",
    kind: "directory",
    location: "",
    devices: "",
    region: "",
    secret: "",
    monitors: "",
    user: "",
    overcommit: "",
    preallocate: false,
    key: "",
    access: "",
    copyOf: "",
    nfs: "",
    nfsOptions: "",
    portals: "",
    target: "",
  });
  const pools = useRead(PoolService.method.listPools, {}).data?.pools ?? [];
  const sources = pools.filter((pool) => holdsBackups(pool) && !pool.spec?.copy).map(({ meta }) => meta?.name ?? "");
  const kind = KINDS.find(({ value }) => value === values.kind);
  const [hasLuns, isS3, isRbd] = [isLunKind(values.kind), values.kind === "s3", values.kind === "rbd"];
  const isThin = !hasLuns && !isBackupKind(values.kind);
  const hasFiles = values.kind === "directory" || values.kind === "shared-directory";
  const preallocate = hasFiles && values.preallocate;
  const canMount = values.kind.endsWith("-directory");
  const nfs = canMount ? values.nfs.trim() : "";
  return (
    <ChangeForm
      title="Create a pool"
      submit="Create"
      done={`Created the pool ${values.name}`}
      method={PoolService.method.createPool}
      request={() => ({
        name: read.name(values.name),
        spec: {
          kind: values.kind,
          ...(hasLuns
            ? {
                devices: read.list(read.text(values.devices)),
                portals: read.list(values.portals),
                target: values.target.trim(),
              }
            : { location: nfs ? values.location.trim() : read.text(values.location) }),
          ...(nfs && { nfs, nfsOptions: values.nfsOptions.trim() }),
          ...(isS3 && { region: values.region.trim(), secret: read.text(values.secret) }),
          ...(isBackupKind(values.kind) && { key: values.key, access: values.access }),
          ...(isBackupKind(values.kind) && values.copyOf && { copy: { source: values.copyOf } }),
          ...(isRbd && {
            monitors: read.list(read.text(values.monitors)),
            user: values.user.trim(),
            secret: read.text(values.secret),
          }),
          ...(isThin && { overcommitPercent: read.optional(read.count, values.overcommit) ?? 0 }),
          ...(preallocate && { preallocate }),
        },
      })}
      onClose={onClose}
    >
      <FieldRow>
        <NameField {...bind("name")} />
        <SelectField label="Kind" options={KINDS} {...bind("kind")} />
      </FieldRow>
      {canMount && (
        <FieldRow>
          <TextField
            label="NFS export"
            mono
            placeholder="10.0.0.9:/tank/vms"
            hint="Every host mounts it. Leave it empty if you mount the directory yourself."
            {...bind("nfs")}
          />
          <TextField label="NFS options" mono placeholder="vers=4.2" {...bind("nfsOptions")} />
        </FieldRow>
      )}
      {hasLuns && (
        <FieldRow>
          <TextField
            label="iSCSI portals"
            mono
            placeholder="10.0.1.9, 10.0.2.9"
            hint="Every host logs in. Leave it empty for Fibre Channel."
            {...bind("portals")}
          />
          <TextField label="iSCSI target" mono placeholder="iqn.2005-10.com.example:vms" {...bind("target")} />
        </FieldRow>
      )}
      {hasLuns ? (
        <TextArea
          label="LUNs"
          required
          rows={3}
          hint="Their names in /dev/disk/by-id, one on each line."
          {...bind("devices")}
        />
      ) : (
        <TextField
          label={kind?.field ?? ""}
          mono
          required={!nfs}
          placeholder={nfs ? `/mnt/berth/${values.name}` : kind?.example}
          hint={nfs ? "Where the hosts mount it." : "It must exist. All hosts then check whether they can use it."}
          {...bind("location")}
        />
      )}
      {isS3 && (
        <FieldRow>
          <SecretField label="Secret with the keys" required {...bind("secret")} />
          <TextField label="Region" mono placeholder="us-east-1" {...bind("region")} />
        </FieldRow>
      )}
      {isBackupKind(values.kind) && (
        <FieldRow>
          <SecretField
            label="Encryption key"
            hint="64 hexadecimal digits. Keep a copy outside the cluster. Without a key, disks and user data are in plain text."
            {...bind("key")}
          />
          <SelectField label="Backups of another cluster" options={ACCESS} {...bind("access")} />
        </FieldRow>
      )}
      {isBackupKind(values.kind) && sources.length > 0 && (
        <SelectField
          label="Copy of"
          hint="A copy gets all backups of that pool, and has its encryption key."
          options={[{ value: "", label: "None" }, ...sources.map((name) => ({ value: name, label: name }))]}
          {...bind("copyOf")}
        />
      )}
      {isRbd && <TextField label="Monitors" mono required hint={MONITORS_HINT} {...bind("monitors")} />}
      {isRbd && (
        <FieldRow>
          <SecretField label="Secret with the keyring" required {...bind("secret")} />
          <TextField label="User in Ceph" mono placeholder="berth" {...bind("user")} />
        </FieldRow>
      )}
      {hasFiles && (
        <CheckField
          label="Allocate disks in advance"
          hint="Each disk gets all its space at its first use, which suits databases."
          {...bind("preallocate")}
        />
      )}
      {isThin && (
        <CountField
          label="Overcommit in percent"
          placeholder={preallocate ? "100" : "400"}
          hint={OVERCOMMIT_HINT}
          {...bind("overcommit")}
        />
      )}
    </ChangeForm>
  );
}

function EditPool({ pool: { meta, spec }, onClose }: Closable & { pool: StoragePool }) {
  const { values, bind } = useFields({
    overcommit: String(spec?.overcommitPercent || 400),
    devices: "",
    witness: spec?.witnessLun ?? "",
    monitors: spec?.monitors.join(", ") ?? "",
  });
  const hasLuns = isLunKind(spec?.kind);
  return (
    <ChangeForm
      title={`Change the pool ${meta?.name}`}
      submit="Save"
      done={`Changed the pool ${meta?.name}`}
      method={PoolService.method.updatePool}
      request={() => ({
        write: writeTo(meta),
        name: meta?.name ?? "",
        ...read.anyOf({
          overcommitPercent: read.changed(spec?.overcommitPercent || 400, read.count(values.overcommit)),
          addDevices: read.list(values.devices),
          monitors: read.list(read.changed(spec?.monitors.join(", "), values.monitors) ?? ""),
          witnessLun: read.changed(spec?.witnessLun, values.witness.trim()),
        }),
      })}
      onClose={onClose}
    >
      {hasLuns && (
        <TextArea
          label="LUNs to add"
          rows={3}
          hint="Their names in /dev/disk/by-id, one on each line."
          {...bind("devices")}
        />
      )}
      {spec?.kind === "block" && (
        <TextField
          label="Witness LUN"
          mono
          hint="It holds no volume, and shows failover which hosts live."
          {...bind("witness")}
        />
      )}
      {spec?.kind === "rbd" && <TextField label="Monitors" mono required hint={MONITORS_HINT} {...bind("monitors")} />}
      {!hasLuns && <CountField label="Overcommit in percent" required hint={OVERCOMMIT_HINT} {...bind("overcommit")} />}
    </ChangeForm>
  );
}

function TakeOverPool({ pool, onClose }: Closable & { pool: StoragePool }) {
  const { meta } = pool;
  return (
    <ConfirmChange
      title={`Take the pool ${meta?.name} over?`}
      action="Take over"
      done={`Taking the pool ${meta?.name} over`}
      method={PoolService.method.updatePool}
      request={() => ({ write: writeTo(meta), name: meta?.name ?? "", takeOver: true })}
      loses={[
        holdsBackups(pool)
          ? "Any other cluster that uses this location can no longer write backups there."
          : "If the original cluster still runs VMs on these disks, they may start twice and destroy their data.",
      ]}
      onClose={onClose}
    />
  );
}

function DeletePool({ pool: { meta }, onClose }: Closable & { pool: StoragePool }) {
  const [, navigate] = useLocation();
  return (
    <ConfirmChange
      title={`Delete the pool ${meta?.name}?`}
      action="Delete"
      done={`Deleted the pool ${meta?.name}`}
      method={PoolService.method.deletePool}
      request={() => ({ write: writeTo(meta), name: meta?.name ?? "" })}
      after={() => navigate("/pools")}
      loses={["The settings of the pool. No data: a pool that contains a disk or a backup cannot be deleted."]}
      onClose={onClose}
    />
  );
}

export function usePoolActions(): (pool: StoragePool) => MenuItem[] {
  const [can, opener] = [useCan(), useOpener()];
  return (pool) => {
    const isBuiltIn = !pool.spec?.location && !isLunKind(pool.spec?.kind);
    const mayChange = can("cluster.update", "") && !isBuiltIn;
    return [
      mayChange && !holdsBackups(pool) && { label: "Change…", onSelect: opener(EditPool, { pool }) },
      mayChange &&
        (holdsBackups(pool) || pool.withheld) && { label: "Take over…", onSelect: opener(TakeOverPool, { pool }) },
      mayChange && pool.spec?.copy && { label: "Change copying…", onSelect: opener(EditCopy, { pool }) },
      mayChange && pool.spec?.copy && { label: "Stop copying…", onSelect: opener(StopCopying, { pool }) },
      !!pool.spec?.key &&
        can("cluster.backup", "") &&
        can("secret.reveal", "") && {
          label: "Download key…",
          onSelect: opener(PoolKey, { name: pool.meta?.name ?? "" }),
        },
      mayChange && { label: "Delete…", danger: true, onSelect: opener(DeletePool, { pool }) },
    ];
  };
}
