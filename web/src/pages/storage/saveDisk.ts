// Writes the disks of snapshots to the user's computer.
import { sha256 } from "@noble/hashes/sha2.js";
import { bytesToHex } from "@noble/hashes/utils.js";

import { download } from "@/lib/download";
import { bytes } from "@/lib/format";

import { openSnapshotDisk, type SnapshotDisk } from "../images/snapshotDisk";

declare global {
  interface Window {
    /** Firefox and Safari lack it. */
    showDirectoryPicker?: (options: { mode: "readwrite" }) => Promise<FileSystemDirectoryHandle>;
  }
}

/** Without a folder, the browser holds the whole file before it saves it. */
export const MAX_HELD_BYTES = 2 ** 31;

function heldFile(name: string, size: number): WritableStream<Uint8Array<ArrayBuffer>> {
  if (size > MAX_HELD_BYTES) throw new Error(`${name} has ${bytes(size)}, which is too much for this browser`);
  const parts: Blob[] = [];
  return new WritableStream({
    write: (part) => void parts.push(new Blob([part])),
    close: () => download(name, parts),
  });
}

/** Replaces no file, and leaves none that is incomplete. */
export async function saveDisk(
  disk: SnapshotDisk,
  name: string,
  folder: FileSystemDirectoryHandle | undefined,
  signal: AbortSignal,
  report: (done: number, total: number) => void,
): Promise<void> {
  if (await folder?.getFileHandle(name).catch(() => undefined)) throw new Error(`the folder has ${name} already`);
  report(0, 0);
  const { source, checksum } = await openSnapshotDisk(disk, signal);
  const file = await folder?.getFileHandle(name, { create: true });
  const writer = (file ? await file.createWritable() : heldFile(name, source.size)).getWriter();
  try {
    const hash = sha256.create();
    for (let done = 0; done < source.size;) {
      const part = await source.read(done);
      hash.update(part);
      await writer.write(part.slice());
      done += part.length;
      report(done, source.size);
    }
    if (`sha256:${bytesToHex(hash.digest())}` !== checksum) throw new Error(`${name} was damaged on its way`);
    await writer.close();
  } catch (error) {
    await writer.abort();
    await folder?.removeEntry(name);
    throw error;
  }
}
