// The ways in besides the link of `berth web`, and the ways out.
import type { Browser, Page } from "playwright-core";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";

import { AccountService } from "../src/gen/berth/v1/account_pb";
import { button, confirm, field, follow } from "./support/actions";
import { findings } from "./support/audit";
import { launch, openTab } from "./support/browser";
import { type Cluster, startCluster } from "./support/cluster";
import { CLIENT_ID, type Provider, startProvider } from "./support/provider";

let provider: Provider;
let cluster: Cluster;
let browser: Browser;

beforeAll(async () => {
  provider = await startProvider();
  const settings = [`login = { issuer = "${provider.issuer}", client_id = "${CLIENT_ID}" }`];
  [cluster, browser] = await Promise.all([startCluster({ size: "empty", settings }), launch()]);
  for (const name of ["admin", "by-provider", "by-token"]) {
    await cluster.api.call(AccountService.method.createAccount, { name, grants: [{ role: "cluster-admin" }] });
  }
});

afterAll(async () => {
  await browser?.close();
  await cluster?.stop();
  provider?.stop();
});

async function open(path: string): Promise<Page> {
  const { page, problems } = await openTab(browser, [cluster.origin, provider.issuer]);
  onTestFinished(async () => {
    await page.context().close();
    expect(problems).toEqual([]);
  });
  await page.goto(cluster.origin + path);
  return page;
}

async function signOn(page: Page, user: string, answer = "Allow"): Promise<void> {
  await button(page, "Log in with single sign-on").click();
  await field(page, "User").fill(user);
  await button(page, answer).click();
}

const sessions = () => cluster.berth("web", "session", "list");

test("single sign-on leads to the page that was asked for", async () => {
  const page = await open("/vms?q=web");
  await signOn(page, "by-provider");
  await button(page, "Account by-provider").click();
  expect(page.url()).toBe(`${cluster.origin}/vms?q=web`);
  expect(await sessions()).toContain("by-provider");
  await page.getByRole("menuitem", { name: "Log out" }).click();
  await expect.poll(sessions).not.toContain("by-provider");
});

test("a refused single sign-on says why", async () => {
  const page = await open("/");
  await signOn(page, "by-provider", "Deny");
  await page.getByText("The identity provider refused: access_denied").waitFor();
  await signOn(page, "no-account");
  await page.getByRole("alert").getByText("no-account").first().waitFor();
  await button(page, "Log in with single sign-on").waitFor();
  expect(await findings(page, "html")).toEqual([]);
});

test("an API token logs in until its session is ended", async () => {
  const page = await open("/");
  await page.getByText("Other ways to log in").click();
  await page.getByLabel("API token").fill(await cluster.berth("token", "create", "by-token"));
  await button(page, "Log in with the token").click();
  await button(page, "Account by-token").waitFor();
  const [, name = ""] = /(web-\w+) +by-token/.exec(await sessions()) ?? [];
  await cluster.berth("web", "session", "end", name);
  await page.getByText("Your session has expired or was ended").waitFor();
});

// The last test, because it replaces the provider's settings.
test("a second window confirms, and groups get accounts", async () => {
  const page = await open("/accounts/single-sign-on");
  await signOn(page, "by-provider");
  await button(page, "Configure").click();
  const [second] = await Promise.all([page.waitForEvent("popup"), button(page, "Confirm with single sign-on").click()]);
  await field(second, "User").fill("by-provider");
  await Promise.all([second.waitForEvent("close"), button(second, "Allow").click({ noWaitAfter: true })]);
  await field(page, "Issuer").fill(provider.issuer);
  await field(page, "Client ID").fill(CLIENT_ID);
  await button(page, "Add group").click();
  await field(page, "Group").fill("*");
  await confirm(page, "Save");

  await signOn(await open("/"), "newcomer");
  await follow(page, "Accounts");
  await page.getByRole("row", { name: "newcomer viewer in default single sign-on" }).waitFor();

  await follow(page, "Audit");
  await button(page, "Retention…").click();
  await field(page, "Days").fill("730");
  await confirm(page, "Save");
  expect(await cluster.berth("audit", "settings")).toContain("730d");
});
