import { Plus, SlidersHorizontal } from "lucide-react";

import { useCan, useRead, writeTo } from "@/api";
import { type MigrationPolicy, MigrationService } from "@/gen/berth/v1/migration_pb";
import { StallAction } from "@/gen/berth/v1/mobility_pb";
import { bytes, duration, plural, sizeInput } from "@/lib/format";
import { Button, Empty, FieldRow, SelectField, useFields } from "@/ui";

import { ChangeForm, type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { CountField, NameField, SelectorField, SizeField } from "../shared/fields";
import { Listing, nameColumn, textColumn } from "../shared/Listing";
import * as read from "../shared/read";
import { selectorForm, selectorOf, selectorText } from "../shared/selector";

const INHERITED = "As in the cluster";
const SWITCH = [
  { value: "", label: INHERITED },
  { value: "true", label: "Yes" },
  { value: "false", label: "No" },
];
const STALLS = [
  { value: StallAction.UNSPECIFIED, label: INHERITED },
  { value: StallAction.ABORT, label: "Abort" },
  { value: StallAction.PAUSE, label: "Pause the guest" },
];

function settingsText({ spec }: MigrationPolicy): string {
  const { maxDowntimeMs, bandwidthBytesPerSecond, streams, compression, autoConverge, onStall, timePerGibMs } =
    spec?.settings ?? {};
  return [
    maxDowntimeMs && `longest pause ${duration(maxDowntimeMs)}`,
    bandwidthBytesPerSecond !== undefined &&
      (bandwidthBytesPerSecond ? `${bytes(bandwidthBytesPerSecond)}/s` : "any bandwidth"),
    streams && plural(streams, "stream"),
    compression !== undefined && (compression ? "compressed" : "not compressed"),
    autoConverge !== undefined && (autoConverge ? "slows busy guests" : "slows no guests"),
    timePerGibMs && `${duration(timePerGibMs)} per GiB`,
    onStall && `${onStall === StallAction.PAUSE ? "pauses" : "aborts"} if stalled`,
  ]
    .filter(Boolean)
    .join(", ");
}

function PolicyForm({ policy, onClose }: Closable & { policy?: MigrationPolicy }) {
  const { projects, vms, settings } = policy?.spec ?? {};
  const { values, bind, set } = useFields({
    name: policy?.meta?.name ?? "",
    projects: selectorForm(projects),
    vms: selectorForm(vms),
    downtime: String(settings?.maxDowntimeMs ?? ""),
    bandwidth: settings?.bandwidthBytesPerSecond === undefined ? "" : sizeInput(settings.bandwidthBytesPerSecond),
    streams: String(settings?.streams ?? ""),
    compression: String(settings?.compression ?? ""),
    autoConverge: String(settings?.autoConverge ?? ""),
    timePerGib: String(settings?.timePerGibMs ?? ""),
    onStall: settings?.onStall ?? StallAction.UNSPECIFIED,
  });
  return (
    <ChangeForm
      wide
      title={policy ? `Change ${values.name}` : "Create a migration policy"}
      submit={policy ? "Save" : "Create"}
      done={`Saved the policy ${values.name}`}
      method={policy ? MigrationService.method.updateMigrationPolicy : MigrationService.method.createMigrationPolicy}
      request={() => ({
        // The request replaces all settings, so it must not undo what someone else has just changed.
        write: policy && { ...writeTo(policy.meta), expectedRevision: policy.meta?.revision },
        name: read.name(values.name),
        spec: {
          projects: selectorOf(values.projects),
          vms: selectorOf(values.vms),
          settings: {
            maxDowntimeMs: read.optional(read.bigCount, values.downtime),
            bandwidthBytesPerSecond: read.optional(read.size, values.bandwidth),
            streams: read.optional(read.count, values.streams),
            compression: read.optional((text) => text === "true", values.compression),
            autoConverge: read.optional((text) => text === "true", values.autoConverge),
            timePerGibMs: read.optional(read.bigCount, values.timePerGib),
            onStall: values.onStall,
          },
        },
      })}
      onClose={onClose}
    >
      {!policy && <NameField {...bind("name")} />}
      <FieldRow>
        <SelectorField
          of="Projects"
          hint="Empty selects all."
          rule={values.projects}
          change={(rule) => set("projects", rule)}
        />
        <SelectorField of="VMs" hint="Empty selects all." rule={values.vms} change={(rule) => set("vms", rule)} />
      </FieldRow>
      <FieldRow>
        <SizeField label="Bandwidth per second" placeholder={INHERITED} {...bind("bandwidth")} />
        <CountField label="Streams" placeholder={INHERITED} {...bind("streams")} />
        <SelectField label="Compress" options={SWITCH} {...bind("compression")} />
      </FieldRow>
      <FieldRow>
        <CountField label="Longest pause in ms" placeholder={INHERITED} {...bind("downtime")} />
        <SelectField label="Slow a busy guest down" options={SWITCH} {...bind("autoConverge")} />
      </FieldRow>
      <FieldRow>
        <CountField label="Stalled after, in ms per GiB" placeholder={INHERITED} {...bind("timePerGib")} />
        <SelectField label="If it stalls" options={STALLS} {...bind("onStall")} />
      </FieldRow>
    </ChangeForm>
  );
}

function DeletePolicy({ policy: { meta }, onClose }: Closable & { policy: MigrationPolicy }) {
  return (
    <ConfirmChange
      title={`Delete the policy ${meta?.name}?`}
      action="Delete"
      done={`Deleted the policy ${meta?.name}`}
      method={MigrationService.method.deleteMigrationPolicy}
      request={() => ({ write: writeTo(meta), name: meta?.name ?? "" })}
      loses={["Its settings, for all further migrations of its VMs."]}
      onClose={onClose}
    />
  );
}

export function NewPolicyButton() {
  const opener = useOpener();
  return (
    useCan()("host.update", "") && (
      <Button variant="primary" icon={Plus} onClick={opener(PolicyForm, {})}>
        Create policy
      </Button>
    )
  );
}

export function MigrationPolicies() {
  const [mayChange, opener] = [useCan()("host.update", ""), useOpener()];
  const query = useRead(MigrationService.method.listMigrationPolicies, {});
  return (
    <Listing<MigrationPolicy>
      label="Policies"
      query={{ ...query, data: query.data?.policies }}
      columns={[
        nameColumn(),
        textColumn("Projects", ({ spec }) => selectorText(spec?.projects) || "All"),
        textColumn("VMs", ({ spec }) => selectorText(spec?.vms) || "All"),
        textColumn("Settings", settingsText, { grow: 3 }),
      ]}
      rowActions={(policy) => [
        mayChange && { label: "Change…", onSelect: opener(PolicyForm, { policy }) },
        mayChange && { label: "Delete…", danger: true, onSelect: opener(DeletePolicy, { policy }) },
      ]}
      empty={
        <Empty icon={SlidersHorizontal} title="No migration policies" action={<NewPolicyButton />}>
          A policy replaces the cluster's settings for the VMs that it selects. A VM's own settings come first.
        </Empty>
      }
    />
  );
}
