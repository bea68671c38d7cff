import { create } from "@bufbuild/protobuf";

import { useCan, useRead } from "@/api";
import {
  type EtcdBackup,
  type GuestCluster,
  GuestClusterService,
  type GuestClusterSpec,
  EtcdBackupSpecSchema,
} from "@/gen/berth/v1/guest_cluster_pb";
import { PoolService } from "@/gen/berth/v1/pool_pb";
import { bytes, duration, sentence } from "@/lib/format";
import { Button, Card, FormDialog, Loaded, Notice, SelectField, Table, useFields } from "@/ui";

import { type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { textColumn, timeColumn } from "../shared/Listing";
import { holdsBackups } from "../storage/pools";
import { target, updateSpec, updateStep } from "./update";

type Props = Closable & { cluster: GuestCluster };

const HOUR_MS = 3_600_000;
const INTERVALS_MS = [HOUR_MS / 4, HOUR_MS, 6 * HOUR_MS, 24 * HOUR_MS];

function Schedule({ cluster, onClose }: Props) {
  const before = cluster.spec?.etcdBackups;
  const every = Number(before?.everyMs ?? HOUR_MS);
  const { values, bind } = useFields({ pool: before?.pool ?? "", every });
  const pools = useRead(PoolService.method.listPools, {}).data?.pools.filter(holdsBackups) ?? [];
  const edit = (spec: GuestClusterSpec) => {
    const schedule = { pool: values.pool, everyMs: BigInt(values.every), retention: spec.etcdBackups?.retention };
    return { ...spec, etcdBackups: create(EtcdBackupSpecSchema, values.pool ? schedule : {}) };
  };
  const names = pools.map(({ meta }) => meta?.name ?? "");
  return (
    <FormDialog
      title={`Back up etcd of ${cluster.meta?.name}`}
      submit="Save"
      done={`Changed ${cluster.meta?.name}`}
      equivalent={[updateStep(cluster, edit)]}
      onSubmit={() => updateSpec(cluster, edit)}
      onClose={onClose}
    >
      <SelectField
        label="Pool"
        hint="It is also backed up before each upgrade."
        options={[{ value: "", label: "No backups" }, ...names.map((name) => ({ value: name, label: name }))]}
        {...bind("pool")}
      />
      <SelectField
        label="Every"
        options={[...new Set([...INTERVALS_MS, every])].map((value) => ({ value, label: duration(value) }))}
        {...bind("every")}
      />
    </FormDialog>
  );
}

function BackUpNow({ cluster, onClose }: Props) {
  return (
    <ConfirmChange
      title={`Back up etcd of ${cluster.meta?.name} now?`}
      action="Back up"
      done="Started the backup"
      method={GuestClusterService.method.backUpGuestCluster}
      request={() => target(cluster)}
      onClose={onClose}
    />
  );
}

function Restore({ cluster, backup, onClose }: Props & { backup: EtcdBackup }) {
  const name = cluster.meta?.name;
  return (
    <ConfirmChange
      title={`Restore the cluster ${name}?`}
      action="Restore"
      done={`Restoring the cluster ${name}`}
      typeName={name}
      method={GuestClusterService.method.restoreGuestCluster}
      request={() => ({ ...target(cluster), pool: backup.pool, savedAtMs: backup.savedAtMs })}
      loses={[
        "Its control-plane nodes, which are replaced.",
        `All that was written to its API since ${new Date(Number(backup.savedAtMs)).toLocaleString()}.`,
      ]}
      onClose={onClose}
    />
  );
}

function Saved({ cluster }: { cluster: GuestCluster }) {
  const [can, opener] = [useCan(), useOpener()];
  const { project, name } = cluster.meta ?? {};
  const query = useRead(GuestClusterService.method.listEtcdBackups, { project, name });
  return (
    <Loaded query={query}>
      {({ backups }) => (
        <Table<EtcdBackup>
          label="Backups of etcd"
          rows={backups}
          rowKey={(backup) => String(backup.savedAtMs)}
          columns={[
            timeColumn("Saved", (backup) => backup.savedAtMs),
            textColumn("Version", (backup) => backup.version),
            textColumn("Size", (backup) => bytes(backup.sizeBytes)),
            textColumn("Reason", (backup) => (backup.beforeUpgrade ? "Before an upgrade" : "")),
          ]}
          rowActions={(backup) => [
            can("vm.delete", project) && {
              label: "Restore…",
              danger: true,
              onSelect: opener(Restore, { cluster, backup }),
            },
          ]}
          empty="No backup yet"
        />
      )}
    </Loaded>
  );
}

export function Backups({ cluster }: { cluster: GuestCluster }) {
  const [can, opener] = [useCan(), useOpener()];
  const [pool, problem] = [cluster.spec?.etcdBackups?.pool, cluster.status?.backupProblem];
  const actions = can("network.create", cluster.meta?.project) && (
    <>
      {pool && <Button onClick={opener(BackUpNow, { cluster })}>Back up now…</Button>}
      <Button onClick={opener(Schedule, { cluster })}>Schedule…</Button>
    </>
  );
  return (
    <Card flush={Boolean(pool)} title="Backups of etcd" actions={actions}>
      {problem && <Notice tone="warn">{sentence(problem)}</Notice>}
      {pool ? (
        <Saved key={String(cluster.status?.lastBackup?.savedAtMs)} cluster={cluster} />
      ) : (
        "There are none. If most control-plane nodes are lost, so is the cluster."
      )}
    </Card>
  );
}
