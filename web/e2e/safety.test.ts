// What the console must hold against hostile text, other origins, revoked accounts and the loss of a controller.
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";

import {
  create,
  type DescMessage,
  type DescMethodUnary,
  fromBinary,
  type MessageInitShape,
  type MessageShape,
  toBinary,
} from "@bufbuild/protobuf";
import type { Browser, Page } from "playwright-core";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";

import { AttachOutputSchema } from "../src/gen/berth/v1/access_pb";
import { AccountService } from "../src/gen/berth/v1/account_pb";
import { BrowseService } from "../src/gen/berth/v1/browse_pb";
import { ClusterService } from "../src/gen/berth/v1/cluster_pb";
import { HistoryService } from "../src/gen/berth/v1/history_pb";
import { type Vm, VmService } from "../src/gen/berth/v1/vm_pb";
import { button, confirm, follow, vmTable, waitForAllScripts } from "./support/actions";
import { frame, unframe } from "./support/api";
import { launch, logIn, openTab, type Tab } from "./support/browser";
import { type Cluster, startCluster } from "./support/cluster";
import { until } from "./support/programs";
import { hostName, PLAIN_VM, vmName } from "./support/seed";

const project = "team-001";
const VM_PATH = `/vms/${project}/${vmName(0)}`;
const MARKUP = `<img src=x id=injected onerror=alert(1)><script>alert(2)</script>`;

let cluster: Cluster;
let browser: Browser;

beforeAll(async () => {
  [cluster, browser] = await Promise.all([startCluster({ size: { hosts: 1, vms: 1 } }), launch()]);
});

afterAll(async () => {
  await browser?.close();
  await cluster?.stop();
});

function closedAfterTest(tab: Tab): Tab {
  onTestFinished(() => tab.page.context().close());
  return tab;
}

/** Changes what the controller answers to the page. */
async function tamper<O extends DescMessage>(
  page: Page,
  method: DescMethodUnary<DescMessage, O>,
  change: (answer: MessageShape<O>) => void,
): Promise<void> {
  await page.route(`**/${method.parent.typeName}/${method.name}`, async (route) => {
    const response = await route.fetch({ timeout: 0 });
    const body = await response.body();
    const answer = fromBinary(method.output, unframe(body));
    change(answer);
    const trailers = body.subarray(frame(unframe(body)).length);
    const headers = { "content-type": "application/grpc-web+proto" };
    await route.fulfill({ headers, body: Buffer.concat([frame(toBinary(method.output, answer)), trailers]) });
  });
}

function markUp(vm: Vm | undefined): void {
  if (!vm?.meta || !vm.status) return;
  vm.meta.name = `name${MARKUP}`;
  vm.meta.labels = { label: MARKUP };
  vm.status.message = `Status${MARKUP}`;
}

function attachOutput(output: MessageInitShape<typeof AttachOutputSchema>["output"]): Buffer {
  return Buffer.from(toBinary(AttachOutputSchema, create(AttachOutputSchema, { output })));
}

