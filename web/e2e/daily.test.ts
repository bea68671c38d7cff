// The daily work that simulated hosts allow. `journey.soak.ts` does the rest with a real guest.
import { readFileSync } from "node:fs";

import type { Browser, Page } from "playwright-core";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";

import { EvictionStrategy } from "../src/gen/berth/v1/mobility_pb";
import { CpuShape, Operator } from "../src/gen/berth/v1/rules_pb";
import { VmPhase, VmService } from "../src/gen/berth/v1/vm_pb";
import { button, confirm, deleteShownVm, field, follow, vmTable } from "./support/actions";
import { launch, logIn } from "./support/browser";
import { type Cluster, startCluster } from "./support/cluster";
import { hostName, PLAIN_VM, vmName } from "./support/seed";

const project = "team-001";

let cluster: Cluster;
let browser: Browser;
let page: Page;
let problems: string[];

beforeAll(async () => {
  [cluster, browser] = await Promise.all([startCluster({ size: { hosts: 2, vms: 2 } }), launch()]);
  ({ page, problems } = await logIn(browser, await cluster.loginLink()));
  await page.getByRole("combobox", { name: "Project" }).selectOption(project);
});

afterEach(() => expect(problems.splice(0)).toEqual([]));

afterAll(async () => {
  await browser?.close();
  await cluster?.stop();
});

const listVms = async () => (await cluster.api.call(VmService.method.listVms, { project })).vms;
const findVm = async (name: string) => (await listVms()).find(({ meta }) => meta?.name === name);
const phaseOf = async (name: string) => (await findVm(name))?.status?.phase;
const row = (name: string, status: string) => vmTable(page).getByRole("row", { name: new RegExp(`${name} ${status}`) });

test("the form shows where a VM would run, and creates it", async () => {
  await follow(page, "Virtual machines");
  await follow(page, "Create VM");
  await field(page, "Name").fill("by-form");
  await page.getByRole("radio", { name: /Standard/ }).check();
  await field(page, "Memory").fill("900GiB");
  await page.getByText(/No host can run .* even when empty/).waitFor();
  await field(page, "Memory").fill("3GiB");
  await field(page, "Only on hosts with").fill("disk=ssd");
  await page.getByText(`On ${hostName(1)}`).waitFor();
  await page.getByText(/berth vm create by-form.*3GiB/s).waitFor();
  await button(page, "Create VM").click();
  await page.getByRole("heading", { name: "by-form", level: 1 }).waitFor();
  await expect
    .poll(() => findVm("by-form"))
    .toMatchObject({ spec: { memoryBytes: 3n << 30n }, status: { phase: VmPhase.RUNNING, hostName: hostName(1) } });
});

test("a change of hardware offers the restart that it needs", async () => {
  const spec = { ...PLAIN_VM, tuning: { maxCpus: 4 } };
  await cluster.api.call(VmService.method.createVm, { project, name: "refit", spec });
  await follow(page, "Virtual machines");
  await row("refit", "Running").getByRole("link", { name: "refit" }).click();
  await follow(page, "Hardware");
  await button(page, "Edit tuning").click();
  await page.getByLabel("CPU topology").selectOption("A socket for each CPU");
  await button(page, "Save").click();
  await confirm(page, "Restart and save");
  await expect
    .poll(() => findVm("refit"))
    .toMatchObject({
      spec: { tuning: { maxCpus: 4, cpuShape: CpuShape.SOCKETS } },
      status: { phase: VmPhase.RUNNING },
    });
});

