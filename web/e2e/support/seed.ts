// What the test clusters contain.
import { createHash } from "node:crypto";
import { resolve } from "node:path";

import { BrowseService } from "../../src/gen/berth/v1/browse_pb";
import { HostService } from "../../src/gen/berth/v1/host_pb";
import { ImageService } from "../../src/gen/berth/v1/image_pb";
import { NetworkService } from "../../src/gen/berth/v1/network_pb";
import { ProjectService } from "../../src/gen/berth/v1/project_pb";
import { Performance, RunStrategy, VmPhase, VmService } from "../../src/gen/berth/v1/vm_pb";
import type { Cluster } from "./cluster";
import { inParallel, until } from "./programs";

const GIB = 1n << 30n;

/** Every simulated host reports these as verified. */
export const IMAGES = Object.entries({ "debian-13": 3n, "ubuntu-24-04": 4n, "windows-2025": 32n }).map(
  ([name, gib]) => ({
    name,
    sha256: createHash("sha256").update(name).digest("hex"),
    bytes: gib * GIB,
  }),
);

/** The spec of a VM that any host can take. */
export const PLAIN_VM = { image: "debian-13", cpus: 1, memoryBytes: GIB, performance: Performance.DENSITY };

/** Counted from 0. */
export function hostName(number: number): string {
  return `sim-${String(number + 1).padStart(4, "0")}`;
}

async function seedBase({ api }: Cluster, hosts: number, perRack: number, perZone: number): Promise<void> {
  for (const { name, sha256, bytes } of IMAGES) {
    await api.call(ImageService.method.createImage, { name, spec: { sha256, virtualSizeBytes: bytes } });
  }
  await inParallel(hosts, 16, (number) =>
    api.call(HostService.method.updateHost, {
      name: hostName(number),
      zone: ["north", "south", "east", "west"][Math.floor(number / perZone) % 4],
      rack: `rack-${Math.floor(number / perRack) + 1}`,
      setLabels: { disk: number % 2 ? "ssd" : "nvme" },
    }),
  );
}

/** Project, name without its number, count, template, CPUs and memory in GiB. */
const SMALL_VMS = [
  ["shop", "web", 6, Performance.STANDARD, 8, 32],
  ["shop", "api", 4, Performance.STANDARD, 12, 48],
  ["shop", "db", 3, Performance.HIGH, 16, 48],
  ["shop", "cache", 2, Performance.HIGH, 8, 32],
  ["analytics", "spark", 5, Performance.HIGH, 24, 48],
  ["analytics", "kafka", 3, Performance.STANDARD, 16, 96],
  ["default", "runner", 6, Performance.DENSITY, 16, 64],
  ["default", "dns", 2, Performance.HIGH, 2, 4],
] as const;

/** The objects of `small.yaml`, 31 VMs that run, one that is stopped, and one that fits nowhere. */
export async function seedSmall(cluster: Cluster): Promise<void> {
  const { api } = cluster;
  await seedBase(cluster, 6, 2, 4);
  await cluster.berth("apply", "-f", resolve("e2e/support/small.yaml"));
  const vms = SMALL_VMS.flatMap(([project, app, count, performance, cpus, gib]) =>
    Array.from({ length: count }, (_, at) => ({
      project,
      name: `${app}-${at + 1}`,
      labels: { app, env: project === "default" ? "internal" : "prod" },
      spec: {
        performance,
        cpus,
        memoryBytes: BigInt(gib) * GIB,
        image: project === "analytics" ? "ubuntu-24-04" : "debian-13",
        diskSizeBytes: 40n * GIB,
        disks: app === "db" ? [{ name: `db-data-${at + 1}` }] : [],
      },
    })),
  );
  for (const vm of vms) await api.call(VmService.method.createVm, vm);
  const spec = { performance: Performance.STANDARD, cpus: 4, memoryBytes: 16n * GIB, image: "windows-2025" };
  await api.call(VmService.method.createVm, { name: "accounting", spec: { ...spec, runStrategy: RunStrategy.HALTED } });
  await api.call(VmService.method.createVm, {
    project: "analytics",
    name: "warehouse",
    spec: { ...spec, memoryBytes: 390n * GIB },
  });
  await until("the VMs run", async () => {
    const listed = await api.call(VmService.method.listVms, {});
    return listed.vms.filter((vm) => vm.status?.phase === VmPhase.RUNNING).length === vms.length;
  });
}

const APPS = ["web", "api", "db", "cache", "queue", "batch", "search", "build", "proxy", "mail"];
/** A network has addresses for 4,000 VMs, and each host learns of all VMs in the networks that it has. */
const VMS_PER_PROJECT = 500;

/** Counted from 0. No name is a part of another. */
export function vmName(number: number): string {
  return `${APPS[number % APPS.length]}-${String(number).padStart(5, "0")}`;
}

/** Running VMs with a NIC each: of ten, six are overcommitted, three have guaranteed resources, and one is pinned. */
export async function seedMany(cluster: Cluster, hosts: number, vms: number, onProgress: (text: string) => void) {
  const { api } = cluster;
  await seedBase(cluster, hosts, 20, 260);
  const project = (number: number) => `team-${String(Math.floor(number / VMS_PER_PROJECT) + 1).padStart(3, "0")}`;
  for (let first = 0; first < vms; first += VMS_PER_PROJECT) {
    await api.call(ProjectService.method.createProject, { name: project(first) });
    await api.call(NetworkService.method.createNetwork, { project: project(first), name: "default", spec: {} });
  }
  await inParallel(vms, 128, async (number) => {
    const kind = number % APPS.length;
    const performance = kind === 2 ? Performance.HIGH : kind < 4 ? Performance.STANDARD : Performance.DENSITY;
    const cpus = 2 + 2 * (Math.floor(number / 10) % 2);
    await api.call(VmService.method.createVm, {
      project: project(number),
      name: vmName(number),
      labels: { app: APPS[kind] ?? "" },
      spec: { performance, cpus, memoryBytes: BigInt(2 * cpus) * GIB, image: "debian-13" },
    });
    if ((number + 1) % 1000 === 0) onProgress(`created ${number + 1} of ${vms} VMs`);
  });
  const allRun = async () => {
    const { total } = await api.call(BrowseService.method.searchVms, { phases: [VmPhase.RUNNING], limit: 1 });
    return total === vms;
  };
  await until("the VMs run", allRun, 60_000 + vms * 100);
}
