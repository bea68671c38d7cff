// Reads a VM of an OVF descriptor, with the hardware for which its guest most likely has drivers. It has to decide as
// `lib/interchange/src/ovf/read.rs` does.
import { ClockOffset, Firmware, NicModel } from "@/gen/berth/v1/guest_pb";
import { DiskBus } from "@/gen/berth/v1/volume_pb";

import { fileName, quoted, refuse } from "./archive";
import { isFor, type Property, referenceIn } from "./properties";
import {
  attribute,
  child,
  children,
  childWith,
  descendants,
  elements,
  keyword,
  type Node,
  pathFromRoot,
  text,
} from "./xml";

const MAX_VMS = 64;
/** Devices refer to each other, so the time to read them grows with the square. */
const MAX_DEVICES = 512;
/** The values of `ResourceType`. Controllers, serial ports and graphics need no mention. */
const TYPES = { cpu: [3], memory: [4], nic: [10], disk: [17, 31], implied: [5, 6, 20, 21, 24] };
const UNITS = [/^(byte)?$/, /^(ki?b|kilobyte)$/, /^(mi?b|megabyte)$/, /^(gi?b|gigabyte)$/, /^(ti?b|terabyte)$/];
const CLOCKS = new Map([
  ["utc", ClockOffset.UTC],
  ["local", ClockOffset.LOCAL],
]);
const BUSES = new Map([
  ["virtio", DiskBus.VIRTIO],
  ["scsi", DiskBus.SCSI],
  ["sata", DiskBus.SATA],
]);
const MODELS = new Map([
  ["e1000e", NicModel.E1000E],
  ["e1000", NicModel.E1000],
  ["rtl8139", NicModel.RTL8139],
]);
const VMWARE_SWITCHES = {
  nestedHVEnabled: "nested virtualisation, unless the default CPU has it",
  cpuHotAddEnabled: "that CPUs can be added while it runs",
  memoryHotAddEnabled: "that memory can be added while it runs",
  "flags.vbsEnabled": "the virtualisation-based security of Windows",
  "flags.vvtdEnabled": "the virtual IOMMU",
  sevEnabled: "memory encryption",
};

function whole(what: string, digits: string): bigint {
  return /^\d{1,20}$/.test(digits) ? BigInt(digits) : refuse(`${what} is ${quoted(digits)}, not a whole number`);
}

/** The unit is a product such as `byte * 2^20`, or a word such as `MegaBytes`, which means the same. */
export function amount(what: string, quantity: string, unit: string): bigint {
  let bytes = whole(what, quantity);
  for (const factor of unit.toLowerCase().replace(/\s/g, "").split("*")) {
    const step = UNITS.findIndex((word) => word.test(factor.replace(/s$/, "")));
    const [, base, exponent = "1"] = /^(\d{1,20})(?:\^(\d\d?))?$/.exec(factor) ?? [];
    if (!base && step < 0) refuse(`${what} has the unknown unit ${quoted(unit)}`);
    bytes *= base ? BigInt(base) ** BigInt(exponent) : 1024n ** BigInt(step);
    if (bytes >= 2n ** 63n) refuse(`${what} is too large`);
  }
  return bytes;
}

export const nameOf = (system: Node) => text(system, "Name") || attribute(system, "id");
const idOf = (item: Node) => text(item, "InstanceID");

/** What a user can choose from; the default configuration comes first. */
export function contentsOf(envelope: Element) {
  const systems = descendants(envelope, "VirtualSystem");
  if (systems.length === 0) refuse("it describes no VM in OVF 1 or 2");
  if (systems.length > MAX_VMS) refuse(`it has more than ${MAX_VMS} VMs`);
  const rank = (option: Element) => (["true", "1"].includes(keyword(option, "default")) ? 0 : 1);
  const options = children(child(envelope, "DeploymentOptionSection"), "Configuration");
  return {
    systems,
    configurations: options.toSorted((a, b) => rank(a) - rank(b)).map((option) => attribute(option, "id")),
  };
}

function itemsOf(hardware: Node, configuration: string): Element[] {
  const isGeneral = (item: Element) => !attribute(item, "configuration");
  const items = elements(hardware).filter(
    (item) =>
      /^(storage|ethernetport)?item$/i.test(item.localName) &&
      !["min", "max"].includes(attribute(item, "bound")) &&
      (isGeneral(item) || isFor(item, configuration)),
  );
  if (items.length > MAX_DEVICES) refuse(`it describes more than ${MAX_DEVICES} devices`);
  const replaced = items.filter((item) => !isGeneral(item)).map(idOf);
  return items.filter((item) => !isGeneral(item) || !replaced.includes(idOf(item)));
}

