// Sends forms of the pages beyond those of VMs to a real controller. Simulated hosts run no storage jobs.
import { create, toBinary } from "@bufbuild/protobuf";
import type { Browser, Page } from "playwright-core";
import { afterAll, beforeAll, expect, test } from "vitest";

import { ApplianceSchema } from "../src/gen/berth/v1/appliance_pb";
import { FailoverService } from "../src/gen/berth/v1/failover_pb";
import { GuestClusterService } from "../src/gen/berth/v1/guest_cluster_pb";
import { ProjectService } from "../src/gen/berth/v1/project_pb";
import { confirm, field } from "./support/actions";
import { launch, logIn } from "./support/browser";
import type { Cluster } from "./support/cluster";
import { hostName } from "./support/seed";
import { startShowcase } from "./support/showcase";
import { settle, visit } from "./support/tour";

const STAGING = "/kube/analytics/staging";

/** The page, the button or "ROW > MENU ITEM" that opens the form, and its fields. Later ones build on earlier ones. */
const FORMS: [string, string, Record<string, string>?][] = [
  ["/projects", "Create project", { Name: "extra", VMs: "3" }],
  ["/projects", "extra > Change quota and labels…", { Memory: "8GiB" }],
  ["/projects/extra", "Grant role", { Account: "auditor" }],
  ["/projects/extra", "auditor > Revoke…"],
  ["/projects", "extra > Delete…", { "Type “extra” to confirm": "extra" }],
  ["/accounts", "Create account", { Name: "extra", "Invite a person with a link": "off" }],
  ["/accounts", "extra > Revoke credentials…", { "Type “extra” to confirm": "extra" }],
  ["/accounts", "extra > Change roles…", { Role: "operator" }],
  ["/accounts", "extra > Delete…", { "Type “extra” to confirm": "extra" }],
  ["/accounts/roles", "on-call > Change…"],
  ["/accounts/roles", "on-call > Delete…"],
  ["/problems/silences", "Create silence", { Object: "extra" }],
  ["/secrets", "Create secret", { Name: "extra", Data: "one" }],
  ["/secrets", "extra > Replace data…", { Data: "two" }],
  ["/secrets", "extra > Delete…"],
  ["/volumes", "Create volume", { Name: "extra", Size: "1GiB" }],
  ["/volumes", "extra > Resize or limit…", { Size: "2GiB" }],
  ["/volumes", "extra > Delete…", { "Type “extra” to confirm": "extra" }],
  ["/pools", "Create pool", { Name: "extra", Path: "/srv/extra" }],
  ["/pools", "extra > Change…", { "Overcommit in percent": "200" }],
  ["/pools", "extra > Delete…"],
  ["/pools", "Create pool", { Name: "archive", Kind: "backup-directory", Path: "/mnt/archive" }],
  ["/pools/archive", "Create schedule", { Name: "nightly", "Keep daily": "7" }],
  ["/pools/archive", "nightly > Change…", { Every: "6h" }],
  ["/pools/archive", "nightly > Delete…"],
  ["/ceph", "Set up Ceph", { "Hosts of the monitors": [1, 2, 3].map(hostName).join(", ") }],
  ["/storage-classes", "Create class", { Name: "extra", Pool: "local" }],
  ["/storage-classes", "extra > Delete…"],
  ["/networks", "Create network", { Name: "extra" }],
  ["/networks", "extra > Change…", { "Search domains": "example.com" }],
  ["/networks", "extra > Delete…"],
  ["/policies", "Create policy", { Name: "extra", "For VMs with these labels": "app=dns" }],
  ["/policies", "database > Change…", { Ports: "5432, udp/53" }],
  ["/policies", "extra > Delete…"],
  ["/load-balancers", "Create load balancer", { Name: "extra", "To VMs with these labels": "app=dns", Port: "53" }],
  ["/load-balancers", "storefront > Change…", { Port: "444" }],
  ["/load-balancers", "extra > Delete…"],
  ["/addresses", "Create address", { Name: "extra", VM: "runner-1" }],
  ["/addresses", "extra > Give to another VM…", { VM: "runner-2" }],
  ["/addresses/pools", "Create pool", { Name: "extra", Addresses: "198.51.100.0/28" }],
  ["/addresses/pools", "extra > Change…", { "Projects that may use it": "shop" }],
  [
    "/addresses/peers",
    "Create peer",
    { Name: "rack", "Address of the router": "192.0.2.1", "AS of the router": "65000", "AS of the hosts": "65001" },
  ],
  ["/addresses/peers", "rack > Change…", { "AS of the hosts": "65002" }],
  ["/addresses/peers", "rack > Delete…"],
  ["/migrations/budgets", "Create budget", { Name: "extra" }],
  ["/migrations/budgets", "extra > Change…", { "Number or percentage": "25%" }],
  ["/migrations/budgets", "extra > Delete…"],
  ["/migrations/policies", "Create policy", { Name: "extra", "VMs with": "app=db", Streams: "4" }],
  ["/migrations/policies", "extra > Change…", { "Longest pause in ms": "100" }],
  ["/migrations/policies", "extra > Delete…"],
  ["/controllers", "Back up the state"],
  ["/migrations/rebalancing", "Change", { "At once for each host": "3" }],
  ["/failover", "Configure", { "Lease in seconds": "40" }],
  ["/updates", "Configure", { "Maintenance window": "Sat 22:00-04:00" }],
  ["/kube", "staging > Scale…", { Nodes: "1" }],
  ["/kube", "Create cluster", { Name: "another", "Node image": "debian-13" }],
  [STAGING, "Actions > Add a pool…", { Name: "extra", Nodes: "1" }],
  [STAGING, "extra > Resize its nodes…", { CPUs: "4" }],
  [STAGING, "extra > Remove…"],
  ["/kube", "staging > Upgrade…", { "Node image": "debian-13" }],
  ["/kube", "staging > Download kubeconfig…"],
  ["/kube", "staging > Delete…", { "Type “staging” to confirm": "staging" }],
  ["/failover", "Shut down", { "Type “all” to confirm": "all" }],
];

