import { Link, useLocation } from "wouter";

import { useRead } from "@/api";
import {
  type Drain,
  type DrainedVm,
  type DrainPlan,
  DrainService,
  DrainState,
  Evacuation,
  type PlannedEvacuation,
} from "@/gen/berth/v1/drain_pb";
import { count, dateTime, duration, plural, sentence } from "@/lib/format";
import { hostPath } from "@/lib/paths";
import { Badge, Card, Loaded, Notice, Progress, Stack, Table, Time, type Tone, useFields } from "@/ui";

import { ChangeForm, type Closable, ConfirmChange } from "../shared/Change";
import { CountField } from "../shared/fields";
import { textColumn, VmLink } from "../shared/Listing";
import * as read from "../shared/read";

const WAYS: Partial<Record<Evacuation, [Tone, string]>> = {
  [Evacuation.LIVE_MIGRATION]: ["good", "Live migration"],
  [Evacuation.PAUSED_COPY]: ["info", "Paused copy"],
  [Evacuation.COLD_MOVE]: ["warn", "Restart elsewhere"],
  [Evacuation.STOP]: ["warn", "Shutdown"],
  [Evacuation.TELL_OWNER]: ["neutral", "Owner is told"],
};

function Way({ evacuation, otherwise }: { evacuation: Evacuation; otherwise: [Tone, string] }) {
  const [tone, label] = WAYS[evacuation] ?? otherwise;
  return <Badge tone={tone}>{label}</Badge>;
}

const keyOf = (vm: { project: string; name: string }) => `${vm.project}/${vm.name}`;

/** Only a VM that is stopped already moves in no time. */
const isStopped = (vm: PlannedEvacuation) => vm.evacuation === Evacuation.COLD_MOVE && vm.durationMs === 0n;

function Plan({ plan: { vms, durationMs, warnings, endangersMajority } }: { plan: DrainPlan }) {
  const stuck = vms.filter((vm) => vm.evacuation === Evacuation.UNSPECIFIED).length;
  const stopped = vms.filter(
    (vm) => vm.evacuation === Evacuation.STOP || (vm.evacuation === Evacuation.COLD_MOVE && !isStopped(vm)),
  ).length;
  return (
    <>
      <p>
        The host is cordoned, and stays so afterwards.{" "}
        {vms.length === 0
          ? "No VM runs on it."
          : vms.length > stuck &&
            `${plural(vms.length - stuck, "VM leaves", "VMs leave")} in about ${duration(durationMs)}.`}
      </p>
      {warnings.map((warning) => (
        <Notice key={warning} tone={endangersMajority ? "bad" : "warn"}>
          {sentence(warning)}
        </Notice>
      ))}
      {stopped > 0 && (
        <Notice tone="warn">
          {plural(stopped, "guest is", "guests are")} shut down, and what is in memory is lost.
        </Notice>
      )}
      {stuck > 0 && (
        <Notice tone="warn">{plural(stuck, "VM")} cannot leave now. The drain waits until the deadline.</Notice>
      )}
      {vms.length > 0 && (
        <Card flush>
          <Table<PlannedEvacuation>
            wrap={vms.length < 8}
            label="Plan"
            rows={vms}
            rowKey={keyOf}
            columns={[
              textColumn("VM", keyOf),
              {
                key: "way",
                header: "How",
                width: 160,
                cell: (vm) =>
                  isStopped(vm) ? (
                    <Badge tone="good">Move</Badge>
                  ) : (
                    <Way evacuation={vm.evacuation} otherwise={["bad", "Cannot leave"]} />
                  ),
                sort: (vm) => vm.evacuation,
              },
              textColumn("Where to, or why not", (vm) => [vm.target, sentence(vm.reason)].filter(Boolean).join(" · "), {
                grow: 2,
              }),
            ]}
          />
        </Card>
      )}
    </>
  );
}

