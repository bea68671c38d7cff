import { useLocation } from "wouter";

import { useCan, writeTo } from "@/api";
import { Protection } from "@/gen/berth/v1/mobility_pb";
import { type Project, ProjectService } from "@/gen/berth/v1/project_pb";
import { labelsInput, plural, sizeInput } from "@/lib/format";
import { type Fields, Grid, type MenuItem, SelectField, useFields } from "@/ui";

import { ChangeForm, type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { CountField, LabelsField, NameField, SizeField } from "../shared/fields";
import * as read from "../shared/read";
import { RESOURCES } from "./quota";

export const PROTECTIONS = [
  { value: Protection.OFF, label: "Off" },
  { value: Protection.ON, label: "On, if the VM's disks are shared" },
  { value: Protection.DISPOSABLE, label: "Disposable: a local boot disk is created anew" },
];

function useProjectForm(project: Project | undefined) {
  const limitText = (key: string, isSize: boolean | undefined) => {
    const limit = project?.quota[key];
    return limit === undefined ? "" : isSize ? sizeInput(limit) : String(limit);
  };
  const limits = useFields(Object.fromEntries(RESOURCES.map(({ key, isSize }) => [key, limitText(key, isSize)])));
  const form = useFields({
    name: "",
    labels: labelsInput(project?.meta?.labels),
    protection: (project?.defaultProtection || Protection.OFF) as Protection,
  });
  const quota = () =>
    RESOURCES.map(
      ({ key, isSize }) => [key, read.optional(isSize ? read.size : read.bigCount, limits.values[key] ?? "")] as const,
    );
  const limited = () => quota().flatMap(([key, limit]) => (limit === undefined ? [] : [[key, limit] as const]));
  const fields = (
    <>
      <Quota limits={limits} />
      <LabelsField hint="Policies select projects by them." {...form.bind("labels")} />
      <SelectField label="Failover protection of new VMs" options={PROTECTIONS} {...form.bind("protection")} />
    </>
  );
  return { ...form, limited, fields };
}

function Quota({ limits }: { limits: Fields<Record<string, string>> }) {
  return (
    <fieldset className="field">
      <legend>Quota</legend>
      <Grid min={130}>
        {RESOURCES.map(({ key, label, isSize }) => {
          const Field = isSize ? SizeField : CountField;
          return <Field key={key} label={label} placeholder="No limit" {...limits.bind(key)} />;
        })}
      </Grid>
    </fieldset>
  );
}

export function CreateProject({ onClose }: Closable) {
  const { values, bind, limited, fields } = useProjectForm(undefined);
  return (
    <ChangeForm
      wide
      title="Create a project"
      submit="Create"
      done={`Created the project ${values.name}`}
      method={ProjectService.method.createProject}
      request={() => ({
        name: read.name(values.name),
        labels: read.labels(values.labels),
        quota: Object.fromEntries(limited()),
        defaultProtection: read.changed(Protection.OFF, values.protection),
      })}
      onClose={onClose}
    >
      <NameField {...bind("name")} />
      {fields}
    </ChangeForm>
  );
}

function EditProject({ project, onClose }: Closable & { project: Project }) {
  const { values, limited, fields } = useProjectForm(project);
  const { meta, quota } = project;
  const changes = () => ({
    ...read.labelChanges(meta?.labels, values.labels),
    setQuota: Object.fromEntries(limited().filter(([key, limit]) => quota[key] !== limit)),
    removeQuota: RESOURCES.map(({ key }) => key).filter(
      (key) => key in quota && !limited().some(([kept]) => kept === key),
    ),
    defaultProtection: read.changed(project.defaultProtection || Protection.OFF, values.protection),
  });
  return (
    <ChangeForm
      wide
      title={`Change the project ${meta?.name}`}
      submit="Save"
      done={`Changed the project ${meta?.name}`}
      method={ProjectService.method.updateProject}
      request={() => ({ write: writeTo(meta), name: meta?.name, ...read.anyOf(changes()) })}
      onClose={onClose}
    >
      <p>What the project uses above a new limit, it keeps.</p>
      {fields}
    </ChangeForm>
  );
}

function DeleteProject({ project: { meta, usage }, onClose }: Closable & { project: Project }) {
  const [, navigate] = useLocation();
  const networks = usage["networks"] ?? 0n;
  return (
    <ConfirmChange
      title={`Delete the project ${meta?.name}?`}
      action="Delete"
      done={`Deleted the project ${meta?.name}`}
      typeName={meta?.name}
      method={ProjectService.method.deleteProject}
      request={() => ({ write: writeTo(meta), name: meta?.name })}
      after={() => navigate("/projects")}
      loses={[
        "Its quota and labels, and the roles that accounts have in it.",
        networks > 0 && `Its ${plural(networks, "network")}.`,
      ]}
      onClose={onClose}
    >
      It must contain no VMs, volumes, snapshots or secrets.
    </ConfirmChange>
  );
}

export function useProjectActions(): (project: Project) => MenuItem[] {
  const [can, opener] = [useCan(), useOpener()];
  return (project) => [
    can("project.update", "") && { label: "Change quota and labels…", onSelect: opener(EditProject, { project }) },
    can("project.delete", "") &&
      project.meta?.name !== "default" && {
        label: "Delete…",
        danger: true,
        onSelect: opener(DeleteProject, { project }),
      },
  ];
}
