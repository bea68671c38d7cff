import { ShieldCheck } from "lucide-react";

import { call, useAction, useCan, useRead } from "@/api";
import {
  BmcCheck,
  type FailoverHost,
  FailoverMode,
  FailoverService,
  type FailoverSettings,
  type FailoverStatus,
  FenceDelay,
  FenceProof,
} from "@/gen/berth/v1/failover_pb";
import { KeeperState } from "@/gen/berth/v1/keeper_pb";
import { bytes, count, dateTime, duration, enumLabel, plural, sentence, words } from "@/lib/format";
import {
  Badge,
  Button,
  Card,
  ChoiceField,
  Empty,
  FieldRow,
  Grid,
  Loaded,
  None,
  Notice,
  Page,
  Progress,
  Properties,
  SelectField,
  Stack,
  Stat,
  Table,
  Time,
  useFields,
} from "@/ui";

import { ChangeForm, type Closable, useOpener } from "../shared/Change";
import { CountField } from "../shared/fields";
import { HostLink, numberColumn, someOf, textColumn, VmLink } from "../shared/Listing";
import * as read from "../shared/read";
import { ShutDownGuests, ShutdownNotice } from "./Shutdown";

const MODES = [
  {
    value: FailoverMode.OFF,
    label: "Off",
    description: "VMs of a lost host wait until an operator confirms that it is dead.",
  },
  {
    value: FailoverMode.LEASE,
    label: "By lease",
    description: "A host that is cut off stops its protected VMs itself; others then start them.",
  },
  {
    value: FailoverMode.BMC,
    label: "By BMC",
    description: "Protected VMs start elsewhere only after the host's BMC has switched it off.",
  },
];

const millis = (seconds: string): bigint => (read.optional(read.bigCount, seconds) ?? 0n) * 1000n;

function Configure({ settings, onClose }: Closable & { settings: FailoverSettings }) {
  const answer = useRead(FailoverService.method.getFailoverSettings, {}).data;
  const { values, bind } = useFields({
    mode: settings.mode,
    lease: String(settings.leaseMs / 1000n),
    maxFenced: settings.maxFenced ? String(settings.maxFenced) : "",
    reserve: settings.reserve?.rack ? -1 : (settings.reserve?.hosts ?? 0),
    bmcWait: settings.isBmcWaitSet ? String(settings.bmcWaitMs / 1000n) : "",
    bootTime: String(settings.bootTimeMs / 1000n),
    poolWait: settings.poolWaitMs ? String(settings.poolWaitMs / 1000n) : "",
    afterFence: settings.powersOn ? "on" : "off",
  });
  const lacking =
    values.mode === FailoverMode.LEASE
      ? answer?.hostsWithoutKeeper
      : values.mode === FailoverMode.BMC
        ? answer?.hostsWithoutBmc
        : [];
  const hostCounts = [...new Set([1, 2, 3, settings.reserve?.hosts || 1])];
  return (
    <ChangeForm
      title="Configure failover"
      submit="Save"
      done="Saved the settings of failover"
      method={FailoverService.method.updateFailoverSettings}
      request={() => ({
        mode: values.mode,
        leaseMs: read.changed(settings.leaseMs, read.bigCount(values.lease) * 1000n),
        maxFenced: read.changed(settings.maxFenced, read.optional(read.count, values.maxFenced) ?? 0),
        reserve: { rack: values.reserve < 0, hosts: Math.max(values.reserve, 0) },
        bmcWaitMs: read.changed(settings.isBmcWaitSet ? settings.bmcWaitMs : 0n, millis(values.bmcWait)),
        bootTimeMs: read.changed(settings.bootTimeMs, millis(values.bootTime)),
        poolWaitMs: read.changed(settings.poolWaitMs, millis(values.poolWait)),
        powersOn: read.changed(settings.powersOn, values.afterFence === "on"),
      })}
      onClose={onClose}
    >
      <ChoiceField label="How a silent host is proven dead" options={MODES} {...bind("mode")} />
      {!!lacking?.length && (
        <Notice tone="warn">
          {plural(lacking.length, "host has", "hosts have")} no{" "}
          {values.mode === FailoverMode.BMC ? "verified BMC" : "keeper"}: {someOf(lacking)}.
        </Notice>
      )}
      <FieldRow>
        <CountField label="Lease in seconds" required hint="12 to 600." {...bind("lease")} />
        <CountField label="Hosts fenced in five minutes" placeholder="At most half" {...bind("maxFenced")} />
      </FieldRow>
      <FieldRow>
        <CountField label="Seconds before a BMC is used" placeholder="By the lease" {...bind("bmcWait")} />
        <CountField label="Seconds for a boot" required {...bind("bootTime")} />
      </FieldRow>
      <FieldRow>
        <CountField label="Seconds without a pool" placeholder="Until it returns" {...bind("poolWait")} />
        <SelectField
          label="A machine that was switched off"
          options={[
            { value: "off", label: "Stays off" },
            { value: "on", label: "Is switched on again" },
          ]}
          {...bind("afterFence")}
        />
      </FieldRow>
      <SelectField
        label="Capacity kept free"
        hint="New VMs cannot use it."
        options={[
          { value: 0, label: "None" },
          ...hostCounts.map((value) => ({
            value,
            label: value === 1 ? "That of the largest host" : `That of the ${value} largest hosts`,
          })),
          { value: -1, label: "That of the largest rack" },
        ]}
        {...bind("reserve")}
      />
    </ChangeForm>
  );
}

