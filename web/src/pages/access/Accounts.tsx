import { Users } from "lucide-react";
import type { ReactNode } from "react";

import { useCan, useProjects, useSession, writeTo } from "@/api";
import { type Account, AccountService } from "@/gen/berth/v1/account_pb";
import { CredentialService, IdentityRole } from "@/gen/berth/v1/credential_pb";
import { plural } from "@/lib/format";
import { CheckField, Empty, FieldRow, Notice, SelectField, useFields } from "@/ui";

import { RemoveLogin } from "../account/RemoveLogin";
import { ConfirmedForm } from "../login/ConfirmedForm";
import { ChangeForm, type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { NameField, Repeated } from "../shared/fields";
import { CREATED, Listing, nameColumn, textColumn } from "../shared/Listing";
import { usePages } from "../shared/paging";
import * as read from "../shared/read";
import { DAY_SECONDS, JOIN_SPANS, ShownOnce, useNewToken } from "./credentials";
import { type Grant, GrantFields, grantText, rolesOf } from "./grants";

const missing = (grants: readonly Grant[], others: readonly Grant[]) =>
  grants.filter((grant) => !others.some((other) => grantText(other) === grantText(grant)));

function Grants(props: { value: Grant[]; onChange: (value: Grant[]) => void }) {
  const projects = useProjects("member.update");
  return (
    <Repeated label="Roles" noun="role" blank={{ role: "viewer", project: projects[0] ?? "" }} {...props}>
      {(grant, change) => (
        <FieldRow>
          <GrantFields grant={grant} change={change} />
        </FieldRow>
      )}
    </Repeated>
  );
}

export function CreateAccount({ isFirst, onClose }: Closable & { isFirst: boolean }) {
  const [own, opener] = [useSession().account, useOpener()];
  const { values, bind } = useFields({
    invite: !isFirst,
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
      after={values.invite ? opener(Invite, { name: values.name }) : undefined}
      onClose={onClose}
    >
      {isFirst && (
        <Notice tone="warn">
          From the first account on, access requires a role. So the first one must be your own, as cluster-admin.
        </Notice>
      )}
      <NameField {...bind("name")} />
      <Grants {...bind("grants")} />
      {!isFirst && (
        <CheckField
          label="Invite a person with a link"
          hint="A program gets an API token instead."
          {...bind("invite")}
        />
      )}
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
  const { values, bind } = useFields({ seconds: DAY_SECONDS });
  const { token, create } = useNewToken();
  const dialog = { title: `Invite ${name}`, onClose };
  if (token) {
    return (
      <ShownOnce {...dialog} label="Link" text={`${location.origin}/login#code=${token.secret}`}>
        Send this link to {name}. Until it is used, you can revoke it on the tab Tokens.
      </ShownOnce>
    );
  }
  const purpose = { case: "join", value: { role: IdentityRole.OPERATOR, name } } as const;
  return (
    <ConfirmedForm
      {...dialog}
      staysOpen
      submit="Create link"
      onSubmit={(confirmation) => create({ confirmation, about: `account-${name}`, purpose, ...values })}
    >
      <p>
        Whoever opens the link is logged in as {name}, and can set a password or a passkey. It works once; that of the
        only administrator works until one of these is set.
      </p>
      <SelectField label="Valid for" options={JOIN_SPANS} {...bind("seconds")} />
    </ConfirmedForm>
  );
}

function Revoke({ name, onClose }: Closable & { name: string }) {
  return (
    <ConfirmChange
      title={`Revoke the credentials of ${name}?`}
      action="Revoke"
      done={`Revoked the credentials of ${name}`}
      typeName={name}
      method={CredentialService.method.endCertificates}
      request={() => ({ who: { role: IdentityRole.OPERATOR, name } })}
      loses={["Its password, passkeys, certificates, tokens and sessions, at once. Its roles stay."]}
      onClose={onClose}
    />
  );
}

function loginsOf({ logins }: Account): string {
  const { singleSignOn, password, passkeys = [] } = logins ?? {};
  return [
    singleSignOn && "single sign-on",
    password && "password",
    passkeys.length > 0 && plural(passkeys.length, "passkey"),
  ]
    .filter(Boolean)
    .join(", ");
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
  const pages = usePages(AccountService.method.listAccounts, {}, (page) => page.accounts);
  const mayChange = can("account.update", "");
  return (
    <Listing
      label="Accounts"
      {...pages}
      columns={[
        nameColumn(),
        textColumn("Roles", rolesOf, { grow: 3 }),
        textColumn("Logs in with", loginsOf, { grow: 2 }),
        CREATED,
      ]}
      rowActions={(account) => [
        (mayChange || can("member.update")) && { label: "Change roles…", onSelect: opener(EditAccount, { account }) },
        mayChange &&
          !account.logins?.singleSignOn && {
            label: "Invite…",
            onSelect: opener(Invite, { name: account.meta?.name ?? "" }),
          },
        mayChange &&
          account.logins?.password && {
            label: "Remove the password…",
            danger: true,
            onSelect: opener(RemoveLogin, { account }),
          },
        ...(account.logins?.passkeys ?? []).map(
          ({ name }) =>
            mayChange && {
              label: `Remove the passkey ${name}…`,
              danger: true,
              onSelect: opener(RemoveLogin, { account, passkey: name }),
            },
        ),
        mayChange && {
          label: "Revoke credentials…",
          danger: true,
          onSelect: opener(Revoke, { name: account.meta?.name ?? "" }),
        },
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
