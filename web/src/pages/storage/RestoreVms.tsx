import { useCallback, useEffect, useRef, useState } from "react";

import { call, stream, useProject, useStreamed } from "@/api";
import { pause } from "@/api/retry";
import { type PlannedRestore, SnapshotService } from "@/gen/berth/v1/snapshot_pb";
import { VmPhase, VmService } from "@/gen/berth/v1/vm_pb";
import { bytes, dateTime, duration, plural } from "@/lib/format";
import {
  CheckField,
  Empty,
  ErrorNotice,
  FieldRow,
  FormDialog,
  Loading,
  Progress,
  Table,
  TextField,
  useFields,
} from "@/ui";

import type { Closable } from "../shared/Change";
import { ClassField } from "../vms/fields";
import { finishJob } from "./finishJob";
import { INSTANT_HINT } from "./RestoreBackup";

const START_TIMEOUT_MS = 300_000;
/** A plan reads the pool, so it waits for the end of typing. */
const TYPING_MS = 600;

interface Options {
  storageClass: string;
  keepVolumes: boolean;
  instant: boolean;
}

async function restore(planned: PlannedRestore, options: Options, signal: AbortSignal): Promise<void> {
  const { project, vm: name, backup } = planned;
  // With a project, no data is replaced, even if the VM has appeared since the plan.
  const request = { project, name: backup, newProject: project, ...options };
  await finishJob((await call(SnapshotService.method.restoreBackup, request, { signal })).job, signal);
  for (const deadline = Date.now() + START_TIMEOUT_MS; Date.now() < deadline; await pause(1000)) {
    const phase = (await call(VmService.method.getVm, { project, name }, { signal })).vm?.status?.phase;
    if (!planned.host || phase === VmPhase.RUNNING || phase === VmPhase.STOPPED)
      return pause(Number(planned.startDelayMs));
  }
  throw new Error(`${name} was restored, but does not run yet`);
}

export function RestoreVms({ onClose }: Closable) {
  const project = useProject();
  const { values, bind } = useFields({ selector: "", storageClass: "", keepVolumes: false, instant: false });
  const { selector, storageClass, keepVolumes, instant } = values;
  const open = useCallback(
    async function* (signal: AbortSignal) {
      await pause(TYPING_MS);
      yield* stream(
        SnapshotService.method.planRestores,
        { project, selector, storageClass, keepVolumes, instant },
        { signal },
      );
    },
    [project, selector, storageClass, keepVolumes, instant],
  );
  const { messages: plan, error } = useStreamed(open);
  const [done, setDone] = useState<number>();
  const running = useRef<AbortController>(undefined);
  useEffect(() => () => running.current?.abort(), []);

  const fitting = plan?.filter((planned) => !planned.obstacle) ?? [];
  const sum = (key: "dataBytes" | "durationMs") => fitting.reduce((total, planned) => total + planned[key], 0n);
  const run = async () => {
    running.current = new AbortController();
    const { signal } = running.current;
    setDone(0);
    for (const order of new Set(fitting.map((planned) => planned.startOrder))) {
      const rank = fitting.filter((planned) => planned.startOrder === order);
      await Promise.all(rank.map((planned) => restore(planned, { storageClass, keepVolumes, instant }, signal)));
      setDone((before = 0) => before + rank.length);
    }
  };
  const vms = plural(fitting.length, "VM");
  return (
    <FormDialog
      wide
      title="Restore VMs that no longer exist"
      submit={`Restore ${vms}`}
      done={`Restored ${vms}`}
      invalid={fitting.length === 0}
      onSubmit={run}
      onClose={onClose}
    >
      <FieldRow>
        <TextField label="Labels that they had" mono placeholder="Any, or app=shop" {...bind("selector")} />
        <ClassField unset="As before" {...bind("storageClass")} />
      </FieldRow>
      <CheckField label="Attach volumes that still exist, with their present data" {...bind("keepVolumes")} />
      <CheckField label="Start each at once" hint={INSTANT_HINT} {...bind("instant")} />
      <ErrorNotice error={error} />
      {!plan && !error && <Loading text="Reading the backups…" />}
      {plan && (
        <Table
          wrap
          label="Plan"
          rows={plan}
          rowKey={(planned) => `${planned.project}/${planned.vm}`}
          empty={<Empty title="No such VM is missing and has a good backup" />}
          columns={[
            { key: "order", header: "Order", width: 70, cell: (planned) => planned.startOrder },
            { key: "vm", header: "VM", width: 160, cell: (planned) => `${planned.project}/${planned.vm}` },
            { key: "made", header: "Backup of", width: 180, cell: (planned) => dateTime(planned.backedUpAtMs) },
            {
              key: "host",
              header: "Host, or obstacle",
              grow: true,
              cell: (planned) => planned.obstacle || planned.host,
            },
          ]}
        />
      )}
      {fitting.length > 0 && (
        <p className="muted">
          Reading {bytes(sum("dataBytes"))} takes about {duration(sum("durationMs"))}. Keep this dialog open; if you
          open it again, it goes on with the rest.
        </p>
      )}
      {done !== undefined && <Progress label="Restoring" value={done / fitting.length} />}
    </FormDialog>
  );
}