test("markup in names, labels, events and output stays text", async () => {
  const { page, problems } = closedAfterTest(await logIn(browser, await cluster.loginLink()));
  const expectText = async (...texts: string[]) => {
    for (const text of texts) await page.getByRole("main").getByText(text).first().waitFor();
    const injected = page.locator("#injected, body script, a[href^=javascript]");
    expect(await injected.evaluateAll((found) => found.map(({ outerHTML }) => outerHTML))).toEqual([]);
  };
  // Controllers refuse such names and labels, and simulated guests print nothing, so the answers are forged.
  const refused = { project, name: "marked", spec: PLAIN_VM, labels: { label: MARKUP } };
  await expect(cluster.api.call(VmService.method.createVm, refused)).rejects.toThrow("label");
  await tamper(page, BrowseService.method.searchVms, ({ vms }) => vms.forEach(markUp));
  await tamper(page, VmService.method.getVm, ({ vm }) => markUp(vm));
  await page.routeWebSocket("**/attach", (socket) => {
    const link = "\u001b]8;;javascript:alert(3)\u0007link\u001b]8;;\u0007";
    socket.send(attachOutput({ case: "opened", value: { host: hostName(0) } }));
    socket.send(attachOutput({ case: "data", value: Buffer.from(`output${MARKUP}\r\n\u001b[38;2;1;2;3m${link}`) }));
  });

  await page.goto(`${cluster.origin}${VM_PATH}/console`);
  await expectText(`name${MARKUP}`, `output${MARKUP}`);
  // The terminal's colours need styles that the policy allows.
  const link = page.locator(".xterm-rows").getByText("link");
  await expect.poll(() => link.evaluate((span) => getComputedStyle(span).color)).toBe("rgb(1, 2, 3)");
  await page.goto(cluster.origin + VM_PATH);
  await expectText(`Status${MARKUP}`, `label=${MARKUP}`);
  await follow(page, "Virtual machines");
  await vmTable(page).waitFor();
  await expectText(`name${MARKUP}`);
  await page.unrouteAll({ behavior: "ignoreErrors" });

  await tamper(page, HistoryService.method.listVmEvents, ({ events }) => {
    for (const event of events) event.message = `Event${MARKUP}`;
  });
  await page.goto(`${cluster.origin}${VM_PATH}/events`);
  await expectText(`Event${MARKUP}`);
  await page.unrouteAll({ behavior: "ignoreErrors" });
  await page.goto(`${cluster.origin}/vms?host=${encodeURIComponent(MARKUP)}`);
  await expectText(MARKUP);
  expect(problems).toEqual([]);
});

test("markup that got into a page would not run", async () => {
  const { page, problems } = closedAfterTest(await openTab(browser, [cluster.origin]));
  await page.goto(cluster.origin);
  await page.evaluate((markup) => document.body.insertAdjacentHTML("beforeend", markup), MARKUP);
  await expect.poll(() => problems).toEqual([expect.stringContaining("inline event handler")]);
});

test("another origin gets no session, frame or console", async () => {
  const { page } = closedAfterTest(await logIn(browser, await cluster.loginLink()));
  // It differs only by its port, shares the browser's profile with the console, and even knows the token.
  const foreign = createServer((_, response) => response.setHeader("content-type", "text/html").end("<body>other"));
  const { hostname } = new URL(cluster.origin);
  await once(foreign.listen(0, hostname), "listening");
  onTestFinished(() => void foreign.close());
  const foreignOrigin = `http://${hostname}:${(foreign.address() as AddressInfo).port}`;
  const token = await page.evaluate(() => localStorage.getItem("berth.session") ?? "");
  const url = `${cluster.origin}/berth.v1.BrowseService/GetRights`;
  const headers = { "content-type": "application/grpc-web+proto", authorization: `Bearer ${token}` };
  const attempt = () =>
    page.evaluate(
      async ({ call, init, attach }) => {
        const answer = fetch(call, { ...init, body: new Uint8Array(5) }).then((response) => response.text());
        const calls = (await answer.catch(() => "")).includes("operator/admin");
        const socket = new WebSocket(attach);
        const opens = new Promise((resolve) => {
          socket.addEventListener("open", () => resolve(true));
          socket.addEventListener("error", () => resolve(false));
        });
        return { calls, attaches: await opens };
      },
      { call: url, init: { method: "POST", headers }, attach: `${cluster.origin.replace("https", "wss")}/attach` },
    );
  expect(await attempt()).toEqual({ calls: true, attaches: true });
  await page.goto(foreignOrigin);
  expect(await attempt()).toEqual({ calls: false, attaches: false });
  // Not only the browser refuses.
  const data = Buffer.alloc(5);
  const direct = await page.request.post(url, { headers: { ...headers, origin: foreignOrigin }, data });
  expect(direct.headers()["berth-code"]).toBe("BE-4012");

  const refusal = page.waitForEvent("console", (message) => message.text().includes("frame-ancestors"));
  await page.evaluate(
    (src) => document.body.append(Object.assign(document.createElement("iframe"), { src })),
    cluster.origin,
  );
  await refusal;
});

