// Checks every page with axe, and for errors.
import axe from "axe-core";
import type { Page } from "playwright-core";

import type { Tab } from "./browser";
import { tour } from "./tour";

/** The serious and critical findings in a part of the page. */
export async function findings(page: Page, selector: string): Promise<string[]> {
  if (await page.evaluate(() => !("axe" in window))) await page.evaluate(axe.source);
  return page.evaluate(async (part) => {
    const { axe: checker } = window as unknown as { axe: typeof axe };
    const { violations } = await checker.run(part, { resultTypes: ["violations"], preload: false, iframes: false });
    return violations
      .filter(({ impact }) => impact === "serious" || impact === "critical")
      .flatMap(({ id, nodes }) => nodes.map(({ html, failureSummary }) => `${id}: ${html} ${failureSummary}`));
  }, selector);
}

/** What is wrong on any page, and the routes that could not be shown. */
export async function auditPages({ page, problems }: Tab): Promise<{ faults: string[]; missed: string[] }> {
  const faults: string[] = [];
  page.on("console", (message) => {
    // The browser itself reports connections that a busy machine drops. The console repeats those calls.
    if (message.type() === "error" && !/net::ERR_|^WebSocket connection/.test(message.text()))
      problems.push(message.text());
  });
  const missed = await tour(page, async (path) => {
    // All pages have the same frame.
    const found = await findings(page, path === "/" ? "html" : "main");
    const failed = await page.getByText(/^(This page failed|This could not be loaded|Page not found)$/).allInnerTexts();
    faults.push(...[...found, ...failed, ...problems.splice(0)].map((fault) => `${path}: ${fault}`));
  });
  return { faults, missed };
}
