// The first day of an administrator who has one link and no shell.
import { createHmac } from "node:crypto";

import { create, toBinary } from "@bufbuild/protobuf";
import type { Page } from "playwright-core";
import { expect, onTestFinished, test } from "vitest";

import { CertificateService, CreateTokenRequestSchema, IdentityRole } from "../src/gen/berth/v1/credential_pb";
import { SessionService } from "../src/gen/berth/v1/session_pb";
import { button, confirm, field, follow } from "./support/actions";
import { frame } from "./support/api";
import { launch, logIn, openTab } from "./support/browser";
import { startCluster } from "./support/cluster";

const PASSWORD = "correct horse bättery";

/** What an authenticator app shows, now or so many steps later (RFC 6238). */
function oneTimeCode(secret: string, later = 0): string {
  const bits = Array.from(secret, (letter) =>
    "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567".indexOf(letter).toString(2).padStart(5, "0"),
  );
  const key = Buffer.from((bits.join("").match(/.{8}/g) ?? []).map((byte) => parseInt(byte, 2)));
  const step = Buffer.alloc(8);
  step.writeUInt32BE(Math.floor(Date.now() / 30_000) + later, 4);
  const hash = createHmac("sha1", key).update(step).digest();
  return String((hash.readUInt32BE(hash.readUInt8(19) & 15) & 0x7fff_ffff) % 1e6).padStart(6, "0");
}

const shown = (page: Page, name: string) => page.getByRole("group", { name, exact: true }).innerText();

async function setPassword(page: Page) {
  await button(page, "Set password").click();
  await page.getByLabel("New password").fill(PASSWORD);
  await page.getByLabel("Repeat it").fill(PASSWORD);
  const secret = await shown(page, "Secret");
  await field(page, "Code").fill(oneTimeCode(secret));
  await button(page, "Save").click();
  const [recoveryCode = ""] = (await shown(page, "Recovery codes")).split("\n");
  await confirm(page, "Done");
  return { secret, recoveryCode };
}

async function logInByPassword(page: Page, account: string, code: string, password = PASSWORD) {
  await field(page, "Account").fill(account);
  await field(page, "Password").fill(password);
  await field(page, "Code").fill(code);
  await button(page, "Log in").click();
}

test("one link leads to logins, a host and a colleague", async () => {
  const cluster = await startCluster({
    size: "empty",
    issuesCertificates: true,
    settings: ['api_names = ["localhost"]'],
  });
  onTestFinished(() => cluster.stop());
  // Passkeys need a DNS name, and a certificate about which the browser has no complaint.
  const { hostname, port } = new URL(cluster.origin);
  const browser = await launch(["--ignore-certificate-errors", `--host-resolver-rules=MAP localhost ${hostname}`]);
  onTestFinished(() => browser.close());
  const origin = `https://localhost:${port}`;
  const origins = [origin, cluster.origin];
  const { page, problems } = await logIn(browser, await cluster.loginLink("admin", origin), { origins });
  const device = await page.context().newCDPSession(page);
  await device.send("WebAuthn.enable");
  await device.send("WebAuthn.addVirtualAuthenticator", {
    options: {
      protocol: "ctap2",
      transport: "internal",
      hasResidentKey: true,
      hasUserVerification: true,
      isUserVerified: true,
    },
  });
  const sessions = async () =>
    (await cluster.api.call(SessionService.method.listSessions, {})).sessions.filter(
      ({ account }) => account === "admin",
    );
  const endSession = async () => {
    await cluster.api.call(SessionService.method.endSession, { name: (await sessions())[0]?.meta?.name });
    await page.getByText("The open form is kept for admin").waitFor();
  };

  await follow(page, "My account");
  const own = await setPassword(page);
  await button(page, "Add passkey").click();
  await field(page, "Name").fill("Laptop");
  await confirm(page, "Add");

  await button(page, "Account admin").click();
  await page.getByRole("menuitem", { name: "Log out" }).click();
  await logInByPassword(page, "admin", own.recoveryCode, "not the password");
  await page.getByText("BE-4014").waitFor();
  // The present code was used to set the password.
  await logInByPassword(page, "admin", oneTimeCode(own.secret, 1));

  await follow(page, "Hosts");
  await button(page, "Add host").click();
  await button(page, "Confirm with a passkey").click();
  await field(page, "Name").fill("h1");
  await button(page, "Show the command").click();
  const [, token, controller] =
    /^berth-hostd join --name h1 --token (\S+) --controller (\S+)$/.exec(await shown(page, "Command")) ?? [];
  expect(controller).toBe(`${hostname}:${port}`);
  await cluster.api.call(CertificateService.method.checkJoin, { token, who: { role: IdentityRole.HOST, name: "h1" } });
  await confirm(page, "Done");
  await expect.poll(sessions).toHaveLength(1);

  // What the browser has stored creates no token, although this session is confirmed.
  const request = create(CreateTokenRequestSchema, {
    name: "unconfirmed",
    hash: new Uint8Array(32),
    lastingSeconds: 60n,
    purpose: { case: "account", value: "admin" },
  });
  const stored = await page.evaluate(() => localStorage.getItem("berth.session"));
  const refusal = await page.request.post(`${cluster.origin}/berth.v1.CredentialService/CreateToken`, {
    headers: { "content-type": "application/grpc-web+proto", authorization: `Bearer ${stored}` },
    data: frame(toBinary(CreateTokenRequestSchema, request)),
  });
  expect(refusal.headers()["berth-code"]).toBe("BE-4003");

  // A form outlives its session.
  await follow(page, "Accounts");
  await button(page, "Create account").click();
  await field(page, "Name").fill("grace");
  await endSession();
  await button(page, "Log in with a passkey").click();
  await button(page, "Create").click();
  await field(page, "Password").fill(PASSWORD);
  await field(page, "Code").fill(own.recoveryCode);
  await button(page, "Confirm").click();
  await button(page, "Create link").click();
  const colleague = await openTab(browser, origins);
  await colleague.page.goto(await shown(page, "Link"));
  await colleague.page.getByText("grace · viewer in default").waitFor();
  const hers = await setPassword(colleague.page);
  await confirm(page, "Done");
  await page.getByRole("row", { name: "grace viewer in default password" }).waitFor();
  await button(page.getByRole("row", { name: "admin" }), "Actions").click();
  await page.getByRole("menuitem", { name: "Remove the passkey Laptop" }).click();
  await confirm(page, "Remove");
  await page.getByText("1 passkey").waitFor({ state: "detached" });

  // Another account gets no form of this one.
  await button(page, "Create account").click();
  await endSession();
  await logInByPassword(page, "grace", hers.recoveryCode);
  await button(page, "Account grace").waitFor();
  expect(await page.locator("form, a[href^='/hosts']").count()).toBe(0);
  expect([...problems, ...colleague.problems]).toEqual([]);
});
