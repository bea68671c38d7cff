// What a user does in a page. Elements are found by their roles and names, as a screen reader finds them.
import type { Locator, Page } from "playwright-core";

export function button(within: Page | Locator, name: string): Locator {
  return within.getByRole("button", { name, exact: true }).first();
}

export function field(within: Page | Locator, name: string): Locator {
  return within.getByRole("textbox", { name }).first();
}

export function follow(page: Page, name: string): Promise<void> {
  return page.getByRole("link", { name, exact: true }).first().click();
}

/** Presses a button of the dialog, and waits until the dialog has done its work. */
export async function confirm(page: Page, name: string): Promise<void> {
  await button(page.getByRole("dialog"), name).click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

export function vmTable(page: Page): Locator {
  return page.getByRole("table", { name: "Virtual machines" });
}

export async function deleteShownVm(page: Page, name: string): Promise<void> {
  await button(page, "More actions").click();
  await page.getByRole("menuitem", { name: "Delete" }).click();
  await field(page.getByRole("dialog"), "to confirm").fill(name);
  await confirm(page, "Delete");
}

/** Waits until the console has fetched the scripts of all its pages, which it does soon after it has started. */
export async function waitForAllScripts(page: Page): Promise<void> {
  await page.waitForFunction(() => performance.getEntriesByName("pages-loaded").length > 0);
}
