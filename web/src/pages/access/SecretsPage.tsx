import { LockKeyhole, Plus } from "lucide-react";

import { useCan, useProject, useReadAll, writeTo } from "@/api";
import { type Secret, SecretService } from "@/gen/berth/v1/secret_pb";
import { bytes } from "@/lib/format";
import { Button, Empty, FieldRow, Page, TextArea, useFields } from "@/ui";

import { ChangeForm, type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { NameField, ProjectField, useFirstProject } from "../shared/fields";
import { CREATED, Listing, nameColumn, numberColumn, useProjectColumn } from "../shared/Listing";
import * as read from "../shared/read";

function SecretForm({ secret, onClose }: Closable & { secret?: Secret }) {
  const first = useFirstProject("secret.update");
  const { values, bind } = useFields({
    name: secret?.meta?.name ?? "",
    project: secret?.meta?.project ?? first,
    data: "",
  });
  const request = () => ({
    write: secret && writeTo(secret.meta),
    project: values.project,
    name: read.name(values.name),
    data: new TextEncoder().encode(read.need(values.data || undefined)),
  });
  const shared = { done: `Saved the secret ${values.name}`, request, onClose };
  const data = (
    <TextArea label="Data" required rows={6} hint="At most 1 MiB. It cannot be read back." {...bind("data")} />
  );
  return secret ? (
    <ChangeForm
      {...shared}
      title={`Replace the data of ${values.name}`}
      submit="Replace"
      method={SecretService.method.updateSecret}
    >
      <p>The present data is lost. VMs that were created with it keep it.</p>
      {data}
    </ChangeForm>
  ) : (
    <ChangeForm {...shared} title="Create a secret" submit="Create" method={SecretService.method.createSecret}>
      <FieldRow>
        <NameField {...bind("name")} />
        <ProjectField right="secret.update" {...bind("project")} />
      </FieldRow>
      {data}
    </ChangeForm>
  );
}

function DeleteSecret({ secret: { meta }, onClose }: Closable & { secret: Secret }) {
  return (
    <ConfirmChange
      title={`Delete the secret ${meta?.name}?`}
      action="Delete"
      done={`Deleted the secret ${meta?.name}`}
      method={SecretService.method.deleteSecret}
      request={() => ({ write: writeTo(meta), project: meta?.project, name: meta?.name })}
      loses={["Its data. VMs that were created with it keep their copy."]}
      onClose={onClose}
    />
  );
}

export default function SecretsPage() {
  const [can, opener, projectColumn] = [useCan(), useOpener(), useProjectColumn()];
  const query = useReadAll(SecretService.method.listSecrets, { project: useProject() }, (page) => page.secrets);
  const create = can("secret.update") && (
    <Button variant="primary" icon={Plus} onClick={opener(SecretForm, {})}>
      Create secret
    </Button>
  );
  return (
    <Page fill title="Secrets" subtitle="Data that is stored encrypted and cannot be read back." actions={create}>
      <Listing
        label="Secrets"
        query={query}
        columns={[
          nameColumn(),
          projectColumn,
          numberColumn("Size", (secret: Secret) => secret.sizeBytes, bytes),
          CREATED,
        ]}
        rowActions={(secret) =>
          can("secret.update", secret.meta?.project)
            ? [
                { label: "Replace data…", onSelect: opener(SecretForm, { secret }) },
                { label: "Delete…", danger: true, onSelect: opener(DeleteSecret, { secret }) },
              ]
            : []
        }
        empty={
          <Empty icon={LockKeyhole} title="No secrets" action={create}>
            Use one for the user data of VMs, the keys of an S3 pool, or the password of a BMC or a registry.
          </Empty>
        }
      />
    </Page>
  );
}
