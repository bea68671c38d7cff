import { perform, useCan } from "@/api";
import { EvictionStrategy } from "@/gen/berth/v1/mobility_pb";
import { parseCount, parseLabels, sizeError } from "@/lib/format";
import { ChoiceField, FieldRow, FormDialog, SelectField, TextArea, TextField, useFields } from "@/ui";

import type { VmDialogProps } from "./actions";
import { editSettings, resize, settingsForm, sizeForm } from "./edits";
import { SpecForm } from "./SpecForm";
import { EVICTIONS, PROTECTIONS, refOf, RUN_STRATEGIES, TEMPLATES } from "./vm";

export function ResizeDialog({ vm, onClose }: VmDialogProps) {
  const form = useFields(() => sizeForm(vm));
  return (
    <SpecForm
      wide
      vm={vm}
      title={`Resize ${vm.meta?.name}`}
      submit="Resize"
      steps={() => resize(vm, form.values)}
      onClose={onClose}
    >
      <FieldRow>
        <TextField
          label="CPUs"
          error={!parseCount(form.values.cpus) && "Write a whole number from 1."}
          {...form.bind("cpus")}
        />
        <TextField required label="Memory" error={sizeError(form.values.memory)} {...form.bind("memory")} />
        <TextField
          required
          label="Boot disk"
          hint="It can only grow."
          error={sizeError(form.values.disk)}
          {...form.bind("disk")}
        />
      </FieldRow>
      <ChoiceField label="Performance" options={TEMPLATES} {...form.bind("performance")} />
    </SpecForm>
  );
}

export function EditDialog({ vm, onClose }: VmDialogProps) {
  const { project, name } = refOf(vm);
  const can = useCan();
  const form = useFields(() => settingsForm(vm));
  const steps = editSettings(vm, form.values);
  const evictions = vm.spec?.mobility?.eviction
    ? EVICTIONS
    : [{ value: EvictionStrategy.UNSPECIFIED, label: "Default" }, ...EVICTIONS];
  return (
    <FormDialog
      wide
      title={`Settings of ${name}`}
      submit="Save"
      done={`The settings of ${name} are saved.`}
      invalid={steps.length === 0}
      equivalent={steps}
      onSubmit={() => perform(steps)}
      onClose={onClose}
    >
      <TextArea
        label="Labels"
        rows={2}
        placeholder="app=web, tier=front"
        error={!parseLabels(form.values.labels) && "Write key=value, separated by commas, with each key once."}
        {...form.bind("labels")}
      />
      <FieldRow>
        <SelectField
          label="Run strategy"
          options={RUN_STRATEGIES}
          disabled={!can("vm.power", project)}
          {...form.bind("runStrategy")}
        />
        <TextField
          label="Seconds for a shutdown"
          error={parseCount(form.values.grace) === undefined && "Write a whole number."}
          {...form.bind("grace")}
        />
      </FieldRow>
      <FieldRow>
        <SelectField label="When its host is drained" options={evictions} {...form.bind("eviction")} />
        <SelectField label="When its host dies" options={PROTECTIONS} {...form.bind("protection")} />
      </FieldRow>
      <TextField
        label="Host group"
        placeholder="Any host"
        hint="Takes effect when the VM is placed again."
        {...form.bind("hostGroup")}
      />
    </FormDialog>
  );
}
