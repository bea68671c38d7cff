// What the console must hold against hostile text, other origins, revoked accounts and the loss of a controller.
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";

import type { Browser } from "playwright-core";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";

import { AccountService } from "../src/gen/berth/v1/account_pb";
import { Performance, VmService } from "../src/gen/berth/v1/vm_pb";
import { launch, logIn, openTab, type Tab } from "./support/browser";
import { type Cluster, startCluster } from "./support/cluster";
import { vmName } from "./support/seed";

const PROJECT = "team-001";
const MARKUP = `<img src=x id=injected onerror=alert(1)><script>alert(2)</script>`;
const spec = { image: "debian-13", cpus: 1, memoryBytes: 1n << 30n, performance: Performance.DENSITY };

let cluster: Cluster;
let browser: Browser;
let admin: Tab;

beforeAll(async () => {
  [cluster, browser] = await Promise.all([startCluster({ size: { hosts: 2, vms: 3 }, controllers: 3 }), launch()]);
  await cluster.api.call(AccountService.method.createAccount, { name: "admin", grants: [{ role: "cluster-admin" }] });
  admin = await logIn(browser, await cluster.loginLink());
});

afterAll(async () => {
  await browser?.close();
  await cluster?.stop();
});

const restartCount = async (name: string) =>
  (await cluster.api.call(VmService.method.getVm, { project: PROJECT, name })).vm?.restartCount;

test("a list follows the cluster, and a search narrows it", async () => {
  const { page, problems } = admin;
  await page.getByRole("link", { name: "Virtual machines" }).first().click();
  const table = page.getByRole("table", { name: "Virtual machines" });
  await table.getByRole("link", { name: vmName(0) }).waitFor();
  await cluster.api.call(VmService.method.createVm, { project: PROJECT, name: "latecomer", spec });
  await table.getByRole("link", { name: "latecomer" }).waitFor();
  await page.getByRole("searchbox", { name: "Search VMs" }).fill("ATECO");
  await expect.poll(() => table.getAttribute("aria-rowcount")).toBe("2");
  expect(problems).toEqual([]);
});

test("markup stays text", async () => {
  const { page, problems } = admin;
  // Names and labels cannot contain markup, so the way into a page is an annotation or an address.
  const request = { project: PROJECT, name: "marked", spec };
  await expect(cluster.api.call(VmService.method.createVm, { ...request, labels: { a: MARKUP } })).rejects.toThrow("label");
  await cluster.api.call(VmService.method.createVm, { ...request, annotations: { note: MARKUP } });
  for (const path of [`/vms/${PROJECT}/marked`, `/vms/${PROJECT}/${encodeURIComponent(MARKUP)}`]) {
    await page.goto(cluster.origin + path);
    await page.getByText("<img src").first().waitFor();
    expect(await page.locator("main img, main script").count()).toBe(0);
  }
  expect(problems).toEqual([]);
});

test("markup that got into a page would not run", async () => {
  const { page, problems } = await openTab(browser, [cluster.origin]);
  await page.goto(cluster.origin);
  await page.evaluate((markup) => document.body.insertAdjacentHTML("beforeend", markup), MARKUP);
  await expect.poll(() => problems).toEqual([expect.stringContaining("inline event handler")]);
  await page.context().close();
});

test("another origin gets no session, frame or console", async () => {
  const foreign = createServer((_, response) => response.setHeader("content-type", "text/html").end("<body>other"));
  await once(foreign.listen(0, "127.0.0.1"), "listening");
  onTestFinished(() => void foreign.close());
  const foreignOrigin = `http://127.0.0.1:${(foreign.address() as AddressInfo).port}`;
  // The other origin even knows the token, and shares the browser's profile with the console.
  const token = await admin.page.evaluate(() => localStorage.getItem("berth.session") ?? "");
  const page = await admin.page.context().newPage();
  onTestFinished(() => page.close());
  const url = `${cluster.origin}/berth.v1.BrowseService/GetRights`;
  const headers = { "content-type": "application/grpc-web+proto", authorization: `Bearer ${token}` };
  const attempt = () =>
    page.evaluate(
      async ({ call, init, attach }) => {
        const answer = fetch(call, { ...init, body: new Uint8Array(5) }).then((response) => response.text());
        const socket = new WebSocket(attach);
        const opens = new Promise((resolve) => {
          socket.addEventListener("open", () => resolve(true));
          socket.addEventListener("error", () => resolve(false));
        });
        return { calls: (await answer.catch(() => "")).includes("operator/admin"), attaches: await opens };
      },
      { call: url, init: { method: "POST", headers }, attach: `${cluster.origin.replace("https", "wss")}/attach` },
    );
  await page.goto(cluster.origin);
  expect(await attempt()).toEqual({ calls: true, attaches: true });
  await page.goto(foreignOrigin);
  expect(await attempt()).toEqual({ calls: false, attaches: false });
  // Not only the browser refuses.
  const direct = await page.request.post(url, { headers: { ...headers, origin: foreignOrigin }, data: Buffer.alloc(5) });
  expect(direct.headers()["berth-code"]).toBe("BE-4012");

  const refusal = page.waitForEvent("console", (message) => message.text().includes("frame-ancestors"));
  await page.evaluate((src) => void document.body.append(Object.assign(document.createElement("iframe"), { src })), cluster.origin);
  await refusal;
});

test("a viewer is offered no change, and is out when revoked", async () => {
  const account = { name: "guest", grants: [{ role: "viewer", project: PROJECT }] };
  await cluster.api.call(AccountService.method.createAccount, account);
  const { page, problems } = await logIn(browser, await cluster.loginLink(account.name));
  await page.goto(`${cluster.origin}/vms/${PROJECT}/${vmName(0)}`);
  await page.getByRole("link", { name: "Events" }).waitFor();
  expect(await page.getByRole("button", { name: "Restart" }).count()).toBe(0);
  expect(await page.getByRole("link", { name: /^(Serial console|Hosts)$/ }).count()).toBe(0);

  await cluster.api.call(AccountService.method.deleteAccount, { name: account.name });
  // Nobody touches the page, and the next event of an idle watch is 15 s away.
  await page.getByRole("heading", { name: "Log in" }).waitFor({ timeout: 10_000 });
  expect(await page.getByText(vmName(0)).count()).toBe(0);
  expect(problems).toEqual([]);
  await page.context().close();
});

test("the page outlives its controller, and acts once", async () => {
  const { page, problems } = await logIn(browser, await cluster.loginLink(), { origins: cluster.origins });
  const name = vmName(1);
  // A page that is not loaded by now could not be fetched later.
  await page.getByRole("link", { name: "Virtual machines" }).first().click();
  await page.getByRole("table", { name: "Virtual machines" }).getByRole("link", { name }).click();
  // The controller executes the request, and dies before its answer arrives.
  let executed: bigint | undefined;
  await page.route(`${cluster.origin}/berth.v1.VmService/RestartVm`, async (route) => {
    if (executed === undefined) {
      await route.fetch();
      executed = await restartCount(name);
      await cluster.killController(0);
    }
    await route.abort("connectionreset");
  });
  await page.getByRole("button", { name: "Restart" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Restart" }).click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
  expect([executed, await restartCount(name)]).toEqual([1n, 1n]);

  await page.getByRole("link", { name: "Virtual machines" }).first().click();
  await page.getByRole("table", { name: "Virtual machines" }).getByRole("link", { name }).waitFor();
  await cluster.api.call(VmService.method.createVm, { project: PROJECT, name: "afterwards", spec });
  await page.getByRole("link", { name: "afterwards" }).waitFor();
  expect(problems).toEqual([]);
});
