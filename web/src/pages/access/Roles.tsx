import { useCan, useRead, writeTo } from "@/api";
import { AccountService, type Role } from "@/gen/berth/v1/account_pb";
import { words } from "@/lib/format";
import { Button, CheckField, Dialog, Grid, Properties, Stack, useFields } from "@/ui";

import { ChangeForm, type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { NameField } from "../shared/fields";
import { groupBy } from "../shared/groupBy";
import { Listing, nameColumn, numberColumn, textColumn } from "../shared/Listing";
import * as read from "../shared/read";

const byKind = (rights: readonly string[]) => groupBy(rights, (right) => right.split(".")[0] ?? "");

export function RoleForm({ role, onClose }: Closable & { role?: Role }) {
  const can = useCan();
  const known = new Set(useRead(AccountService.method.listRoles, {}).data?.roles.flatMap(({ rights }) => rights));
  const { values, bind, set } = useFields({ name: role?.meta?.name ?? "", rights: role?.rights ?? [] });
  const toggle = (right: string, on: boolean) =>
    set("rights", on ? [...values.rights, right] : read.without(values.rights, [right]));
  const { createRole, updateRole } = AccountService.method;
  const request = () => ({
    write: role && { ...writeTo(role.meta), expectedRevision: role.meta?.revision },
    name: read.name(values.name),
    rights: read.need(values.rights.length > 0 ? values.rights : undefined),
  });
  const shared = { wide: true, done: `Saved the role ${values.name}`, request, onClose };
  const rights = (
    <Grid min={160}>
      {byKind([...known].toSorted()).map(([kind, ofKind]) => (
        <fieldset key={kind} className="field">
          <legend>{words(kind)}</legend>
          <Stack gap={1}>
            {ofKind.map((right) => (
              <CheckField
                key={right}
                label={right}
                disabled={!can(right, "")}
                value={values.rights.includes(right)}
                onChange={(on) => toggle(right, on)}
              />
            ))}
          </Stack>
        </fieldset>
      ))}
    </Grid>
  );
  return role ? (
    <ChangeForm {...shared} title={`Change the role ${values.name}`} submit="Save" method={updateRole}>
      {rights}
    </ChangeForm>
  ) : (
    <ChangeForm {...shared} title="Create a role" submit="Create" method={createRole}>
      <NameField {...bind("name")} />
      {rights}
    </ChangeForm>
  );
}

function ShowRole({ role, onClose }: Closable & { role: Role }) {
  return (
    <Dialog title={`Rights of ${role.meta?.name}`} onClose={onClose} footer={<Button onClick={onClose}>Done</Button>}>
      <Properties
        items={byKind(role.rights).map(([kind, rights]) => [
          words(kind),
          rights.map((right) => right.slice(kind.length + 1)).join(", "),
        ])}
      />
    </Dialog>
  );
}

function DeleteRole({ role: { meta }, onClose }: Closable & { role: Role }) {
  return (
    <ConfirmChange
      title={`Delete the role ${meta?.name}?`}
      action="Delete"
      done={`Deleted the role ${meta?.name}`}
      method={AccountService.method.deleteRole}
      request={() => ({ write: writeTo(meta), name: meta?.name })}
      loses={["Its list of rights. A role that an account has cannot be deleted."]}
      onClose={onClose}
    />
  );
}

export function Roles() {
  const [can, opener] = [useCan(), useOpener()];
  const query = useRead(AccountService.method.listRoles, {});
  return (
    <Listing
      label="Roles"
      query={{ ...query, data: query.data?.roles }}
      keywords={(role) => role.rights.join(" ")}
      columns={[
        nameColumn(),
        textColumn("Origin", (role: Role) => (role.builtIn ? "Built in" : "Your own"), { width: 110 }),
        numberColumn("Rights", (role: Role) => role.rights.length, undefined, { width: 84 }),
        textColumn(
          "For",
          (role: Role) =>
            byKind(role.rights)
              .map(([kind]) => kind)
              .join(", "),
          { grow: 5 },
        ),
      ]}
      rowActions={(role) => {
        const mayChange = can("account.update", "") && !role.builtIn;
        return [
          { label: "Show rights", onSelect: opener(ShowRole, { role }) },
          mayChange && { label: "Change…", onSelect: opener(RoleForm, { role }) },
          mayChange && { label: "Delete…", danger: true, onSelect: opener(DeleteRole, { role }) },
        ];
      }}
      empty="No roles"
    />
  );
}
