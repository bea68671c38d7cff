import { perform, step, useCan, useRead } from "@/api";
import { MigrationService } from "@/gen/berth/v1/migration_pb";
import { MigrationMethod } from "@/gen/berth/v1/mobility_pb";
import { VmService } from "@/gen/berth/v1/vm_pb";
import { bytes, duration, sentence } from "@/lib/format";
import { ChoiceField, ErrorNotice, FormDialog, Notice, SelectField, useFields } from "@/ui";

import type { VmDialogProps } from "./actions";
import { refOf, targetOf } from "./vm";

const METHODS = [
  { value: MigrationMethod.LIVE, label: "Live", description: "The guest keeps running." },
  { value: MigrationMethod.PAUSED, label: "Paused", description: "The guest stands still while it is copied." },
];

export function MigrateDialog({ vm, onClose }: VmDialogProps) {
  const { project, name } = refOf(vm);
  const can = useCan();
  const form = useFields({ host: "", method: MigrationMethod.LIVE });
  const { host, method } = form.values;
  const query = useRead(
    MigrationService.method.migrateVm,
    { project, name, method, dryRun: true },
    { keepPrevious: true },
  );
  const forecast = query.data?.forecast;
  const hosts = forecast?.hosts.toSorted((a, b) => Number(a.refusal !== "") - Number(b.refusal !== "")) ?? [];
  const refusals = hosts.filter((verdict) => verdict.refusal && (!host || verdict.host === host));
  const target = host ? (refusals.length === 0 ? host : "") : forecast?.target;
  const steps = [step(MigrationService.method.migrateVm, { ...targetOf(vm), host, method })];
  return (
    <FormDialog
      title={`Migrate ${name}`}
      submit="Migrate"
      done={`The migration of ${name} is queued.`}
      invalid={!forecast || forecast.obstacle !== "" || !target}
      equivalent={steps}
      onSubmit={() => perform(steps)}
      onClose={onClose}
    >
      {can("host.update", "") && (
        <SelectField
          label="Target host"
          options={[
            { value: "", label: "The best one" },
            ...hosts.map((verdict) => ({
              value: verdict.host,
              label: verdict.refusal ? `${verdict.host} (cannot take it)` : verdict.host,
            })),
          ]}
          {...form.bind("host")}
        />
      )}
      <ChoiceField label="Method" options={METHODS} {...form.bind("method")} />
      <ErrorNotice error={query.error} />
      {forecast?.obstacle ? (
        <Notice tone="warn" title="This VM cannot migrate">
          {sentence(forecast.obstacle)}
        </Notice>
      ) : forecast && target ? (
        <Notice title={`From ${vm.status?.hostName} to ${target}`}>
          {bytes(forecast.memoryBytes)} of memory
          {forecast.diskBytes > 0 && ` and up to ${bytes(forecast.diskBytes)} of local disks`} to copy: about{" "}
          {duration(forecast.durationMs)} for a quiet guest.
        </Notice>
      ) : (
        forecast && (
          <Notice tone="warn" title={host ? `${host} cannot take it` : "No other host can take it"}>
            <ul>
              {refusals.slice(0, 5).map((verdict) => (
                <li key={verdict.host}>
                  {verdict.host}: {verdict.refusal}
                </li>
              ))}
            </ul>
          </Notice>
        )
      )}
    </FormDialog>
  );
}

export function MoveDialog({ vm, onClose }: VmDialogProps) {
  const { project, name } = refOf(vm);
  const form = useFields({ host: "" });
  const verdicts =
    useRead(VmService.method.explainVm, { project, name }, { watch: false }).data?.explanation?.hosts ?? [];
  const others = verdicts.filter(({ host, fits }) => fits && host !== vm.status?.hostName);
  const steps = [step(VmService.method.moveVm, { ...targetOf(vm), host: form.values.host })];
  return (
    <FormDialog
      title={`Move ${name}`}
      submit="Move"
      done={`Moving ${name}.`}
      equivalent={steps}
      onSubmit={() => perform(steps)}
      onClose={onClose}
    >
      <p className="prose">
        A job copies the local disks of the stopped VM from {vm.status?.hostName} to the new host.
      </p>
      <SelectField
        label="Target host"
        options={[{ value: "", label: "The best one" }, ...others.map(({ host }) => ({ value: host, label: host }))]}
        {...form.bind("host")}
      />
    </FormDialog>
  );
}
