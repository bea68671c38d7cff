import { useRead } from "@/api";
import {
  MachineStage,
  type Rollout,
  RolloutAction,
  UpdateService,
  type UpdateSettings,
} from "@/gen/berth/v1/update_pb";
import { dateTime, duration, sentence } from "@/lib/format";
import { Card, CheckField, FieldRow, Loaded, Notice, SelectField, TextField, useFields } from "@/ui";

import { ChangeForm, type Closable, ConfirmChange } from "../shared/Change";
import { CountField } from "../shared/fields";
import * as read from "../shared/read";
import { RolloutMachines } from "./RolloutMachines";

const CHANNELS = [
  { value: "alpha", label: "alpha: at once, with previews" },
  { value: "beta", label: "beta: at once" },
  { value: "early-access", label: "early-access: after 7 days" },
  { value: "stable", label: "stable: after 14 days" },
  { value: "rock-solid", label: "rock-solid: after 30 days" },
];

export function Configure({ settings, onClose }: Closable & { settings: UpdateSettings }) {
  const minutes = String((settings.machineTimeoutMs ?? 0n) / 60_000n);
  const { values, bind } = useFields({
    source: settings.source ?? "",
    key: settings.key ?? "",
    proxy: settings.proxy ?? "",
    channel: settings.channel ?? "",
    window: settings.window ?? "",
    automatic: !!settings.automatic,
    renewVms: !!settings.renewVms,
    batchSize: settings.batchSize ? String(settings.batchSize) : "",
    minutes,
  });
  return (
    <ChangeForm
      title="Configure updates"
      submit="Save"
      done="Saved the settings of updates"
      method={UpdateService.method.configureUpdates}
      request={() => ({
        settings: {
          source: read.changed(settings.source, values.source),
          key: read.changed(settings.key, values.key),
          proxy: read.changed(settings.proxy, values.proxy),
          channel: read.changed(settings.channel, values.channel),
          window: read.changed(settings.window, values.window),
          automatic: read.changed(settings.automatic, values.automatic),
          renewVms: read.changed(settings.renewVms, values.renewVms),
          batchSize: read.changed(settings.batchSize, read.optional(read.count, values.batchSize) ?? 0),
          machineTimeoutMs: values.minutes === minutes ? undefined : read.bigCount(values.minutes) * 60_000n,
        },
      })}
      onClose={onClose}
    >
      <TextField label="Source" hint="A URL, or a directory that every controller has." {...bind("source")} />
      <FieldRow>
        <TextField label="Publisher key" placeholder="That of the system image" {...bind("key")} />
        <TextField label="Proxy" placeholder="None" {...bind("proxy")} />
      </FieldRow>
      <SelectField label="Channel" options={CHANNELS} {...bind("channel")} />
      <TextField
        label="Maintenance window"
        placeholder="Any time"
        hint="Such as Sat,Sun 22:00-04:00 Europe/Berlin. Without a time zone, it is in UTC."
        {...bind("window")}
      />
      <FieldRow>
        <CountField label="Hosts in a batch" placeholder="A tenth, at most 20" {...bind("batchSize")} />
        <CountField label="Minutes for a machine" required {...bind("minutes")} />
      </FieldRow>
      <CheckField label="Update without approval" {...bind("automatic")} />
      <CheckField label="Migrate VMs that run on an old QEMU" {...bind("renewVms")} />
    </ChangeForm>
  );
}

/** Without a version, machines only run their update commands. */
export function Start({ version, onClose }: Closable & { version: string }) {
  const target = { version, packages: !version };
  const query = useRead(UpdateService.method.planRollout, { target }, { watch: false, forget: true });
  const { values, bind } = useFields({ now: false });
  return (
    <ChangeForm
      wide
      title={version ? `Update to ${version}` : "Update packages"}
      submit="Start"
      done="Started the rollout"
      method={UpdateService.method.startRollout}
      request={() => {
        // Nobody should start a rollout without having seen what it does.
        read.need(query.data);
        return { target, now: values.now };
      }}
      onClose={onClose}
    >
      <Loaded query={query}>
        {(plan) => (
          <>
            <p>Each machine is drained, updated and checked. This takes about {duration(plan.durationMs)}.</p>
            {plan.windowOpensAtMs !== undefined && !values.now && (
              <Notice tone="info">It waits for the maintenance window until {dateTime(plan.windowOpensAtMs)}.</Notice>
            )}
            {plan.warnings.map((warning) => (
              <Notice key={warning} tone="warn">
                {sentence(warning)}
              </Notice>
            ))}
            <Card flush>
              <RolloutMachines machines={plan.machines} />
            </Card>
          </>
        )}
      </Loaded>
      <CheckField label="Ignore the maintenance window" {...bind("now")} />
    </ChangeForm>
  );
}

export function Resume({ rollout, onClose }: Closable & { rollout: Rollout }) {
  const failed = rollout.machines.filter((machine) => machine.stage === MachineStage.FAILED).map(({ name }) => name);
  const { values, bind } = useFields({ skip: "", now: false });
  return (
    <ChangeForm
      title="Resume the rollout"
      submit="Resume"
      done="Resumed the rollout"
      method={UpdateService.method.steerRollout}
      request={() => ({ action: RolloutAction.RESUME, skip: read.list(values.skip), now: values.now })}
      onClose={onClose}
    >
      {failed.length > 0 && <p>Unless you leave them out, these are tried again: {failed.join(", ")}.</p>}
      <TextField label="Machines to leave out" placeholder="None" {...bind("skip")} />
      <CheckField label="Ignore the maintenance window" {...bind("now")} />
    </ChangeForm>
  );
}

export function Cancel({ onClose }: Closable) {
  return (
    <ConfirmChange
      title="Cancel the rollout?"
      action="Cancel the rollout"
      done="Cancelled the rollout"
      method={UpdateService.method.steerRollout}
      request={() => ({ action: RolloutAction.CANCEL })}
      onClose={onClose}
    >
      Machines keep the versions that they have. Those that are being updated finish.
    </ConfirmChange>
  );
}

export function RollBack({ onClose }: Closable) {
  return (
    <ConfirmChange
      title="Return to the previous versions?"
      action="Roll back"
      done="Started the rollback"
      method={UpdateService.method.steerRollout}
      request={() => ({ action: RolloutAction.ROLLBACK })}
      onClose={onClose}
    >
      The updated machines are drained again, whatever the maintenance window.
    </ConfirmChange>
  );
}
