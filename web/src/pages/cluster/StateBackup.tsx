import { useState } from "react";

import { ApiError, stream } from "@/api";
import { BackupService } from "@/gen/berth/v1/backup_pb";
import { download } from "@/lib/download";
import { bytes } from "@/lib/format";
import { FormDialog, Notice, Progress } from "@/ui";

import type { Closable } from "../shared/Change";
import { isIntact } from "./backupFile";

const MAX_SILENCE_MS = 60_000;

async function receive(report: (received: number) => void): Promise<Blob> {
  const [parts, silence] = [[] as Blob[], new AbortController()];
  const watch = () => setTimeout(() => silence.abort(new DOMException("no data", "TimeoutError")), MAX_SILENCE_MS);
  let [received, timer] = [0, watch()];
  try {
    for await (const piece of stream(BackupService.method.backup, {}, { signal: silence.signal })) {
      clearTimeout(timer);
      timer = watch();
      parts.push(new Blob([piece.bytes.slice()]));
      received += piece.bytes.length;
      report(received);
    }
    return new Blob(parts);
  } catch (error) {
    if (!ApiError.from(error).isUnanswered) throw error;
    throw new ApiError("the controller stopped answering, so no backup was saved", { hint: "try again" });
  } finally {
    clearTimeout(timer);
  }
}

export function StateBackup({ onClose }: Closable) {
  const [received, setReceived] = useState(0);
  const save = async () => {
    const file = await receive(setReceived).finally(() => setReceived(0));
    if (!(await isIntact(file)))
      throw new ApiError("the backup arrived damaged, and was not saved", { hint: "try again" });
    download(`berth-${new Date().toISOString().replace(/:|\.\d+/g, "")}.backup`, [file]);
  };
  return (
    <FormDialog
      title="Back up the cluster's state"
      submit="Download"
      done="Verified and downloaded the backup"
      onSubmit={save}
      onClose={onClose}
    >
      <p>The file has all objects, accounts and settings, but no disks or images. The cluster keeps running.</p>
      <Notice tone="warn" title="A restore also needs the sealing key">
        A browser cannot fetch it. Copy the file <code>sealing.key</code> from a controller, and store it apart from the
        backups: whoever has both can read all secrets.
      </Notice>
      {received > 0 && <Progress label="Received" text={bytes(received)} />}
    </FormDialog>
  );
}
