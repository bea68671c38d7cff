// The schedules of a backup pool, and those of snapshots, which the built-in pool has. Each change is one of the pool.
import { Plus } from "lucide-react";

import { call, step, useCan, useProjects, useRead, writeTo } from "@/api";
import { type BackupSchedule, PoolService, type StoragePool } from "@/gen/berth/v1/pool_pb";
import { nameError } from "@/lib/format";
import {
  Button,
  Card,
  CheckField,
  Empty,
  FieldRow,
  FormDialog,
  None,
  SelectField,
  Table,
  TextField,
  Time,
  useFields,
} from "@/ui";

import { type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { CountField, named, NameField, SizeField } from "../shared/fields";
import { textColumn } from "../shared/Listing";
import * as read from "../shared/read";
import { formOf, intervalText, parseInterval, parseTime, scheduleOf, timeText } from "./scheduleForm";

const RIGHTS = ["cluster.update", "cluster.backup", "volume.use", "volume.delete"];
const RULES = ["last", "daily", "weekly", "monthly", "yearly"] as const;

const takesSnapshots = (pool: StoragePool): boolean => pool.meta?.name === "local";

function intervalError(text: string): string | false {
  return text.trim() !== "" && !parseInterval(text) && "Write it like 30m, 6h or 7d.";
}

/** Without `schedule`, it creates one. */
function EditSchedule({ pool, schedule, onClose }: Closable & { pool: StoragePool; schedule?: BackupSchedule }) {
  const { values, bind } = useFields(() => formOf(schedule));
  const isBackup = !takesSnapshots(pool);
  const projects = [{ value: "", label: "All projects" }, ...named(useProjects())];
  // The request would replace that schedule.
  const isTaken = !schedule && !!pool.spec?.schedules.some(({ name }) => name === values.name);
  const request = read.attempt(() => ({
    write: writeTo(pool.meta),
    name: pool.meta?.name ?? "",
    putSchedules: [scheduleOf(values)],
  }));
  return (
    <FormDialog
      title={schedule ? `Change the schedule ${schedule.name}` : "Create a schedule"}
      submit={schedule ? "Save" : "Create"}
      done={`Saved the schedule ${values.name}`}
      invalid={!request || isTaken}
      // The command for this request is the one that creates a schedule.
      {...(!schedule && { equivalent: [request && step(PoolService.method.updatePool, request)] })}
      onSubmit={() => call(PoolService.method.updatePool, read.need(request))}
      onClose={onClose}
    >
      {!schedule && (
        <NameField {...bind("name")} error={isTaken ? "The pool has this schedule already." : nameError(values.name)} />
      )}
      {isBackup && (
        <CheckField
          label="Back up VMs"
          error={!values.savesVms && !values.clusterState && "Choose VMs, the state of the cluster, or both."}
          {...bind("savesVms")}
        />
      )}
      {values.savesVms && (
        <FieldRow>
          <SelectField label="Project" options={projects} {...bind("project")} />
          <TextField
            label="With these labels"
            mono
            hint="Such as backup=daily. Empty means all VMs."
            {...bind("selector")}
          />
        </FieldRow>
      )}
      {isBackup && <CheckField label="Back up the state of the cluster" {...bind("clusterState")} />}
      <FieldRow>
        <TextField
          label="Every"
          required
          hint="The first run starts at once."
          error={intervalError(values.every)}
          {...bind("every")}
        />
        <TextField
          label="At"
          required
          hint="Weekly runs are on Sundays."
          error={parseTime(values.at) === undefined && "Write a time from 00:00 to 23:59."}
          {...bind("at")}
        />
      </FieldRow>
      <SelectField
        label="Time zone"
        options={named([...new Set(["UTC", ...Intl.supportedValuesOf("timeZone")])])}
        {...bind("timeZone")}
      />
      <FieldRow>
        {RULES.map((rule) => (
          <CountField key={rule} label={`Keep ${rule}`} {...bind(rule)} />
        ))}
      </FieldRow>
      <p className="muted">
        {isBackup
          ? "Backups of this schedule that no rule keeps are deleted at once. Without any rule, all stay."
          : "The rules together keep 1 to 14 snapshots of each VM. Its others from this schedule are deleted."}
      </p>
      <TextField
        label="Keep after a VM is deleted"
        placeholder="For ever, or 90d"
        error={intervalError(values.keepDeleted)}
        {...bind("keepDeleted")}
      />
      {isBackup && (
        <FieldRow>
          <TextField
            label="Verify every"
            placeholder="Never"
            error={intervalError(values.verifyEvery)}
            {...bind("verifyEvery")}
          />
          <CountField label="Backups at once" placeholder="4" {...bind("maxRunning")} />
          <SizeField label="Limit per second" placeholder="None" {...bind("bandwidth")} />
        </FieldRow>
      )}
    </FormDialog>
  );
}

function DeleteSchedule({ pool: { meta }, name, onClose }: Closable & { pool: StoragePool; name: string }) {
  return (
    <ConfirmChange
      title={`Delete the schedule ${name}?`}
      action="Delete"
      done={`Deleted the schedule ${name}`}
      method={PoolService.method.updatePool}
      request={() => ({ write: writeTo(meta), name: meta?.name ?? "", removeSchedules: [name] })}
      loses={["Its future runs, and the alert when they are missing. What it has made stays."]}
      onClose={onClose}
    />
  );
}

function vmsOf({ selector, project }: BackupSchedule): string {
  return selector === undefined ? "None" : `${selector || "All"} in ${project || "all projects"}`;
}

function keptBy({ retention }: BackupSchedule): string {
  const rules = RULES.filter((rule) => retention?.[rule]).map((rule) => `${retention?.[rule]} ${rule}`);
  return rules.join(", ") || "All";
}

function StateSaved({ pool, schedule }: { pool: StoragePool; schedule: BackupSchedule }) {
  if (!schedule.clusterState) return <None />;
  return Object.hasOwn(pool.stateSavedAtMs, schedule.name) ? (
    <Time ms={pool.stateSavedAtMs[schedule.name]} />
  ) : (
    "Not yet"
  );
}

export function Schedules({ pool }: { pool: StoragePool }) {
  const [can, opener] = [useCan(), useOpener()];
  const mayChange = RIGHTS.every((right) => can(right, ""));
  const create = mayChange && (
    <Button icon={Plus} onClick={opener(EditSchedule, { pool })}>
      Create schedule
    </Button>
  );
  return (
    <Card flush title="Schedules" actions={create}>
      <Table<BackupSchedule>
        label="Schedules"
        rows={pool.spec?.schedules ?? []}
        rowKey={({ name }) => name}
        columns={[
          textColumn("Name", ({ name }) => name),
          textColumn("VMs", vmsOf, { grow: 2 }),
          textColumn(
            "Every",
            ({ everyMs, atMs, timeZone }) => `${intervalText(everyMs)} from ${timeText(atMs)} ${timeZone || "UTC"}`,
            {
              grow: 2.5,
            },
          ),
          textColumn("Keeps", keptBy, { grow: 2 }),
          ...(takesSnapshots(pool)
            ? []
            : [
                textColumn("Verifies", ({ verifyEveryMs }: BackupSchedule) =>
                  verifyEveryMs ? `Every ${intervalText(verifyEveryMs)}` : "Never",
                ),
                {
                  key: "state",
                  header: "State saved",
                  cell: (schedule: BackupSchedule) => <StateSaved pool={pool} schedule={schedule} />,
                },
              ]),
        ]}
        rowActions={(schedule) => [
          mayChange && { label: "Change…", onSelect: opener(EditSchedule, { pool, schedule }) },
          mayChange && {
            label: "Delete…",
            danger: true,
            onSelect: opener(DeleteSchedule, { pool, name: schedule.name }),
          },
        ]}
        empty={
          <Empty title="No schedules">
            A schedule {takesSnapshots(pool) ? "takes snapshots of" : "backs up"} VMs regularly, and deletes the old
            ones.
          </Empty>
        }
      />
    </Card>
  );
}

export function SnapshotSchedules() {
  const pool = useRead(PoolService.method.listPools, {}).data?.pools.find(takesSnapshots);
  return pool && <Schedules pool={pool} />;
}
