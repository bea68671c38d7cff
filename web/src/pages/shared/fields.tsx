import { Plus, Trash2 } from "lucide-react";
import { type ComponentProps, type ReactNode, useId } from "react";

import { useCan, useProject, useProjects, useRead, useReadAll } from "@/api";
import { BrowseService } from "@/gen/berth/v1/browse_pb";
import { SecretService } from "@/gen/berth/v1/secret_pb";
import { nameError, parseCount, parseLabels, sizeError } from "@/lib/format";
import { useSettled } from "@/lib/hooks";
import { Button, IconButton, SelectField, TextField } from "@/ui";

import { attempt } from "./read";
import { type SelectorForm, selectorOf } from "./selector";
import "./shared.css";

type Props = Omit<ComponentProps<typeof TextField>, "label"> & { label?: string };
type Labelled = ComponentProps<typeof TextField>;

export function NameField(props: Props) {
  return <TextField label="Name" mono required error={nameError(props.value)} {...props} />;
}

export function SizeField(props: Labelled) {
  return <TextField mono error={sizeError(props.value)} {...props} />;
}

export function CountField(props: Labelled) {
  const wrong = props.value.trim() !== "" && parseCount(props.value) === undefined;
  return <TextField mono error={wrong && "Give a whole number."} {...props} />;
}

export function LabelsField(props: Props) {
  const error = !parseLabels(props.value) && "Write each label once as key=value, separated by commas.";
  return <TextField label="Labels" mono placeholder="key=value, …" error={error} {...props} />;
}

interface SelectorProps {
  of: string;
  hint?: string;
  rule: SelectorForm;
  change: (rule: SelectorForm) => void;
}

export function SelectorField({ of, hint, rule, change }: SelectorProps) {
  const error = !attempt(() => selectorOf(rule)) && "Write key=a|b, key!=a, key>1, key or !key, separated by commas.";
  return (
    <TextField
      mono
      label={`${of} with`}
      placeholder="key=value"
      hint={hint}
      error={error}
      value={rule.labels}
      onChange={(labels) => change({ ...rule, labels })}
    />
  );
}

export function named(names: readonly string[]) {
  return names.map((name) => ({ value: name, label: name }));
}

export function namesOf(objects: readonly { meta?: { name: string } | undefined }[] | undefined): string[] {
  return objects?.map(({ meta }) => meta?.name ?? "") ?? [];
}

/** The project in which a form begins: that of the side bar, if the account may work there. */
export function useFirstProject(right: string): string {
  const [chosen, can, projects] = [useProject(), useCan(), useProjects(right)];
  return [chosen, "default"].find((project) => project && can(right, project)) ?? projects[0] ?? "";
}

export function ProjectField({ right, ...props }: Pick<Props, "value" | "onChange" | "disabled"> & { right: string }) {
  return <SelectField label="Project" required options={named(useProjects(right))} {...props} />;
}

/** Chooses a secret as PROJECT/NAME. */
export function SecretField(props: Pick<Labelled, "label" | "value" | "onChange" | "hint" | "required">) {
  const can = useCan();
  const secrets = useReadAll(
    SecretService.method.listSecrets,
    can("secret.read") ? {} : undefined,
    (page) => page.secrets,
  );
  const names = (secrets.data ?? []).map(({ meta }) => `${meta?.project}/${meta?.name}`);
  return (
    <SelectField options={[...(props.required ? [] : [{ value: "", label: "None" }]), ...named(names)]} {...props} />
  );
}

type SuggestProps = Pick<Labelled, "label" | "value" | "onChange" | "hint" | "required" | "placeholder">;

/** A text with suggestions, for names of which there are too many for a list. */
function SuggestField({
  label,
  value,
  onChange,
  hint,
  required,
  placeholder,
  names,
}: SuggestProps & { names: readonly string[] }) {
  const id = useId();
  return (
    <div className="field">
      <label htmlFor={id}>{label}</label>
      <input
        id={id}
        className="input mono"
        list={`${id}-names`}
        autoComplete="off"
        autoCapitalize="off"
        spellCheck={false}
        required={required}
        placeholder={placeholder}
        aria-describedby={hint ? `${id}-note` : undefined}
        value={value}
        onChange={(event) => onChange(event.target.value)}
      />
      <datalist id={`${id}-names`}>
        {names.map((name) => (
          <option key={name}>{name}</option>
        ))}
      </datalist>
      {hint && (
        <p id={`${id}-note`} className="field-note">
          {hint}
        </p>
      )}
    </div>
  );
}

const SUGGESTIONS = { keepPrevious: true, watch: false, forget: true };

export function VmField({ project, ...props }: SuggestProps & { project: string }) {
  const text = useSettled(props.value, props.value, 150);
  const { data } = useRead(BrowseService.method.searchVms, { project, text, limit: 12 }, SUGGESTIONS);
  return <SuggestField names={namesOf(data?.vms)} {...props} />;
}

export function HostField(props: SuggestProps) {
  const text = useSettled(props.value, props.value, 150);
  const { data } = useRead(
    BrowseService.method.searchHosts,
    useCan()("host.read", "") ? { text, limit: 12 } : undefined,
    SUGGESTIONS,
  );
  return <SuggestField names={data?.hosts.map((host) => host.name) ?? []} {...props} />;
}

interface RepeatedProps<T> {
  label: string;
  /** What one item is called, such as "rule". */
  noun: string;
  value: readonly T[];
  onChange: (value: T[]) => void;
  blank: NoInfer<T>;
  hint?: ReactNode;
  children: (item: T, change: (part: Partial<T>) => void) => ReactNode;
}

/** A part of a form that can be there any number of times. */
export function Repeated<T extends object>({ label, noun, value, onChange, blank, hint, children }: RepeatedProps<T>) {
  return (
    <fieldset className="field repeated">
      <legend>{label}</legend>
      {value.map((item, index) => (
        // Items have no identity, and their fields no state of their own.
        // oxlint-disable-next-line no-array-index-key
        <div key={index} className="repeated-item" role="group" aria-label={`${label}: ${noun} ${index + 1}`}>
          <div>{children(item, (part) => onChange(value.with(index, { ...item, ...part })))}</div>
          <IconButton
            small
            icon={Trash2}
            label={`Remove ${noun} ${index + 1}`}
            onClick={() => onChange(value.toSpliced(index, 1))}
          />
        </div>
      ))}
      {hint && <p className="field-note">{hint}</p>}
      <div>
        <Button small icon={Plus} onClick={() => onChange([...value, blank])}>
          Add {noun}
        </Button>
      </div>
    </fieldset>
  );
}
