import { Plus, ShipWheel } from "lucide-react";

import { useCan, useProject, useReadAll } from "@/api";
import { type GuestCluster, GuestClusterService } from "@/gen/berth/v1/guest_cluster_pb";
import { sentence } from "@/lib/format";
import { objectPath } from "@/lib/paths";
import { Button, Empty, Page } from "@/ui";

import { useOpener } from "../shared/Change";
import { CREATED, Listing, nameColumn, textColumn, useProjectColumn } from "../shared/Listing";
import { CreateCluster } from "./CreateCluster";
import { useClusterActions } from "./dialogs";
import { ClusterBadge, poolsOf } from "./status";

function readyNodes(cluster: GuestCluster): string {
  const sum = (key: "ready" | "count") => poolsOf(cluster).reduce((total, pool) => total + pool[key], 0);
  return `${sum("ready")} of ${sum("count")}`;
}

export default function ClustersPage() {
  const [can, opener, projectColumn] = [useCan(), useOpener(), useProjectColumn()];
  const query = useReadAll(
    GuestClusterService.method.listGuestClusters,
    { project: useProject() },
    (page) => page.clusters,
  );
  const create = can("network.create") && can("vm.create") && (
    <Button variant="primary" icon={Plus} onClick={opener(CreateCluster, {})}>
      Create cluster
    </Button>
  );
  return (
    <Page
      fill
      title="Guest clusters"
      subtitle="Kubernetes clusters in VMs, which Berth creates, repairs and upgrades."
      actions={create}
    >
      <Listing
        label="Guest clusters"
        query={query}
        columns={[
          nameColumn((cluster: GuestCluster) => objectPath("kube", cluster.meta)),
          projectColumn,
          {
            key: "state",
            header: "State",
            width: 124,
            cell: (cluster) => <ClusterBadge cluster={cluster} />,
            sort: (cluster) => cluster.status?.phase ?? 0,
          },
          textColumn("Nodes ready", readyNodes, { width: 120 }),
          textColumn("Version", (cluster: GuestCluster) => cluster.status?.version ?? "", { width: 100 }),
          textColumn("Waits for", (cluster: GuestCluster) => sentence(cluster.status?.message ?? ""), { grow: 3 }),
          CREATED,
        ]}
        rowActions={useClusterActions()}
        empty={
          <Empty icon={ShipWheel} title="No guest clusters" action={create}>
            A cluster needs a node image under Images, and an address pool under Addresses for its API.
          </Empty>
        }
      />
    </Page>
  );
}
