import { UserPlus } from "lucide-react";
import { useParams } from "wouter";

import { useCan, useRead, writeTo } from "@/api";
import { type Account, AccountService } from "@/gen/berth/v1/account_pb";
import { type Project, ProjectService } from "@/gen/berth/v1/project_pb";
import {
  Button,
  Card,
  Empty,
  FieldRow,
  Grid,
  Labels,
  Loaded,
  Page,
  Properties,
  SelectField,
  Stack,
  Table,
  Time,
  useFields,
} from "@/ui";

import { ChangeForm, type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { named, NameField, namesOf } from "../shared/fields";
import { ActionsMenu, textColumn } from "../shared/Listing";
import * as read from "../shared/read";
import { PROTECTIONS, useProjectActions } from "./projectDialogs";
import { RESOURCES, Use } from "./quota";

function AddMember({ project, onClose }: Closable & { project: string }) {
  const roles = namesOf(useRead(AccountService.method.listRoles, {}).data?.roles).filter(
    (role) => !role.startsWith("cluster-"),
  );
  const { values, bind } = useFields({ name: "", role: "viewer" });
  return (
    <ChangeForm
      title={`Grant a role in ${project}`}
      submit="Grant"
      done={`${values.name} is ${values.role} in ${project}`}
      method={AccountService.method.updateAccount}
      request={() => ({ name: read.name(values.name), give: [{ role: values.role, project }] })}
      onClose={onClose}
    >
      <FieldRow>
        <NameField label="Account" hint="It must exist." {...bind("name")} />
        <SelectField label="Role" options={named(roles)} {...bind("role")} />
      </FieldRow>
    </ChangeForm>
  );
}

function RemoveMember({
  project,
  account: { meta },
  role,
  onClose,
}: Closable & { project: string; account: Account; role: string }) {
  return (
    <ConfirmChange
      title={`Revoke a role of ${meta?.name}?`}
      action="Revoke"
      done={`${meta?.name} is no longer ${role} in ${project}`}
      method={AccountService.method.updateAccount}
      request={() => ({ write: writeTo(meta), name: meta?.name, take: [{ role, project }] })}
      loses={[`The rights of ${role} in ${project}, at once. What the account has created stays.`]}
      onClose={onClose}
    />
  );
}

function Members({ project }: { project: string }) {
  const opener = useOpener();
  const mayChange = useCan()("member.update", project);
  const query = useRead(AccountService.method.listAccounts, {});
  return (
    <Card
      flush
      title="Members"
      actions={
        mayChange && (
          <Button small icon={UserPlus} onClick={opener(AddMember, { project })}>
            Grant role
          </Button>
        )
      }
    >
      <Loaded query={query}>
        {({ accounts }) => (
          <Table<{ account: Account; role: string }>
            label="Members"
            rows={accounts.flatMap((account) =>
              account.grants.filter((grant) => grant.project === project).map(({ role }) => ({ account, role })),
            )}
            rowKey={({ account, role }) => `${account.meta?.name}/${role}`}
            columns={[
              textColumn("Account", (row) => row.account.meta?.name ?? ""),
              textColumn("Role", (row) => row.role),
            ]}
            rowActions={(row) => [
              mayChange && { label: "Revoke…", danger: true, onSelect: opener(RemoveMember, { project, ...row }) },
            ]}
            empty={<Empty title="No members">Only accounts with a role in the whole cluster can work here.</Empty>}
          />
        )}
      </Loaded>
    </Card>
  );
}

function Details({ project }: { project: Project }) {
  const { meta } = project;
  const name = meta?.name ?? "";
  const can = useCan();
  return (
    <Grid min={400}>
      <Card flush title="Use and quota" description="Stopped VMs count too, because they can be started at any time.">
        <Table
          label="Use and quota"
          rows={RESOURCES}
          rowKey={(resource) => resource.key}
          columns={[
            { key: "resource", header: "Resource", cell: (resource) => resource.label },
            { key: "use", header: "Use", grow: 2, cell: (resource) => <Use project={project} resource={resource} /> },
          ]}
        />
      </Card>
      <Stack>
        <Card title="Project">
          <Properties
            items={[
              ["Labels", <Labels key="labels" labels={meta?.labels} />],
              [
                "Protection of new VMs",
                PROTECTIONS.find(({ value }) => value === project.defaultProtection)?.label ?? "Off",
              ],
              ["Created", <Time key="created" ms={meta?.createdAtMs} />],
            ]}
          />
        </Card>
        {can("member.read", name) && <Members project={name} />}
      </Stack>
    </Grid>
  );
}

export default function ProjectPage() {
  const { name = "" } = useParams();
  const actionsOf = useProjectActions();
  const query = useRead(ProjectService.method.getProject, { name });
  const project = query.data?.project;
  return (
    <Page
      title={name}
      crumbs={[{ label: "Projects", href: "/projects" }]}
      actions={project && <ActionsMenu items={actionsOf(project)} />}
    >
      <Loaded query={query}>{() => project && <Details project={project} />}</Loaded>
    </Page>
  );
}
