// The life of one real guest, from the upload of its image to its deletion, with nothing but the console.
// Each test continues where the one before has ended.
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, statSync } from "node:fs";
import { join } from "node:path";

import type { Browser, Page } from "playwright-core";
import { afterAll, afterEach, beforeAll, beforeEach, expect, test, vi } from "vitest";

import { CHUNK_BYTES } from "../src/pages/images/transfer";
import { button, confirm, deleteShownVm, field, follow } from "./support/actions";
import { findings } from "./support/audit";
import { launch, logIn } from "./support/browser";
import { type Lab, startLab, tinyImage } from "./support/lab";
import { installerCd, packOva } from "./support/media";
import { visit } from "./support/tour";

const VM = "web-1";
/** A guest is emulated, and may share its CPU. */
const SLOW = { timeout: 180_000 };

let dir: string;
let lab: Lab;
let browser: Browser;
let page: Page;
let problems: string[];
let hasFailed = false;

beforeAll(async () => {
  dir = mkdtempSync("/var/tmp/berth-web-files-");
  lab = await startLab();
  // Chromium drops its requests when the machine gets an address, as the lab's links do in their first seconds.
  const unsettled = () => execFileSync("ip", ["-6", "-o", "address", "show", "tentative"], { encoding: "utf8" });
  await vi.waitUntil(() => unsettled() === "", SLOW);
  browser = await launch();
  const link = (await lab.berth("web", "--print")).trim();
  ({ page, problems } = await logIn(browser, link, { permissions: ["clipboard-read", "clipboard-write"] }));
  page.setDefaultTimeout(SLOW.timeout);
});

beforeEach(({ skip, onTestFailed }) => {
  skip(hasFailed);
  onTestFailed(async () => {
    hasFailed = true;
    console.error(await page.locator("body").innerText());
  });
});

afterEach(() => expect(problems.splice(0)).toEqual([]));

afterAll(async () => {
  await browser?.close();
  await lab?.stop();
  rmSync(dir, { recursive: true, force: true });
});

/** What the cluster says, whatever the page shows. */
async function status(): Promise<{ phase: string; host: string }> {
  return JSON.parse(await lab.berth("vm", "show", VM, "-o", "json")).status;
}

const copy = (text: string) => page.evaluate((copied) => navigator.clipboard.writeText(copied), text);

async function openConsole(name: "Serial console" | "Screen"): Promise<void> {
  await follow(page, name);
  await page.getByRole("region", { name }).getByText("Connected", { exact: true }).waitFor();
}

async function expectOutput(output: RegExp): Promise<void> {
  await expect.poll(async () => (await page.locator(".xterm-rows").innerText()).trim(), SLOW).toMatch(output);
}

async function type(line: string, answer: RegExp): Promise<void> {
  await page.locator(".xterm").click();
  await page.keyboard.type(`${line}\n`);
  await expectOutput(answer);
}

/** A test cannot read the screen, so these commands leave files. */
async function typeOnScreen(line: string): Promise<void> {
  await page.getByRole("application").click();
  await page.keyboard.type(`${line}\n`, { delay: 30 });
}

