// Real controllers on loopback, with real host daemons on simulated machines. Such hosts have no guests, consoles,
// migrations or storage jobs; `lab.ts` has those.
import type { ChildProcess } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { HostService } from "../../src/gen/berth/v1/host_pb";
import { ProjectService } from "../../src/gen/berth/v1/project_pb";
import { Api } from "./api";
import { CLUSTER, type Keys, makeKeys } from "./keys";
import { inParallel, kill, program, run, startDaemon, until } from "./programs";
import { hostName, IMAGES, seedMany, seedSmall } from "./seed";

export const SIZES = {
  empty: { hosts: 0, vms: 0 },
  /** With a bit of everything; see `small.yaml`. */
  small: { hosts: 6, vms: 0 },
  huge: { hosts: 1000, vms: 50_000 },
};

/** So many connect at once. With a thousand, they give up before an unoptimised controller has answered, and try again. */
const HOSTS_PER_FLEET = 100;

export interface Options {
  /** One of `SIZES`, or numbers of hosts and VMs that are like those of the huge cluster. */
  size: keyof typeof SIZES | { hosts: number; vms: number };
  controllers?: number;
  /** Further lines of each `controller.toml`. */
  settings?: readonly string[];
  /** Gives the cluster the key of its certificate authority, without which nothing can join. */
  issuesCertificates?: boolean;
  onProgress?: (text: string) => void;
}

interface Controller {
  name: string;
  api: string;
  raft: string;
  metrics: string;
  process?: ChildProcess;
}

export class Cluster {
  /** Calls the controllers as `admin`. */
  readonly api: Api;
  #fleets: ChildProcess[] = [];
  #configs = new Map<string, Promise<string>>();

  constructor(
    readonly dir: string,
    readonly keys: Keys,
    readonly controllers: readonly Controller[],
  ) {
    this.api = new Api(this.origins, { ca: keys.ca, cert: keys.certificate("admin"), key: keys.key });
  }

  get origins(): string[] {
    return this.controllers.map(({ api }) => `https://${api}`);
  }

  /** That of the first controller. */
  get origin(): string {
    return this.origins[0] ?? "";
  }

  /** The configuration of `berth` for an account. */
  config(account = "admin"): Promise<string> {
    const write = async () => {
      const { ca, key } = this.keys;
      const cert = await this.keys.issue("operator", account);
      const cluster = { name: CLUSTER, endpoints: this.controllers.map(({ api }) => api), ca, cert, key };
      const file = join(this.dir, `${account}.yaml`);
      writeFileSync(file, JSON.stringify({ current: CLUSTER, clusters: [cluster] }));
      return file;
    };
    const config = this.#configs.get(account) ?? write();
    this.#configs.set(account, config);
    return config;
  }

  /** Runs the command line as `admin`, and returns its output. */
  async berth(...words: string[]): Promise<string> {
    return run(program("berth"), words, { BERTH_CONFIG: await this.config() });
  }

  /** A link that logs in once. */
  async loginLink(account = "admin", origin = this.origin): Promise<string> {
    const link = await run(program("berth"), ["web", "--print"], { BERTH_CONFIG: await this.config(account) });
    const { pathname, hash } = new URL(link.trim());
    return origin + pathname + hash;
  }

  async startControllers(settings: readonly string[]): Promise<void> {
    const members = this.controllers.map(
      ({ name, api, raft }, at) => `{ id = ${at + 1}, name = "${name}", api = "${api}", raft = "${raft}" }`,
    );
    for (const controller of this.controllers) {
      const { name, api, raft, metrics } = controller;
      const file = join(this.dir, `${name}.toml`);
      const lines = [
        `name = "${name}"`,
        `data_dir = "${join(this.dir, name)}"`,
        `api_listen = "${api}"`,
        `raft_listen = "${raft}"`,
        `metrics_listen = "${metrics}"`,
        `sealing_key = "${this.keys.sealingKey}"`,
        this.#tls(await this.keys.issue("controller", name)),
        `bootstrap = { cluster = "${CLUSTER}", members = [${members.join(", ")}] }`,
        ...settings,
      ];
      writeFileSync(file, lines.join("\n"));
      controller.process = startDaemon("berth-controller", ["--config", file], join(this.dir, `${name}.log`));
    }
    await this.config();
    const hasFormed = async () => (await this.api.call(ProjectService.method.listProjects, {})).projects.length > 0;
    await until(`the controllers in ${this.dir} have formed a cluster`, hasFormed);
  }

