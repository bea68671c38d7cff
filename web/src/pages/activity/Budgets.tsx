import { Gauge, Plus } from "lucide-react";

import { useCan, useProject, writeTo } from "@/api";
import { type DisruptionBudget, DrainService } from "@/gen/berth/v1/drain_pb";
import { Operator } from "@/gen/berth/v1/rules_pb";
import { Badge, Button, Empty, FieldRow, SelectField, TextField, useFields } from "@/ui";

import { ChangeForm, type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { LabelsField, NameField, ProjectField, useFirstProject } from "../shared/fields";
import { Listing, nameColumn, textColumn, useProjectColumn } from "../shared/Listing";
import { usePages } from "../shared/paging";
import * as read from "../shared/read";
import { selectorText } from "../shared/selector";

function shareText(budget: DisruptionBudget | undefined): string {
  const share = budget?.spec?.limit.value?.share;
  return share?.case ? `${share.value}${share.case === "percent" ? "%" : ""}` : "1";
}

function BudgetForm({ budget, onClose }: Closable & { budget?: DisruptionBudget }) {
  const first = useFirstProject("vm.update");
  const { values, bind } = useFields({
    project: budget?.meta?.project ?? first,
    name: budget?.meta?.name ?? "",
    vms: "",
    limit: budget?.spec?.limit.case ?? ("maxUnavailable" as const),
    share: shareText(budget),
  });
  const amount = /^\s*(\d{1,9})\s*(%?)\s*$/.exec(values.share);
  const selector = () => ({
    all: Object.entries(read.labels(values.vms)).map(([key, value]) => ({
      key,
      operator: Operator.IN,
      values: [value],
    })),
  });
  return (
    <ChangeForm
      title={budget ? `Change ${values.name}` : "Create a disruption budget"}
      submit={budget ? "Save" : "Create"}
      done={`Saved the budget ${values.name}`}
      method={budget ? DrainService.method.updateDisruptionBudget : DrainService.method.createDisruptionBudget}
      request={() => ({
        write: budget && writeTo(budget.meta),
        project: values.project,
        name: read.name(values.name),
        spec: {
          vms: budget ? budget.spec?.vms : selector(),
          limit: {
            case: values.limit,
            value: {
              share: {
                case: amount?.[2] ? ("percent" as const) : ("count" as const),
                value: Number(read.need(amount?.[1])),
              },
            },
          },
        },
      })}
      onClose={onClose}
    >
      {!budget && (
        <>
          <FieldRow>
            <NameField {...bind("name")} />
            <ProjectField right="vm.update" {...bind("project")} />
          </FieldRow>
          <LabelsField label="VMs with these labels" hint="Empty selects all VMs of the project." {...bind("vms")} />
        </>
      )}
      <FieldRow>
        <SelectField
          label="Limit"
          options={[
            { value: "maxUnavailable", label: "Unavailable at most" },
            { value: "minAvailable", label: "Available at least" },
          ]}
          {...bind("limit")}
        />
        <TextField
          mono
          required
          label="Number or percentage"
          error={!amount && "Give a number such as 1, or a share such as 25%."}
          {...bind("share")}
        />
      </FieldRow>
    </ChangeForm>
  );
}

function DeleteBudget({ budget: { meta }, onClose }: Closable & { budget: DisruptionBudget }) {
  return (
    <ConfirmChange
      title={`Delete the budget ${meta?.name}?`}
      action="Delete"
      done={`Deleted the budget ${meta?.name}`}
      method={DrainService.method.deleteDisruptionBudget}
      request={() => ({ write: writeTo(meta), project: meta?.project ?? "", name: meta?.name ?? "" })}
      loses={["Its limit: drains and rebalancing may then disturb all these VMs at once."]}
      onClose={onClose}
    />
  );
}

export function NewBudgetButton() {
  const opener = useOpener();
  return (
    useCan()("vm.update") && (
      <Button variant="primary" icon={Plus} onClick={opener(BudgetForm, {})}>
        Create budget
      </Button>
    )
  );
}

export function Budgets() {
  const [can, opener, projectColumn] = [useCan(), useOpener(), useProjectColumn()];
  const pages = usePages(DrainService.method.listDisruptionBudgets, { project: useProject() }, (page) => page.budgets, {
    everyMs: 10_000,
  });
  return (
    <Listing
      label="Budgets"
      {...pages}
      columns={[
        nameColumn(),
        projectColumn,
        textColumn("Selects", (row: DisruptionBudget) => selectorText(row.spec?.vms) || "All VMs", { grow: 1.5 }),
        textColumn(
          "Limit",
          (row: DisruptionBudget) =>
            row.spec?.limit.case === "minAvailable"
              ? `At least ${shareText(row)} available`
              : `At most ${shareText(row)} unavailable`,
          { grow: 1.5 },
        ),
        textColumn("Available", ({ status }: DisruptionBudget) => `${status?.available} of ${status?.selected}`),
        {
          key: "left",
          header: "May be disturbed",
          width: 150,
          cell: ({ status }) => (
            <Badge tone={status?.disruptionsAllowed ? "good" : "warn"}>{status?.disruptionsAllowed || "None"}</Badge>
          ),
        },
      ]}
      rowActions={(budget) =>
        can("vm.update", budget.meta?.project)
          ? [
              { label: "Change…", onSelect: opener(BudgetForm, { budget }) },
              { label: "Delete…", danger: true, onSelect: opener(DeleteBudget, { budget }) },
            ]
          : []
      }
      empty={
        <Empty icon={Gauge} title="No disruption budgets" action={<NewBudgetButton />}>
          A budget limits how many VMs of a group a drain or rebalancing disturbs at once.
        </Empty>
      }
    />
  );
}
