import { useEffect, useRef, useState } from "react";

import { ApiError, call } from "@/api";
import { type Snapshot, SnapshotService } from "@/gen/berth/v1/snapshot_pb";
import type { Vm } from "@/gen/berth/v1/vm_pb";
import { bytes } from "@/lib/format";
import { FormDialog, Notice, Progress, toast } from "@/ui";

import type { Closable } from "../shared/Change";
import { finishJob } from "./finishJob";
import { MAX_HELD_BYTES, saveDisk } from "./saveDisk";

const { createSnapshot, getSnapshot, deleteSnapshot } = SnapshotService.method;

async function withSnapshot({ meta }: Vm, work: (name: string) => Promise<void>): Promise<void> {
  const target = { project: meta?.project, name: `export-${crypto.randomUUID().slice(0, 8)}` };
  const answer = await call(createSnapshot, { ...target, vm: meta?.name });
  try {
    await finishJob(answer.job);
    await work(target.name);
  } finally {
    await call(deleteSnapshot, target).catch(
      (error: unknown) =>
        ApiError.from(error).isNotFound || toast.warning(`the snapshot ${target.name} remains; delete it`),
    );
  }
}

export function ExportDisks({ of, onClose }: Closable & { of: Vm | Snapshot }) {
  const { project = "", name: stem = "" } = of.meta ?? {};
  const [progress, setProgress] = useState<{ label: string; value?: number }>();
  const running = useRef<AbortController>(undefined);
  useEffect(() => () => running.current?.abort(), []);

  const run = async () => {
    const folder = await window.showDirectoryPicker?.({ mode: "readwrite" }).catch(() => {
      throw new Error("no folder was chosen");
    });
    running.current = new AbortController();
    const { signal } = running.current;
    window.addEventListener("beforeunload", (event) => event.preventDefault(), { signal });
    const saveAll = async (name: string) => {
      const { snapshot } = await call(getSnapshot, { project, name }, { signal });
      for (const [index, { volume }] of (snapshot?.disks ?? []).entries()) {
        const label = `${stem}-disk${index + 1}.qcow2`;
        await saveDisk({ project, name, volume }, label, folder, signal, (done, total) =>
          setProgress({ label, value: done / total }),
        );
      }
    };
    try {
      setProgress({ label: "Preparing" });
      await ("disks" in of ? saveAll(stem) : withSnapshot(of, saveAll));
    } catch (error) {
      throw signal.aborted ? new Error("the export was cancelled") : error;
    } finally {
      running.current.abort();
      setProgress(undefined);
    }
  };
  return (
    <FormDialog
      title={`Export the disks of ${stem}`}
      submit="Export"
      done={`Exported the disks of ${stem}`}
      onSubmit={run}
      onClose={onClose}
    >
      <p>
        Each disk becomes a qcow2 file on this computer.
        {"disks" in of || " They come from a temporary snapshot, so the VM can keep running."} Closing this dialog
        cancels the export.
      </p>
      {!window.showDirectoryPicker && (
        <Notice>
          This browser can save files of up to {bytes(MAX_HELD_BYTES)}. Chrome and Edge have no such limit.
        </Notice>
      )}
      {progress && <Progress {...progress} />}
    </FormDialog>
  );
}
