// Converts between placement rules and the texts of their form.
import { create } from "@bufbuild/protobuf";

import { type Domain, DomainKind, RulesSchema, WhenUnsatisfiable } from "@/gen/berth/v1/rules_pb";
import type { Vm } from "@/gen/berth/v1/vm_pb";

import * as read from "../shared/read";
import { selectorForm, selectorOf } from "../shared/selector";
import { differs, update } from "./edits";

export interface DomainForm {
  kind: DomainKind;
  label: string;
}

const domainForm = (domain?: Domain): DomainForm => ({
  kind: domain?.kind ?? DomainKind.HOST,
  label: domain?.label ?? "",
});
const domainOf = ({ kind, label }: DomainForm) => ({ kind, label: kind === DomainKind.LABEL ? read.text(label) : "" });

export function parsePriority(text: string): number | undefined {
  return /^-?\d{1,10}$/.test(text.trim()) && Number(text) === (Number(text) | 0) ? Number(text) : undefined;
}

export function rulesForm({ spec }: Vm) {
  const rules = spec?.rules ?? create(RulesSchema);
  return {
    hosts: rules.hosts.map(selectorForm),
    wishes: rules.hostWishes.map(({ hosts, weight }) => ({ ...selectorForm(hosts), weight: String(weight) })),
    affinity: rules.affinity.map(({ vms, domain, anti, preferredWeight }) => ({
      ...selectorForm(vms),
      ...domainForm(domain),
      where: anti ? "apart" : "near",
      weight: String(preferredWeight ?? ""),
    })),
    spread: rules.spread.map(({ vms, domain, maxSkew, whenUnsatisfiable }) => ({
      ...selectorForm(vms),
      ...domainForm(domain),
      skew: String(maxSkew),
      required: whenUnsatisfiable === WhenUnsatisfiable.DO_NOT_SCHEDULE,
    })),
    tolerations: rules.tolerations.map(({ key, value, effect }) => ({ key, value, effect })),
    priority: String(rules.priority),
  };
}

export function editRules(vm: Vm, form: ReturnType<typeof rulesForm>) {
  const before = rulesForm(vm);
  const changed = (key: keyof typeof form) => differs(form[key], before[key]);
  const rules = {
    hosts: form.hosts.map(selectorOf),
    hostWishes: form.wishes.map((rule) => ({ hosts: selectorOf(rule), weight: read.count(rule.weight) })),
    affinity: form.affinity.map((rule) => ({
      vms: selectorOf(rule),
      domain: domainOf(rule),
      anti: rule.where === "apart",
      preferredWeight: read.optional(read.count, rule.weight),
    })),
    spread: form.spread.map((rule) => ({
      vms: selectorOf(rule),
      domain: domainOf(rule),
      maxSkew: read.count(rule.skew),
      whenUnsatisfiable: rule.required ? WhenUnsatisfiable.DO_NOT_SCHEDULE : WhenUnsatisfiable.SCHEDULE_ANYWAY,
    })),
    tolerations: form.tolerations,
    priority: read.need(parsePriority(form.priority)),
  };
  return update(
    vm,
    { rules },
    {
      "rules.hosts": changed("hosts"),
      "rules.host_wishes": changed("wishes"),
      "rules.affinity": changed("affinity"),
      "rules.spread": changed("spread"),
      "rules.tolerations": changed("tolerations"),
      "rules.priority": changed("priority"),
    },
  );
}