export function StartDrain({ host, onClose }: Closable & { host: string }) {
  const [, navigate] = useLocation();
  const query = useRead(DrainService.method.planDrain, { host }, { watch: false, everyMs: 10_000, forget: true });
  const { values, bind } = useFields({ minutes: "60" });
  return (
    <ChangeForm
      wide
      title={`Drain ${host}`}
      submit="Drain"
      done={`Draining ${host}`}
      method={DrainService.method.startDrain}
      request={() => {
        // Nobody should start a drain without having seen what it does.
        read.need(query.data);
        return { host, deadlineMs: read.bigCount(values.minutes) * 60_000n };
      }}
      after={() => navigate(hostPath(host))}
      onClose={onClose}
    >
      <Loaded query={query}>{({ plan }) => plan && <Plan plan={plan} />}</Loaded>
      <CountField
        label="Deadline in minutes"
        required
        hint="No further VM is disturbed after it."
        {...bind("minutes")}
      />
    </ChangeForm>
  );
}

export function CancelDrain({ host, onClose }: Closable & { host: string }) {
  return (
    <ConfirmChange
      title={`Cancel the drain of ${host}?`}
      action="Cancel the drain"
      done="Cancelled the drain"
      method={DrainService.method.cancelDrain}
      request={() => ({ host })}
      onClose={onClose}
    >
      The host stays cordoned, and VMs that have left do not return.
    </ConfirmChange>
  );
}

/** The last drain of a host that is still cordoned. */
export function DrainProgress({ drain }: { drain: Drain }) {
  const { state, evacuated, remaining } = drain;
  const ended = <Time ms={drain.stateSinceMs} />;
  if (state === DrainState.DONE)
    return (
      <Stack>
        <Notice tone="good" title="Drained">
          {plural(evacuated, "VM")} left or stopped, the last {ended}.{" "}
          {drain.owners.length === 0 || drain.owners.includes("Operator")
            ? "Uncordon the host when it should take VMs again."
            : `It takes VMs again after the ${drain.owners.join(" and the ").toLowerCase()}.`}
        </Notice>
        {drain.waitsFor && (
          <Notice tone="warn" title="A job has begun since">
            {sentence(drain.waitsFor)}
          </Notice>
        )}
        {drain.staying.length > 0 && (
          <Card flush>
            <Table<DrainedVm>
              label="Stopped VMs that stay"
              rows={drain.staying}
              rowKey={keyOf}
              columns={[
                {
                  key: "vm",
                  header: "Stopped VM",
                  cell: (vm) => <VmLink qualified project={vm.project} name={vm.name} />,
                },
                textColumn("Stays because", (vm) => sentence(vm.waitsFor), { grow: 3 }),
              ]}
            />
          </Card>
        )}
      </Stack>
    );
  if (state === DrainState.CANCELLED)
    return (
      <Notice title="The drain was cancelled">
        It ended {ended}, after {plural(evacuated, "VM")}. The host is still cordoned.
      </Notice>
    );
  const total = evacuated + remaining.length;
  const isRunning = state === DrainState.RUNNING;
  if (drain.waitsFor)
    return (
      <Notice tone="warn" title="The host is empty, but must stay on">
        {sentence(drain.waitsFor)} {!isRunning && "The drain has passed its deadline: drain again."}
      </Notice>
    );
  return (
    <Card
      title={isRunning ? "Drain" : "The drain has passed its deadline"}
      description={
        isRunning
          ? `Its deadline is ${dateTime(drain.deadlineAtMs)}.`
          : "These VMs stayed. Remove what they wait for, and drain again."
      }
      actions={<Link href={`/migrations?q=${encodeURIComponent(drain.meta?.name ?? "")}`}>Its migrations</Link>}
    >
      <Stack>
        <Progress
          label="VMs that have left"
          value={evacuated / total}
          text={`${count(evacuated)} of ${count(total)}`}
        />
        {remaining.length > 0 && (
          <Card flush>
            <Table<DrainedVm>
              label="Remaining VMs"
              rows={remaining}
              rowKey={keyOf}
              columns={[
                { key: "vm", header: "VM", cell: (vm) => <VmLink qualified project={vm.project} name={vm.name} /> },
                {
                  key: "way",
                  header: "Now",
                  width: 160,
                  cell: (vm) => <Way evacuation={vm.evacuation} otherwise={["neutral", "Waiting"]} />,
                },
                textColumn("Waits for", (vm) => sentence(vm.waitsFor), { grow: 3 }),
              ]}
            />
          </Card>
        )}
      </Stack>
    </Card>
  );
}
