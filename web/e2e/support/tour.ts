// A walk through all pages of the console in one tab. It follows the routes, so a new page is part of it by itself.
import type { Page } from "playwright-core";

import { ROUTES } from "../../src/routes";

/** Of the small cluster, these objects have the most to show. */
const EXAMPLES = ["/vms/shop/db-1", "/projects/shop", "/networks/shop/default", "/images/debian-13"];

declare global {
  interface Window {
    /** Calls that wait for the beginning of their answer. */
    openCalls?: number;
  }
}

/** Waits until the page shows the answers to its calls, and asks nothing further because of them. */
export async function settle(page: Page): Promise<void> {
  let quiet = 0;
  while (quiet < 2) {
    await page.waitForFunction(() => !window.openCalls && !document.querySelector(".loading, .skeleton"));
    const isQuiet = await page.evaluate(async () => {
      await new Promise(requestAnimationFrame);
      return !window.openCalls;
    });
    quiet = isQuiet ? quiet + 1 : 0;
  }
}

/** Opens a page as a link does, which costs a tenth of loading the console anew. */
export async function visit(page: Page, path: string): Promise<void> {
  await page.evaluate((url) => {
    if (window.openCalls === undefined) {
      const { fetch } = window;
      const add = (calls: number) => (window.openCalls = (window.openCalls ?? 0) + calls);
      add(0);
      window.fetch = (...words) => {
        add(1);
        return fetch(...words).finally(() => add(-1));
      };
    }
    history.pushState(null, "", url);
  }, path);
  await settle(page);
}

function linksOf(page: Page, selector: string): Promise<string[]> {
  return page.locator(selector).evaluateAll((links) => links.map((link) => (link as HTMLAnchorElement).pathname));
}

/**
 * Shows each route once, and each of its tabs. The page of an object is found by a link on an earlier page.
 * Returns the routes to which no link led.
 */
export async function tour(page: Page, look: (path: string) => Promise<unknown>): Promise<string[]> {
  const [seen, links, missed] = [new Set<string>(), new Set<string>(), [] as string[]];
  for (const route of ROUTES) {
    const base = route.path.replace("/:tab?", "");
    const pattern = new RegExp(`^${base.replace(/:\w+/g, "[^/]+")}$`);
    const candidates = base.includes(":") ? [...EXAMPLES.filter((path) => links.has(path)), ...links] : [base];
    const first = candidates.find((path) => pattern.test(path));
    if (!first) missed.push(route.path);
    const paths = new Set(first ? [first] : []);
    for (const path of paths) {
      if (seen.has(path)) continue;
      seen.add(path);
      await visit(page, path);
      for (const link of await linksOf(page, "main a[href]")) links.add(link);
      for (const tab of await linksOf(page, "main .tabs a")) paths.add(tab);
      await look(path);
    }
  }
  return missed;
}