async function logInToGuest(): Promise<void> {
  await openConsole("Serial console");
  await expectOutput(/login:$/);
  await type("root", /#$/);
}

/** Returns when the open console has followed the VM. */
async function migrate(): Promise<void> {
  const before = (await status()).host;
  await button(page, "Migrate").click();
  await confirm(page, "Migrate");
  await expect.poll(async () => (await status()).host, SLOW).not.toBe(before);
  await page.getByText(`On ${(await status()).host}. Ctrl+]`).waitFor();
}

test("an interrupted upload sends only the rest", async () => {
  const upload = async () => {
    await button(page, "Upload").click();
    await page.getByRole("dialog").getByLabel("File").setInputFiles(tinyImage());
    await field(page.getByRole("dialog"), "Name").fill("tiny");
    await confirm(page, "Upload");
  };
  // The first request only asks where to begin, and the fourth is never answered.
  let requests = 0;
  await page.route("**/UploadImage", async (route) => {
    requests += 1;
    if (requests !== 4) await route.continue();
  });
  await follow(page, "Images");
  await upload();
  await expect.poll(() => requests).toBe(4);
  await page.reload();
  const sent: number[] = [];
  page.on("request", (request) => sent.push(request.postDataBuffer()?.length ?? 0));
  await upload();
  await page.getByRole("row", { name: /tiny.*Ready/ }).waitFor();
  await page.unrouteAll({ behavior: "ignoreErrors" });
  const wholeChunks = Math.floor(statSync(tinyImage()).size / CHUNK_BYTES);
  expect(sent.filter((bytes) => bytes > CHUNK_BYTES)).toHaveLength(wholeChunks - 2);
});

test("a new VM boots, and its output stays text", async () => {
  await visit(page, "/vms/new");
  await field(page, "Name").fill(VM);
  await field(page, "CPUs").fill("1");
  await field(page, "Memory").fill("256MiB");
  await page.getByRole("radio", { name: /Standard/ }).check();
  await page.getByRole("combobox", { name: "Network" }).selectOption({ label: "None" });
  await button(page, "Create VM").click();
  await logInToGuest();
  await type(String.raw`printf '\74img src=x id=injected onerror=alert(1)>\n'`, /<img src=x id=injected[^#]*#$/);
  expect(await page.locator("#injected").count()).toBe(0);
  expect(await findings(page, "main")).toEqual([]);
});

test("the serial console pastes, sends keys and fills the screen", async () => {
  await copy("sh -c 'echo pasted-$((1+1)); exec sleep 1000'\n");
  await button(page, "Paste").click();
  await expectOutput(/pasted-2$/);
  await button(page, "Send keys").click();
  await page.getByRole("menuitem", { name: "Ctrl+C" }).click();
  await expectOutput(/#$/);
  await page.locator(".xterm :focus").waitFor({ state: "attached" });
  await button(page, "Full screen").click();
  await page.waitForFunction(() => document.fullscreenElement);
  await page.keyboard.type("echo full-$((1+1))\n");
  await expectOutput(/full-2[^#]*#$/);
  await page.keyboard.press("Control+]");
  await page.keyboard.press("Enter");
  await page.waitForFunction(() => !document.fullscreenElement);
});

test("the screen takes keys, and text from the clipboard", async () => {
  await openConsole("Screen");
  await typeOnScreen("root");
  await page.keyboard.press("Control+]");
  await page.keyboard.press("Tab");
  await page.locator("canvas:focus").waitFor();
  expect(await findings(page, "main")).toEqual([]);
  await openConsole("Serial console");
  await expectOutput(/root login on 'tty1'/);
  await openConsole("Screen");
  await copy("echo 'Typed: A&b_1' > /data/note; sync\n");
  await button(page, "Paste").click();
  await confirm(page, "Type");
  await openConsole("Serial console");
  await type("until grep . /data/note; do sleep 1; done", /Typed: A&b_1[^#]*#$/);
});

test("both consoles follow a migration", async () => {
  await migrate();
  await type("echo moved-$((1+1))", /moved-2[^#]*#$/);
  await openConsole("Screen");
  await migrate();
  await typeOnScreen("touch /data/moved");
  await openConsole("Serial console");
  await type("until ls /data/moved; do sleep 1; done; echo moved-$((1+2))", /moved-3[^#]*#$/);
});

test("a drain moves the running VM", async () => {
  const { host } = await status();
  await visit(page, `/hosts/${host}`);
  await button(page, "Drain").click();
  await confirm(page, "Drain");
  await page.getByText("Uncordon the host when it should take VMs again").waitFor();
  expect(await status()).toMatchObject({ phase: "Running", host: expect.not.stringContaining(host) });
});

test("a restored snapshot has the old data", async () => {
  await visit(page, `/vms/default/${VM}/snapshots`);
  await button(page, "Take snapshot").click();
  await field(page.getByRole("dialog"), "Name").fill("before");
  await confirm(page, "Take snapshot");
  const snapshot = page.getByRole("row", { name: /before.*Ready/ });
  await snapshot.waitFor();
  await openConsole("Serial console");
  await type("echo spoilt > /data/note; sync; echo synced-$((1+1))", /synced-2[^#]*#$/);
  await page.goBack();
  await button(snapshot, "Actions").click();
  await page.getByRole("menuitem", { name: "Restore" }).click();
  await button(page.getByRole("dialog"), "Shut down").click();
  await confirm(page, "Restore");
  await page.getByText("before is restored.").first().waitFor();
  await button(page, "Start").click();
  await logInToGuest();
  await type("cat /data/note", /Typed: A&b_1[^#]*#$/);
});

test("a snapshot becomes an image", async () => {
  await visit(page, "/snapshots");
  await button(page.getByRole("row", { name: /before.*Ready/ }), "Actions").click();
  await page.getByRole("menuitem", { name: "Create an image from it" }).click();
  await field(page.getByRole("dialog"), "Name").fill("base-1.0");
  await confirm(page, "Create");
  await page.getByRole("row", { name: /base-1\.0.*Ready/ }).waitFor();
  await visit(page, `/vms/default/${VM}`);
});

test("the VM is deleted", async () => {
  await deleteShownVm(page, VM);
  await expect.poll(() => lab.berth("vm", "list", "-o", "json"), SLOW).not.toContain(VM);
});

test("a VM is installed from a CD onto a blank disk", async () => {
  await visit(page, "/vms/new");
  await field(page, "Name").fill("installed");
  await page.getByRole("radio", { name: "Install from a CD" }).check();
  await button(page, "Upload an ISO file").click();
  await page
    .getByRole("dialog")
    .getByLabel("File")
    .setInputFiles({
      name: "setup.iso",
      mimeType: "application/octet-stream",
      buffer: installerCd("booted from disk"),
    });
  await confirm(page, "Upload");
  await field(page, "Disk size").fill("1 GB");
  await button(page, "Create VM").click();
  await openConsole("Serial console");
  await expectOutput(/booted from disk/);
  await visit(page, "/vms/default/installed");
  await page.getByRole("link", { name: "Open the screen" }).locator("img").waitFor();
  await lab.berth("vm", "stop", "installed", "--force");
  await deleteShownVm(page, "installed");
});

async function importOva(path: string): Promise<void> {
  await visit(page, "/vms");
  await follow(page, "Import");
  await page.getByLabel("File", { exact: true }).setInputFiles(path);
  await button(page, "Import").click();
}

test("a damaged OVA leaves nothing behind", async () => {
  await importOva(packOva(dir, `SHA256(boot.vmdk)= ${"0".repeat(64)}`));
  await page.getByText(/Could not import "boot.vmdk"/).waitFor();
  expect(await lab.berth("volume", "list")).not.toContain("shop");
  expect(await lab.berth("image", "list")).not.toContain("disk-");
});

test("an OVA with two disks becomes a VM", async () => {
  await importOva(packOva(dir, ""));
  await logInToGuest();
  await type("head -qc 11 /dev/vd? | strings", /second disk[^#]*#$/);
  await type("echo kept-$((1+1)) > /data/note; sync; echo synced-$((1+1))", /synced-2[^#]*#$/);
});

test("exported disks have the data of the VM", async () => {
  // A test cannot choose a folder.
  await page.evaluate(() => Object.assign(window, { showDirectoryPicker: undefined }) && undefined);
  await button(page, "More actions").click();
  await page.getByRole("menuitem", { name: "Export disks" }).click();
  const second = page.waitForEvent("download", (download) => download.suggestedFilename() === "shop-disk2.qcow2");
  await confirm(page, "Export");
  execFileSync("qemu-img", ["compare", await (await second).path(), join(dir, "data.vmdk")]);
  expect(await lab.berth("snapshot", "list")).not.toContain("export-");
});

test("a scheduled backup brings a deleted VM back", async () => {
  const dialog = page.getByRole("dialog");
  mkdirSync(join(dir, "vault"));
  await visit(page, "/pools");
  await button(page, "Create pool").click();
  await field(dialog, "Name").fill("vault");
  await dialog.getByLabel("Kind").selectOption("backup-directory");
  await field(dialog, "Path").fill(join(dir, "vault"));
  await confirm(page, "Create");
  await visit(page, "/pools/vault");
  await button(page, "Create schedule").click();
  await field(dialog, "Name").fill("nightly");
  await confirm(page, "Create");
  await visit(page, "/vms/default/shop");
  await page.getByText("Up to date").waitFor();
  await visit(page, "/backups/vms");
  await page
    .getByRole("row", { name: /shop Up to date vault.nightly/ })
    .getByRole("link")
    .click();

  await deleteShownVm(page, "shop");
  await expect.poll(() => lab.berth("vm", "list", "-o", "json"), SLOW).not.toContain("shop");
  await visit(page, "/backups");
  await button(page.getByRole("row", { name: /shop.*Ready/ }), "Actions").click();
  await page.getByRole("menuitem", { name: "Restore" }).click();
  expect(await dialog.getByLabel("Attach shop-disk2").isChecked()).toBe(true);
  await confirm(page, "Restore");
  await page
    .getByText(/shop.* is restored/)
    .first()
    .waitFor();
  await visit(page, "/vms/default/shop");
  await logInToGuest();
  await type("cat /data/note", /kept-2[^#]*#$/);
});

test("one file comes from the backup, and the VM starts from it at once", async () => {
  const dialog = page.getByRole("dialog");
  await deleteShownVm(page, "shop");
  await expect.poll(() => lab.berth("vm", "list", "-o", "json"), SLOW).not.toContain("shop");
  await visit(page, "/backups");
  await button(page.getByRole("row", { name: /shop.*Ready/ }), "Actions").click();
  await page.getByRole("menuitem", { name: "Browse its files" }).click();
  await dialog.getByRole("row", { name: /ext\d/ }).first().getByRole("button").click();
  const download = page.waitForEvent("download");
  await button(dialog, "note").click();
  expect(readFileSync(await (await download).path(), "utf8")).toBe("kept-2\n");
  await page.keyboard.press("Escape");

  await visit(page, "/backups");
  await button(page, "Restore VMs…").click();
  await dialog.getByLabel("Attach volumes that still exist").check();
  await dialog.getByLabel("Start each at once").check();
  await dialog.getByRole("row", { name: /shop.* h\d/ }).waitFor();
  await confirm(page, "Restore 1 VM");
  await visit(page, "/vms/default/shop");
  await logInToGuest();
  await type("cat /data/note", /kept-2[^#]*#$/);
});
