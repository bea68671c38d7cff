// `npm run screenshots` renews the pictures of the README and the manual.
// `npm run screenshots -- DIRECTORY [CLUSTER...]` takes every page, light, dark and on a tablet. A cluster is empty,
// small, huge, or the path of the configuration with which `berth` reaches one that runs.
import { mkdirSync } from "node:fs";
import { basename, join, resolve } from "node:path";

import type { Browser, Page } from "playwright-core";

import { launch, logIn } from "./support/browser";
import { startCluster } from "./support/cluster";
import { program, run } from "./support/programs";
import { startShowcase } from "./support/showcase";
import { settle, tour, visit } from "./support/tour";

const MANUAL = resolve("../docs/images");
const DESKTOP = { width: 1440, height: 900 };
const TABLET = { width: 820, height: 1100 };
const MAX_HEIGHT = 2400;

async function forManual(browser: Browser): Promise<void> {
  const cluster = await startShowcase(3);
  try {
    const { page } = await logIn(browser, await cluster.loginLink(), { viewport: DESKTOP });
    const take = async (name: string, colorScheme: "light" | "dark") => {
      await page.emulateMedia({ colorScheme });
      await page.screenshot({ path: join(MANUAL, `${name}.png`) });
    };
    await visit(page, "/");
    await take("overview", "light");
    await visit(page, "/topology");
    await take("topology", "light");
    await visit(page, "/vms/shop/db-1");
    await visit(page, (await page.locator("main a[href^='/hosts/']").first().getAttribute("href")) ?? "");
    await take("host", "dark");
    await visit(page, "/vms/new?image=debian-13");
    await page.getByLabel("Name", { exact: true }).fill("search-1");
    await page.getByText(/^berth .*search-1/).waitFor();
    await settle(page);
    await take("create-vm", "light");
  } finally {
    await cluster.stop();
  }
}

/** The page scrolls inside the window, so the window grows instead. */
async function takeWhole(page: Page, size: typeof DESKTOP, files: Partial<Record<"light" | "dark", string>>) {
  await page.setViewportSize(size);
  await settle(page);
  const hidden = await page.locator("main").evaluate((main) => main.scrollHeight - main.clientHeight);
  if (hidden > 0) await page.setViewportSize({ ...size, height: Math.min(size.height + hidden, MAX_HEIGHT) });
  for (const colorScheme of ["light", "dark"] as const) {
    const path = files[colorScheme];
    if (!path) continue;
    await page.emulateMedia({ colorScheme });
    await page.screenshot({ path });
  }
}

export async function takeAll(browser: Browser, link: string, dir: string): Promise<void> {
  const { page, problems } = await logIn(browser, link);
  const take = async (path: string) => {
    const file = (look: string) => join(dir, look, `${path.slice(1).replaceAll("/", "_") || "overview"}.png`);
    await takeWhole(page, TABLET, { light: file("tablet") });
    await takeWhole(page, DESKTOP, { light: file("light"), dark: file("dark") });
    for (const problem of problems.splice(0)) console.error(`${path}: ${problem}`);
  };
  await tour(page, take);
  await page.evaluate(() => localStorage.clear());
  await page.reload();
  await page.getByLabel("Password").waitFor();
  await take("/login");
  await page.context().close();
  console.log(dir);
}

function starterOf(name: string) {
  if (name === "small") return startShowcase;
  return name === "empty" || name === "huge"
    ? () => startCluster({ size: name, onProgress: console.error })
    : undefined;
}

export async function main([dir, ...clusters]: string[]): Promise<void> {
  mkdirSync(dir ?? MANUAL, { recursive: true });
  const browser = await launch();
  try {
    if (!dir) return await forManual(browser);
    for (const name of clusters.length > 0 ? clusters : ["empty", "small"]) {
      const cluster = await starterOf(name)?.();
      try {
        const link = cluster?.loginLink() ?? run(program("berth"), ["web", "--print"], { BERTH_CONFIG: name });
        await takeAll(browser, (await link).trim(), join(dir, basename(name, ".yaml")));
      } finally {
        await cluster?.stop();
      }
    }
  } finally {
    await browser.close();
  }
}
