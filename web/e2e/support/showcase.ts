// The small cluster, with an object for every page that shows one.
import { GuestClusterService } from "../../src/gen/berth/v1/guest_cluster_pb";
import { NetworkObjectService } from "../../src/gen/berth/v1/network_object_pb";
import { type Cluster, startCluster } from "./cluster";

export async function startShowcase(controllers = 1): Promise<Cluster> {
  const cluster = await startCluster({ size: "small", controllers });
  const { api } = cluster;
  await api.call(GuestClusterService.method.createGuestCluster, {
    project: "analytics",
    name: "staging",
    spec: { image: "ubuntu-24-04", controlPlane: { count: 1 }, workers: [{ name: "workers", count: 2 }] },
  });
  await api.call(NetworkObjectService.method.createNetworkObject, {
    name: "resolver",
    spec: { kind: { case: "externalAddress", value: { vm: "dns-1", address: {} } } },
  });
  return cluster;
}
