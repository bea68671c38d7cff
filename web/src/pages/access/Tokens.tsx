import { KeyRound } from "lucide-react";

import { useCan, useRead, useSession, writeTo } from "@/api";
import { AccountService } from "@/gen/berth/v1/account_pb";
import { CredentialService, IdentityRole, type Token } from "@/gen/berth/v1/credential_pb";
import { enumLabel, nameError, plural } from "@/lib/format";
import { Empty, FieldRow, SelectField, useFields } from "@/ui";

import { ConfirmedForm } from "../login/ConfirmedForm";
import { type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { named, NameField, namesOf } from "../shared/fields";
import { CREATED, Listing, nameColumn, textColumn, timeColumn } from "../shared/Listing";
import { usePages } from "../shared/paging";
import { DAY_SECONDS, ShownOnce, useNewToken } from "./credentials";

const SPANS = [1, 7, 30, 90, 365].map((days) => ({ value: days * DAY_SECONDS, label: plural(days, "day") }));

function purposeOf({ purpose, used, hosts, joinedHosts }: Token): string {
  if (purpose.case !== "join") return purpose.value ? `Acts as ${purpose.value}` : "";
  if (purpose.value.role === IdentityRole.OPERATOR) return `Invites ${purpose.value.name}${used ? "; used" : ""}`;
  if (hosts > 1) return `Joins ${hosts} hosts; ${joinedHosts} have joined`;
  return (
    `Joins ${enumLabel(IdentityRole, purpose.value.role).toLowerCase()} ${purpose.value.name}`.trim() +
    (used ? "; used" : "")
  );
}

export function CreateToken({ onClose }: Closable) {
  const { account: own, can } = useSession();
  const accounts = namesOf(useRead(AccountService.method.listAccounts, {}).data?.accounts);
  const { values, bind } = useFields({ account: own, name: "", seconds: 30 * DAY_SECONDS });
  const { account, name, seconds } = values;
  const { token, create } = useNewToken();
  if (token) {
    return (
      <ShownOnce title="The new API token" label="Token" text={token.text} onClose={onClose}>
        A program with this token has all rights of {account}.
      </ShownOnce>
    );
  }
  return (
    <ConfirmedForm
      staysOpen
      title="Create an API token"
      submit="Create"
      invalid={!!nameError(name)}
      onSubmit={(confirmation) =>
        create({ confirmation, name, about: account, seconds, purpose: { case: "account", value: account } })
      }
      onClose={onClose}
    >
      <NameField required={false} hint="Leave it empty to get a generated one." {...bind("name")} />
      <FieldRow>
        <SelectField
          label="Acts as"
          options={named(can("account.update", "") ? accounts : [own])}
          {...bind("account")}
        />
        <SelectField label="Valid for" options={SPANS} {...bind("seconds")} />
      </FieldRow>
    </ConfirmedForm>
  );
}

function Revoke({ token: { meta }, onClose }: Closable & { token: Token }) {
  return (
    <ConfirmChange
      title={`Revoke the token ${meta?.name}?`}
      action="Revoke"
      done={`Revoked ${meta?.name}`}
      method={CredentialService.method.deleteToken}
      request={() => ({ write: writeTo(meta), name: meta?.name })}
      loses={["The access of everything that uses this token, at once."]}
      onClose={onClose}
    />
  );
}

export function Tokens() {
  const [can, opener, { account }] = [useCan(), useOpener(), useSession()];
  const pages = usePages(CredentialService.method.listTokens, {}, (page) => page.tokens);
  return (
    <Listing
      label="Tokens"
      {...pages}
      columns={[
        nameColumn(),
        textColumn("Purpose", purposeOf, { grow: 2 }),
        timeColumn("Expires", (token: Token) => token.expiresAtMs),
        CREATED,
      ]}
      rowActions={(token) => [
        (can("account.update", "") || token.purpose.value === account) && {
          label: "Revoke…",
          danger: true,
          onSelect: opener(Revoke, { token }),
        },
      ]}
      empty={
        <Empty icon={KeyRound} title="No tokens">
          A program authenticates with a token. Invitations and the tokens of new hosts appear here too.
        </Empty>
      }
    />
  );
}
