import { type ReactNode, useId, useRef, useState } from "react";
import { useLocation } from "wouter";

import { ApiError, useCan, useRead, useSubmit } from "@/api";
import { DryRunService } from "@/gen/berth/v1/dry_run_pb";
import { DiskBus } from "@/gen/berth/v1/volume_pb";
import { bytes, sentence } from "@/lib/format";
import { useSettled } from "@/lib/hooks";
import { vmPath } from "@/lib/paths";
import { useStore } from "@/lib/store";
import {
  Button,
  Card,
  CheckField,
  ChoiceField,
  ErrorNotice,
  ErrorState,
  FieldRow,
  type Fields,
  Notice,
  Page,
  Properties,
  SelectField,
  Stack,
  TextField,
  toast,
  useFields,
} from "@/ui";

import { UploadProgress } from "../images/dialogs";
import { CountField, named, NameField, ProjectField, SizeField, useFirstProject } from "../shared/fields";
import { attempt, need } from "../shared/read";
import { ClassField, NetworkField } from "./fields";
import { useFirstSize } from "./firstSize";
import { BUSES, FIRMWARES, NIC_MODELS } from "./options";
import { type Archive, openArchive } from "./ova/archive";
import { contentsOf, type Machine, nameOf, readMachine } from "./ova/machine";
import { disksOf, type ImportForm, importForm, planOf } from "./ova/plan";
import { type Property, readProperties } from "./ova/properties";
import { runImport, runningImport } from "./ova/run";
import { parseXml } from "./ova/xml";
import { Forecast } from "./Placement";
import { planError } from "./planError";
import { useEntered } from "./useEntered";
import { labelOf, TEMPLATES } from "./vm";
import "./vms.css";

type Opened = ReturnType<typeof contentsOf> & { archive: Archive };

async function open(files: readonly File[]): Promise<Opened> {
  const archive = await openArchive(files);
  return { archive, ...contentsOf(parseXml(archive.descriptor)) };
}

export default function ImportVmPage() {
  const [can, id, running] = [useCan(), useId(), useStore(runningImport)];
  const [opened, setOpened] = useState<Opened | ApiError>();
  const latest = useRef<File[]>([]);
  const choose = async (files: File[]) => {
    latest.current = files;
    setOpened(undefined);
    const result = files.length > 0 ? await open(files).catch((error: unknown) => ApiError.from(error)) : undefined;
    if (latest.current === files) setOpened(result);
  };
  const lacking = ["vm.create", "volume.create"].find((right) => !can(right));
  return (
    <Page
      title="Import a VM"
      subtitle="From VMware, VirtualBox or another cluster."
      crumbs={[{ label: "Virtual machines", href: "/vms" }]}
    >
      {running && (
        <Card
          title={`Importing ${running.name}`}
          description="Keep this tab open. You can go to other pages."
          actions={<Button onClick={running.stop}>Cancel</Button>}
        >
          <UploadProgress upload={running} />
        </Card>
      )}
      {lacking && <ErrorState error={ApiError.lacksRight(lacking)} />}
      {/* The form stays mounted, so that it has its values after a failure. */}
      <div hidden={!!running || !!lacking}>
        <Stack>
          <Card>
            <div className="field">
              <label htmlFor={id}>File</label>
              <input
                id={id}
                className="input"
                type="file"
                multiple
                aria-describedby={`${id}-note`}
                // Otherwise a mended file of the same name would be no change.
                onClick={({ currentTarget }) => {
                  currentTarget.value = "";
                  void choose([]);
                }}
                onChange={({ target }) => void choose([...(target.files ?? [])])}
              />
              <p id={`${id}-note`} className="field-note">
                An OVA, or an .ovf file together with its disks and its .mf file. No disk is uploaded before you press
                Import.
              </p>
            </div>
          </Card>
          {opened instanceof ApiError ? <ErrorNotice error={opened} /> : opened && <Contents {...opened} />}
        </Stack>
      </div>
    </Page>
  );
}

function Contents({ archive, systems, configurations }: Opened) {
  const { values, bind } = useFields({ system: 0, configuration: configurations[0] ?? "" });
  return (
    <>
      {(systems.length > 1 || configurations.length > 1) && (
        <Card>
          <FieldRow>
            {systems.length > 1 && (
              <SelectField
                label="VM"
                hint="The file has several. Import one after the other."
                options={systems.map((system, value) => ({ value, label: nameOf(system) }))}
                {...bind("system")}
              />
            )}
            {configurations.length > 1 && (
              <SelectField label="Deployment option" options={named(configurations)} {...bind("configuration")} />
            )}
          </FieldRow>
        </Card>
      )}
      <Form
        key={JSON.stringify(values)}
        archive={archive}
        system={need(systems[values.system])}
        configuration={values.configuration}
      />
    </>
  );
}

interface Source {
  archive: Archive;
  system: Element;
  configuration: string;
}

/** The properties are returned with an error too, because one of them may be its cause. */
function describe({ archive, system, configuration }: Source, given: ReadonlyMap<string, string>) {
  let properties: Property[] = [];
  try {
    properties = readProperties(system, configuration, given);
    const machine = readMachine(system, configuration, properties);
    const unverified = machine.disks
      .filter(({ file }) => file && !archive.find(file).checksum)
      .map(({ file }) => `${file}, which has no checksum`);
    return {
      properties,
      machine,
      unverified: archive.isSigned ? [...unverified, "the signature in the .cert file"] : unverified,
    };
  } catch (error) {
    return { properties, error };
  }
}

