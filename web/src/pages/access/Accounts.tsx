import { Users } from "lucide-react";
import type { ReactNode } from "react";

import { useCan, useProjects, useRead, useSession, writeTo } from "@/api";
import { type Account, AccountService } from "@/gen/berth/v1/account_pb";
import { Button, Code, Dialog, Empty, FieldRow, Notice, SelectField, Stack, useFields } from "@/ui";

import { ChangeForm, type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { named, NameField, namesOf, Repeated } from "../shared/fields";
import { CREATED, Listing, nameColumn, textColumn } from "../shared/Listing";
import * as read from "../shared/read";

interface Grant {
  role: string;
  project: string;
}

const grantText = ({ role, project }: Grant) => (project ? `${role} in ${project}` : role);
const rolesOf = (account: Account) => account.grants.map(grantText).join(", ");
const missing = (grants: readonly Grant[], others: readonly Grant[]) =>
  grants.filter((grant) => !others.some((other) => grantText(other) === grantText(grant)));

function Grants(props: { value: Grant[]; onChange: (value: Grant[]) => void }) {
  const roles = namesOf(useRead(AccountService.method.listRoles, {}).data?.roles);
  const projects = useProjects("member.update");
  return (
    <Repeated label="Roles" noun="role" blank={{ role: "viewer", project: projects[0] ?? "" }} {...props}>
      {(grant, change) => (
        <FieldRow>
          <SelectField
            label="Role"
            options={named(roles)}
            value={grant.role}
            onChange={(role) => change({ role, ...(role.startsWith("cluster-") && { project: "" }) })}
          />
          <SelectField
            label="Where"
            options={[{ value: "", label: "In the whole cluster" }, ...named(projects)]}
            value={grant.project}
            onChange={(project) => change({ project })}
          />
        </FieldRow>
      )}
    </Repeated>
  );
}

export function CreateAccount({ isFirst, onClose }: Closable & { isFirst: boolean }) {
  const own = useSession().account;
  const { values, bind } = useFields({
    name: isFirst ? own : "",
    grants: [isFirst ? { role: "cluster-admin", project: "" } : { role: "viewer", project: "default" }],
  });
  return (
    <ChangeForm
      title="Create an account"
      submit="Create"
      done={`Created the account ${values.name}`}
      method={AccountService.method.createAccount}
      request={() => ({ name: read.name(values.name), grants: values.grants })}
      onClose={onClose}
    >
      {isFirst && (
        <Notice tone="warn">
          From the first account on, access requires a role. So the first one must be your own, as cluster-admin.
        </Notice>
      )}
      <NameField {...bind("name")} />
      <Grants {...bind("grants")} />
    </ChangeForm>
  );
}

function EditAccount({ account: { meta, grants }, onClose }: Closable & { account: Account }) {
  const before = grants.map(({ role, project }) => ({ role, project }));
  const { values, bind } = useFields({ grants: before });
  return (
    <ChangeForm
      title={`Change the roles of ${meta?.name}`}
      submit="Save"
      done={`Changed the roles of ${meta?.name}`}
      method={AccountService.method.updateAccount}
      request={() => ({
        write: writeTo(meta),
        name: meta?.name,
        ...read.anyOf({ give: missing(values.grants, before), take: missing(before, values.grants) }),
      })}
      onClose={onClose}
    >
      <Grants {...bind("grants")} />
    </ChangeForm>
  );
}

function Invite({ name, onClose }: Closable & { name: string }) {
  return (
    <Dialog title={`How ${name} logs in`} onClose={onClose} footer={<Button onClick={onClose}>Done</Button>}>
      <Stack gap={3}>
        <p>
          With single sign-on, nothing more is needed. Otherwise create a credential on the command line; a session in a
          browser may not.
        </p>
        <p>A certificate for a person:</p>
        <Code label="Command for a person" text={`berth account invite ${name}`} />
        <p>An API token for a program, or for this console:</p>
        <Code label="Command for a token" text={`berth token create ${name}`} />
      </Stack>
    </Dialog>
  );
}

function DeleteAccount({ account, onClose }: Closable & { account: Account }) {
  const { meta } = account;
  const isOwn = useSession().account === meta?.name;
  return (
    <ConfirmChange
      title={`Delete the account ${meta?.name}?`}
      action="Delete"
      done={`Deleted the account ${meta?.name}`}
      typeName={meta?.name}
      method={AccountService.method.deleteAccount}
      request={() => ({ write: writeTo(meta), name: meta?.name })}
      loses={[
        isOwn && "Your own access: this is your account.",
        "Its certificates, tokens and sessions, at once.",
        account.grants.length > 0 && `Its roles: ${rolesOf(account)}.`,
      ]}
      onClose={onClose}
    />
  );
}

export function Accounts({ create }: { create: ReactNode }) {
  const [can, opener] = [useCan(), useOpener()];
  const query = useRead(AccountService.method.listAccounts, {});
  const mayChange = can("account.update", "");
  return (
    <Listing
      label="Accounts"
      query={{ ...query, data: query.data?.accounts }}
      keywords={rolesOf}
      columns={[nameColumn(), textColumn("Roles", rolesOf, { grow: 4 }), CREATED]}
      rowActions={(account) => [
        (mayChange || can("member.update")) && { label: "Change roles…", onSelect: opener(EditAccount, { account }) },
        mayChange && { label: "How it logs in", onSelect: opener(Invite, { name: account.meta?.name ?? "" }) },
        mayChange && { label: "Delete…", danger: true, onSelect: opener(DeleteAccount, { account }) },
      ]}
      empty={
        <Empty icon={Users} title="No accounts" action={create}>
          While there are none, every operator certificate has all rights. Create your own account first.
        </Empty>
      }
    />
  );
}