  async killController(origin: string): Promise<void> {
    const child = this.controllers[this.origins.indexOf(origin)]?.process;
    if (child) await kill(child);
  }

  async startHosts(count: number): Promise<void> {
    await inParallel(count, 4, (number) => this.keys.issue("host", hostName(number)));
    const file = join(this.dir, "hosts.toml");
    const lines = [
      'name = "{name}"',
      `data_dir = "${join(this.dir, "hosts/{name}")}"`,
      'listen = "127.0.0.1:0"',
      `controllers = ${JSON.stringify(this.controllers.map(({ api }) => api))}`,
      this.#tls(this.keys.certificate("{name}")),
    ];
    writeFileSync(file, lines.join("\n"));
    const images = IMAGES.flatMap(({ sha256, bytes }) => ["--image", `${sha256}:${bytes}`]);
    for (let started = 0; started < count; started += HOSTS_PER_FLEET) {
      const size = Math.min(HOSTS_PER_FLEET, count - started);
      const fleet = ["--backend", "sim", "--first", `${started + 1}`, "--fleet", `${size}`, ...images];
      const words = [...fleet, "--log", "warn", "--config", file];
      this.#fleets.push(startDaemon("berth-hostd", words, join(this.dir, "hosts.log")));
      await this.#waitForReport(hostName(started + size - 1));
    }
    let [reported, pageToken] = [0, ""];
    const haveReported = async () => {
      const page = await this.api.call(HostService.method.listHosts, { pageToken });
      const expected = Array.from({ length: page.hosts.length }, (_, at) => hostName(reported + at));
      if (!page.hosts.every((host, at) => host.meta?.name === expected[at] && Object.keys(host.images).length > 0))
        return false;
      if (!page.nextPageToken) return reported + page.hosts.length === count;
      [reported, pageToken] = [reported + page.hosts.length, page.nextPageToken];
      return false;
    };
    await until(`the hosts in ${this.dir} have reported`, haveReported, 60_000 + count * 500);
  }

  #waitForReport(name: string): Promise<void> {
    const hasReported = async () => {
      const { host } = await this.api.call(HostService.method.getHost, { name });
      return Object.keys(host?.images ?? {}).length > 0;
    };
    return until(`${name} in ${this.dir} has reported`, hasReported, 180_000);
  }

  async stop(): Promise<void> {
    this.api.close();
    await Promise.all([...this.#fleets.map(kill), ...this.origins.map((origin) => this.killController(origin))]);
    rmSync(this.dir, { recursive: true, force: true });
  }

  #tls(cert: string): string {
    return `tls = { ca = "${this.keys.ca}", cert = "${cert}", key = "${this.keys.key}" }`;
  }
}

/** A failed start leaves its directory with the logs behind. */
export async function startCluster({
  size,
  controllers = 1,
  settings = [],
  issuesCertificates,
  onProgress = () => {},
}: Options): Promise<Cluster> {
  const dir = mkdtempSync(join(tmpdir(), "berth-web-"));
  // On 127.0.0.1, any other program could take a free port before a controller binds it.
  const ip = `127.${randomInt(1, 255)}.${randomInt(256)}.${randomInt(1, 255)}`;
  const addresses = await freeAddresses(ip, 3 * controllers);
  const members = Array.from({ length: controllers }, (_, at) => {
    const [api = "", raft = "", metrics = ""] = addresses.slice(3 * at);
    return { name: `c${at + 1}`, api, raft, metrics };
  });
  const cluster = new Cluster(dir, await makeKeys(dir, ip), members);
  await cluster.startControllers(issuesCertificates ? [...settings, `authority = "${dir}"`] : settings);
  const { hosts, vms } = typeof size === "string" ? SIZES[size] : size;
  if (hosts === 0) return cluster;
  onProgress(`starting ${hosts} hosts`);
  await cluster.startHosts(hosts);
  if (size === "small") await seedSmall(cluster);
  else await seedMany(cluster, hosts, vms, onProgress);
  return cluster;
}

async function freeAddresses(ip: string, count: number): Promise<string[]> {
  const servers = Array.from({ length: count }, () => createServer().listen(0, ip));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const addresses = servers.map((server) => `${ip}:${(server.address() as AddressInfo).port}`);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return addresses;
}
