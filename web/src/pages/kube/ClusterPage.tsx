import { Link, useParams } from "wouter";

import { useCan, useRead } from "@/api";
import {
  type GuestCluster,
  GuestClusterPhase,
  GuestClusterService,
  type GuestNode,
  NodeStage,
} from "@/gen/berth/v1/guest_cluster_pb";
import { bytes, enumLabel, plural, sentence, words } from "@/lib/format";
import { path } from "@/lib/paths";
import { Badge, Card, Code, Grid, Loaded, Meter, Notice, Page, Properties, Table } from "@/ui";

import { useOpener } from "../shared/Change";
import { ActionsMenu, HostLink, textColumn, VmLink } from "../shared/Listing";
import { Steps } from "../shared/Steps";
import { Backups } from "./backups";
import { Autoscale, PoolForm, RemovePool, Scale, useClusterActions } from "./dialogs";
import { ClusterBadge, CONTROL_PLANE, poolsOf } from "./status";

function NodeBadge({ node: { stage, ready } }: { node: GuestNode }) {
  if (stage === NodeStage.JOINED)
    return ready ? <Badge tone="good">Ready</Badge> : <Badge tone="warn">Not ready</Badge>;
  return (
    <Badge tone="info" busy>
      {enumLabel(NodeStage, stage)}
    </Badge>
  );
}

function Pools({ cluster }: { cluster: GuestCluster }) {
  const [can, opener] = [useCan(), useOpener()];
  const may = (right: string) =>
    cluster.status?.phase !== GuestClusterPhase.DELETING && can(right, cluster.meta?.project);
  return (
    <Card flush title="Pools">
      <Table
        label="Pools"
        rows={poolsOf(cluster)}
        rowKey={(pool) => pool.name}
        columns={[
          { key: "name", header: "Name", cell: (pool) => <strong>{pool.name}</strong> },
          {
            key: "ready",
            header: "Nodes ready",
            cell: ({ ready, count }) => (
              <Meter
                label="Nodes ready"
                tone={ready < count ? "info" : "good"}
                value={ready}
                max={count}
                text={`${ready} of ${count}`}
              />
            ),
          },
          {
            key: "range",
            header: "Scales",
            optional: true,
            cell: ({ range }) => (range?.max ? `${range.min} to ${range.max}` : ""),
          },
          {
            key: "size",
            header: "Each node",
            grow: 2,
            cell: (pool) =>
              `${plural(pool.cpus ?? 0, "CPU")}, ${bytes(pool.memoryBytes ?? 0)} of memory, ${bytes(pool.diskSizeBytes ?? 0)} of disk`,
          },
        ]}
        rowActions={({ name }) => [
          may("vm.create") && may("vm.delete") && { label: "Scale…", onSelect: opener(Scale, { cluster, pool: name }) },
          may("network.create") && { label: "Resize its nodes…", onSelect: opener(PoolForm, { cluster, name }) },
          may("network.create") &&
            name !== CONTROL_PLANE && { label: "Scale by itself…", onSelect: opener(Autoscale, { cluster, name }) },
          may("network.create") &&
            name !== CONTROL_PLANE && {
              label: "Remove…",
              danger: true,
              onSelect: opener(RemovePool, { cluster, name }),
            },
        ]}
      />
    </Card>
  );
}

function Details({ cluster }: { cluster: GuestCluster }) {
  const { meta, spec, status } = cluster;
  const nodes = status?.nodes ?? [];
  const isStuck = status?.phase === GuestClusterPhase.FAILED || status?.phase === GuestClusterPhase.DEGRADED;
  const addons = [
    spec?.cloudController && "cloud controller",
    spec?.storageClasses.length && `volumes in ${spec.storageClasses.join(", ")}`,
    spec?.nodeExporter && "node-exporter",
    ...(spec?.addons.map(({ name }) => name) ?? []),
  ];
  return (
    <>
      {isStuck && (
        <Notice tone={status.phase === GuestClusterPhase.FAILED ? "bad" : "warn"}>{sentence(status.message)}</Notice>
      )}
      <Grid min={400}>
        <Card title="Progress">
          <Steps
            steps={
              status?.steps.map(({ name, done, message }) => ({
                name: words(name).replace("Add ons", "Add-ons"),
                state: done ? "done" : "waits",
                message: sentence(message),
              })) ?? []
            }
          />
        </Card>
        <Card title="Cluster">
          <Properties
            items={[
              ["API", status?.endpoint && <code>{status.endpoint}</code>],
              ["Other names of the API", spec?.kubeadm?.apiNames.join(", ")],
              ["Kubernetes", status?.version],
              [
                "Node image",
                <Link key="image" href={path("images", spec?.image)}>
                  {spec?.image}
                </Link>,
              ],
              ["Subnet of nodes", spec?.nodeSubnet],
              ["Subnet of pods", spec?.podSubnet],
              ["Subnet of services", spec?.serviceSubnet],
              ["Add-ons", addons.filter(Boolean).join(", ")],
            ]}
          />
        </Card>
      </Grid>
      <Pools cluster={cluster} />
      <Card flush title="Nodes">
        <Table<GuestNode>
          wrap
          label="Nodes"
          rows={nodes}
          rowKey={(node) => node.name}
          columns={[
            {
              key: "name",
              header: "Name",
              grow: 2,
              cell: (node) => <VmLink project={meta?.project} name={node.name} />,
            },
            { key: "state", header: "State", width: 116, cell: (node) => <NodeBadge node={node} /> },
            textColumn("Waits for", (node) => sentence(node.message), { grow: 3 }),
            textColumn("Version", (node) => node.version, { width: 96 }),
            textColumn("Address", (node) => node.address, { width: 130, optional: true }),
            { key: "host", header: "Host", optional: true, cell: (node) => <HostLink name={node.host} /> },
          ]}
          empty="No nodes"
        />
      </Card>
      <Backups cluster={cluster} />
      {nodes
        .filter((node) => node.console)
        .map((node) => (
          <Card key={node.name} title={`Last output of ${node.name}`}>
            <Code label={`Output of ${node.name}`} text={node.console} />
          </Card>
        ))}
    </>
  );
}

export default function ClusterPage() {
  const { project = "", name = "" } = useParams();
  const actionsOf = useClusterActions();
  const query = useRead(GuestClusterService.method.getGuestCluster, { project, name });
  const cluster = query.data?.cluster;
  return (
    <Page
      title={name}
      subtitle={`Project ${project}`}
      crumbs={[{ label: "Guest clusters", href: "/kube" }]}
      badge={cluster && <ClusterBadge cluster={cluster} />}
      actions={cluster && <ActionsMenu items={actionsOf(cluster)} />}
    >
      <Loaded query={query}>{() => cluster && <Details cluster={cluster} />}</Loaded>
    </Page>
  );
}
