// Starts Berth's programs. They are in $BERTH_PROGRAMS, by default those of the dev profile.
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, openSync } from "node:fs";
import { join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

/** The scripts of `web/package.json` run in `web/`. */
export const PROGRAMS = resolve(process.env.BERTH_PROGRAMS ?? "../target/debug");
export const ENVIRONMENT = { BERTH_WEB_DIR: resolve("dist"), ...process.env };

export function program(name: string): string {
  return join(PROGRAMS, name);
}

/** Returns the standard output. The error of a failed command has its standard error. */
export async function run(file: string, words: readonly string[], variables: Record<string, string> = {}) {
  const options = { env: { ...ENVIRONMENT, ...variables }, maxBuffer: 1 << 28 };
  return (await promisify(execFile)(file, words, options)).stdout;
}

/** The daemon ends with this process, however that ends. */
export function startDaemon(name: string, words: readonly string[], log: string): ChildProcess {
  const output = openSync(log, "a");
  const command = ["--pdeathsig", "KILL", program(name), ...words];
  const child = spawn("setpriv", command, { env: ENVIRONMENT, stdio: ["ignore", output, output] });
  closeSync(output);
  return child;
}

export async function kill(child: ChildProcess): Promise<void> {
  if (child.exitCode !== null || child.signalCode !== null) return;
  child.kill("SIGKILL");
  await once(child, "exit");
}

/** Asks until the answer is true. An error counts as "not yet", and is the cause if the time runs out. */
export async function until(what: string, isReached: () => Promise<boolean>, timeoutMs = 60_000): Promise<void> {
  const start = Date.now();
  for (let cause: unknown; ;) {
    try {
      if (await isReached()) return;
    } catch (error) {
      cause = error;
    }
    const waited = Date.now() - start;
    if (waited > timeoutMs) throw new Error(`waited ${timeoutMs / 1000} s until ${what}`, { cause });
    await sleep(Math.min(100 + waited / 10, 3000));
  }
}

/** Does the work for the numbers from 0 to `count - 1`, `width` at a time. */
export async function inParallel(count: number, width: number, work: (number: number) => Promise<unknown>) {
  let next = 0;
  const worker = async () => {
    while (next < count) await work(next++);
  };
  await Promise.all(Array.from({ length: width }, worker));
}