function Suspend({ onClose }: Closable) {
  const { values, bind } = useFields({ minutes: "60" });
  return (
    <ChangeForm
      title="Suspend failover"
      submit="Suspend"
      done="Failover is suspended"
      method={FailoverService.method.suspendFailover}
      request={() => ({ durationMs: read.bigCount(values.minutes) * 60_000n })}
      onClose={onClose}
    >
      <p>
        For work on the network or on storage. Meanwhile no host is fenced, so the VMs of a host that dies stay down.
      </p>
      <CountField
        label="Minutes"
        required
        hint="At most 7 days. Failover then resumes by itself."
        {...bind("minutes")}
      />
    </ChangeForm>
  );
}

/** How far the failover of a silent host is, in its three steps. */
function stepOf({ failover, obstacle, protectedVms }: FailoverHost): [done: number, text: string] {
  if (!failover?.fence) {
    if (failover?.delay === FenceDelay.STILL_COUNTING)
      return [0, "It still writes to a pool, so it lives and keeps its VMs."];
    if (failover?.delay === FenceDelay.NO_WITNESS) return [0, "No other host can read its counter in a pool."];
    if (failover?.delay === FenceDelay.MAY_BE_BOOTING) return [0, "It may be booting, so it keeps its power."];
    if (failover?.delay === FenceDelay.NO_PLACE) return [0, "Its VMs have no other place, so it keeps its power."];
    if (failover?.turnedAway) return [0, sentence(failover.turnedAway)];
    return [0, sentence(obstacle) || "Waiting to see whether it returns."];
  }
  if (failover.fence.proof === FenceProof.UNSPECIFIED)
    return [1, "Fenced. Waiting for the proof that it runs no protected VM."];
  const proof = failover.fence.proof === FenceProof.BMC ? "Its BMC has switched it off." : "Its lease has expired.";
  return protectedVms > 0
    ? [2, `${proof} ${plural(protectedVms, "protected VM")} still to be released.`]
    : [3, `${proof} Its protected VMs were released to other hosts.`];
}

