// A disk of a snapshot as the source of an upload. The tab passes each part on, and keeps none.
import { ApiError, stream } from "@/api";
import { backoffMs, pause } from "@/api/retry";
import { SnapshotService } from "@/gen/berth/v1/snapshot_pb";

import { CHUNK_BYTES, type Source } from "./transfer";

/** In a row. A long download should outlast the change of a controller or of the network. */
const MAX_FAILURES = 8;

export interface SnapshotDisk {
  project: string;
  name: string;
  volume?: string;
  /** In place of a volume: a file or directory in a backup. */
  path?: Uint8Array;
}

/** Resolves when a host has prepared the file. */
export async function openSnapshotDisk(
  disk: SnapshotDisk,
  signal: AbortSignal,
): Promise<{ source: Source; checksum: string }> {
  const exportId = crypto.randomUUID();
  let download = new AbortController();
  const open = (offset: number) => {
    download.abort();
    download = new AbortController();
    const options = { signal: AbortSignal.any([signal, download.signal]) };
    return stream(SnapshotService.method.exportSnapshot, { ...disk, exportId, offset: BigInt(offset) }, options);
  };
  let chunks = open(0);
  const nextData = async (offset: number) => {
    for (let failures = 0; ;) {
      try {
        const next = await chunks.next();
        if (next.done) throw new Error("the download of the disk ended early");
        if (next.value.sha256) return next.value;
      } catch (error) {
        failures += 1;
        if (signal.aborted || !ApiError.from(error).isTransient || failures === MAX_FAILURES) throw error;
        await pause(backoffMs(failures));
        chunks = open(offset);
      }
    }
  };
  const first = await nextData(0);
  const size = Number(first.sizeBytes);
  let [start, data] = [0, first.data];
  const read = async (offset: number) => {
    const end = start + data.length;
    if (offset < start || offset >= end) {
      if (offset !== end) chunks = open(offset);
      [start, data] = [offset, (await nextData(offset)).data];
    }
    // The end of the stream lets the host remove its file.
    if (start + data.length >= size) await chunks.next().catch(() => undefined);
    return data.subarray(offset - start, offset - start + CHUNK_BYTES);
  };
  return { source: { size, read }, checksum: `sha256:${first.sha256}` };
}
