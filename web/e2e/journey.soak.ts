// The life of one real guest, from the upload of its image to its deletion, with nothing but the console.
import type { Browser, Page } from "playwright-core";
import { afterAll, beforeAll, expect, test } from "vitest";

import { launch, logIn } from "./support/browser";
import { type Lab, startLab, tinyImage } from "./support/lab";

const VM = "web-1";
/** A guest is emulated, and may share its CPU. */
const SLOW = { timeout: 180_000 };

let lab: Lab;
let browser: Browser;

beforeAll(async () => {
  [lab, browser] = await Promise.all([startLab(), launch()]);
});

afterAll(async () => {
  await browser?.close();
  await lab?.stop();
});

/** What the cluster says, whatever the page shows. */
async function status(): Promise<{ phase: string; host: string }> {
  return (JSON.parse(await lab.berth("vm", "show", VM, "-o", "json")) as { status: { phase: string; host: string } })
    .status;
}

const button = (page: Page, name: string) => page.getByRole("button", { name, exact: true }).first();
const follow = (page: Page, name: string) => page.getByRole("link", { name, exact: true }).first().click();

async function confirm(page: Page, name: string): Promise<void> {
  await page.getByRole("dialog").getByRole("button", { name, exact: true }).click();
  await page.getByRole("dialog").waitFor({ state: "detached", ...SLOW });
}

/** Waits until the terminal's text ends like this. */
async function waitForPrompt(page: Page, end: RegExp): Promise<void> {
  await expect.poll(async () => (await page.locator(".xterm-rows").innerText()).trim(), SLOW).toMatch(end);
}

async function type(page: Page, line: string, answer: RegExp): Promise<void> {
  await page.getByText("Connected", { exact: true }).waitFor();
  await page.locator(".xterm").click();
  await page.keyboard.type(`${line}\n`);
  await waitForPrompt(page, answer);
}

async function logInToGuest(page: Page): Promise<void> {
  await follow(page, "Serial console");
  await waitForPrompt(page, /login:$/);
  await type(page, "root", /#$/);
}

test("a guest is created, used, moved, restored and deleted", async () => {
  const link = (await lab.berth("web", "--print")).trim();
  const { origin } = new URL(link);
  const { page, problems } = await logIn(browser, link);

  await follow(page, "Images");
  await button(page, "Upload").click();
  await page.getByRole("dialog").getByLabel("File").setInputFiles(tinyImage());
  await page.getByRole("dialog").getByRole("textbox", { name: "Name" }).fill("tiny");
  await confirm(page, "Upload");
  await page.getByRole("row", { name: /tiny.*Ready/ }).waitFor(SLOW);

  await page.goto(`${origin}/vms/new`);
  await page.getByRole("textbox", { name: "Name" }).fill(VM);
  await page.getByRole("textbox", { name: "CPUs" }).fill("1");
  await page.getByRole("textbox", { name: "Memory" }).fill("256MiB");
  await page.getByRole("radio", { name: /Standard/ }).check();
  await page.getByRole("combobox", { name: "Network" }).selectOption({ label: "None" });
  await page.getByText(`berth vm create ${VM}`).waitFor();
  await button(page, "Create VM").click();

  await logInToGuest(page);
  await type(page, String.raw`printf '\74img src=x id=injected onerror=alert(1)>\n'`, /<img src=x id=injected[^#]*#$/);
  expect(await page.locator("#injected").count()).toBe(0);

  // The screen cannot be read, so what is typed there leaves a file.
  await follow(page, "Screen");
  await page.getByText("Connected", { exact: true }).waitFor();
  await page.locator("canvas").first().click();
  await page.keyboard.type("root\n", { delay: 30 });
  await follow(page, "Serial console");
  await type(
    page,
    "until ps | grep -c ' -s[h]' | grep -q 2; do sleep 1; done; echo logged-$((1+1))",
    /logged-2[^#]*#$/,
  );
  await follow(page, "Screen");
  await button(page, "Paste").click();
  await page.getByRole("textbox", { name: "Text" }).fill("echo 'Typed: A&b_1' > /data/note; sync\n");
  await confirm(page, "Type");
  await follow(page, "Serial console");
  await type(page, "until cat /data/note; do sleep 1; done", /Typed: A&b_1[^#]*#$/);

  const first = (await status()).host;
  await button(page, "Migrate").click();
  await confirm(page, "Migrate");
  await expect.poll(async () => (await status()).host, SLOW).not.toBe(first);
  const second = (await status()).host;
  await page.getByText(`On ${second}.`).waitFor(SLOW);
  await type(page, "echo moved-$((1+1))", /moved-2[^#]*#$/);

  await page.goto(`${origin}/hosts/${second}`);
  await button(page, "Drain").click();
  await confirm(page, "Drain");
  await page.getByText("Uncordon the host when it should take VMs again").waitFor(SLOW);
  expect(await status()).toMatchObject({ phase: "Running", host: first });

  await page.goto(`${origin}/vms/default/${VM}/snapshots`);
  await button(page, "Take snapshot").click();
  await page.getByRole("dialog").getByRole("textbox", { name: "Name" }).fill("before");
  await confirm(page, "Take snapshot");
  const snapshot = page.getByRole("row", { name: /before.*Ready/ });
  await snapshot.waitFor(SLOW);
  await follow(page, "Serial console");
  await type(page, "echo spoilt > /data/note; sync; echo synced-$((1+1))", /synced-2[^#]*#$/);
  await follow(page, "Snapshots");
  await snapshot.getByRole("button", { name: "Actions" }).click();
  await page.getByRole("menuitem", { name: "Restore" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Shut down" }).click();
  await confirm(page, "Restore");
  await page.getByText("before is restored.").first().waitFor(SLOW);
  await button(page, "Start").click();
  await logInToGuest(page);
  await type(page, "cat /data/note", /Typed: A&b_1[^#]*#$/);

  await button(page, "More actions").click();
  await page.getByRole("menuitem", { name: "Delete" }).click();
  await page.getByRole("dialog").getByRole("textbox").fill(VM);
  await confirm(page, "Delete");
  await expect.poll(() => lab.berth("vm", "list", "-o", "json"), SLOW).not.toContain(VM);
  expect(problems).toEqual([]);
});
