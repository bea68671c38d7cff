import { expect, test } from "vitest";

import { DomainKind } from "@/gen/berth/v1/rules_pb";

import { errorsOf, NEW_VM, NO_NETWORK, requestOf } from "./createForm";

const KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f";
const FORM = { ...NEW_VM, name: "web", image: "debian" };

test("an instance type replaces the typed size", () => {
  const spec = requestOf({ ...FORM, instanceType: "small", memory: "nonsense" })?.spec;
  expect([spec?.instanceType, spec?.cpus, spec?.memoryBytes]).toEqual(["small", undefined, undefined]);
});

test("no network differs from the default network", () => {
  expect(requestOf(FORM)?.spec?.nics).toBeUndefined();
  expect(requestOf({ ...FORM, network: NO_NETWORK })?.spec?.nics?.nics).toEqual([]);
});

test("an installation needs the size of its blank disk", () => {
  expect(requestOf({ ...FORM, source: "cd" })).toBeUndefined();
  expect(requestOf({ ...FORM, source: "cd", disk: "1GiB" })?.spec).toMatchObject({
    image: "",
    guest: { media: [{ name: "debian" }] },
  });
});

test("the comment of a key stays text in the user data", () => {
  const userData = requestOf({ ...FORM, sshKeys: `\uFEFF${KEY} a: "b" #c\r\n\r\n` })?.spec?.userData;
  expect(new TextDecoder().decode(userData)).toBe(`#cloud-config\nssh_authorized_keys:\n  - "${KEY} a: \\"b\\" #c"\n`);
});

test("user and password stay text", () => {
  const userData = requestOf({ ...FORM, user: "no", password: ' 007: "#\u0085' })?.spec?.userData;
  expect(new TextDecoder().decode(userData)).toContain('  name: "no"\n  plain_text_passwd: " 007: \\"#\\u0085"\n');
});

test.each([
  ["sshKeys", { sshKeys: "this is no public key" }],
  ["sshKeys", { sshKeys: KEY.slice(0, -4) }],
  ["sshKeys", { sshKeys: KEY, userData: "#!/bin/sh" }],
  ["spread", { spread: DomainKind.ZONE }],
  ["memory", { memory: "much" }],
  ["password", { password: "x", userData: "#!/bin/sh" }],
  ["user", { user: "a: b" }],
  ["cpus", { cpus: "0" }],
])("%s is refused instead of dropped", (field, change) => {
  expect(Object.keys(errorsOf({ ...FORM, ...change }))).toEqual([field]);
  expect(requestOf({ ...FORM, ...change })).toBeUndefined();
});