test("a link logs in once", async () => {
  const link = await cluster.loginLink();
  const first = closedAfterTest(await logIn(browser, link));
  expect(first.page.url()).toBe(`${cluster.origin}/`);
  const { page } = closedAfterTest(await openTab(browser, [cluster.origin]));
  await page.goto(link);
  await page.getByRole("alert").waitFor();
  expect(await page.evaluate(() => localStorage.getItem("berth.session"))).toBeNull();
});

test("a viewer is offered no change, and is out when revoked", async () => {
  await cluster.api.call(AccountService.method.createAccount, { name: "admin", grants: [{ role: "cluster-admin" }] });
  const account = { name: "guest", grants: [{ role: "viewer", project }] };
  await cluster.api.call(AccountService.method.createAccount, account);
  const { page, problems } = closedAfterTest(await logIn(browser, await cluster.loginLink(account.name)));
  await follow(page, "Virtual machines");
  await follow(page, vmName(0));
  await page.getByRole("link", { name: "Events" }).waitFor();
  expect(await page.getByRole("button", { name: "Restart" }).count()).toBe(0);
  expect(await page.getByRole("link", { name: /^(Serial console|Hosts)$/ }).count()).toBe(0);

  const token = await page.evaluate(() => localStorage.getItem("berth.session") ?? "");
  const headers = { "content-type": "application/grpc-web+proto", authorization: `Bearer ${token}` };
  await cluster.api.call(AccountService.method.deleteAccount, { name: account.name });
  const url = `${cluster.origin}/berth.v1.BrowseService/SearchVms`;
  const next = await page.request.post(url, { headers, data: Buffer.alloc(5) });
  expect(next.headers()["berth-code"]).toBe("BE-4011");
  // Nobody touches the page.
  await page.getByRole("heading", { name: "Log in" }).waitFor();
  expect(await page.getByText(vmName(0)).count()).toBe(0);
  expect(problems).toEqual([]);
});

test("the page outlives its controller, and acts once", async () => {
  const three = await startCluster({ size: { hosts: 1, vms: 1 }, controllers: 3 });
  onTestFinished(() => three.stop());
  const name = vmName(0);
  const restarts = async () => (await three.api.call(VmService.method.getVm, { project, name })).vm?.restartCount;
  // The loss of the leader is the harder case.
  const { leader } = await three.api.call(ClusterService.method.getStatus, {});
  const serving = three.origins[three.controllers.findIndex((member) => member.name === leader)] ?? three.origin;
  const link = await three.loginLink("admin", serving);
  const { page, problems } = closedAfterTest(await logIn(browser, link, { origins: three.origins }));
  await follow(page, "Virtual machines");
  await follow(page, name);
  await waitForAllScripts(page);

  // The request is executed, and the controller dies before its answer arrives. Only this request is intercepted,
  // because Playwright would answer the preflight requests to the other controllers itself.
  await page.route(
    "**/RestartVm",
    async (route) => {
      await until("the VM is restarted", async () => (await route.fetch()).ok() && (await restarts()) === 1n);
      await three.killController(serving);
      await route.abort("connectionreset");
    },
    { times: 1 },
  );
  await button(page, "Restart").click();
  await confirm(page, "Restart");
  expect(await restarts()).toBe(1n);

  await follow(page, "Hosts");
  await page.getByRole("link", { name: hostName(0) }).waitFor();
  await follow(page, "Virtual machines");
  await vmTable(page).getByRole("link", { name }).waitFor();
  await three.api.call(VmService.method.createVm, { project, name: "afterwards", spec: PLAIN_VM });
  await vmTable(page).getByRole("link", { name: "afterwards" }).waitFor();
  expect(problems).toEqual([]);
});