function firmwareOf(hardware: Node, virtualBox: Node): Firmware {
  const values = (...keys: string[]) =>
    elements(hardware)
      .filter((setting) => keys.includes(keyword(setting, "key")))
      .map((setting) => keyword(setting, "value"));
  const names = [...values("firmware"), keyword(child(virtualBox, "Firmware"), "type")].filter(
    (name) => !/^(|bios|seabios|legacy)$/.test(name),
  );
  for (const name of names) if (!/^(uefi|ovmf|efi(32|64|dual)?)$/.test(name)) refuse(`its firmware is ${quoted(name)}`);
  if (names.length === 0) return Firmware.BIOS;
  return values("bootoptions.efisecurebootenabled", "uefi.secureboot.enabled").includes("true")
    ? Firmware.SECURE_BOOT
    : Firmware.UEFI;
}

function readNic(item: Element, adapter: Node, number: number, omitted: Set<string>) {
  const digits = (text(item, "Address") || attribute(adapter, "MACAddress")).replace(/[:-]/g, "").toLowerCase();
  const mac = /^(?!0+$)[\da-f][02468ace][\da-f]{10}$/.test(digits) ? digits.replace(/..(?!$)/g, "$&:") : "";
  if (!mac) omitted.add(`the MAC address of NIC ${number}: the file has no valid one`);
  if (/^false$/i.test(text(item, "AutomaticAllocation"))) omitted.add(`that NIC ${number} is disconnected`);
  const name =
    keyword(child(item, "Settings"), "model") ||
    (attribute(adapter, "type") === "virtio" ? "virtio" : text(item, "ResourceSubType").toLowerCase());
  const known = name.startsWith("virtio") ? NicModel.VIRTIO : MODELS.get(name);
  if (!known) omitted.add(`the NIC model ${quoted(name)}`);
  // Systems that are older than VMXNET3 know no PCI Express NIC.
  return {
    network: text(item, "Connection"),
    mac,
    model: known ?? (["vmxnet3", "igb"].includes(name) ? NicModel.E1000E : NicModel.E1000),
  };
}

/** Every system of the last fifteen years has a driver for SATA. */
function busFor(controller: Node, omitted: Set<string>): DiskBus {
  const model = text(controller, "ResourceSubType") || text(controller, "ElementName");
  const name = model.toLowerCase().replaceAll("-", "");
  if (name === "virtio") return DiskBus.VIRTIO;
  if (name === "virtioscsi") return DiskBus.SCSI;
  if (!["ahci", "vmware.sata.ahci", ""].includes(name)) omitted.add(`the disk controller ${quoted(model)}`);
  return DiskBus.SATA;
}

/** A blank disk has no file. The size 0 means that of the file. */
function contentOf(item: Element, properties: readonly Property[]): { file: string; size: bigint } {
  const [envelope, reference, what] = [
    item.ownerDocument.documentElement,
    text(item, "HostResource"),
    "the size of a disk",
  ];
  const missing = (id: string) => refuse(`it refers to ${quoted(id)}, but does not describe it`);
  const fileOf = (id: string) =>
    attribute(childWith(child(envelope, "References"), "File", "id", id), "href") || missing(id);
  const disk = childWith(child(envelope, "DiskSection"), "Disk", "diskId", fileName(reference));
  if (!disk) {
    if (reference.includes("/file/")) return { file: fileOf(fileName(reference)), size: 0n };
    return reference
      ? missing(reference)
      : { file: "", size: amount(what, text(item, "VirtualQuantity"), text(item, "AllocationUnits")) };
  }
  if (attribute(disk, "parentRef"))
    refuse("a disk has only the differences to a parent; delete the VM's snapshots and export it again");
  const [id, key] = [attribute(disk, "fileRef"), referenceIn(attribute(disk, "capacity"))];
  // A disk may name a property without its class, or one of another VM.
  const anywhere = () =>
    attribute(
      descendants(envelope, "Property").find((found) => attribute(found, "key") === key),
      "value",
    );
  const capacity = key
    ? (properties.find((found) => found.key === key)?.value ?? anywhere())
    : attribute(disk, "capacity");
  return { file: id && fileOf(id), size: amount(what, capacity, attribute(disk, "capacityAllocationUnits")) };
}

function identityOf(hardware: Node, isWindows: boolean, omitted: Set<string>) {
  const own = child(hardware, "Identity");
  if (own) return { uuid: attribute(own, "uuid") || undefined, serial: attribute(own, "serial") || undefined };
  const given = keyword(
    childWith(hardware, "Config", "key", "uuid") ?? childWith(hardware, "Config", "key", "uuid.bios"),
    "value",
  );
  const bytes = /^(?!0+$|f+$)[\da-f]{32}$/.exec(given.replace(/[ {}-]/g, ""))?.[0].match(/../g);
  if (!bytes) {
    if (given) omitted.add(`the UUID ${quoted(given)}, which is not valid`);
    return undefined;
  }
  // From version 13 of VMware's hardware on, Linux too reads the first three parts as little-endian.
  const isPlain = !isWindows && Number(/vmx-(\d+)$/.exec(text(hardware, "System", "VirtualSystemType"))?.[1]) < 13;
  const parts = [4, 6, 8, 10, 16].map((end, index, ends) => bytes.slice(ends[index - 1] ?? 0, end));
  return {
    uuid: parts.map((part, index) => (isPlain || index > 2 ? part : part.toReversed()).join("")).join("-"),
    serial: `VMware-${bytes.slice(0, 8).join(" ")}-${bytes.slice(8).join(" ")}`,
  };
}

