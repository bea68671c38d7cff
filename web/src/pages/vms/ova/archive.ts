// Finds the files of an OVA. Only headers are read: a slice of a file stays on the disk until it is uploaded.
import { bytesToHex } from "@noble/hashes/utils.js";

const BLOCK = 512;
const MAX_ENTRIES = 10_000;
/** For long names, extended headers and the list of checksums. */
const MAX_TEXT_BYTES = 1 << 20;
/** Descriptors with licences in many languages have a few megabytes. */
const MAX_DESCRIPTOR_BYTES = 16 << 20;

export function refuse(reason: string): never {
  throw new Error(`this file cannot be imported: ${reason}`);
}

export function quoted(text: string): string {
  return JSON.stringify(text.slice(0, 100));
}

export function fileName(path: string): string {
  return path.split(/[/\\]/).at(-1) ?? "";
}

async function bytesOf(blob: Blob): Promise<Uint8Array> {
  return new Uint8Array(await blob.arrayBuffer());
}

function untilZero(text: string): string {
  return text.split("\0", 1)[0] ?? "";
}

async function textOf(blob: Blob, what: string, limit = MAX_TEXT_BYTES): Promise<string> {
  if (blob.size > limit) refuse(`${what} is larger than ${limit >> 20} MiB`);
  const bytes = await bytesOf(blob);
  const encoding = bytes[0] === 0xff ? "utf-16le" : bytes[0] === 0xfe ? "utf-16be" : "utf-8";
  return new TextDecoder(encoding).decode(bytes);
}

function parseHeader(block: Uint8Array) {
  const text = (start: number, length: number) =>
    untilZero(new TextDecoder().decode(block.subarray(start, start + length)));
  const sum = block.reduce((total, byte, at) => total + (at >= 148 && at < 156 ? 32 : byte), 0);
  if (block.length < BLOCK || parseInt(text(148, 8), 8) !== sum) return undefined;
  // GNU tar writes sizes from 8 GiB as binary numbers.
  const size =
    block[124] === 0x80
      ? block.subarray(125, 136).reduce((high, byte) => high * 256 + byte, 0)
      : parseInt(text(124, 12), 8);
  const prefix = text(257, 6) === "ustar" ? text(345, 155) : "";
  return { name: (prefix && `${prefix}/`) + text(0, 100), size, kind: text(156, 1) || "0" };
}

/** Descriptors name files in any letter case, as Windows allows. */
function keyOf(path: string): string {
  return path
    .toLowerCase()
    .split(/[/\\]/)
    .filter((part) => part && part !== ".")
    .join("/");
}

async function indexTar(file: Blob): Promise<Map<string, Blob>> {
  const members = new Map<string, Blob>();
  let next: { name?: string | undefined; size?: string | undefined } = {};
  for (let at = 0, entries = 0; at < file.size; entries += 1) {
    if (entries === MAX_ENTRIES) refuse(`it has more than ${MAX_ENTRIES} entries`);
    const block = await bytesOf(file.slice(at, at + BLOCK));
    if (block.every((byte) => byte === 0)) break;
    const header =
      parseHeader(block) ??
      refuse(at === 0 ? "it is no uncompressed OVA; unpack it, or upload a single disk under Images" : "it is damaged");
    const [name, size] = [next.name ?? header.name, Number(next.size ?? header.size)];
    if (!(size >= 0 && at + BLOCK + size <= file.size)) refuse(`it ends in the middle of ${quoted(name)}`);
    const content = file.slice(at + BLOCK, at + BLOCK + size);
    at += BLOCK + Math.ceil(size / BLOCK) * BLOCK;
    next = {};
    if (header.kind === "L") next = { name: untilZero(await textOf(content, "a name")) };
    else if (header.kind === "x") {
      const records = await textOf(content, "a header");
      if (records.includes(" GNU.sparse.")) refuse("it has sparse files; unpack it, and choose its files");
      next = { name: /^\d+ path=(.*)$/m.exec(records)?.[1], size: /^\d+ size=(\d+)$/m.exec(records)?.[1] };
    } else if ("07".includes(header.kind)) {
      if (members.has(keyOf(name))) refuse(`it has ${quoted(name)} twice`);
      members.set(keyOf(name), content);
    } else if (!"5g".includes(header.kind))
      refuse(`${quoted(name)} is no plain file; unpack the archive, and choose its files`);
  }
  return members;
}