function Form(source: Source) {
  const [, navigate] = useLocation();
  const [given, setGiven] = useState(new Map<string, string>());
  const { properties, machine, unverified = [], error } = describe(source, given);
  const { entered, fieldsOf } = useEntered<ImportForm>();
  const project = useFirstProject("vm.create");
  const size = useFirstSize(project);
  const form =
    machine && size && fieldsOf({ ...importForm(machine), project, performance: size.performance, ...entered });
  const plan = form && attempt(() => planOf(machine, form.values));

  const trial = useSettled(plan?.trial, JSON.stringify([form?.values, [...given]]), 200);
  const isRunning = !!useStore(runningImport);
  const check = useRead(DryRunService.method.dryRun, plan && !isRunning ? trial : undefined, {
    keepPrevious: true,
    forget: true,
    watch: false,
  });
  const result = check.data?.results[0];
  const { formRef, ...submit } = useSubmit(async () => {
    const [ready, page] = [need(plan), location.pathname];
    await runImport(source.archive, ready);
    toast.success(`Imported ${ready.name}`);
    if (location.pathname === page) navigate(vmPath(ready.project, ready.name));
  });
  return (
    <form
      ref={formRef}
      className="create"
      onSubmit={(event) => {
        event.preventDefault();
        if (plan) submit.run();
      }}
    >
      <Stack>
        {form ? <Settings machine={machine} form={form} /> : <ErrorNotice error={error} />}
        {properties.length > 0 && (
          <Card title="Properties of the appliance">
            <Stack>
              {properties.map((property) => (
                <PropertyField
                  key={property.key}
                  property={property}
                  onChange={(value) => setGiven(new Map(given).set(property.key, value))}
                />
              ))}
            </Stack>
          </Card>
        )}
      </Stack>
      <div className="create-side">
        <Card title="Where it would run">
          <Stack>
            {!plan && <p className="muted">Complete the form to see it.</p>}
            <ErrorNotice error={check.error ?? (result?.error && planError(result.error))} />
            {result?.explanation && <Forecast explanation={result.explanation} />}
            <Warnings title="Warnings" items={result?.warnings ?? []} />
            <ErrorNotice error={submit.error} />
            <Button type="submit" variant="primary" busy={submit.busy} disabled={!plan || !!result?.error}>
              Import
            </Button>
          </Stack>
        </Card>
        {form && (
          <Warnings
            title="Not carried over"
            items={[...machine.omitted, ...disksOf(machine, form.values).flatMap(({ omitted }) => omitted)]}
          />
        )}
        <Warnings title="Not verified" items={unverified} />
      </div>
    </form>
  );
}

function Warnings({ title, items }: { title: string; items: readonly string[] }): ReactNode {
  return (
    items.length > 0 && (
      <Notice tone="warn" title={title}>
        <ul>
          {[...new Set(items)].map((item) => (
            <li key={item}>{sentence(item)}</li>
          ))}
        </ul>
      </Notice>
    )
  );
}

function PropertyField({
  property: { key, label, value, type, isPassword },
  onChange,
}: {
  property: Property;
  onChange: (value: string) => void;
}) {
  const field = { label: label || key, value, onChange };
  // As VMware writes them, which the scripts of appliances compare.
  if (type === "boolean") return <SelectField options={named(["True", "False"])} {...field} />;
  return <TextField type={isPassword ? "password" : type.includes("int") ? "number" : "text"} {...field} />;
}

function Settings({ machine, form: { values, bind, set } }: { machine: Machine; form: Fields<ImportForm> }) {
  const guest = [
    machine.isWindows ? "Windows" : "Linux",
    labelOf(FIRMWARES, machine.firmware),
    machine.hasTpm && "TPM",
  ];
  return (
    <>
      <Card title="Machine" description={guest.filter(Boolean).join(", ")}>
        <Stack>
          <FieldRow>
            <NameField {...bind("name")} />
            <ProjectField right="vm.create" {...bind("project")} />
            <CountField label="CPUs" required {...bind("cpus")} />
            <SizeField label="Memory" required {...bind("memory")} />
          </FieldRow>
          <ChoiceField label="Performance" options={TEMPLATES} {...bind("performance")} />
          <CheckField
            label="New MAC addresses, UUID and serial number"
            hint="For a copy that runs beside its original."
            {...bind("isCopy")}
          />
          <CheckField label="Start it after the import" {...bind("starts")} />
        </Stack>
      </Card>
      <Card title="Disks">
        <Stack>
          <Properties
            items={disksOf(machine, values).map(({ name, file, size, bus }) => [
              name,
              `${file || "Blank"}, ${bytes(size)}, ${labelOf(BUSES, bus)}`,
            ])}
          />
          <FieldRow>
            <SelectField
              label="Boot from"
              options={machine.disks.map(({ file }, value) => ({ value, label: file || `Blank disk ${value + 1}` }))}
              {...bind("bootDisk")}
            />
            <SelectField
              label="Bus"
              hint="Virtio is faster, if the guest has its driver."
              options={[{ value: DiskBus.UNSPECIFIED, label: "As the file suggests" }, ...BUSES]}
              {...bind("bus")}
            />
            <ClassField {...bind("storageClass")} />
          </FieldRow>
        </Stack>
      </Card>
      {machine.nics.length > 0 && (
        <Card title="NICs" description={labelOf(NIC_MODELS, machine.nics[0]?.model)}>
          <Stack>
            {machine.nics.map(({ network }, index) => (
              <NetworkField
                key={index}
                orNone
                label={`NIC ${index + 1}${network && `, so far in ${network}`}`}
                project={values.project}
                value={values.networks[index] ?? ""}
                onChange={(to) => set("networks", values.networks.with(index, to))}
              />
            ))}
          </Stack>
        </Card>
      )}
    </>
  );
}
