import { call, perform, step, useAction, useCan, useRead, writeTo } from "@/api";
import { type JobAnswer, JobPhase, JobService } from "@/gen/berth/v1/job_pb";
import { PoolService } from "@/gen/berth/v1/pool_pb";
import { type Snapshot, SnapshotService } from "@/gen/berth/v1/snapshot_pb";
import { type Vm, VmPhase, VmService } from "@/gen/berth/v1/vm_pb";
import { dateTime, nameError, plural } from "@/lib/format";
import { Button, Confirm, FormDialog, Notice, SelectField, TextField, toast, useFields } from "@/ui";

import { isIn, isUp, refOf, targetOf } from "./vm";

const BACKUP_POOLS = ["backup-directory", "s3"];

/** Tells the end of a job, wherever the user is by then. A failed snapshot would otherwise just disappear. */
export async function announce({ job: started, warnings }: JobAnswer, done: string): Promise<void> {
  for (const warning of warnings) toast.warning(warning);
  const { project = "", name = "" } = started?.meta ?? {};
  let job = started;
  try {
    while (job?.phase === JobPhase.RUNNING)
      ({ job } = await call(JobService.method.getJob, { project, name, waitMs: 20_000 }));
  } catch {
    // The list of jobs has the result.
    return;
  }
  if (job?.phase === JobPhase.SUCCEEDED) toast.success(done);
  else if (job) toast.error(`could not ${job.description}: ${job.failure}`);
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
  }));
  const { name, pool } = form.values;
  const request = { project, name, vm: vmName, pool, backup: pool !== "" };
  return (
    <FormDialog
      title={`Take a snapshot of ${vmName}`}
      submit="Take snapshot"
      invalid={!name || nameError(name) !== undefined}
      equivalent={[step(SnapshotService.method.createSnapshot, request)]}
      onSubmit={async () =>
        void announce(await call(SnapshotService.method.createSnapshot, request), `${name} is ready.`)
      }
      onClose={onClose}
    >
      <p className="prose">
        It holds all disks at one moment.
        {isUp(vm) && " If the guest has an agent, its file systems are frozen for that moment."}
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
    </FormDialog>
  );
}

interface SnapshotProps {
  snapshot: Snapshot;
  onClose: () => void;
}

export function RestoreSnapshot({ snapshot, onClose }: SnapshotProps) {
  const { project = "", name = "", createdAtMs = 0 } = snapshot.meta ?? {};
  const can = useCan();
  const run = useAction();
  const vm = useRead(VmService.method.getVm, snapshot.vm ? { project, name: snapshot.vm } : undefined).data?.vm;
  const request = { project, name, write: writeTo(snapshot.meta) };
  const running = vm && isUp(vm) ? vm : undefined;
  const shutDown = running && can("vm.power", project) && (
    <Button
      small
      busy={isIn(running, VmPhase.STOPPING)}
      onClick={() => void run(`Shutting down ${snapshot.vm}.`, () => call(VmService.method.stopVm, targetOf(running)))}
    >
      Shut down
    </Button>
  );
  return (
    <Confirm
      title={`Restore ${name}?`}
      action="Restore"
      invalid={running !== undefined}
      loses={[
        `Everything that was written to ${snapshot.disks.map(({ volume }) => volume).join(", ")} since ${dateTime(createdAtMs)}`,
      ]}
      equivalent={[step(SnapshotService.method.restoreSnapshot, request)]}
      onConfirm={async () =>
        void announce(await call(SnapshotService.method.restoreSnapshot, request), `${name} is restored.`)
      }
      onClose={onClose}
    >
      <p>
        The data of {plural(snapshot.disks.length, "disk")} is replaced. To keep the present data, take a snapshot
        first.{snapshot.backup && " A VM or volume that no longer exists is created again."}
      </p>
      {running && (
        <Notice tone="warn" action={shutDown}>
          {snapshot.vm} must be stopped first.
        </Notice>
      )}
    </Confirm>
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
