// Turns the VM of a descriptor and the form into requests, as `berth vm import` does.
import { create } from "@bufbuild/protobuf";

import { GuestSystem } from "@/gen/berth/v1/guest_pb";
import { CreateVmRequestSchema, Performance, RunStrategy } from "@/gen/berth/v1/vm_pb";
import { DiskBus } from "@/gen/berth/v1/volume_pb";
import { sizeInput } from "@/lib/format";

import * as read from "../../shared/read";
import { NO_NETWORK } from "../createForm";
import type { Machine } from "./machine";
import { environmentOf } from "./properties";

/** Leaves room for the `-disk64` of a volume. */
const MAX_STEM_LENGTH = 56;
const MIB = 1n << 20n;

export const larger = (a: bigint, b: bigint) => (a > b ? a : b);
const roundUp = (size: bigint, unit: bigint) => ((size + unit - 1n) / unit) * unit;

export function importForm({ name, cpus, memory, nics }: Machine) {
  const networks = new Set(nics.map(({ network }) => network));
  return {
    name: (name.match(/[a-z\d]+/gi) ?? []).join("-").slice(0, MAX_STEM_LENGTH).replace(/-$/, "").toLowerCase(),
    project: "",
    cpus: String(cpus),
    // A whole number of hugepages.
    memory: memory ? sizeInput(larger(roundUp(memory, 2n * MIB), 64n * MIB)) : "",
    performance: Performance.STANDARD,
    storageClass: "",
    bootDisk: 0,
    bus: DiskBus.UNSPECIFIED,
    // Networks that were apart are never joined unless the user says so.
    networks: nics.map((): string => (networks.size === 1 ? "default" : "")),
    isCopy: false,
    starts: true,
  };
}

export type ImportForm = ReturnType<typeof importForm>;

/** The boot disk first, each with what its bus allows. */
export function disksOf({ disks }: Machine, form: ImportForm) {
  return [...disks.slice(form.bootDisk, form.bootDisk + 1), ...disks.toSpliced(form.bootDisk, 1)].map((disk, index) => {
    const bus = form.bus || disk.bus;
    const serial =
      /^[\w.-]*$/.test(disk.serial) && disk.serial.length <= (bus === DiskBus.SCSI ? 36 : 20) ? disk.serial : "";
    const readOnly = disk.readOnly && index > 0 && bus !== DiskBus.SATA;
    const omitted = [
      serial !== disk.serial && `the serial number of disk ${index + 1}`,
      readOnly !== disk.readOnly && `that disk ${index + 1} is read-only`,
    ].filter((what) => what !== false);
    const name = index === 0 ? "Boot disk" : `${form.name.slice(0, MAX_STEM_LENGTH)}-disk${index + 1}`;
    return { name, file: disk.file, size: larger(roundUp(disk.size, 512n), MIB), bus, serial, readOnly, omitted };
  });
}

/** What a new disk holds; without an image it is blank. */
export interface Content {
  image?: string;
  size: bigint;
}

export type Plan = ReturnType<typeof planOf>;

export function planOf(machine: Machine, form: ImportForm) {
  const [first, ...others] = disksOf(machine, form);
  const boot = read.need(first);
  const { project, storageClass, isCopy } = form;
  const [name, cpus, memoryBytes] = [read.name(form.name), read.count(form.cpus), read.size(form.memory)];
  const nics = machine.nics
    .map(({ mac }, index) => ({ network: read.text(form.networks[index] ?? ""), mac: isCopy ? "" : mac }))
    .filter(({ network }) => network !== NO_NETWORK);
  const volumeRequest = (volume: string, { image, size }: Content) => ({
    project,
    name: volume,
    storageClass,
    spec: { image, sizeBytes: roundUp(size, 4096n) },
  });
  const vmRequest = ({ image, size }: Content) =>
    create(CreateVmRequestSchema, {
      project,
      name,
      bootDisk: storageClass ? { storageClass } : undefined,
      ovfEnvironment:
        machine.properties.length > 0 ? new TextEncoder().encode(environmentOf(machine.properties)) : undefined,
      spec: {
        cpus,
        memoryBytes,
        image,
        diskSizeBytes: size,
        performance: form.performance,
        runStrategy: form.starts ? RunStrategy.ALWAYS : RunStrategy.HALTED,
        disks: others.map((disk) => ({ name: disk.name, bus: disk.bus, serial: disk.serial, readOnly: disk.readOnly })),
        nics: { nics },
        guest: {
          system: machine.isWindows ? GuestSystem.WINDOWS : undefined,
          firmware: machine.firmware,
          tpm: machine.hasTpm || undefined,
          identity: isCopy ? undefined : machine.identity,
          hardware: {
            bootBus: boot.bus,
            bootSerial: boot.serial,
            clock: machine.clock,
            nicModel: machine.nics[0]?.model,
          },
          // A VM without an image needs a CD drive.
          media: image ? [] : [{}],
        },
      },
    });
  // The same with blank disks, for names, quotas, addresses and the placement.
  const steps = [
    ...others.map((disk) => ({ request: { case: "createVolume" as const, value: volumeRequest(disk.name, disk) } })),
    { request: { case: "createVm" as const, value: vmRequest(boot) } },
  ];
  return { project, name, boot, others, volumeRequest, vmRequest, trial: { changes: [{ steps }] } };
}
