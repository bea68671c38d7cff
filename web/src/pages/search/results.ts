// The controller searches VMs and hosts. The other kinds are read once for each search dialog, and filtered here.
import { useRead, useReadAll, useReadPage, useSession } from "@/api";
import { AccountService } from "@/gen/berth/v1/account_pb";
import { BrowseService } from "@/gen/berth/v1/browse_pb";
import type { Meta } from "@/gen/berth/v1/common_pb";
import { GuestClusterService } from "@/gen/berth/v1/guest_cluster_pb";
import { ImageService } from "@/gen/berth/v1/image_pb";
import { NetworkService } from "@/gen/berth/v1/network_pb";
import { PoolService } from "@/gen/berth/v1/pool_pb";
import { SecretService } from "@/gen/berth/v1/secret_pb";
import { SnapshotService } from "@/gen/berth/v1/snapshot_pb";
import { VolumeService } from "@/gen/berth/v1/volume_pb";
import { labelsInput } from "@/lib/format";
import { hostPath, objectPath, path } from "@/lib/paths";
import { NAVIGATION } from "@/routes";

import { keyOf, matches, type Stored } from "../shared/Listing";

interface Result {
  kind: string;
  name: string;
  project?: string | undefined;
  href: string;
}

const OF_A_KIND = 5;
const ONCE = { watch: false };
const SEARCHED = { watch: false, keepPrevious: true, forget: true };

const inList =
  (list: string) =>
  ({ name }: Meta) =>
    `${list}?q=${encodeURIComponent(name)}`;

export function useResults(text: string) {
  const { can, project, projects } = useSession();
  const given = <T>(isAllowed: boolean, input: T) => (text && isAllowed ? input : undefined);
  const inProject = (right: string) => given(can(right, project || undefined), { project });
  const search = { text, limit: OF_A_KIND };
  const vms = useRead(BrowseService.method.searchVms, inProject("vm.read") && { text, project }, SEARCHED);
  const hosts = useRead(BrowseService.method.searchHosts, given(can("host.read", ""), search), SEARCHED);
  const images = useReadAll(ImageService.method.listImages, given(true, {}), (page) => page.images, ONCE);
  const ofDisks = inProject("volume.read") && { text, project };
  const volumes = useReadPage(VolumeService.method.listVolumes, ofDisks, (page) => page.volumes, SEARCHED);
  const copies = useReadPage(SnapshotService.method.listSnapshots, ofDisks, (page) => page.snapshots, SEARCHED);
  const networks = useReadAll(
    NetworkService.method.listNetworks,
    inProject("network.read"),
    (page) => page.networks,
    ONCE,
  );
  const clusters = useReadAll(
    GuestClusterService.method.listGuestClusters,
    inProject("vm.read"),
    (page) => page.clusters,
    ONCE,
  );
  const secrets = useReadAll(SecretService.method.listSecrets, inProject("secret.read"), (page) => page.secrets, ONCE);
  const pools = useRead(PoolService.method.listPools, given(can("host.read", ""), {}), ONCE);
  const accounts = useRead(AccountService.method.listAccounts, given(true, {}), ONCE);

  // Short words are also part of many UIDs and MAC addresses.
  const rank = (name = "") => Number(name === text) + Number(matches(name, text));
  const bestVms = vms.data?.vms.toSorted((a, b) => rank(b.meta?.name) - rank(a.meta?.name)).slice(0, OF_A_KIND);
  const among = (kind: string, rows: readonly Stored[] | undefined, href: (meta: Meta) => string) =>
    (rows ?? [])
      .filter((row) => matches(`${keyOf(row)} ${labelsInput(row.meta?.labels)}`, text))
      .slice(0, OF_A_KIND)
      .flatMap(({ meta }) => (meta ? [{ kind, name: meta.name, project: meta.project, href: href(meta) }] : []));
  const results: Result[] = [
    ...NAVIGATION.filter(({ label, right }) => (!right || can(right)) && matches(label, text)).map(
      ({ label, href }) => ({ kind: "Page", name: label, href }),
    ),
    ...(hosts.data?.hosts ?? []).map(({ name }) => ({ kind: "Host", name, href: hostPath(name) })),
    ...(bestVms ?? []).map(({ meta }) => ({
      kind: "VM",
      name: meta?.name ?? "",
      project: meta?.project,
      href: path("vms", meta?.project, meta?.name),
    })),
    ...((vms.data?.total ?? 0) > OF_A_KIND
      ? [{ kind: "Page", name: "All VMs that match", href: `/vms?q=${encodeURIComponent(text)}` }]
      : []),
    ...projects
      .filter((name) => text && can("project.read", name) && matches(name, text))
      .slice(0, OF_A_KIND)
      .map((name) => ({ kind: "Project", name, href: path("projects", name) })),
    ...among("Guest cluster", clusters.data, (meta) => objectPath("kube", meta)),
    ...among("Image", images.data, ({ name }) => path("images", name)),
    ...among("Volume", volumes.data?.rows, (meta) => objectPath("volumes", meta)),
    ...among(
      "Snapshot",
      copies.data?.rows.filter(({ backup }) => !backup),
      inList("/snapshots"),
    ),
    ...among(
      "Backup",
      copies.data?.rows.filter(({ backup }) => backup),
      inList("/backups"),
    ),
    ...among("Pool", pools.data?.pools, ({ name }) => path("pools", name)),
    ...among("Network", networks.data, (meta) => objectPath("networks", meta)),
    ...among("Secret", secrets.data, inList("/secrets")),
    ...among("Account", accounts.data?.accounts, inList("/accounts")),
  ];
  const queries = [vms, hosts, images, volumes, copies, networks, clusters, secrets, pools, accounts];
  return {
    results: results.toSorted((a, b) => rank(b.name) - rank(a.name)),
    isSearching: queries.some(({ isFetching }) => isFetching),
    error: queries.find(({ error }) => error && !error.isForbidden)?.error,
  };
}