function Status({ status }: { status: FailoverStatus }) {
  const { settings, hosts, stranded, reserve } = status;
  const silent = hosts.filter((host) => host.liveness !== "Alive" || host.failover?.fence);
  const amount = (resource: string, value: bigint) =>
    resource === "cpu" ? plural(value / 1000n, "thread") : bytes(value);
  const isOff = settings?.mode === FailoverMode.OFF;
  return (
    <>
      <Grid min={160}>
        <Stat
          label="Mode"
          value={MODES.find(({ value }) => value === settings?.mode)?.label}
          detail={isOff ? "Operators confirm dead hosts" : `Lease of ${duration(settings?.leaseMs ?? 0)}`}
        />
        <Stat label="Protected VMs" value={count(status.protectedVms)} detail="Placed, and meant to run" />
        <Stat
          label="Would not come back"
          value={count(stranded.length)}
          tone={stranded.length > 0 ? "warn" : undefined}
          detail="If their host died now"
        />
        <Stat
          label="Voting controllers"
          value={status.voters}
          detail={status.voters < 3 ? "None of them may fail" : "A majority must run"}
        />
      </Grid>
      {silent.length > 0 && (
        <Card
          flush
          title="Fenced hosts"
          description="A silent host is fenced, is proven dead, and then loses its protected VMs."
        >
          <Table
            label="Failovers"
            rows={silent}
            rowKey={(host) => host.name}
            columns={[
              { key: "host", header: "Host", cell: (host) => <HostLink name={host.name} /> },
              {
                key: "step",
                header: "Progress",
                width: 170,
                cell: (host) => (
                  <Progress label="Progress" value={stepOf(host)[0] / 3} text={`${stepOf(host)[0]} of 3 steps`} />
                ),
              },
              { key: "text", header: "State", grow: 4, cell: (host) => stepOf(host)[1] },
              {
                key: "since",
                header: "Fenced",
                width: 124,
                cell: (host) => <Time ms={host.failover?.fence?.sinceMs} />,
              },
            ]}
          />
        </Card>
      )}
      {stranded.length > 0 && (
        <Card flush title="Protected VMs that would not come back">
          <Table
            label="VMs that would not come back"
            rows={stranded}
            rowKey={(vm) => `${vm.project}/${vm.name}`}
            columns={[
              { key: "vm", header: "VM", cell: (vm) => <VmLink qualified project={vm.project} name={vm.name} /> },
              { key: "host", header: "Host", cell: (vm) => <HostLink name={vm.host} /> },
              { key: "why", header: "Why not", grow: 4, cell: (vm) => sentence(vm.reason) },
            ]}
          />
        </Card>
      )}
      {reserve.length > 0 && (
        <Card title="Capacity kept free">
          <Properties
            items={reserve.map(({ resource, reserved, freeBeyond, missing }) => [
              words(resource),
              `${amount(resource, reserved)}; ${missing > 0 ? `${amount(resource, missing)} of it missing` : `${amount(resource, freeBeyond)} free beyond it`}`,
            ])}
          />
        </Card>
      )}
      <Card flush title="Hosts" description="Those with a protected VM, a BMC or a keeper at work.">
        <Table<FailoverHost>
          label="Hosts"
          rows={hosts}
          rowKey={(host) => host.name}
          columns={[
            { key: "host", header: "Host", cell: (host) => <HostLink name={host.name} />, sort: (host) => host.name },
            numberColumn("Protected", (host) => host.protectedVms),
            textColumn("Keeper", (host) => enumLabel(KeeperState, host.failover?.keeper || undefined)),
            {
              key: "bmc",
              header: "BMC",
              cell: ({ failover }) => (failover?.bmc ? enumLabel(BmcCheck, failover.bmc.check) : <None />),
            },
            {
              key: "fence",
              header: "Could be fenced",
              grow: 3,
              cell: (host) => (host.obstacle ? `No: ${host.obstacle}` : <Badge tone="good">Yes</Badge>),
            },
          ]}
          empty={
            <Empty icon={ShieldCheck} title="No VM is protected">
              A protected VM starts on another host when its own dies. Put its disks into a shared pool, and turn on its
              protection.
            </Empty>
          }
        />
      </Card>
    </>
  );
}

export default function FailoverPage() {
  const [can, opener, run] = [useCan(), useOpener(), useAction()];
  const query = useRead(FailoverService.method.getFailoverStatus, {}, { everyMs: 10_000 });
  const settings = query.data?.settings;
  const until = settings?.suspendedUntilMs;
  const maySuspend = can("host.update", "") && settings && settings.mode !== FailoverMode.OFF;
  const resume = () => run("Failover is resumed", () => call(FailoverService.method.resumeFailover, {}));
  return (
    <Page
      title="Failover"
      subtitle="Protected VMs of a dead host start on other hosts."
      actions={
        <>
          {can("host.confirm-dead", "") && <Button onClick={opener(ShutDownGuests, {})}>Shut down</Button>}
          {maySuspend && !until && <Button onClick={opener(Suspend, {})}>Suspend</Button>}
          {can("host.confirm-dead", "") && settings && (
            <Button variant="primary" onClick={opener(Configure, { settings })}>
              Configure
            </Button>
          )}
        </>
      }
    >
      <Stack>
        <ShutdownNotice />
        {!!until && (
          <Notice
            tone="warn"
            title={`Suspended until ${dateTime(until)}`}
            action={maySuspend && <Button onClick={() => void resume()}>Resume now</Button>}
          >
            No host is fenced until then.
          </Notice>
        )}
        <Loaded query={query}>{(status) => <Status status={status} />}</Loaded>
      </Stack>
    </Page>
  );
}
