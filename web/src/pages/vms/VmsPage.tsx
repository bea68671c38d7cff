import { Monitor, Play, Plus, Power, RotateCw, SearchX, Trash2, Upload, X } from "lucide-react";
import { useState } from "react";
import { useSearchParams } from "wouter";

import { useCan, useProject } from "@/api";
import { type Vm, VmPhase } from "@/gen/berth/v1/vm_pb";
import { count, enumLabel, plural, words } from "@/lib/format";
import { setSearchParams, useSettled } from "@/lib/hooks";
import {
  Button,
  type Column,
  Empty,
  IconButton,
  LinkButton,
  Menu,
  type Order,
  Page,
  SearchInput,
  Select,
  Toolbar,
  useDialog,
} from "@/ui";

import { BulkDialog, type BulkKind, BULK_ACTIONS, type Targets } from "./BulkDialog";
import { refOf, type VmRef } from "./vm";
import "./vms.css";
import { useVmWindow, type VmFilter, VmRows } from "./VmTable";

const PHASES = Object.values(VmPhase).filter((phase): phase is VmPhase => typeof phase === "number" && phase > 0);
const ATTENTION = "attention";
/** Filters that other pages link to. */
const LINKED_FILTERS = ["host", "image", "network", "selector"] as const;

function phaseParam(phase: VmPhase): string {
  return VmPhase[phase].toLowerCase();
}

export default function VmsPage() {
  const project = useProject();
  const can = useCan();
  const [params] = useSearchParams();
  const param = (name: string) => params.get(name) ?? "";
  const status = param("status");
  const filter: VmFilter = {
    project,
    text: useSettled(param("q").trim(), param("q").trim(), 60),
    phases: PHASES.filter((phase) => phaseParam(phase) === status),
    needsAttention: status === ATTENTION,
    host: param("host"),
    image: param("image"),
    network: param("network"),
    labelSelector: param("selector"),
  };
  const order = { key: param("sort").replace(/^-/, "") || "name", descending: param("sort").startsWith("-") };
  const setOrder = ({ key, descending }: Order) => setSearchParams({ sort: (descending ? "-" : "") + key });
  const vms = useVmWindow(filter, order);
  const { total = 0, phases = [] } = vms.query.data ?? {};
  const selection = useSelection(filter, total);

  const filterNames = ["q", "status", ...LINKED_FILTERS];
  const isFiltered = filterNames.some(param);
  const clearFilters = () => setSearchParams(Object.fromEntries(filterNames.map((name) => [name, ""])));
  const create = can("vm.create", project || undefined) && (
    <LinkButton href="/vms/new" variant="primary" icon={Plus}>
      Create VM
    </LinkButton>
  );
  const empty = isFiltered ? (
    <Empty icon={SearchX} title="No VM matches" action={<Button onClick={clearFilters}>Clear the filters</Button>}>
      The search looks at names, projects, hosts, images, addresses and labels.
    </Empty>
  ) : (
    <Empty icon={Monitor} title={project ? `No VMs in ${project} yet` : "No VMs yet"} action={create}>
      {create
        ? "Create one from an image. The form shows where it would run."
        : "They appear here as soon as somebody creates one."}
    </Empty>
  );

  const statusOptions = [
    { value: "", label: "Any status" },
    { value: ATTENTION, label: "Needs attention" },
    ...PHASES.map((phase) => ({
      value: phaseParam(phase),
      label: `${enumLabel(VmPhase, phase)} (${count(phases.find((counted) => counted.phase === phase)?.count ?? 0)})`,
    })),
  ];

  return (
    <Page
      fill
      title="Virtual machines"
      actions={
        create && (
          <>
            {can("volume.create", project || undefined) && (
              <LinkButton href="/vms/import" icon={Upload}>
                Import
              </LinkButton>
            )}
            {create}
          </>
        )
      }
    >
      <Toolbar>
        <SearchInput
          label="Search VMs"
          placeholder="Search by name, host, address or label"
          value={param("q")}
          onChange={(q) => setSearchParams({ q })}
        />
        <Select
          label="Status"
          value={status}
          onChange={(chosen) => setSearchParams({ status: chosen })}
          options={statusOptions}
        />
        {LINKED_FILTERS.filter(param).map((name) => (
          <Button key={name} icon={X} title="Remove this filter" onClick={() => setSearchParams({ [name]: "" })}>
            {words(name)}: {param(name)}
          </Button>
        ))}
        <output className="toolbar-end muted">{vms.query.data && plural(total, "VM")}</output>
      </Toolbar>
      <VmRows fill vms={vms} filter={filter} order={order} onOrder={setOrder} empty={empty} selection={selection} />
      {selection.size > 0 && (
        <SelectionBar size={selection.size} targets={selection.targets} onClear={selection.clear} />
      )}
    </Page>
  );
}

/** Either the marked VMs, or all that match but the marked ones. It ends when the filter changes. */
function useSelection(filter: VmFilter, total: number) {
  const key = JSON.stringify(filter);
  const nothing = { key, all: false, marked: new Map<string, VmRef>() };
  const [state, setState] = useState(nothing);
  if (state.key !== key) setState(nothing);
  const { all, marked } = state;
  const has = (vm: Vm) => marked.has(refOf(vm).uid) !== all;
  const toggle = (ref: VmRef) => {
    const next = new Map(marked);
    if (!next.delete(ref.uid)) next.set(ref.uid, ref);
    setState({ key, all, marked: next });
  };
  const size = all ? Math.max(total - marked.size, 0) : marked.size;
  const column: Column<Vm> = {
    key: "select",
    width: 40,
    header: (
      <input
        type="checkbox"
        aria-label="Select all VMs that match"
        checked={size > 0 && size >= total}
        ref={(box) => {
          if (box) box.indeterminate = size > 0 && size < total;
        }}
        onChange={() => setState({ ...nothing, all: size === 0 })}
      />
    ),
    cell: (vm) => (
      <input
        type="checkbox"
        aria-label={`Select ${vm.meta?.name}`}
        checked={has(vm)}
        onChange={() => toggle(refOf(vm))}
      />
    ),
  };
  const targets: Targets = all ? { filter, except: new Set(marked.keys()) } : [...marked.values()];
  return { column, has, size, targets, clear: () => setState(nothing) };
}

function SelectionBar({ size, targets, onClear }: { size: number; targets: Targets; onClear: () => void }) {
  const dialog = useDialog();
  const project = useProject();
  const can = useCan();
  const allowed = (kind: BulkKind) => can(BULK_ACTIONS[kind].right, project || undefined);
  const open = (kind: BulkKind) =>
    dialog.open((close) => <BulkDialog kind={kind} targets={targets} onDone={onClear} onClose={close} />);
  const buttons = [
    ["start", Play],
    ["stop", Power],
    ["restart", RotateCw],
    ["delete", Trash2],
  ] as const;
  return (
    <div className="selection" role="group" aria-label="Actions on the selected VMs">
      <strong>{count(size)} selected</strong>
      {buttons.map(
        ([kind, icon]) =>
          allowed(kind) && (
            <Button key={kind} variant="ghost" icon={icon} onClick={() => open(kind)}>
              {BULK_ACTIONS[kind].label}
            </Button>
          ),
      )}
      <Menu
        label="More actions"
        items={(["migrate", "label", "powerOff"] as const).map(
          (kind) => allowed(kind) && { label: BULK_ACTIONS[kind].label, onSelect: () => open(kind) },
        )}
      />
      <IconButton icon={X} label="Clear the selection" onClick={onClear} />
    </div>
  );
}
