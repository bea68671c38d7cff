import { useLocation } from "wouter";

import { call, step, useAction, useCan, useRead, writeTo } from "@/api";
import { FailoverService, PowerAction } from "@/gen/berth/v1/failover_pb";
import { type Host, HostService, Liveness, type Orphan } from "@/gen/berth/v1/host_pb";
import { TaintEffect } from "@/gen/berth/v1/rules_pb";
import { labelsInput, plural } from "@/lib/format";
import {
  CheckField,
  ChoiceField,
  FieldRow,
  FormDialog,
  type MenuItem,
  SelectField,
  TextField,
  toast,
  useFields,
} from "@/ui";

import { ChangeForm, type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { CountField, LabelsField, Repeated } from "../shared/fields";
import * as read from "../shared/read";
import { useTypedSecret } from "../shared/typedSecret";
import { CancelDrain, StartDrain } from "./Drain";

type Props = Closable & { host: Host };

function target({ meta }: Host) {
  return { write: writeTo(meta), name: meta?.name ?? "" };
}

const EFFECTS = [
  { value: TaintEffect.NO_SCHEDULE, label: "Keeps VMs away" },
  { value: TaintEffect.PREFER_NO_SCHEDULE, label: "Last choice" },
];

function EditHost({ host, onClose }: Props) {
  const { cpuPercent = 100, memoryPercent = 100 } = host.overcommit ?? {};
  const { values, bind } = useFields({
    zone: host.zone,
    rack: host.rack,
    groups: host.groups.join(", "),
    labels: labelsInput(host.meta?.labels),
    cpu: String(cpuPercent),
    memory: String(memoryPercent),
    taints: host.taints.map(({ key, value, effect }) => ({ key, value, effect })),
  });
  const changes = () => {
    const groups = read.list(values.groups);
    const taints = values.taints.map(({ key, value, effect }) => ({
      key: read.text(key),
      value: value.trim(),
      effect,
    }));
    const isSame = (a: (typeof taints)[number], b: (typeof taints)[number]) => a.key === b.key && a.effect === b.effect;
    return read.anyOf({
      ...read.labelChanges(host.meta?.labels, values.labels),
      zone: read.changed(host.zone, values.zone.trim()),
      rack: read.changed(host.rack, values.rack.trim()),
      addGroups: read.without(groups, host.groups),
      removeGroups: read.without(host.groups, groups),
      setTaints: taints.filter((taint) => !host.taints.some((old) => isSame(old, taint) && old.value === taint.value)),
      removeTaints: host.taints
        .filter((old) => !taints.some((taint) => isSame(old, taint)))
        .map(({ key, effect }) => ({ key, effect })),
      cpuOvercommitPercent: read.changed(cpuPercent, read.count(values.cpu)),
      memoryOvercommitPercent: read.changed(memoryPercent, read.count(values.memory)),
    });
  };
  return (
    <ChangeForm
      title={`Change ${host.meta?.name}`}
      submit="Save"
      done={`Changed ${host.meta?.name}`}
      method={HostService.method.updateHost}
      request={() => ({ ...target(host), ...changes() })}
      onClose={onClose}
    >
      <FieldRow>
        <TextField label="Zone" mono {...bind("zone")} />
        <TextField label="Rack" mono {...bind("rack")} />
        <TextField label="Groups" mono {...bind("groups")} />
      </FieldRow>
      <LabelsField {...bind("labels")} />
      <FieldRow>
        <CountField label="CPU overcommit in percent" required hint="For the template density." {...bind("cpu")} />
        <CountField label="Memory overcommit in percent" required hint="100 to 2000." {...bind("memory")} />
      </FieldRow>
      <Repeated
        label="Taints"
        noun="taint"
        blank={{ key: "", value: "", effect: TaintEffect.NO_SCHEDULE }}
        {...bind("taints")}
      >
        {(taint, change) => (
          <FieldRow>
            <TextField label="Key" mono required value={taint.key} onChange={(key) => change({ key })} />
            <TextField label="Value" mono value={taint.value} onChange={(value) => change({ value })} />
            <SelectField
              label="Effect"
              options={EFFECTS}
              value={taint.effect}
              onChange={(effect) => change({ effect })}
            />
          </FieldRow>
        )}
      </Repeated>
    </ChangeForm>
  );
}

function SetBmc({ host, onClose }: Props) {
  const bmc = host.failover?.bmc;
  const { values, bind } = useFields({
    url: bmc?.url ?? "",
    fingerprint: bmc?.fingerprint ?? "",
  });
  const { write, name } = target(host);
  const secret = useTypedSecret(`bmc-${name}`, bmc?.secret);
  const request = read.attempt(() => ({
    write,
    host: name,
    url: read.text(values.url),
    secret: read.text(secret.reference),
    fingerprint: values.fingerprint.trim(),
  }));
  const save = async () => {
    await secret.store();
    await call(FailoverService.method.setBmc, read.need(request));
  };
  return (
    <FormDialog
      title={`Set the BMC of ${name}`}
      submit="Save"
      done="Saved the BMC; the leader checks it now"
      invalid={!request}
      equivalent={[request && step(FailoverService.method.setBmc, request)]}
      onSubmit={save}
      onClose={onClose}
    >
      <TextField label="URL" mono required hint="https://ADDRESS for Redfish, or ipmi://ADDRESS." {...bind("url")} />
      {secret.field("Login", "As USER:PASSWORD.")}
      <TextField
        label="SHA-256 of its certificate"
        mono
        hint="Empty if an authority that the controllers trust has signed it."
        {...bind("fingerprint")}
      />
    </FormDialog>
  );
}

function RemoveBmc({ host, onClose }: Props) {
  const { write, name } = target(host);
  return (
    <ConfirmChange
      title={`Remove the BMC of ${name}?`}
      action="Remove"
      done="Removed the BMC"
      method={FailoverService.method.removeBmc}
      request={() => ({ write, host: name })}
      loses={["The way to switch this machine off, by you and by failover."]}
      onClose={onClose}
    />
  );
}

function SwitchPower({ host, onClose }: Props) {
  const { values, bind } = useFields({ action: PowerAction.ON });
  const { name } = target(host);
  const power = useRead(FailoverService.method.getPower, { host: name }, { watch: false, forget: true }).data;
  const cuts = values.action !== PowerAction.ON;
  return (
    <ConfirmChange
      title={`Switch the power of ${name}`}
      action="Switch"
      done="The BMC has accepted the request"
      danger={cuts}
      typeName={cuts ? name : undefined}
      method={FailoverService.method.switchPower}
      request={() => ({ host: name, action: values.action })}
      loses={[cuts && `The memory and unwritten data of ${plural(host.use?.vms ?? 0, "VM")}. No guest is shut down.`]}
      onClose={onClose}
    >
      <ChoiceField
        label="Action"
        hint={power && `The machine is ${power.isOff ? "off" : "on"} now.`}
        options={[
          { value: PowerAction.ON, label: "On" },
          { value: PowerAction.OFF, label: "Off" },
          { value: PowerAction.RESET, label: "Reset" },
        ]}
        {...bind("action")}
      />
    </ConfirmChange>
  );
}

function Recall({ host, onClose }: Props) {
  const { name } = target(host);
  return (
    <ConfirmChange
      title={`Call ${name} back?`}
      action="Recall"
      danger={false}
      done={`Called ${name}`}
      method={FailoverService.method.recallHost}
      request={() => ({ host: name })}
      after={({ problem }) => {
        if (problem) toast.warning(`${name} is not back: ${problem}`);
      }}
      onClose={onClose}
    >
      The host learns where the controllers are. If this cluster was restored, the host leaves the original for it.
    </ConfirmChange>
  );
}

function ConfirmDead({ host, onClose }: Props) {
  const { name } = target(host);
  return (
    <ConfirmChange
      title={`Confirm that ${name} is dead?`}
      action="Confirm dead"
      done={`${name} is confirmed dead`}
      typeName={name}
      method={HostService.method.confirmDead}
      request={() => ({ ...target(host), nameAgain: name })}
      after={({ vmsWithNewDisk: vms }) => {
        if (vms.length > 0)
          toast.warning(`These VMs get a new boot disk, and only ${name} has their data: ${vms.join(", ")}`);
      }}
      loses={[
        `The placements of ${plural(host.use?.vms ?? 0, "VM")}, which start on other hosts.`,
        "What they wrote to local boot disks: those are created anew from their images.",
      ]}
      onClose={onClose}
    >
      Make sure that the machine is switched off. If it is only cut off, its VMs run twice and can destroy their shared
      disks.
    </ConfirmChange>
  );
}

function RemoveHost({ host, onClose }: Props) {
  const [, navigate] = useLocation();
  const { values, bind } = useFields({ neverReturns: false });
  const { name } = target(host);
  return (
    <ConfirmChange
      title={`Remove ${name} from the cluster?`}
      action="Remove"
      done={`Removed ${name}`}
      typeName={name}
      method={HostService.method.removeHost}
      request={() => ({ ...target(host), neverReturns: values.neverReturns })}
      after={({ lost }) => {
        if (lost.length > 0) toast.warning(`Lost with ${name}: ${lost.join("; ")}`);
        navigate("/hosts");
      }}
      loses={[
        "Its labels, location and taints.",
        values.neverReturns && "The volumes, snapshots and images that only it has.",
      ]}
      onClose={onClose}
    >
      <CheckField
        label="It will never return"
        hint="Then its volumes, images, orphans and evictions do not prevent the removal."
        {...bind("neverReturns")}
      />
    </ConfirmChange>
  );
}

export function RemoveOrphan({ host, orphan, onClose }: Props & { orphan: Orphan }) {
  const { write, name } = target(host);
  return (
    <ConfirmChange
      title={`Remove the orphan ${orphan.called}?`}
      action="Remove"
      done={`Removing ${orphan.called}`}
      typeName={orphan.called}
      method={HostService.method.removeOrphan}
      request={() => ({ write, host: name, vm: orphan.vm })}
      loses={["Its disk, with all data.", orphan.running && "Its running guest."]}
      onClose={onClose}
    />
  );
}

/** Cordon and drain, for a row of the list or the page of a host. */
export function useMaintenance() {
  const [can, opener, run] = [useCan(), useOpener(), useAction()];
  const allowed = can("host.update", "");
  return {
    cordon: ({ name, cordoned, draining }: { name: string; cordoned: boolean; draining: boolean }) =>
      allowed &&
      !draining && {
        label: cordoned ? "Uncordon" : "Cordon",
        onSelect: () =>
          void run(`${name} ${cordoned ? "accepts new VMs again" : "accepts no new VMs"}`, () =>
            call(HostService.method.updateHost, { name, cordoned: !cordoned }),
          ),
      },
    drain: ({ name, draining }: { name: string; draining: boolean }) =>
      allowed && {
        label: draining ? "Cancel the drain…" : "Drain…",
        onSelect: opener(draining ? CancelDrain : StartDrain, { host: name }),
      },
  };
}

export function useHostActions(): (host: Host) => MenuItem[] {
  const [can, opener] = [useCan(), useOpener()];
  return (host) => {
    const [mayFence, hasBmc] = [can("host.confirm-dead", ""), !!host.failover?.bmc];
    return [
      can("host.update", "") && { label: "Change…", onSelect: opener(EditHost, { host }) },
      mayFence && { label: "Set the BMC…", onSelect: opener(SetBmc, { host }) },
      mayFence && hasBmc && { label: "Switch the power…", onSelect: opener(SwitchPower, { host }) },
      mayFence && hasBmc && { label: "Remove the BMC…", danger: true, onSelect: opener(RemoveBmc, { host }) },
      mayFence && host.liveness !== Liveness.ALIVE && { label: "Recall…", onSelect: opener(Recall, { host }) },
      mayFence &&
        host.liveness === Liveness.LOST && {
          label: "Confirm dead…",
          danger: true,
          onSelect: opener(ConfirmDead, { host }),
        },
      can("host.remove", "") &&
        host.liveness !== Liveness.ALIVE && { label: "Remove…", danger: true, onSelect: opener(RemoveHost, { host }) },
    ];
  };
}
