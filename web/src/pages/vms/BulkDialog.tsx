import { useQuery } from "@tanstack/react-query";
import { useEffect, useId, useRef, useState } from "react";

import { ApiError, call, type Step, step } from "@/api";
import { BrowseService } from "@/gen/berth/v1/browse_pb";
import { MigrationService } from "@/gen/berth/v1/migration_pb";
import { VmService } from "@/gen/berth/v1/vm_pb";
import { count, parseLabels, plural, sentence } from "@/lib/format";
import { Button, Confirm, Dialog, ErrorNotice, Loading, Notice, Progress, Table, TextField, toast } from "@/ui";

import { actOnAll, type BulkProgress } from "./bulk";
import { refOf, targetOf, type VmRef } from "./vm";
import type { VmFilter } from "./VmTable";

export type Targets = readonly VmRef[] | { filter: VmFilter; except: ReadonlySet<string> };

/** The requests come from this tab, which must stay open for them. */
const MAX_TARGETS = 5000;
const PAGE = 200;
const NAMES_SHOWN = 12;

interface BulkAction {
  label: string;
  right: string;
  effect: string;
  loses?: string;
  step: (vm: VmRef, labels: Record<string, string>) => Step;
}

const { startVm, stopVm, restartVm, deleteVm, updateLabels } = VmService.method;

export type BulkKind = "start" | "stop" | "powerOff" | "restart" | "migrate" | "label" | "delete";

export const BULK_ACTIONS: Record<BulkKind, BulkAction> = {
  start: {
    label: "Start",
    right: "vm.power",
    effect: "VMs that already run are not affected.",
    step: (vm) => step(startVm, targetOf(vm)),
  },
  stop: {
    label: "Shut down",
    right: "vm.power",
    effect: "Each guest is asked to shut down, and is powered off after its grace period.",
    step: (vm) => step(stopVm, targetOf(vm)),
  },
  powerOff: {
    label: "Power off",
    right: "vm.power",
    effect: "The VMs end at once, without a shutdown.",
    loses: "Whatever the guests have not yet written to their disks",
    step: (vm) => step(stopVm, { ...targetOf(vm), force: true }),
  },
  restart: {
    label: "Restart",
    right: "vm.power",
    effect: "All guests shut down at about the same time, and start again.",
    step: (vm) => step(restartVm, targetOf(vm)),
  },
  migrate: {
    label: "Migrate",
    right: "vm.update",
    effect: "Each running VM is queued for a live migration to the best other host.",
    step: (vm) => step(MigrationService.method.migrateVm, targetOf(vm)),
  },
  label: {
    label: "Label",
    right: "vm.update",
    effect: "Other labels stay as they are.",
    step: (vm, set) => step(updateLabels, { ...targetOf(vm), set }),
  },
  delete: {
    label: "Delete",
    right: "vm.delete",
    effect: "Attached volumes and snapshots stay.",
    loses: "Their boot disks with all data, except those that are protected, and their addresses",
    step: (vm) => step(deleteVm, targetOf(vm)),
  },
};

/** The list is fixed before the user confirms it: a VM that matches only later is not touched. */
async function collect(targets: Targets, signal: AbortSignal): Promise<readonly VmRef[]> {
  if (!("except" in targets)) return targets;
  const found = new Map<string, VmRef>();
  for (let offset = 0; ; offset += PAGE) {
    const { vms, total } = await call(
      BrowseService.method.searchVms,
      { ...targets.filter, offset, limit: PAGE },
      { signal },
    );
    if (total - targets.except.size > MAX_TARGETS) {
      throw new ApiError(`an action takes at most ${count(MAX_TARGETS)} VMs, but ${count(total)} match`, {
        hint: "narrow the search",
      });
    }
    for (const ref of vms.map(refOf)) if (!targets.except.has(ref.uid)) found.set(ref.uid, ref);
    if (offset + PAGE >= total) return [...found.values()];
  }
}

interface BulkDialogProps {
  kind: BulkKind;
  targets: Targets;
  onDone: () => void;
  onClose: () => void;
}

