// A cluster with real libvirt and QEMU, in network namespaces. Needs root.
import { mkdtempSync, rmSync } from "node:fs";
import { join } from "node:path";

import { program, PROGRAMS, run } from "./programs";

export interface Lab {
  /** Runs the command line as the lab's operator, and returns its output. */
  berth(...words: string[]): Promise<string>;
  stop(): Promise<void>;
}

/** One controller and two hosts. */
export async function startLab(): Promise<Lab> {
  // Disks need a file system with direct I/O, which /tmp may lack.
  const dir = mkdtempSync("/var/tmp/berth-web-lab-");
  const lab = (...words: string[]) => run(program("berth-lab"), ["--state-dir", join(dir, "lab"), ...words]);
  const started = await lab("up", "--binaries", PROGRAMS, "--controllers", "1", "--hosts", "2", "--hugepages", "0");
  const config = /BERTH_CONFIG=(\S+)/.exec(started)?.[1] ?? "";
  return {
    berth: (...words) => run(program("berth"), words, { BERTH_CONFIG: config }),
    async stop() {
      await lab("down");
      rmSync(dir, { recursive: true, force: true });
    },
  };
}

/** The disk of the guest `tiny`, from what `./x test` and `./x soak` put into the environment. */
export function tinyImage(): string {
  const image = process.env.BERTH_IMAGE_TINY;
  if (!image) throw new Error("$BERTH_IMAGE_TINY is not set: run this test with ./x soak web");
  return (JSON.parse(image) as { path: string }).path;
}
