// A disk of a snapshot as the source of an upload. The tab passes each part on, and keeps none.
import { stream } from "@/api";
import { SnapshotService } from "@/gen/berth/v1/snapshot_pb";

import { CHUNK_BYTES, type Source } from "./transfer";

export interface SnapshotDisk {
  project: string;
  name: string;
  volume: string;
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
  const nextData = async () => {
    for (;;) {
      const next = await chunks.next();
      if (next.done) throw new Error("the download of the disk ended early");
      if (next.value.sha256) return next.value;
    }
  };
  const first = await nextData();
  const size = Number(first.sizeBytes);
  let [start, data] = [0, first.data];
  const read = async (offset: number) => {
    const end = start + data.length;
    if (offset < start || offset >= end) {
      if (offset !== end) chunks = open(offset);
      [start, data] = [offset, (await nextData()).data];
    }
    // The end of the stream lets the host remove its file.
    if (start + data.length >= size) await chunks.next();
    return data.subarray(offset - start, offset - start + CHUNK_BYTES);
  };
  return { source: { size, read }, checksum: `sha256:${first.sha256}` };
}
