import { create } from "@bufbuild/protobuf";

import { call, useRead } from "@/api";
import { LoginService } from "@/gen/berth/v1/session_pb";
import { SettingsService, type SingleSignOnSpec, SingleSignOnSpecSchema } from "@/gen/berth/v1/settings_pb";
import {
  Button,
  Card,
  CheckField,
  Code,
  FieldRow,
  Loaded,
  Notice,
  Properties,
  TextArea,
  TextField,
  useFields,
} from "@/ui";

import { createIfFirst, useOwnAccount } from "../account/own";
import { ConfirmedForm } from "../login/ConfirmedForm";
import { CALLBACK } from "../login/proofs";
import { type Closable, useOpener } from "../shared/Change";
import { Repeated } from "../shared/fields";
import * as read from "../shared/read";
import { useTypedSecret } from "../shared/typedSecret";
import { GrantFields, grantText } from "./grants";

const { configureSingleSignOn, getSettings } = SettingsService.method;

function groupRoles({ roles }: SingleSignOnSpec) {
  return roles.map(({ group, grant }) => ({ group, role: grant?.role ?? "", project: grant?.project ?? "" }));
}

function Configure({ present, onClose }: Closable & { present: SingleSignOnSpec }) {
  const own = useOwnAccount();
  const { values, bind } = useFields({ ...present, scopes: present.scopes.join(" "), roles: groupRoles(present) });
  const secret = useTypedSecret("single-sign-on", present.clientSecret);
  const deviceSecret = useTypedSecret("single-sign-on-device", present.deviceClientSecret);
  const spec = read.attempt(() => ({
    issuer: read.text(values.issuer),
    clientId: read.text(values.clientId),
    clientSecret: secret.reference,
    deviceClientId: values.deviceClientId.trim(),
    deviceClientSecret: deviceSecret.reference,
    scopes: read.list(values.scopes),
    claim: values.claim.trim(),
    domain: values.domain.trim(),
    groupsClaim: values.groupsClaim.trim(),
    roles: values.roles.map(({ group, ...grant }) => ({ group: read.text(group), grant })),
    existingAccounts: values.existingAccounts,
    ca: values.ca,
  }));
  const save = async (confirmation: string) => {
    const request = { confirmation, spec: read.need(spec) };
    await createIfFirst(own.name);
    // Settings that are refused must not replace a secret.
    await call(configureSingleSignOn, { ...request, dryRun: true });
    await secret.store();
    await deviceSecret.store();
    await call(configureSingleSignOn, request);
  };
  return (
    <ConfirmedForm
      wide
      title="Configure single sign-on"
      submit="Save"
      done="Saved single sign-on"
      invalid={!spec}
      onSubmit={save}
      onClose={onClose}
    >
      {own.query.data && !own.account && (
        <Notice>This also creates your account {own.name}, the first one, as cluster-admin.</Notice>
      )}
      <FieldRow>
        <TextField
          required
          mono
          label="Issuer"
          hint="The provider's URL, exactly as in its ID tokens."
          {...bind("issuer")}
        />
        <TextField required mono label="Client ID" {...bind("clientId")} />
      </FieldRow>
      {secret.field("Client secret", "Empty for a public client.")}
      <Repeated
        label="Roles of groups"
        noun="group"
        hint="Users who get a role have an account from their first login on. The group * means all users."
        blank={{ group: "", role: "viewer", project: "default" }}
        {...bind("roles")}
      >
        {(item, change) => (
          <FieldRow>
            <TextField required mono label="Group" value={item.group} onChange={(group) => change({ group })} />
            <GrantFields grant={item} change={change} />
          </FieldRow>
        )}
      </Repeated>
      <CheckField
        label="Users also log in to accounts that were made by hand"
        hint="By their name. Only safe if users cannot choose their names at the provider."
        {...bind("existingAccounts")}
      />
      <FieldRow>
        <TextField mono label="Mail domain" hint="Only users with an address there." {...bind("domain")} />
        <TextField
          mono
          label="Claim with the name"
          placeholder={values.domain ? "email" : "preferred_username"}
          {...bind("claim")}
        />
        <TextField mono label="Claim with the groups" placeholder="groups" {...bind("groupsClaim")} />
      </FieldRow>
      <FieldRow>
        <TextField mono label="Scopes" placeholder={`openid profile${values.domain && " email"}`} {...bind("scopes")} />
        <TextField
          mono
          label="Client for the command line"
          hint="Needed if the first client has a secret."
          {...bind("deviceClientId")}
        />
      </FieldRow>
      {deviceSecret.field("Secret of that client", "Everybody who reaches the cluster can read this one.")}
      <TextArea
        rows={2}
        label="Certificate authorities"
        hint="In PEM. Empty means those of the controllers' machines."
        {...bind("ca")}
      />
    </ConfirmedForm>
  );
}

function Remove({ onClose }: Closable) {
  return (
    <ConfirmedForm
      danger
      title="Remove single sign-on?"
      submit="Remove"
      done="Removed single sign-on"
      onSubmit={(confirmation) => call(configureSingleSignOn, { confirmation })}
      onClose={onClose}
    >
      <p>Its users can no longer log in. Their accounts stay.</p>
    </ConfirmedForm>
  );
}

export function SingleSignOn() {
  const opener = useOpener();
  const options = useRead(LoginService.method.getLoginOptions, {}).data;
  const callbacks = [...new Set([location.origin, ...(options?.origins ?? [])])].map((origin) => origin + CALLBACK);
  return (
    <Loaded query={useRead(getSettings, {})}>
      {({ singleSignOn: spec }) => (
        <>
          <Card
            title="Identity provider"
            actions={
              <>
                {spec && <Button onClick={opener(Remove, {})}>Remove</Button>}
                <Button
                  variant="primary"
                  onClick={opener(Configure, { present: spec ?? create(SingleSignOnSpecSchema) })}
                >
                  Configure
                </Button>
              </>
            }
          >
            {spec ? (
              <Properties
                items={[
                  ["Issuer", spec.issuer],
                  ["Client ID", spec.clientId],
                  ["Name of the account", spec.claim + (spec.domain && `, without @${spec.domain}`)],
                  [
                    "Roles of groups",
                    groupRoles(spec)
                      .map((item) => `${item.group}: ${grantText(item)}`)
                      .join("; "),
                  ],
                  ["Accounts made by hand", spec.existingAccounts ? "Log in by their name" : "Do not log in this way"],
                ]}
              />
            ) : options?.singleSignOn ? (
              "One is set in controller.toml. What you configure here takes its place."
            ) : (
              "None. With an OpenID Connect provider, people log in with the accounts that they already have."
            )}
          </Card>
          <Card
            title="Callback addresses"
            description="Register those at the provider by which people open the console."
          >
            <Code label="Callback addresses" text={callbacks.join("\n")} />
          </Card>
        </>
      )}
    </Loaded>
  );
}
