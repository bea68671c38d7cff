import { KeyRound } from "lucide-react";

import { useCan, useRead, useSession, writeTo } from "@/api";
import { CredentialService, IdentityRole, type Token } from "@/gen/berth/v1/credential_pb";
import { enumLabel } from "@/lib/format";
import { Empty } from "@/ui";

import { type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { CREATED, Listing, nameColumn, textColumn, timeColumn } from "../shared/Listing";

function purposeOf({ purpose, used, hosts, joinedHosts }: Token): string {
  if (purpose.case !== "join") return purpose.value ? `Acts as ${purpose.value}` : "";
  if (hosts > 1) return `Joins ${hosts} hosts; ${joinedHosts} have joined`;
  return (
    `Joins ${enumLabel(IdentityRole, purpose.value.role).toLowerCase()} ${purpose.value.name}`.trim() +
    (used ? "; used" : "")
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
  const query = useRead(CredentialService.method.listTokens, {});
  return (
    <Listing
      label="Tokens"
      query={{ ...query, data: query.data?.tokens }}
      keywords={purposeOf}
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
        <Empty icon={KeyRound} title="No tokens" command="berth token create ACCOUNT">
          A program authenticates with a token. A session in a browser may not create one.
        </Empty>
      }
    />
  );
}
