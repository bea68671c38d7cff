// Turns the form for a new VM into its request.
import { create } from "@bufbuild/protobuf";

import { Firmware, GuestSystem, NicModel, TabletBus } from "@/gen/berth/v1/guest_pb";
import { Protection } from "@/gen/berth/v1/mobility_pb";
import { DomainKind, Operator, WhenUnsatisfiable } from "@/gen/berth/v1/rules_pb";
import { type CreateVmRequest, CreateVmRequestSchema, Performance, RunStrategy } from "@/gen/berth/v1/vm_pb";
import { DiskBus } from "@/gen/berth/v1/volume_pb";
import { nameError, parseBytes, parseCount, parseLabels, sizeError } from "@/lib/format";

/** No network has this name, because it is no DNS label. */
export const NO_NETWORK = "-";
const MAX_USER_DATA_BYTES = 1024 * 1024;

export const NEW_VM = {
  name: "",
  project: "",
  labels: "",
  source: "image",
  image: "",
  disk: "",
  storageClass: "",
  instanceType: "",
  cpus: "2",
  memory: "2GiB",
  performance: Performance.STANDARD,
  network: "default",
  address: "",
  user: "",
  password: "",
  sshKeys: "",
  userData: "",
  system: GuestSystem.UNSPECIFIED,
  firmware: Firmware.UNSPECIFIED,
  tpm: false,
  plainDevices: false,
  preference: "",
  hostLabels: "",
  spread: DomainKind.UNSPECIFIED,
  protection: Protection.UNSPECIFIED,
  runStrategy: RunStrategy.ALWAYS,
};

export type NewVm = typeof NEW_VM;

function keyLines(text: string): string[] {
  return text.split(/\r?\n/).flatMap((line) => line.trim() || []);
}

/** A key is a row of fields, each after its length, so one that was cut off does not add up. */
function isWholeKey(line: string): boolean {
  const [, kind, data] = /^((?:ssh|ecdsa|sk)-\S+) ([A-Za-z0-9+/]+={0,2})(?: |$)/.exec(line) ?? [];
  if (!kind || !data || data.length % 4 !== 0) return false;
  const decoded = atob(data);
  if (!decoded.startsWith(kind, 4)) return false;
  // A certificate also has numbers without a length.
  if (kind.includes("-cert-")) return true;
  const bytes = new DataView(Uint8Array.from(decoded, (character) => character.charCodeAt(0)).buffer);
  let end = 0;
  while (end + 4 <= bytes.byteLength) end += 4 + bytes.getUint32(end);
  return end === bytes.byteLength && end > 4 + kind.length;
}

