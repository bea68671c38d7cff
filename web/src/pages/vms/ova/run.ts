// Carries out an import. It is kept outside of React, so that it goes on while the user looks at other pages.
import { ApiError, call, writeTo } from "@/api";
import { DryRunService } from "@/gen/berth/v1/dry_run_pb";
import { ImageService } from "@/gen/berth/v1/image_pb";
import { VmService } from "@/gen/berth/v1/vm_pb";
import { VolumeService } from "@/gen/berth/v1/volume_pb";
import { createStore } from "@/lib/store";
import { toast } from "@/ui";

import { checksumOf, sendFile, sourceOf } from "../../images/transfer";
import { receiverOf } from "../../images/uploads";
import { finishJob } from "../../storage/finishJob";
import { planError } from "../planError";
import { type Archive, quoted, refuse } from "./archive";
import { type Content, larger, type Plan } from "./plan";

interface Running {
  name: string;
  step: string;
  doneBytes: number;
  totalBytes: number;
  stop: () => void;
}

export const runningImport = createStore<Running | undefined>(undefined);

/** Uploads take hours, so whatever can be rejected is tried first. */
async function check(archive: Archive, plan: Plan): Promise<void> {
  for (const { file } of [plan.boot, ...plan.others].filter((disk) => disk.file)) {
    const start = await archive.find(file).content.slice(0, 32).text();
    if (start.startsWith("# Disk Descriptor"))
      refuse(`${quoted(file)} consists of several files, which only the command line joins`);
  }
  const error = (await call(DryRunService.method.dryRun, plan.trial)).results[0]?.error;
  if (error) throw planError(error);
}

/** After a failure, it removes what it has created. Changes get no signal, so that each outcome is known. */
export async function runImport(archive: Archive, plan: Plan): Promise<void> {
  const { project } = plan;
  const controller = new AbortController();
  const { signal } = controller;
  const stop = () => controller.abort();
  const report =
    (step: string, totalBytes = 0) =>
    (doneBytes = 0) =>
      runningImport.set({ name: plan.name, step, doneBytes, totalBytes, stop });
  const created: { what: string; remove: () => Promise<unknown> }[] = [];

  const upload = async ({ file, size }: Plan["boot"]): Promise<Content> => {
    signal.throwIfAborted();
    if (!file) return { size };
    const { content, checksum: listed } = archive.find(file);
    const checksum = listed ?? (await checksumOf(content, signal, report(`Reading ${file}`, content.size)));
    const name = `disk-${crypto.randomUUID().replaceAll("-", "")}`;
    created.push({ what: `image ${name}`, remove: () => call(ImageService.method.deleteImage, { name }) });
    const { job } = await call(ImageService.method.importImage, {
      name,
      checksum,
      uploadSizeBytes: BigInt(content.size),
      privateProject: project,
    });
    await sendFile(
      sourceOf(content),
      receiverOf(job?.meta?.uid ?? "", signal),
      signal,
      report(`Uploading ${file}`, content.size),
    );
    report(`Converting ${file}`)();
    await finishJob(job && { ...job, description: `import ${quoted(file)}` }, signal);
    const { image } = await call(ImageService.method.getImage, { name }, { signal });
    return { image: name, size: larger(size, image?.spec?.virtualSizeBytes ?? 0n) };
  };

  const running = new AbortController();
  window.addEventListener("beforeunload", (event) => event.preventDefault(), { signal: running.signal });
  try {
    report("Checking")();
    await check(archive, plan);
    // The cluster removes a private image that has no disk after an hour. So each gets its volume at once, and that of
    // the boot disk comes last.
    for (const disk of plan.others) {
      const { volume } = await call(
        VolumeService.method.createVolume,
        plan.volumeRequest(disk.name, await upload(disk)),
      );
      const target = { project, name: disk.name, write: writeTo(volume?.meta) };
      created.push({ what: `volume ${disk.name}`, remove: () => call(VolumeService.method.deleteVolume, target) });
      await finishJob(volume?.job);
    }
    await call(VmService.method.createVm, plan.vmRequest(await upload(plan.boot)));
  } catch (error) {
    report("Removing what was imported")();
    // If the VM was created after all, the cluster refuses this.
    for (const { what, remove } of created.toReversed()) {
      await remove().catch((cause: unknown) => {
        const { isNotFound, message } = ApiError.from(cause);
        if (!isNotFound) toast.warning(`the ${what} remains: ${message}`);
      });
    }
    throw signal.aborted ? new ApiError("the import was cancelled") : error;
  } finally {
    running.abort();
    runningImport.set(undefined);
  }
}