test("a descriptor is read as the command line reads it", async () => {
  const descriptor = readFileSync(new URL("../../lib/interchange/tests/samples/vmware.ovf", import.meta.url));
  const files = Object.entries({ "mail.ovf": descriptor, "Mail Server.vmdk": Buffer.from("data") });
  await follow(page, "Virtual machines");
  await follow(page, "Import");
  await page
    .getByLabel("File", { exact: true })
    .setInputFiles(files.map(([name, buffer]) => ({ name, buffer, mimeType: "application/octet-stream" })));
  const values = await Promise.all(["Name", "CPUs", "Memory"].map((name) => field(page, name).inputValue()));
  expect(values).toEqual(["mail-server", "4", "512MiB"]);
  expect(await page.locator("main").innerText()).toMatch(
    /Windows, UEFI with Secure Boot, TPM.*Server.vmdk, 1 MiB, SATA.*Blank, 2 GiB, SATA.*e1000e.*R&D "lab".*Sound card/s,
  );
});

test("an action on a search reaches only the chosen VMs", async () => {
  await follow(page, "Virtual machines");
  await row(vmName(0), "Running").waitFor();
  const names = ["many-a", "many-b", "many-c"];
  for (const name of names) await cluster.api.call(VmService.method.createVm, { project, name, spec: PLAIN_VM });
  // Nobody touches the page.
  for (const name of names) await row(name, "Running").waitFor();

  await page.getByRole("searchbox", { name: "Search VMs" }).fill("ANY-");
  await page.getByText("3 VMs", { exact: true }).waitFor();
  await page.getByRole("checkbox", { name: "Select all VMs that match" }).check();
  await page.getByRole("checkbox", { name: "Select many-b" }).uncheck();
  await button(page.getByRole("group", { name: "Actions on the selected VMs" }), "Shut down").click();
  await confirm(page, "Shut down");
  await row("many-a", "Stopped").waitFor();
  await row("many-c", "Stopped").waitFor();
  await expect.poll(() => Promise.all(["many-b", vmName(0)].map(phaseOf))).toEqual([VmPhase.RUNNING, VmPhase.RUNNING]);
});

test("a VM is deleted only after its name was typed", async () => {
  await cluster.api.call(VmService.method.createVm, { project, name: "doomed", spec: PLAIN_VM });
  await follow(page, "Virtual machines");
  await follow(page, "doomed");
  await button(page, "More actions").click();
  await page.getByRole("menuitem", { name: "Delete" }).click();
  const dialog = page.getByRole("dialog");
  await dialog.getByText("Its boot disk of 3 GiB").waitFor();
  expect(await button(dialog, "Delete").isDisabled()).toBe(true);
  await confirm(page, "Cancel");

  await deleteShownVm(page, "doomed");
  await expect.poll(() => findVm("doomed")).toBeUndefined();
  await row(vmName(0), "Running").waitFor();
  await vmTable(page).getByRole("link", { name: "doomed" }).waitFor({ state: "detached" });
});

test("a manifest is applied after its differences were shown", async () => {
  await follow(page, "Manifests");
  await field(page, "Text").fill("{ apiVersion: berth/v1, kind: Secret, metadata: { name: pasted }, data: a }");
  await button(page, "Show differences").click();
  await page.getByText(`would create Secret ${project}/pasted`).waitFor();
  await confirm(page, "Apply");
  await page.getByText(`created Secret ${project}/pasted`).waitFor();
});

test("a drain shows its plan, and follows it", async () => {
  // Simulated hosts cannot migrate.
  const mobility = { eviction: EvictionStrategy.STOP };
  const rules = { hosts: [{ all: [{ key: "disk", operator: Operator.IN, values: ["nvme"] }] }] };
  await cluster.api.call(VmService.method.createVm, {
    project,
    name: "evicted",
    spec: { ...PLAIN_VM, mobility, rules },
  });
  await expect.poll(() => phaseOf("evicted")).toBe(VmPhase.RUNNING);
  await follow(page, "Hosts");
  await follow(page, hostName(0));
  await button(page, "Drain").click();
  await page.getByRole("row", { name: /evicted Shutdown/ }).waitFor();
  await confirm(page, "Drain");
  await expect.poll(() => phaseOf("evicted")).toBe(VmPhase.STOPPED);
  await page.getByRole("progressbar", { name: "VMs that have left" }).or(page.getByText("Drained")).waitFor();
});