function lostSettings(system: Element, hasProperties: boolean): string[] {
  const hardware = child(system, "VirtualHardwareSection");
  const has = (section: string) => pathFromRoot(system).some((owner) => child(owner, section));
  return [
    ...Object.entries(VMWARE_SWITCHES).map(
      ([key, what]) => keyword(childWith(hardware, "Config", "key", key), "value") === "true" && what,
    ),
    hasProperties &&
      !keyword(hardware, "transport").includes("iso") &&
      "properties through VMware Tools: they are only on a CD, which this guest may not read",
    child(hardware, "ExtraConfig") && "VMware's advanced settings",
    attribute(child(system, "Machine"), "uuid") && "the UUID of VirtualBox",
    has("StartupSection") && "the order in which the VMs start",
    has("EulaSection") && "the licence terms: read them in the descriptor",
  ].flatMap((what) => what || []);
}

export type Machine = ReturnType<typeof readMachine>;

export function readMachine(system: Element, configuration: string, properties: readonly Property[]) {
  const [hardware, os] = [child(system, "VirtualHardwareSection"), child(system, "OperatingSystemSection")];
  // VirtualBox has MAC addresses and true models only in its own section.
  const virtualBox = child(system, "Machine", "Hardware");
  const items = itemsOf(hardware, configuration);
  const ofType = (types: number[]) =>
    items.filter((item) => types.includes(Number(whole("the type of a device", text(item, "ResourceType")))));
  const omitted = new Set(lostSettings(system, properties.length > 0));

  const firmware = firmwareOf(hardware, virtualBox);
  if (firmware !== Firmware.BIOS) omitted.add(String.raw`UEFI variables: the disk needs \EFI\BOOT\BOOTX64.EFI to boot`);
  let hasTpm = attribute(child(virtualBox, "TrustedPlatformModule"), "type").startsWith("v");
  const understood = ofType(Object.values(TYPES).flat());
  for (const item of items.filter((other) => !understood.includes(other))) {
    const names = ["ElementName", "Caption", "ResourceSubType", "ResourceType"].map((field) => text(item, field));
    if (text(item, "ResourceSubType") === "vmware.vtpm") hasTpm = true;
    else omitted.add(`the device ${quoted(names.find(Boolean) ?? "")}`);
  }
  if (hasTpm) omitted.add("the keys in the TPM: an encrypted disk asks for its recovery key");

  const controllerOf = (disk: Element) => items.find((item) => idOf(item) === text(disk, "Parent"));
  const bootId = attribute(childWith(system, "BootOrderSection", "type", "disk"), "instanceId");
  const disks = ofType(TYPES.disk)
    .map((item) => ({
      item,
      later: Number(idOf(item) !== bootId),
      major: Number(text(controllerOf(item), "Address")) || 0,
      minor: Number(text(item, "AddressOnParent")) || 0,
    }))
    .toSorted((a, b) => a.later - b.later || a.major - b.major || a.minor - b.minor)
    .map(({ item }) => {
      const own = child(item, "Settings");
      const bus = BUSES.get(attribute(own, "bus")) ?? busFor(controllerOf(item), omitted);
      return {
        ...contentOf(item, properties),
        bus,
        serial: attribute(own, "serial"),
        readOnly: keyword(own, "readOnly") === "true",
      };
    });
  if (disks.length === 0) refuse("its VM has no disk");

  const adapters = children(child(virtualBox, "Network"), "Adapter").filter(
    (nic) => keyword(nic, "enabled") === "true",
  );
  const nics = ofType(TYPES.nic).map((item, index) => readNic(item, adapters[index], index + 1, omitted));
  if (nics.some(({ model }) => model !== nics[0]?.model))
    omitted.add("different models of NICs: all are like the first");

  const [cpu, memory] = [ofType(TYPES.cpu).at(-1), ofType(TYPES.memory).at(-1)];
  const cpus = cpu ? Number(whole("the number of CPUs", text(cpu, "VirtualQuantity"))) : 1;
  if (cpus / (Number(text(cpu, "CoresPerSocket")) || cpus) >= 2) omitted.add("the topology with several sockets");
  const isWindows = [attribute(os, "osType"), text(os, "OSType"), text(os, "Description")].some((name) =>
    /^win|windows/i.test(name),
  );
  return {
    name: nameOf(system),
    cpus,
    memory: memory
      ? amount("the memory", text(memory, "VirtualQuantity"), text(memory, "AllocationUnits") || "MB")
      : 0n,
    isWindows,
    firmware,
    hasTpm,
    clock: CLOCKS.get(attribute(child(hardware, "Settings"), "clock")),
    identity: identityOf(hardware, isWindows, omitted),
    disks,
    nics,
    properties,
    omitted: [...omitted],
  };
}
