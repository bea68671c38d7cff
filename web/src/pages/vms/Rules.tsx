import { DomainKind, TaintEffect } from "@/gen/berth/v1/rules_pb";
import type { Vm } from "@/gen/berth/v1/vm_pb";
import { Card, CheckField, FieldRow, Properties, SelectField, TextField, useFields } from "@/ui";

import { CountField, Repeated, SelectorField } from "../shared/fields";
import type { SelectorForm } from "../shared/selector";
import type { VmDialogProps } from "./actions";
import { EditButton } from "./EditButton";
import { options } from "./options";
import { type DomainForm, editRules, parsePriority, rulesForm } from "./rulesForm";
import { SpecForm } from "./SpecForm";
import { labelOf } from "./vm";

const DOMAINS = options(
  [DomainKind.HOST, "Host"],
  [DomainKind.RACK, "Rack"],
  [DomainKind.ZONE, "Zone"],
  [DomainKind.LABEL, "A label of hosts"],
);
const EFFECTS = options(
  [TaintEffect.UNSPECIFIED, "Any"],
  [TaintEffect.NO_SCHEDULE, "NoSchedule"],
  [TaintEffect.PREFER_NO_SCHEDULE, "PreferNoSchedule"],
);
const PLACES = [
  { value: "apart", label: "Apart from" },
  { value: "near", label: "Near" },
];
const BY_HOST = { labels: "", kind: DomainKind.HOST, label: "" };

export function Rules({ vm }: { vm: Vm }) {
  const { hosts, wishes, affinity, spread, tolerations, priority } = rulesForm(vm);
  const others = ({ labels, kind, label }: SelectorForm & DomainForm) =>
    `${labels || "all VMs"}, by ${label || labelOf(DOMAINS, kind)?.toLowerCase()}`;
  const line = (name: string, texts: string[]) => texts.length > 0 && ([name, texts.join("; ")] as const);
  return (
    <Card title="Rules" actions={<EditButton vm={vm} what="rules" form={RulesDialog} />}>
      <Properties
        items={[
          ["Hosts", hosts.map(({ labels }) => labels).join(" or ") || "Any"],
          vm.spec?.rules?.hostGroup && ["Host group", vm.spec.rules.hostGroup],
          line(
            "Prefers",
            wishes.map(({ labels, weight }) => `${labels} (weight ${weight})`),
          ),
          line(
            "Other VMs",
            affinity.map((rule) => `${labelOf(PLACES, rule.where)} ${others(rule)}${rule.weight && ", if possible"}`),
          ),
          line("Spread with", spread.map(others)),
          line(
            "Tolerates",
            tolerations.map(({ key = "any taint", value }) => (value ? `${key}=${value}` : key)),
          ),
          priority !== "0" && ["Priority", priority],
        ]}
      />
    </Card>
  );
}

interface Part<T> {
  rule: T;
  change: (part: Partial<T>) => void;
}

function DomainFields({ rule, change }: Part<DomainForm>) {
  return (
    <>
      <SelectField label="By" options={DOMAINS} value={rule.kind} onChange={(kind) => change({ kind })} />
      {rule.kind === DomainKind.LABEL && (
        <TextField mono required label="Label" value={rule.label} onChange={(label) => change({ label })} />
      )}
    </>
  );
}

function RulesDialog({ vm, onClose }: VmDialogProps) {
  const { values, bind } = useFields(() => rulesForm(vm));
  return (
    <SpecForm
      wide
      vm={vm}
      title={`Placement rules of ${vm.meta?.name}`}
      steps={() => editRules(vm, values)}
      onClose={onClose}
    >
      <p className="muted">They take effect when the VM is placed again or migrates.</p>
      <Repeated label="Only on these hosts" noun="alternative" blank={{ labels: "" }} {...bind("hosts")}>
        {(rule, change) => <SelectorField of="Hosts" rule={rule} change={change} />}
      </Repeated>
      <Repeated label="Preferred hosts" noun="wish" blank={{ labels: "", weight: "50" }} {...bind("wishes")}>
        {(rule, change) => (
          <FieldRow>
            <SelectorField of="Hosts" rule={rule} change={change} />
            <CountField
              required
              label="Weight, 1 to 100"
              value={rule.weight}
              onChange={(weight) => change({ weight })}
            />
          </FieldRow>
        )}
      </Repeated>
      <Repeated
        label="Near or apart from other VMs"
        noun="rule"
        blank={{ ...BY_HOST, where: "apart", weight: "" }}
        {...bind("affinity")}
      >
        {(rule, change) => (
          <FieldRow>
            <SelectField label="Place it" options={PLACES} value={rule.where} onChange={(where) => change({ where })} />
            <SelectorField of="VMs" rule={rule} change={change} />
            <DomainFields rule={rule} change={change} />
            <CountField
              label="Weight, 1 to 100"
              placeholder="Must hold"
              value={rule.weight}
              onChange={(weight) => change({ weight })}
            />
          </FieldRow>
        )}
      </Repeated>
      <Repeated
        label="Spread evenly"
        noun="group"
        blank={{ ...BY_HOST, skew: "1", required: true }}
        {...bind("spread")}
      >
        {(rule, change) => (
          <div className="form">
            <FieldRow>
              <SelectorField of="VMs" rule={rule} change={change} />
              <DomainFields rule={rule} change={change} />
              <CountField required label="Largest difference" value={rule.skew} onChange={(skew) => change({ skew })} />
            </FieldRow>
            <CheckField
              label="Wait rather than exceed it"
              value={rule.required}
              onChange={(required) => change({ required })}
            />
          </div>
        )}
      </Repeated>
      <Repeated
        label="Tolerated taints"
        noun="taint"
        blank={{ key: undefined, value: undefined, effect: TaintEffect.UNSPECIFIED }}
        {...bind("tolerations")}
      >
        {(rule, change) => (
          <FieldRow>
            <TextField
              mono
              label="Key"
              placeholder="Any"
              value={rule.key ?? ""}
              onChange={(key) => change({ key: key || undefined })}
            />
            <TextField
              mono
              label="Value"
              placeholder="Any"
              value={rule.value ?? ""}
              onChange={(value) => change({ value: value || undefined })}
            />
            <SelectField
              label="Effect"
              options={EFFECTS}
              value={rule.effect}
              onChange={(effect) => change({ effect })}
            />
          </FieldRow>
        )}
      </Repeated>
      <TextField
        label="Priority"
        hint="Of VMs that wait, the highest is placed first."
        error={parsePriority(values.priority) === undefined && "Write a whole number."}
        {...bind("priority")}
      />
    </SpecForm>
  );
}
