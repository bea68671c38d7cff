// `npm run cluster -- empty|small|huge|HOSTS/VMS`: a test cluster that runs until it is interrupted.
import { once } from "node:events";

import { type Options, SIZES, startCluster } from "./support/cluster";
import { program } from "./support/programs";

function parseSize(text: string): Options["size"] {
  if (Object.hasOwn(SIZES, text)) return text as keyof typeof SIZES;
  const [, hosts, vms] = /^(\d+)\/(\d+)$/.exec(text) ?? [];
  if (!hosts) throw new Error(`${text} is no size; write empty, small, huge, or hosts and VMs such as 20/1000`);
  return { hosts: Number(hosts), vms: Number(vms) };
}

export async function main([size = "small"]: string[]): Promise<void> {
  const cluster = await startCluster({ size: parseSize(size), onProgress: console.error });
  try {
    console.log(`More links: BERTH_CONFIG=${await cluster.config()} ${program("berth")} web --print`);
    console.log(await cluster.loginLink());
    await Promise.race([once(process, "SIGINT"), once(process, "SIGTERM")]);
  } finally {
    await cluster.stop();
  }
}