export function BulkDialog({ kind, targets, onDone, onClose }: BulkDialogProps) {
  const action = BULK_ACTIONS[kind];
  const { data: vms, error } = useQuery({
    queryKey: ["bulk", useId()],
    queryFn: ({ signal }) => collect(targets, signal),
    staleTime: "static",
    gcTime: 0,
  });
  const [labelText, setLabelText] = useState("");
  const [run, setRun] = useState<BulkProgress<VmRef> & { total: number; ended: boolean }>();
  const stop = useRef<AbortController>(undefined);
  useEffect(() => () => stop.current?.abort(), []);

  if (run) return <Outcome title={`${action.label} ${plural(run.total, "VM")}`} run={run} onClose={onClose} />;
  if (!vms) {
    return (
      <Dialog title={`${action.label} VMs`} onClose={onClose}>
        {error ? <ErrorNotice error={error} /> : <Loading text="Listing the VMs…" />}
      </Dialog>
    );
  }

  const labels = parseLabels(labelText);
  const total = vms.length;
  const start = async () => {
    stop.current = new AbortController();
    const { signal } = stop.current;
    const act = async (vm: VmRef) => {
      const { method, request } = action.step(vm, labels ?? {});
      await call(method, request);
    };
    setRun({ succeeded: 0, failures: [], total, ended: false });
    const result = await actOnAll(vms, act, (progress) => setRun({ ...progress, total, ended: false }), signal);
    setRun({ ...result, total, ended: true });
    if (result.succeeded === total) {
      toast.success(`${action.label}: accepted for ${plural(total, "VM")}.`);
      onDone();
      onClose();
    } else if (signal.aborted) {
      toast.warning(`${action.label} was stopped after ${count(result.succeeded)} of ${plural(total, "VM")}`);
    }
  };

  return (
    <Confirm
      title={`${action.label} ${plural(total, "VM")}?`}
      action={action.label}
      danger={action.loses !== undefined}
      loses={[action.loses]}
      typeName={kind === "delete" ? `delete ${total}` : undefined}
      invalid={total === 0 || (kind === "label" && Object.keys(labels ?? {}).length === 0)}
      equivalent={total <= NAMES_SHOWN ? vms.map((vm) => action.step(vm, labels ?? {})) : undefined}
      staysOpen
      onConfirm={start}
      onClose={onClose}
    >
      <p>{action.effect}</p>
      <p className="mono">
        {vms
          .slice(0, NAMES_SHOWN)
          .map(({ project, name }) => `${project}/${name}`)
          .join(", ")}
        {total > NAMES_SHOWN && ` and ${count(total - NAMES_SHOWN)} more`}
      </p>
      {kind === "label" && (
        <TextField
          mono
          label="Labels"
          placeholder="app=web"
          value={labelText}
          onChange={setLabelText}
          error={!labels && "Write key=value, separated by commas."}
        />
      )}
    </Confirm>
  );
}

interface OutcomeProps {
  title: string;
  run: BulkProgress<VmRef> & { total: number; ended: boolean };
  onClose: () => void;
}

function Outcome({ title, run: { succeeded, failures, total, ended }, onClose }: OutcomeProps) {
  const untouched = total - succeeded - failures.length;
  return (
    <Dialog wide title={title} onClose={onClose} footer={<Button onClick={onClose}>{ended ? "Close" : "Stop"}</Button>}>
      {ended ? (
        <Notice tone="warn">
          {count(succeeded)} accepted, {count(failures.length)} failed
          {untouched > 0 && `, ${count(untouched)} not tried`}.
        </Notice>
      ) : (
        <Progress
          label="Keep this tab open"
          value={1 - untouched / total}
          text={`${count(total - untouched)} of ${count(total)}`}
        />
      )}
      {failures.length > 0 && (
        <Table
          label="Failures"
          wrap={failures.length <= 50}
          rows={failures}
          rowKey={({ target }) => target.uid}
          columns={[
            { key: "vm", header: "VM", cell: ({ target }) => `${target.project}/${target.name}` },
            { key: "why", header: "Why it failed", grow: 3, cell: ({ error }) => sentence(error.message) },
          ]}
        />
      )}
    </Dialog>
  );
}