let cluster: Cluster;
let browser: Browser;
let page: Page;

beforeAll(async () => {
  [cluster, browser] = await Promise.all([startShowcase(), launch()]);
  ({ page } = await logIn(browser, await cluster.loginLink()));
});

afterAll(async () => {
  await browser?.close();
  await cluster?.stop();
});

async function open(opener: string): Promise<void> {
  const [name = "", item] = opener.split(" > ");
  const main = page.locator("main");
  const isRow = item && name !== "Actions";
  const owner = isRow ? main.locator("[role=row]").filter({ has: page.getByText(name, { exact: true }) }) : main;
  await owner
    .getByRole("button", { name: item ? "Actions" : name, exact: true })
    .first()
    .click();
  if (item) await page.getByRole("menuitem", { name: item }).click();
}

test("a new pool keeps what was changed at the same time", async () => {
  const { getGuestCluster, scaleGuestCluster } = GuestClusterService.method;
  const target = { project: "analytics", name: "staging" };
  await visit(page, STAGING);
  await open("Actions > Add a pool…");
  await field(page, "Name").fill("second");
  await page.route(
    "**/UpdateGuestCluster",
    async (route) => {
      await cluster.api.call(scaleGuestCluster, { ...target, pool: "workers", count: 5 });
      await route.continue();
    },
    { times: 1 },
  );
  await confirm(page, "Add");
  const pools = (await cluster.api.call(getGuestCluster, target)).cluster?.spec?.workers;
  expect(pools).toMatchObject([{ name: "second" }, { name: "workers", count: 5 }]);
});

test("an appliance gets new settings and a disk", async () => {
  // Simulated hosts are no appliances, so the test answers for one.
  const calls: string[] = [];
  await page.route("**/berth.v1.ApplianceService/*", async (route) => {
    const method = route.request().url().replace(/.*\//, "");
    if (method !== "GetAppliance") calls.push(method);
    const trial = { id: "one", applied: true, confirmed: calls.at(-1) !== "ConfigureAppliance" };
    const machine = { settings: "[network]", trial, mirror: { problem: "the system is only on /dev/sda" } };
    const message = toBinary(ApplianceSchema, create(ApplianceSchema, machine));
    const trailer = Buffer.from("grpc-status: 0");
    const body = Buffer.from([0, 0, 0, 0, message.length, ...message, 128, 0, 0, 0, trailer.length, ...trailer]);
    await route.fulfill({ contentType: "application/grpc-web+proto", body });
  });
  await visit(page, `/hosts/${hostName(1)}/system`);
  await open("Change");
  await confirm(page, "Try");
  await open("Keep them");
  await open("Replace a disk");
  await field(page, "New disk").fill("/dev/sdb");
  await confirm(page, "Replace");
  expect(calls).toEqual(["ConfigureAppliance", "ConfirmAppliance", "ReplaceSystemDisk"]);
});

test.each(FORMS)("%s: %s", async (path, opener, fields = {}) => {
  await visit(page, path);
  await open(opener);
  const dialog = page.locator(".dialog");
  for (const [label, value] of Object.entries(fields)) {
    const field = dialog.getByLabel(label, { exact: true }).and(page.locator("input, select, textarea")).first();
    if (await field.evaluate(({ tagName }) => tagName === "SELECT")) await field.selectOption(value);
    else if ((await field.getAttribute("type")) === "checkbox") await field.setChecked(value === "on");
    else await field.fill(value);
  }
  await dialog.locator("[type=submit]").click();
  await page.waitForFunction(
    () => !document.querySelector(".dialog") || document.querySelector(".dialog-foot .notice"),
  );
  const refusals = await dialog.locator(".dialog-foot .notice").allInnerTexts();
  if (refusals.length > 0) await page.keyboard.press("Escape");
  await settle(page);
  expect(refusals).toEqual([]);
});

test("the shutdown of the last form can be ended", async () => {
  await visit(page, "/failover");
  await open("Start the guests");
  await page.getByText("The cluster keeps its guests down").waitFor({ state: "detached" });
  expect((await cluster.api.call(FailoverService.method.getShutdown, {})).isActive).toBe(false);
});

test("a long list has pages, and its search finds what is on others", async () => {
  for (let number = 100; number <= 600; number++) {
    await cluster.api.call(ProjectService.method.createProject, { name: `team-${number}` });
  }
  const last = page.getByRole("link", { name: "team-600" });
  await visit(page, "/projects");
  await page.getByText("500 on this page").waitFor();
  await open("Next");
  await last.waitFor();
  await open("Previous");
  await last.waitFor({ state: "detached" });
  await page.getByLabel("Search projects").fill("TEAM-60");
  await page.getByText("1 found").waitFor();
  await last.waitFor();
});
