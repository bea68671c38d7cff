// `./x bench web`: whether the console is as quick and as small with 50,000 VMs as with 50.
//
// Both clusters run at once and are measured in turns, so that other load on the machine affects both alike. Times are
// taken in the page, from an action until the result is in the document.
import { parseArgs } from "node:util";

import type { Browser, Page } from "playwright-core";

import { takeAll } from "./screenshots";
import { waitForAllScripts } from "./support/actions";
import { launch, logIn } from "./support/browser";
import { type Cluster, SIZES, startCluster } from "./support/cluster";
import { vmName } from "./support/seed";

const FEW = { hosts: 2, vms: 50 };
const MAX_RATIO = 1.5;
const MAX_SCRIPT_KB = 300;
/** A table keeps a few more windows of rows when there are any. */
const MAX_HEAP_RATIO = 1.25;
const TABLE = '[role="table"][aria-label="Virtual machines"]';

/** Median times in milliseconds. */
type Figures = Record<"first_rows_ms" | "search_one_ms" | "search_many_ms" | "heap_mb" | "script_kb", number>;

function median(values: readonly number[]): number {
  return values.toSorted((a, b) => a - b)[values.length >> 1] ?? Number.NaN;
}

/** From the start of the navigation, with the scripts in the browser's cache or not, as the browser decides. */
async function timeFirstRows(page: Page, origin: string): Promise<number> {
  await page.goto(`${origin}/vms`, { waitUntil: "commit" });
  const shown = await page.waitForFunction((table) => document.querySelector(`${table} a`) && performance.now(), TABLE);
  return Number(await shown.jsonValue());
}

/** From the input until the table has this many rows, and shows one that contains the text. */
async function timeSearch(page: Page, text: string, rows: number): Promise<number> {
  const box = page.getByRole("searchbox", { name: "Search VMs" });
  await box.evaluate((input) => input.addEventListener("input", () => performance.mark("typed"), { once: true }));
  await box.fill(text);
  const shown = await page.waitForFunction(
    (wanted) => {
      const table = document.querySelector(`${wanted.table}[aria-rowcount="${wanted.rows + 1}"]`);
      return (
        table?.querySelector("a")?.textContent.includes(wanted.text) && performance.measure("search", "typed").duration
      );
    },
    { table: TABLE, text, rows },
  );
  return Number(await shown.jsonValue());
}

/** After the whole list was scrolled through in 40 jumps. */
async function heapMegabytes(page: Page, origin: string): Promise<number> {
  await timeFirstRows(page, origin);
  for (let step = 1; step <= 40; step += 1) {
    await page.locator(TABLE).evaluate(async (table, share) => {
      table.scrollTop = table.scrollHeight * share;
      await new Promise((resolve) => requestAnimationFrame(() => requestAnimationFrame(resolve)));
    }, step / 40);
    await page.locator(`${TABLE} [role="row"]:last-child a`).first().waitFor({ state: "attached" });
  }
  const session = await page.context().newCDPSession(page);
  await session.send("HeapProfiler.collectGarbage");
  return (await session.send("Runtime.getHeapUsage")).usedSize / 1e6;
}

/** Compressed scripts that the first page has asked for when it appears. Later ones prepare the other pages. */
async function scriptKilobytes(browser: Browser, cluster: Cluster): Promise<number> {
  const { page } = await logIn(browser, await cluster.loginLink());
  await page.goto(cluster.origin, { waitUntil: "commit" });
  const shown = await page.waitForFunction(
    () => document.querySelector("h1")?.textContent === "Overview" && performance.now(),
  );
  const bytes = await page.evaluate(
    (until) => {
      const files = performance.getEntriesByType("resource") as PerformanceResourceTiming[];
      const scripts = files.filter(({ name, startTime }) => name.endsWith(".js") && startTime < until);
      return scripts.reduce((sum, { encodedBodySize }) => sum + encodedBodySize, 0);
    },
    Number(await shown.jsonValue()),
  );
  await page.context().close();
  return bytes / 1000;
}

async function measure(browser: Browser, clusters: readonly { cluster: Cluster; vms: number }[], rounds: number) {
  const subjects = [];
  for (const { cluster, vms } of clusters) {
    const { page } = await logIn(browser, await cluster.loginLink());
    subjects.push({ cluster, vms, page, first: [] as number[], one: [] as number[], many: [] as number[] });
  }
  for (let round = 0; round < rounds; round += 1) {
    for (const { cluster, vms, page, first, one, many } of subjects) {
      first.push(await timeFirstRows(page, cluster.origin));
      // The page loads the scripts of the other pages when it is idle, which is no part of a search.
      await waitForAllScripts(page);
      one.push(await timeSearch(page, vmName(Math.floor((vms * round) / rounds)), 1));
      many.push(await timeSearch(page, "web-", Math.ceil(vms / 10)));
    }
  }
  const figures: Figures[] = [];
  for (const { cluster, page, first, one, many } of subjects) {
    figures.push({
      first_rows_ms: median(first),
      search_one_ms: median(one),
      search_many_ms: median(many),
      heap_mb: await heapMegabytes(page, cluster.origin),
      script_kb: await scriptKilobytes(browser, cluster),
    });
    await page.context().close();
  }
  return figures;
}

/** Returns whether all goals are met. */
function report(few: Figures, many: Figures, vms: number, asJson: boolean): boolean {
  const rows = (Object.keys(few) as (keyof Figures)[]).map((metric) => {
    const ratio = many[metric] / few[metric];
    const limit = metric === "heap_mb" ? MAX_HEAP_RATIO : MAX_RATIO;
    const met = metric === "script_kb" ? many[metric] <= MAX_SCRIPT_KB : ratio <= limit;
    const [withFew, withMany] = [few, many].map((figures) => Number(figures[metric].toFixed(1)));
    return { metric, [`${FEW.vms} VMs`]: withFew, [`${vms} VMs`]: withMany, ratio: Number(ratio.toFixed(2)), met };
  });
  if (asJson) for (const row of rows) console.log(JSON.stringify({ bench: "web", ...row }));
  else console.table(rows);
  return rows.every(({ met }) => met);
}

export async function main(args: string[]): Promise<void> {
  const text = { type: "string" } as const;
  const flag = { type: "boolean", default: false } as const;
  const { values } = parseArgs({
    args,
    options: { json: flag, quick: flag, hosts: text, vms: text, screenshots: text },
  });
  const hosts = Number(values.hosts ?? (values.quick ? 20 : SIZES.huge.hosts));
  const vms = Number(values.vms ?? hosts * 50);
  const huge = await startCluster({ size: { hosts, vms }, onProgress: console.error });
  const small = await startCluster({ size: FEW });
  const browser = await launch();
  try {
    console.error(`measuring; the large cluster's BERTH_CONFIG is ${await huge.config()}`);
    const clusters = [
      { cluster: small, vms: FEW.vms },
      { cluster: huge, vms },
    ];
    const [few, many] = await measure(browser, clusters, values.quick ? 3 : 11);
    if (!few || !many || !report(few, many, vms, values.json)) process.exitCode = 1;
    if (values.screenshots) await takeAll(browser, await huge.loginLink(), values.screenshots);
  } catch (error) {
    console.error(error);
    process.exitCode = 1;
  } finally {
    await Promise.all([browser.close(), small.stop(), huge.stop()]);
  }
}
