// Headless Chromium, and tabs that note whatever no page may do.
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";

import { type Browser, type BrowserContextOptions, chromium, type Page } from "playwright-core";

/** Tests share two CPUs with controllers that are not optimised. */
const TIMEOUT_MS = 60_000;

function findChromium(): string {
  const dirs = (process.env.PATH ?? "").split(delimiter);
  const paths = ["chromium", "chromium-browser", "google-chrome"].flatMap((name) => dirs.map((dir) => join(dir, name)));
  const found = process.env.BERTH_CHROMIUM ?? paths.find((path) => existsSync(path));
  if (!found) throw new Error("Chromium is not installed: run ./x setup, or name its program in $BERTH_CHROMIUM");
  return found;
}

export function launch(more: readonly string[] = []): Promise<Browser> {
  const quiet = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"];
  return chromium.launch({ executablePath: findChromium(), args: [...quiet, "--no-proxy-server", ...more] });
}

export interface Tab {
  page: Page;
  /** Uncaught errors, violations of the content security policy, dialogs of scripts, and requests to other origins. */
  problems: string[];
}

/** A tab in a profile of its own, which may call these origins. */
export async function openTab(
  browser: Browser,
  origins: readonly string[],
  options: BrowserContextOptions = {},
): Promise<Tab> {
  const context = await browser.newContext({
    ignoreHTTPSErrors: true,
    viewport: { width: 1440, height: 900 },
    reducedMotion: "reduce",
    ...options,
  });
  context.setDefaultTimeout(TIMEOUT_MS);
  const page = await context.newPage();
  const problems: string[] = [];
  const checkOrigin = (url: string) => {
    const isOwn = url.startsWith("data:") || origins.includes(new URL(url.replace(/^wss:/, "https:")).origin);
    if (!isOwn) problems.push(`request to ${url}`);
  };
  page.on("request", (request) => checkOrigin(request.url()));
  page.on("websocket", (socket) => checkOrigin(socket.url()));
  page.on("pageerror", (error) => problems.push(`uncaught: ${error.message}`));
  page.on("console", (message) => {
    if (/Content.Security.Policy/i.test(message.text())) problems.push(message.text());
  });
  page.on("dialog", (dialog) => {
    if (dialog.type() !== "beforeunload") problems.push(`dialog: ${dialog.message()}`);
    void dialog.accept();
  });
  return { page, problems };
}

/** Follows a link of `berth web` in a new tab, which may call only the link's origin unless `origins` are given. */
export async function logIn(
  browser: Browser,
  link: string,
  { origins = [new URL(link).origin], ...options }: BrowserContextOptions & { origins?: readonly string[] } = {},
): Promise<Tab> {
  const tab = await openTab(browser, origins, options);
  await tab.page.goto(link);
  await tab.page.getByRole("heading", { name: "Overview", level: 1 }).waitFor();
  return tab;
}
