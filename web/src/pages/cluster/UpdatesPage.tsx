import { call, useAction, useCan, useRead } from "@/api";
import {
  type KnownVersion,
  MachineStage,
  type OutdatedVm,
  type Rollout,
  RolloutAction,
  RolloutState,
  type UpdatesAnswer,
  UpdateService,
} from "@/gen/berth/v1/update_pb";
import { count, dateTime, enumLabel, sentence } from "@/lib/format";
import { Badge, Button, Card, Grid, Loaded, Notice, Page, Progress, Stack, Stat, Table } from "@/ui";

import { useOpener } from "../shared/Change";
import { numberColumn, textColumn, VmLink } from "../shared/Listing";
import { RolloutMachines } from "./RolloutMachines";
import { Cancel, Configure, Resume, RollBack, Start } from "./updateDialogs";

function hasEnded({ state }: Rollout): boolean {
  return state === RolloutState.DONE || state === RolloutState.CANCELLED;
}

function RolloutCard({ rollout }: { rollout: Rollout }) {
  const [can, opener, run] = [useCan(), useOpener(), useAction()];
  const { version, state, message, machines } = rollout;
  const included = machines.filter((machine) => machine.stage !== MachineStage.SKIPPED).length;
  const done = machines.filter((machine) => machine.stage === MachineStage.DONE).length;
  const isRunning = state === RolloutState.RUNNING;
  const pause = () =>
    run("Paused the rollout", () => call(UpdateService.method.steerRollout, { action: RolloutAction.PAUSE }));
  return (
    <Card
      title={`${rollout.rollback ? "Rollback" : "Rollout"} of ${version || "packages"}: ${enumLabel(RolloutState, state)}`}
      description={`Started ${dateTime(rollout.meta?.createdAtMs ?? 0)}.`}
      actions={
        can("cluster.update", "") && (
          <>
            {isRunning && <Button onClick={() => void pause()}>Pause</Button>}
            {rollout.canResume && <Button onClick={opener(Resume, { rollout })}>Resume</Button>}
            {rollout.canRollBack && <Button onClick={opener(RollBack, {})}>Roll back</Button>}
            {!hasEnded(rollout) && <Button onClick={opener(Cancel, {})}>Cancel</Button>}
          </>
        )
      }
    >
      <Stack>
        {message && <Notice tone={state === RolloutState.FAILED ? "bad" : "info"}>{message}</Notice>}
        <Progress
          label="Machines that are done"
          value={done / Math.max(included, 1)}
          text={`${count(done)} of ${count(included)}`}
        />
        <Card flush>
          <RolloutMachines machines={machines} />
        </Card>
      </Stack>
    </Card>
  );
}

function offer({ withdrawn, offered, offeredFromMs }: KnownVersion) {
  if (withdrawn) return <Badge tone="bad">Withdrawn</Badge>;
  if (offered) return <Badge tone="good">Offered</Badge>;
  return offeredFromMs === undefined ? "No" : `From ${dateTime(offeredFromMs)}`;
}

function Status({ updates }: { updates: UpdatesAnswer }) {
  const { settings, problem, available, rollout, outdatedVmCount, outdatedVms } = updates;
  return (
    <Stack>
      {problem && (
        <Notice tone="warn" title="The source offers nothing">
          {sentence(problem)}
        </Notice>
      )}
      <Grid min={200}>
        <Stat
          label="Channel"
          value={settings?.source ? settings.channel : "None"}
          detail={settings?.source || "No source is set"}
        />
        <Stat
          label="Available"
          value={updates.checking ? "Checking" : available || "Nothing"}
          detail={settings?.automatic ? "Installed without approval" : "Installed after approval"}
        />
        <Stat
          label="Maintenance window"
          value={settings?.window ? "Set" : "None"}
          detail={settings?.window || "Any time"}
        />
        <Stat
          label="VMs on an old QEMU"
          value={count(outdatedVmCount)}
          tone={outdatedVmCount > 0 ? "warn" : undefined}
          detail={settings?.renewVms ? "Renewed by migration" : "Not renewed"}
        />
      </Grid>
      {rollout && <RolloutCard rollout={rollout} />}
      <Card flush title="Versions">
        <Table<KnownVersion>
          label="Versions"
          rows={updates.versions}
          rowKey={(known) => known.version}
          columns={[
            { key: "version", header: "Version", cell: (known) => known.version },
            { key: "offer", header: "In the channel", grow: 2, cell: offer },
            numberColumn("Hosts", (known) => known.hosts),
          ]}
        />
      </Card>
      {outdatedVms.length > 0 && (
        <Card
          flush
          title="VMs on an old QEMU"
          description={`${count(outdatedVms.length)} of ${count(outdatedVmCount)}.`}
        >
          <Table<OutdatedVm>
            label="VMs on an old QEMU"
            rows={outdatedVms}
            rowKey={(vm) => `${vm.project}/${vm.name}`}
            columns={[
              { key: "vm", header: "VM", cell: (vm) => <VmLink qualified project={vm.project} name={vm.name} /> },
              textColumn("Why it is not renewed yet", (vm) => sentence(vm.reason), { grow: 3 }),
            ]}
          />
        </Card>
      )}
    </Stack>
  );
}

export default function UpdatesPage() {
  const [can, opener, run] = [useCan(), useOpener(), useAction()];
  const query = useRead(UpdateService.method.getUpdates, {}, { everyMs: 10_000 });
  const { settings, available, rollout } = query.data ?? {};
  const mayStart = !rollout || hasEnded(rollout);
  const check = () => run("The leader reads the source", () => call(UpdateService.method.configureUpdates, {}));
  return (
    <Page
      title="Updates"
      subtitle="Machines are updated while their VMs run elsewhere."
      actions={
        can("cluster.update", "") &&
        settings && (
          <>
            <Button onClick={opener(Configure, { settings })}>Configure</Button>
            {settings.source && <Button onClick={() => void check()}>Check now</Button>}
            {mayStart && <Button onClick={opener(Start, { version: "" })}>Update packages</Button>}
            {mayStart && available && (
              <Button variant="primary" onClick={opener(Start, { version: available })}>
                Update to {available}
              </Button>
            )}
          </>
        )
      }
    >
      <Loaded query={query}>{(updates) => <Status updates={updates} />}</Loaded>
    </Page>
  );
}