function decoded(url: string): string {
  try {
    return decodeURIComponent(url);
  } catch {
    return url;
  }
}

function parseManifest(text: string): Map<string, string> {
  const sums = new Map<string, string>();
  for (const [index, line] of text.split("\n").entries()) {
    if (!line.trim() || line.startsWith("#")) continue;
    const start = line.trim().slice(0, 1000);
    const match =
      /^[\w-]+ ?\((?<name>.+)\) *= *(?<sum>[\da-f]+)$/i.exec(start) ??
      /^(?<sum>[\da-f]+) [ *]?(?<name>.+)$/i.exec(start);
    const { name = "", sum = "" } = match?.groups ?? {};
    if (![40, 64, 96, 128].includes(sum.length))
      refuse(`line ${index + 1} of the .mf file is no checksum with SHA-1 or SHA-2`);
    sums.set(keyOf(decoded(name)), `sha${sum.length === 40 ? 1 : sum.length * 4}:${sum.toLowerCase()}`);
  }
  return sums;
}

export interface DiskFile {
  content: Blob;
  /** From the .mf file. The host compares it. */
  checksum: string | undefined;
}

export interface Archive {
  descriptor: string;
  isSigned: boolean;
  /** Takes a reference of the descriptor. */
  find: (reference: string) => DiskFile;
}

/** Takes an OVA, or an OVF descriptor with its files. */
export async function openArchive(files: readonly File[]): Promise<Archive> {
  const [first] = files;
  const members =
    first && files.length === 1 && !/\.ovf$/i.test(first.name)
      ? await indexTar(first)
      : new Map<string, Blob>(files.map((file) => [keyOf(file.name), file]));
  // macOS adds a hidden file for each one.
  const ending = (end: string) =>
    [...members].filter(([name]) => name.endsWith(end) && !fileName(name).startsWith("._"));
  const [[path, ovf] = refuse("it has no .ovf file; upload a single disk under Images"), ...others] = ending(".ovf");
  if (others.length > 0) refuse("it has several .ovf files; choose one of them with its disks");
  // ESXi pads a descriptor with zeros.
  const descriptor = untilZero(await textOf(ovf, "its descriptor", MAX_DESCRIPTOR_BYTES)).trim();
  const manifest = members.get(path.replace(/ovf$/, "mf")) ?? ending(".mf")[0]?.[1];
  const sums = parseManifest(manifest ? await textOf(manifest, "the .mf file") : "");

  const [algorithm, listed] = sums.get(fileName(path))?.split(":") ?? [];
  if (algorithm) {
    const digest = await crypto.subtle.digest(algorithm.replace("sha", "SHA-"), await ovf.arrayBuffer());
    if (bytesToHex(new Uint8Array(digest)) !== listed)
      refuse("its descriptor does not have the checksum that the .mf file lists");
  }

  const directory = path.slice(0, -fileName(path).length);
  const find = (reference: string) => {
    const key = keyOf(decoded(reference));
    const content = members.get(directory + keyOf(reference)) ?? members.get(directory + key);
    if (members.has(`${directory}${key}.000000000`))
      refuse(`${quoted(reference)} is split into chunks, which only the command line joins`);
    if (!content?.size) refuse(`its disk ${quoted(reference)} is missing or empty`);
    return { content, checksum: sums.get(key) ?? sums.get(directory + key) };
  };
  return { descriptor, find, isSigned: ending(".cert").length > 0 };
}
