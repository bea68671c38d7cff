// The uploads of this tab. They are kept outside of React, so that they go on while the user looks at other pages.
import { ApiError, call } from "@/api";
import { ImageService } from "@/gen/berth/v1/image_pb";
import { JobPhase, JobService } from "@/gen/berth/v1/job_pb";
import { createStore, useStore } from "@/lib/store";
import { toast } from "@/ui";

import { openSnapshotDisk, type SnapshotDisk } from "./snapshotDisk";
import { checksumOf, type Receiver, sendFile, sourceOf } from "./transfer";

export interface Upload {
  name: string;
  step: "Computing the checksum" | "Preparing the disk" | "Uploading";
  doneBytes: number;
  totalBytes: number;
  stop: () => void;
}

const uploads = createStore<readonly Upload[]>([]);

export function useUploads(): readonly Upload[] {
  return useStore(uploads);
}

export function stopUpload(name: string): void {
  uploads
    .get()
    .find((upload) => upload.name === name)
    ?.stop();
}

export function receiverOf(job: string, signal: AbortSignal): Receiver {
  const isRunning = async (waitMs: number) =>
    (await call(JobService.method.getJob, { name: job, waitMs }, { signal })).job?.phase === JobPhase.RUNNING;
  return {
    async send(offset, data) {
      try {
        return Number(
          (await call(ImageService.method.uploadImage, { job, offset: BigInt(offset), data }, { signal }))
            .receivedBytes,
        );
      } catch (error) {
        // An import that has failed knows the better reason, and the list shows it.
        if (ApiError.from(error).isTransient || !(await isRunning(0))) return undefined;
        throw error;
      }
    },
    stillWaits: () =>
      isRunning(1000).catch((error: unknown) => {
        if (ApiError.from(error).isTransient) return true;
        throw error;
      }),
  };
}

interface UploadRequest {
  name: string;
  labels: Record<string, string>;
  file: File | SnapshotDisk;
  /** Computed if it is empty. */
  checksum: string;
  /** Empty for an image of the cluster. */
  privateProject: string;
  keep: boolean;
}

/** Resolves once the cluster has accepted the import; the file is sent afterwards. The same request resumes an upload. */
export async function startUpload({ name, file, checksum, ...rest }: UploadRequest): Promise<void> {
  if (uploads.get().some((upload) => upload.name === name)) throw new Error(`this tab is uploading ${name} already`);
  const controller = new AbortController();
  const { signal } = controller;
  const others = () => uploads.get().filter((upload) => upload.name !== name);
  const report = (step: Upload["step"], totalBytes: number) => (doneBytes: number) => {
    const upload = { name, step, doneBytes, totalBytes, stop: () => controller.abort() };
    uploads.set([...others(), upload].toSorted((a, b) => a.name.localeCompare(b.name)));
  };
  const running = new AbortController();
  window.addEventListener("beforeunload", (event) => event.preventDefault(), { signal: running.signal });
  const finish = () => {
    running.abort();
    uploads.set(others());
  };
  const open = async () => {
    if (!(file instanceof File)) {
      report("Preparing the disk", 0)(0);
      return openSnapshotDisk(file, AbortSignal.any([signal, running.signal]));
    }
    const reportChecksum = report("Computing the checksum", file.size);
    reportChecksum(0);
    return { source: sourceOf(file), checksum: checksum || (await checksumOf(file, signal, reportChecksum)) };
  };
  try {
    const { source, checksum: sum } = await open();
    const { job } = await call(
      ImageService.method.importImage,
      { ...rest, name, checksum: sum, uploadSizeBytes: BigInt(source.size) },
      { signal },
    );
    report("Uploading", source.size)(0);
    void sendFile(source, receiverOf(job?.meta?.uid ?? "", signal), signal, report("Uploading", source.size))
      .catch((error: unknown) => signal.aborted || toast.error(error))
      .finally(finish);
  } catch (error) {
    finish();
    if (!signal.aborted) throw error;
  }
}
