import { Plus } from "lucide-react";

import { call, useSession } from "@/api";
import type { Account, Passkey } from "@/gen/berth/v1/account_pb";
import { SessionService } from "@/gen/berth/v1/session_pb";
import { plural } from "@/lib/format";
import { Button, Card, LinkButton, Loaded, Notice, Page, Table, TextField, useFields } from "@/ui";

import { rolesOf } from "../access/grants";
import { ConfirmedForm } from "../login/ConfirmedForm";
import { makePasskey, passkeyObstacle } from "../login/passkeys";
import { type Closable, useOpener } from "../shared/Change";
import { textColumn, timeColumn } from "../shared/Listing";
import { createIfFirst, useOwnAccount } from "./own";
import { RemoveLogin } from "./RemoveLogin";
import { SetPassword } from "./SetPassword";

function AddPasskey({ taken, onClose }: Closable & { taken: readonly Passkey[] }) {
  const { account } = useSession();
  const { values, bind } = useFields({ name: "" });
  const name = values.name.trim();
  // After a refusal by the controller, the device would be left with a useless passkey.
  const error = taken.some((other) => other.name === name)
    ? "You have a passkey of this name."
    : new Blob([name]).size > 64 && "Use a shorter name.";
  const add = async (confirmation: string) => {
    await createIfFirst(account);
    const answer = await makePasskey(await call(SessionService.method.startPasskey, { origin: location.origin }));
    await call(SessionService.method.addPasskey, { confirmation, name, answer });
  };
  return (
    <ConfirmedForm
      title="Add a passkey"
      submit="Add"
      done={`Added the passkey ${name}`}
      invalid={!name || !!error}
      onSubmit={add}
      onClose={onClose}
    >
      <p>It works only at {location.host}, and only while the browser trusts the certificate there.</p>
      <TextField required label="Name" placeholder="Laptop" error={error} {...bind("name")} />
    </ConfirmedForm>
  );
}

function Logins({ account }: { account: Account | undefined }) {
  const opener = useOpener();
  const { password = false, recoveryCodes = 0, passkeys = [] } = account?.logins ?? {};
  const obstacle = passkeyObstacle();
  return (
    <>
      {!account?.logins && (
        <Notice title="Set a password or a passkey now">
          A link works once. The invitation of the only administrator works until one of these is set, also for whoever
          else reads it.
          {!account &&
            " This also creates your account, the cluster's first, as cluster-admin. From then on, everybody else needs an account too."}
        </Notice>
      )}
      <Card
        title="Password"
        actions={
          <>
            {account && password && <Button onClick={opener(RemoveLogin, { account })}>Remove</Button>}
            <Button variant={password ? undefined : "primary"} onClick={opener(SetPassword, { hasOne: password })}>
              {password ? "Change password" : "Set password"}
            </Button>
          </>
        }
      >
        {password
          ? `Set, with a second factor and ${plural(recoveryCodes, "unused recovery code")}.`
          : "Not set. You need an authenticator app for its second factor."}
      </Card>
      <Card
        flush
        title="Passkeys"
        description={obstacle ?? "Log in with a fingerprint, a face or a security key, without password and code."}
        actions={
          <Button icon={Plus} disabled={!!obstacle} onClick={opener(AddPasskey, { taken: passkeys })}>
            Add passkey
          </Button>
        }
      >
        <Table<Passkey>
          label="Passkeys"
          rows={passkeys}
          rowKey={({ name }) => name}
          empty="No passkeys"
          columns={[
            textColumn("Name", ({ name }) => name),
            textColumn("Works at", ({ origin }) => origin),
            timeColumn("Added", ({ createdAtMs }) => createdAtMs),
          ]}
          rowActions={({ name }) => [
            account && { label: "Remove…", danger: true, onSelect: opener(RemoveLogin, { account, passkey: name }) },
          ]}
        />
      </Card>
    </>
  );
}

export default function MyAccountPage() {
  const { name, query, account, logins } = useOwnAccount();
  return (
    <Page
      title="My account"
      subtitle={account ? `${name} · ${rolesOf(account) || "no roles"}` : name}
      actions={<LinkButton href="/sessions">Sessions</LinkButton>}
    >
      <Loaded query={query}>
        {() =>
          logins?.singleSignOn ? (
            <Notice>
              You log in by single sign-on. Your identity provider has your password and decides your roles.
            </Notice>
          ) : (
            <Logins account={account} />
          )
        }
      </Loaded>
    </Page>
  );
}
