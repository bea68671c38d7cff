import { ApiError, call, perform, step, useAction, useCan, useRead, writeTo } from "@/api";
import { type JobAnswer } from "@/gen/berth/v1/job_pb";
import { PoolService } from "@/gen/berth/v1/pool_pb";
import { type Snapshot, SnapshotService } from "@/gen/berth/v1/snapshot_pb";
import { type Vm, VmPhase, VmService } from "@/gen/berth/v1/vm_pb";
import { dateTime, nameError, plural } from "@/lib/format";
import { Button, CheckField, Confirm, Notice, SelectField, TextField, toast, useFields } from "@/ui";

import { ChangeForm, ConfirmChange } from "../shared/Change";
import * as read from "../shared/read";
import { finishJob } from "../storage/finishJob";
import { isIn, isUp, refOf, targetOf } from "./vm";

const BACKUP_POOLS = ["backup-directory", "s3"];

/** Tells the end of a job, wherever the user is by then. A failed snapshot would otherwise just disappear. */
export async function announce({ job }: Pick<JobAnswer, "job">, done: string): Promise<void> {
  try {
    await finishJob(job);
    toast.success(done);
  } catch (error) {
    // If only the waiting has failed, the list of jobs has the result.
    if (ApiError.from(error).grpcCode === undefined) toast.error(error);
  }
}

export function TakeSnapshot({ vm, onClose }: { vm: Vm; onClose: () => void }) {
  const { project, name: vmName } = refOf(vm);
  const pools = useRead(PoolService.method.listPools, {}, { watch: false }).data?.pools ?? [];
  const backupPools = pools
    .filter(({ spec }) => BACKUP_POOLS.includes(spec?.kind ?? ""))
    .map(({ meta }) => meta?.name ?? "");
  const form = useFields(() => ({
    name: `${vmName.slice(0, 47)}-${new Date().toJSON().slice(0, 19).replace(/[-:]/g, "").replace("T", "-")}`,
    pool: "",
    memory: false,
  }));
  const { name, pool } = form.values;
  const canSaveMemory = pool === "" && isIn(vm, VmPhase.RUNNING);
  const withMemory = canSaveMemory && form.values.memory;
  return (
    <ChangeForm
      title={`Take a snapshot of ${vmName}`}
      submit="Take snapshot"
      method={SnapshotService.method.createSnapshot}
      request={() => ({ project, name: read.name(name), vm: vmName, pool, backup: pool !== "", withMemory })}
      after={(answer) => void announce(answer, `${name} is ready.`)}
      onClose={onClose}
    >
      <p className="prose">
        It holds all disks at one moment.
        {isUp(vm) && !withMemory && " If the guest has an agent, its file systems are frozen for that moment."}
      </p>
      <TextField label="Name" error={nameError(name)} {...form.bind("name")} />
      <SelectField
        label="Store it"
        options={[
          { value: "", label: "Beside its disks" },
          ...backupPools.map((value) => ({ value, label: `As a backup in ${value}` })),
        ]}
        {...form.bind("pool")}
      />
      {canSaveMemory && (
        <CheckField
          label="Include the memory"
          hint="A restore then continues the guest where it was. It is paused while its memory is written."
          {...form.bind("memory")}
        />
      )}
    </ChangeForm>
  );
}

interface SnapshotProps {
  snapshot: Snapshot;
  onClose: () => void;
}

export function MustStop({ vm }: { vm: Vm }) {
  const { project, name } = refOf(vm);
  const [can, run] = [useCan(), useAction()];
  const shutDown = can("vm.power", project) && (
    <Button
      small
      busy={isIn(vm, VmPhase.STOPPING)}
      onClick={() => void run(`Shutting down ${name}.`, () => call(VmService.method.stopVm, targetOf(vm)))}
    >
      Shut down
    </Button>
  );
  return (
    <Notice tone="warn" action={shutDown}>
      {name} must be stopped first.
    </Notice>
  );
}

export function RestoreSnapshot({ snapshot, onClose }: SnapshotProps) {
  const { project = "", name = "", createdAtMs = 0 } = snapshot.meta ?? {};
  const presentName = snapshot.presentVm ?? snapshot.vm;
  const vm = useRead(VmService.method.getVm, presentName ? { project, name: presentName } : undefined).data?.vm;
  const running = vm && isUp(vm) ? vm : undefined;
  const { values, bind } = useFields(() => ({ volume: "", memory: true }));
  const all = snapshot.disks.map(({ volume }) => volume);
  const replaced = values.volume ? [values.volume] : all;
  const parts = { volumes: values.volume ? replaced : [], withoutMemory: !values.memory };
  return (
    <ConfirmChange
      title={`Restore ${name}?`}
      action="Restore"
      loses={[`Everything that was written to ${replaced.join(", ")} since ${dateTime(createdAtMs)}`]}
      method={SnapshotService.method.restoreSnapshot}
      request={() => read.need(running ? undefined : { project, name, ...parts, write: writeTo(snapshot.meta) })}
      after={(answer) => void announce(answer, `${name} is restored.`)}
      onClose={onClose}
    >
      <p>
        The data of {plural(replaced.length, "disk")}
        {presentName && ` of the VM ${presentName}`} is replaced. To keep the present data, take a snapshot first.
      </p>
      {all.length > 1 && (
        <SelectField
          label="Disks"
          options={[{ value: "", label: "All" }, ...all.map((value) => ({ value, label: `Only ${value}` }))]}
          {...bind("volume")}
        />
      )}
      {snapshot.withMemory && !values.volume && (
        <CheckField label="Continue from the saved memory at the next start" {...bind("memory")} />
      )}
      {running && <MustStop vm={running} />}
    </ConfirmChange>
  );
}

export function DeleteSnapshot({ snapshot, onClose }: SnapshotProps) {
  const { project = "", name = "", createdAtMs = 0 } = snapshot.meta ?? {};
  const steps = [step(SnapshotService.method.deleteSnapshot, { project, name, write: writeTo(snapshot.meta) })];
  return (
    <Confirm
      title={`Delete ${name}?`}
      action="Delete"
      done={`${name} is deleted.`}
      typeName={snapshot.backup ? name : undefined}
      loses={[`The data of ${plural(snapshot.disks.length, "disk")} as of ${dateTime(createdAtMs)}`]}
      equivalent={steps}
      onConfirm={() => perform(steps)}
      onClose={onClose}
    >
      The present data of the disks does not change.
    </Confirm>
  );
}
