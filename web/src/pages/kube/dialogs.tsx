import { create } from "@bufbuild/protobuf";
import { useLocation } from "wouter";

import { useCan } from "@/api";
import {
  type GuestCluster,
  GuestClusterPhase,
  GuestClusterService,
  type GuestClusterSpec,
  type NodePool,
  NodePoolSchema,
  NodeRangeSchema,
} from "@/gen/berth/v1/guest_cluster_pb";
import { download } from "@/lib/download";
import { duration, plural, sizeInput } from "@/lib/format";
import { Confirm, FieldRow, FormDialog, type MenuItem, Notice, SelectField, useFields } from "@/ui";

import { ChangeForm, type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { CountField, named, NameField } from "../shared/fields";
import * as read from "../shared/read";
import { BLANK_POOL, CONTROL_PLANE_COUNTS, ImageField, SizeFields, sizeOf } from "./CreateCluster";
import { CONTROL_PLANE, poolsOf } from "./status";
import { target, updateSpec, updateStep } from "./update";

type Props = Closable & { cluster: GuestCluster };

const DAY_MS = 86_400_000;
/** No account has these names. */
const [ALL_HOLDERS, ADDON_TOKEN] = [" all", " token"];

function drainText({ spec }: GuestCluster): string {
  return `Pods that have not left after ${duration(spec?.drainTimeoutMs ?? 0)} are deleted with their node, and so is the data on its disk.`;
}

export function Scale({ cluster, pool: first, onClose }: Props & { pool?: string }) {
  const pools = poolsOf(cluster);
  const countOf = (name: string) => pools.find((pool) => pool.name === name)?.count ?? 0;
  const initial = first ?? pools.at(-1)?.name ?? "";
  const { values, bind, set } = useFields({ pool: initial, count: String(countOf(initial)) });
  const leaving = countOf(values.pool) - (read.attempt(() => read.count(values.count)) ?? Infinity);
  const choose = (pool: string) => {
    set("pool", pool);
    set("count", String(countOf(pool)));
  };
  return (
    <ChangeForm
      title={`Scale ${cluster.meta?.name}`}
      submit="Scale"
      done={`Scaling ${values.pool} to ${values.count}`}
      method={GuestClusterService.method.scaleGuestCluster}
      request={() => ({
        ...target(cluster),
        pool: values.pool,
        count: read.need(read.changed(countOf(values.pool), read.count(values.count))),
      })}
      onClose={onClose}
    >
      <FieldRow>
        <SelectField
          label="Pool"
          options={named(pools.map((pool) => pool.name))}
          value={values.pool}
          onChange={choose}
        />
        {values.pool === CONTROL_PLANE ? (
          <SelectField label="Nodes" options={CONTROL_PLANE_COUNTS} {...bind("count")} />
        ) : (
          <CountField label="Nodes" required {...bind("count")} />
        )}
      </FieldRow>
      {leaving > 0 && (
        <Notice tone="warn" title={`${plural(leaving, "node is", "nodes are")} drained and deleted`}>
          {drainText(cluster)}
        </Notice>
      )}
    </ChangeForm>
  );
}

export function PoolForm({ cluster, name, onClose }: Props & { name?: string }) {
  const before = poolsOf(cluster).find((pool) => pool.name === name);
  const { values, bind, set } = useFields({
    name: name ?? "",
    pool: before
      ? {
          name: before.name,
          count: String(before.count),
          cpus: String(before.cpus),
          memory: sizeInput(before.memoryBytes ?? 0),
          disk: sizeInput(before.diskSizeBytes ?? 0),
        }
      : BLANK_POOL,
  });
  const change = (part: Partial<typeof BLANK_POOL>) => set("pool", { ...values.pool, ...part });
  const edit = (spec: GuestClusterSpec) => {
    const resized = (pool: NodePool) => ({ ...pool, instanceType: "", ...sizeOf(values.pool), count: pool.count });
    const added = before ? [] : [create(NodePoolSchema, { name: read.name(values.name), ...sizeOf(values.pool) })];
    return {
      ...spec,
      controlPlane: name === CONTROL_PLANE && spec.controlPlane ? resized(spec.controlPlane) : spec.controlPlane,
      workers: [...spec.workers.map((pool) => (pool.name === name ? resized(pool) : pool)), ...added],
    };
  };
  const shown = updateStep(cluster, edit);
  return (
    <FormDialog
      title={before ? `Resize the nodes of ${name}` : "Add a pool of workers"}
      submit={before ? "Replace nodes" : "Add"}
      done={`Changed ${cluster.meta?.name}`}
      invalid={!shown}
      equivalent={[shown]}
      onSubmit={() => updateSpec(cluster, edit)}
      onClose={onClose}
    >
      {!before && (
        <FieldRow>
          <NameField {...bind("name")} />
          <CountField label="Nodes" required value={values.pool.count} onChange={(count) => change({ count })} />
        </FieldRow>
      )}
      <FieldRow>
        <SizeFields pool={values.pool} change={change} />
      </FieldRow>
      {before && (
        <Notice tone="warn" title="Its nodes are replaced, one at a time">
          {drainText(cluster)}
        </Notice>
      )}
    </FormDialog>
  );
}

export function RemovePool({ cluster, name, onClose }: Props & { name: string }) {
  const edit = (spec: GuestClusterSpec) => ({ ...spec, workers: spec.workers.filter((pool) => pool.name !== name) });
  return (
    <Confirm
      title={`Remove the pool ${name}?`}
      action="Remove"
      done={`Removing the pool ${name}`}
      equivalent={[updateStep(cluster, edit)]}
      onConfirm={() => updateSpec(cluster, edit)}
      loses={[`Its nodes, which are drained first. ${drainText(cluster)}`]}
      onClose={onClose}
    />
  );
}

function Upgrade({ cluster, onClose }: Props) {
  const { values, bind } = useFields({ image: cluster.spec?.image ?? "" });
  return (
    <ChangeForm
      title={`Upgrade ${cluster.meta?.name}`}
      submit="Upgrade"
      done={`Upgrading ${cluster.meta?.name}`}
      method={GuestClusterService.method.upgradeGuestCluster}
      request={() => ({ ...target(cluster), image: read.need(read.changed(cluster.spec?.image, values.image)) })}
      onClose={onClose}
    >
      <ImageField project={cluster.meta?.project} {...bind("image")} />
      <Notice tone="warn" title="All nodes are replaced, one at a time, the control plane first">
        {drainText(cluster)}
      </Notice>
    </ChangeForm>
  );
}

function Kubeconfig({ cluster: { meta }, onClose }: Props) {
  const { values, bind } = useFields({ days: 30 });
  return (
    <ChangeForm
      title={`Download a kubeconfig of ${meta?.name}`}
      submit="Download"
      method={GuestClusterService.method.getKubeconfig}
      request={() => ({ project: meta?.project, name: meta?.name, validForMs: BigInt(values.days * DAY_MS) })}
      after={({ kubeconfig }) => download(`${meta?.name}.kubeconfig`, [kubeconfig])}
      onClose={onClose}
    >
      <SelectField
        label="Valid for"
        hint="It has all rights in that cluster, until it expires or is revoked. The download is logged."
        options={[1, 7, 30, 90, 365].map((value) => ({ value, label: plural(value, "day") }))}
        {...bind("days")}
      />
    </ChangeForm>
  );
}

function Revoke({ cluster, onClose }: Props) {
  const { values, bind } = useFields({ what: ALL_HOLDERS });
  const holders = cluster.status?.kubeconfigHolders ?? [];
  return (
    <ChangeForm
      title={`Revoke credentials of ${cluster.meta?.name}`}
      submit="Revoke"
      done="Revoking the credentials"
      method={GuestClusterService.method.revokeGuestCredentials}
      request={() => ({
        ...target(cluster),
        holders: holders.filter((holder) => holder === values.what),
        allHolders: values.what === ALL_HOLDERS,
        addonToken: values.what === ADDON_TOKEN,
      })}
      onClose={onClose}
    >
      <SelectField
        label="Credentials"
        options={[
          { value: ALL_HOLDERS, label: "All kubeconfigs" },
          ...holders.map((holder) => ({ value: holder, label: `The kubeconfigs of ${holder}` })),
          { value: ADDON_TOKEN, label: "The token of the add-ons, which get a new one" },
        ]}
        {...bind("what")}
      />
    </ChangeForm>
  );
}

export function Autoscale({ cluster, name, onClose }: Props & { name: string }) {
  const before = cluster.spec?.workers.find((pool) => pool.name === name)?.range;
  const { values, bind } = useFields({ min: String(before?.min ?? 1), max: before?.max ? String(before.max) : "" });
  const edit = (spec: GuestClusterSpec) => {
    const max = read.optional(read.count, values.max);
    const range = create(NodeRangeSchema, max ? { min: read.count(values.min), max } : {});
    return { ...spec, workers: spec.workers.map((pool) => (pool.name === name ? { ...pool, range } : pool)) };
  };
  const shown = updateStep(cluster, edit);
  return (
    <FormDialog
      title={`Let ${name} scale by itself`}
      submit="Save"
      done={`Changed ${cluster.meta?.name}`}
      invalid={!shown}
      equivalent={[shown]}
      onSubmit={() => updateSpec(cluster, edit)}
      onClose={onClose}
    >
      <FieldRow>
        <CountField label="At least" required {...bind("min")} />
        <CountField label="At most" placeholder="Does not scale" {...bind("max")} />
      </FieldRow>
    </FormDialog>
  );
}

function DeleteCluster({ cluster, onClose }: Props) {
  const [, navigate] = useLocation();
  const name = cluster.meta?.name;
  const nodes = poolsOf(cluster).reduce((sum, pool) => sum + pool.count, 0);
  return (
    <ConfirmChange
      title={`Delete the cluster ${name}?`}
      action="Delete"
      done={`Deleting the cluster ${name}`}
      typeName={name}
      method={GuestClusterService.method.deleteGuestCluster}
      request={() => target(cluster)}
      after={() => navigate(`/kube${location.search}`)}
      loses={[
        `${plural(nodes, "node")} with their disks, and everything that runs in the cluster.`,
        "The data of all persistent volumes that it has created.",
        "Its network, its load balancers and their addresses.",
      ]}
      onClose={onClose}
    />
  );
}

export function useClusterActions(): (cluster: GuestCluster) => MenuItem[] {
  const [can, opener] = [useCan(), useOpener()];
  return (cluster) => {
    if (cluster.status?.phase === GuestClusterPhase.DELETING) return [];
    const project = cluster.meta?.project;
    const mayScale = can("vm.create", project) && can("vm.delete", project);
    return [
      can("secret.reveal", project) && { label: "Download kubeconfig…", onSelect: opener(Kubeconfig, { cluster }) },
      mayScale && { label: "Scale…", onSelect: opener(Scale, { cluster }) },
      mayScale && { label: "Upgrade…", onSelect: opener(Upgrade, { cluster }) },
      can("network.create", project) && { label: "Add a pool…", onSelect: opener(PoolForm, { cluster }) },
      can("secret.reveal", project) && { label: "Revoke credentials…", onSelect: opener(Revoke, { cluster }) },
      can("network.delete", project) && {
        label: "Delete…",
        danger: true,
        onSelect: opener(DeleteCluster, { cluster }),
      },
    ];
  };
}
