// Work without a pointer.
import type { Browser, Locator, Page } from "playwright-core";
import { afterAll, beforeAll, expect, test } from "vitest";

import { button, field, vmTable } from "./support/actions";
import { launch, logIn } from "./support/browser";
import { type Cluster, startCluster } from "./support/cluster";
import { vmName } from "./support/seed";
import { visit } from "./support/tour";

const MAX_TABS = 60;
const VMS = 60;

let cluster: Cluster;
let browser: Browser;
let page: Page;

beforeAll(async () => {
  [cluster, browser] = await Promise.all([startCluster({ size: { hosts: 3, vms: VMS } }), launch()]);
  ({ page } = await logIn(browser, await cluster.loginLink()));
});

afterAll(async () => {
  await browser?.close();
  await cluster?.stop();
});

const link = (name: string) => page.getByRole("link", { name, exact: true }).first();
const hasFocus = (target: Locator) => target.evaluate((element) => element === document.activeElement);
const expectFocus = (target: Locator) => expect.poll(() => hasFocus(target)).toBe(true);

async function tabTo(target: Locator): Promise<void> {
  for (let tabs = 0; !(await hasFocus(target)); tabs += 1) {
    expect(tabs, `presses of Tab to ${target}`).toBeLessThan(MAX_TABS);
    await page.keyboard.press("Tab");
  }
}

async function activate(target: Locator): Promise<void> {
  await tabTo(target);
  await page.keyboard.press("Enter");
}

async function chooseLastOf(menu: Locator): Promise<void> {
  await activate(menu);
  await expectFocus(page.getByRole("menuitem").first());
  await page.keyboard.press("ArrowUp");
  await expectFocus(page.getByRole("menuitem").last());
  await page.keyboard.press("Enter");
}

test("a VM is created, found and deleted", async () => {
  await visit(page, "/?project=team-001");
  await activate(link("Create VM"));
  await tabTo(field(page, "Name"));
  await page.keyboard.type("by-keys\n");
  await page.getByRole("heading", { name: "by-keys" }).waitFor();
  await activate(page.getByRole("main").getByRole("link", { name: "Virtual machines" }));
  await vmTable(page).waitFor();
  await page.keyboard.type("/by-keys");
  await page.getByText("1 VM", { exact: true }).waitFor();

  const menu = button(vmTable(page), "Actions");
  await chooseLastOf(menu);
  await expectFocus(field(page, "to confirm"));
  await page.keyboard.press("Escape");
  await expectFocus(menu);
  await chooseLastOf(menu);
  await expectFocus(field(page, "to confirm"));
  await page.keyboard.type("by-keys\n");
  await page.getByText("No VM matches").waitFor();
});

test("a list scrolls to rows that it has not loaded", async () => {
  await visit(page, "/vms");
  await page.keyboard.press("/");
  await tabTo(vmTable(page));
  await page.keyboard.press("End");
  await link(vmName(VMS - 10)).waitFor();
});

test("the navigation of a tablet opens and closes", async () => {
  await page.setViewportSize({ width: 820, height: 1100 });
  await page.goto(cluster.origin);
  await activate(button(page, "Navigation"));
  await tabTo(link("Images"));
  await page.keyboard.press("Escape");
  await link("Images").waitFor({ state: "hidden" });
  await expectFocus(button(page, "Navigation"));
  await page.keyboard.press("Enter");
  await activate(link("Images"));
  await expectFocus(page.getByRole("main"));
});
