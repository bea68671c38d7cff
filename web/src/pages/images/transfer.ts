// The steps of an upload, without the page: the host says where to continue, so it resumes after any interruption.
import { sha256 } from "@noble/hashes/sha2.js";
import { bytesToHex } from "@noble/hashes/utils.js";

/** The most that UploadImage accepts. */
export const CHUNK_BYTES = 1 << 20;

async function readChunk(file: Blob, offset: number): Promise<Uint8Array> {
  return new Uint8Array(await file.slice(offset, offset + CHUNK_BYTES).arrayBuffer());
}

export interface Source {
  size: number;
  /** At least one byte, and at most a chunk. */
  read: (offset: number) => Promise<Uint8Array>;
}

export function sourceOf(file: Blob): Source {
  return { size: file.size, read: (offset) => readChunk(file, offset) };
}

/** The browser's own SHA-256 needs the whole file in memory, and images are too large for that. */
export async function checksumOf(file: Blob, signal: AbortSignal, report: (done: number) => void): Promise<string> {
  const hash = sha256.create();
  for (let offset = 0; offset < file.size; offset += CHUNK_BYTES) {
    signal.throwIfAborted();
    hash.update(await readChunk(file, offset));
    report(offset);
  }
  return `sha256:${bytesToHex(hash.digest())}`;
}

export interface Receiver {
  /** Returns how much the host has, or undefined if it cannot be reached now. */
  send: (offset: number, data: Uint8Array) => Promise<number | undefined>;
  /** Waits a moment, and returns whether the import still runs. */
  stillWaits: () => Promise<boolean>;
}

/** Returns when the host has the whole file, or the import has ended. */
export async function sendFile(
  file: Source,
  receiver: Receiver,
  signal: AbortSignal,
  report: (done: number) => void,
): Promise<void> {
  let offset: number | undefined;
  while (offset === undefined || offset < file.size) {
    signal.throwIfAborted();
    offset = await receiver.send(offset ?? 0, offset === undefined ? new Uint8Array() : await file.read(offset));
    if (offset !== undefined) report(offset);
    else if (!(await receiver.stillWaits())) return;
  }
}