/** A JSON string is a YAML string, except for what YAML takes as a line break or does not allow. */
function quoted(text: string): string {
  return JSON.stringify(text).replace(
    /[\u007f-\u009f\u2028\u2029\ufeff\ufffe\uffff]/g,
    (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );
}

/** Whether the form asks for a login. Installers and Windows do not read a cloud-config. */
export function takesLogin({ source, system }: NewVm): boolean {
  return source !== "cd" && system !== GuestSystem.WINDOWS;
}

function loginOf(form: NewVm) {
  const { user, password, sshKeys } = takesLogin(form) ? form : NEW_VM;
  return { user: user.trim(), password, keys: keyLines(sshKeys) };
}

function userDataOf(form: NewVm): Uint8Array | undefined {
  const { user, password, keys } = loginOf(form);
  const lines = [
    // This changes the image's default user, who keeps its groups and sudo.
    (user || password) && "user:",
    user && `  name: ${quoted(user)}`,
    // The key `password` would give "RANDOM", and whatever looks like a hash, another meaning.
    password && `  plain_text_passwd: ${quoted(password)}\n  lock_passwd: false`,
    keys.length > 0 ? "ssh_authorized_keys:" : password && "ssh_pwauth: true",
    ...keys.map((key) => `  - ${quoted(key)}`),
  ].filter(Boolean);
  // cloud-init ignores data whose first line does not begin with its marker.
  const text = form.userData.trimStart() || (lines.length > 0 ? `#cloud-config\n${lines.join("\n")}\n` : "");
  return text ? new TextEncoder().encode(text) : undefined;
}

/** What is wrong with the fields that are filled in. */
export function errorsOf(form: NewVm): Partial<Record<keyof NewVm, string>> {
  const labels = parseLabels(form.labels);
  const pairs = "Write key=value, separated by commas.";
  const { user, password, keys } = loginOf(form);
  const belongsInData = form.userData.trim() !== "" && "With user data of your own, put this there.";
  const errors = {
    name: nameError(form.name),
    labels: !labels && pairs,
    disk: sizeError(form.disk),
    cpus: !form.instanceType && !parseCount(form.cpus) && "Write a whole number from 1.",
    memory: !form.instanceType && sizeError(form.memory || "none"),
    hostLabels: !parseLabels(form.hostLabels) && pairs,
    spread:
      form.spread !== DomainKind.UNSPECIFIED &&
      Object.keys(labels ?? {}).length === 0 &&
      "Give the VM a label that its group shares.",
    user:
      user !== "" &&
      (/^[a-z_][a-z0-9_.-]{0,31}$/.test(user)
        ? belongsInData
        : "Use up to 32 lower-case letters, digits and hyphens, with a letter first."),
    password: password !== "" && belongsInData,
    sshKeys: !keys.every(isWholeKey)
      ? "Paste whole public keys, one per line, such as the content of id_ed25519.pub."
      : keys.length > 0 && belongsInData,
    userData: (userDataOf(form)?.length ?? 0) > MAX_USER_DATA_BYTES && "User data may have at most 1 MiB.",
  };
  return Object.fromEntries(Object.entries(errors).filter(([, error]) => error));
}

/** Undefined while a field is wrong, or one is missing on which the placement depends. */
export function requestOf(form: NewVm): CreateVmRequest | undefined {
  const installs = form.source === "cd";
  if (Object.keys(errorsOf(form)).length > 0 || !form.image || (installs && !form.disk.trim())) return undefined;
  const labels = parseLabels(form.labels) ?? {};
  const selector = (wanted: Record<string, string>) => ({
    all: Object.entries(wanted).map(([key, value]) => ({ key, operator: Operator.IN, values: [value] })),
  });
  const hosts = selector(parseLabels(form.hostLabels) ?? {});
  const spread = {
    domain: { kind: form.spread },
    maxSkew: 1,
    whenUnsatisfiable: WhenUnsatisfiable.DO_NOT_SCHEDULE,
    vms: selector(labels),
  };
  const nics = form.network === NO_NETWORK ? [] : [{ network: form.network, v4: form.address.trim() }];
  return create(CreateVmRequestSchema, {
    project: form.project,
    name: form.name,
    labels,
    bootDisk: form.storageClass ? { storageClass: form.storageClass } : undefined,
    spec: {
      ...(form.instanceType
        ? { instanceType: form.instanceType }
        : { cpus: parseCount(form.cpus), memoryBytes: parseBytes(form.memory) }),
      performance: form.performance,
      image: installs ? "" : form.image,
      diskSizeBytes: parseBytes(form.disk),
      runStrategy: form.runStrategy,
      userData: userDataOf(form),
      preference: form.preference,
      guest: {
        system: form.system,
        firmware: form.firmware,
        tpm: form.tpm || undefined,
        hardware: form.plainDevices
          ? { bootBus: DiskBus.SATA, nicModel: NicModel.E1000E, tablet: TabletBus.USB }
          : undefined,
        media: installs ? [{ name: form.image }] : [],
      },
      nics: form.network !== "default" || form.address.trim() ? { nics } : undefined,
      rules: { hosts: hosts.all.length > 0 ? [hosts] : [], spread: form.spread ? [spread] : [] },
      mobility: form.protection ? { protection: form.protection } : undefined,
    },
  });
}
