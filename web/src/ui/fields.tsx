import { Search } from "lucide-react";
import { type ReactNode, useEffect, useId, useRef, useState } from "react";

import "./fields.css";

interface Described {
  label: string;
  hint?: ReactNode;
  error?: string | false | undefined;
  required?: boolean | undefined;
  disabled?: boolean | undefined;
}

interface Bound<T> {
  value: T;
  onChange: (value: T) => void;
}

export interface Option<T> {
  value: T;
  label: string;
  description?: ReactNode;
  disabled?: boolean | undefined;
}

export interface Fields<T> {
  values: T;
  set: <K extends keyof T>(key: K, value: T[K]) => void;
  bind: <K extends keyof T>(key: K) => Bound<T[K]>;
}

/** The values of a form: `<TextField label="Name" {...form.bind("name")} />`. */
export function useFields<T extends object>(initial: T | (() => T)): Fields<T> {
  const [values, setValues] = useState(initial);
  const set: Fields<T>["set"] = (key, value) => setValues((before) => ({ ...before, [key]: value }));
  return { values, set, bind: (key) => ({ value: values[key], onChange: (value) => set(key, value) }) };
}

interface ControlProps {
  id: string;
  required: boolean | undefined;
  disabled: boolean | undefined;
  "aria-invalid": true | undefined;
  "aria-describedby": string | undefined;
}

function Field({
  label,
  hint,
  error,
  required,
  disabled,
  control,
}: Described & { control: (props: ControlProps) => ReactNode }) {
  const id = useId();
  const note = error || hint;
  const noteId = note ? `${id}-note` : undefined;
  return (
    <div className="field">
      <label htmlFor={id}>{label}</label>
      {control({ id, required, disabled, "aria-invalid": error ? true : undefined, "aria-describedby": noteId })}
      {note && (
        <p id={noteId} className="field-note" data-error={error ? true : undefined}>
          {note}
        </p>
      )}
    </div>
  );
}

/** Names, sizes and addresses are not prose: tablets must neither correct nor capitalise them. */
const VERBATIM = { autoComplete: "off", autoCapitalize: "off", autoCorrect: "off", spellCheck: false } as const;

interface TextProps extends Described, Bound<string> {
  mono?: boolean | undefined;
  placeholder?: string | undefined;
}

export function TextField({
  value,
  onChange,
  mono,
  placeholder,
  type = "text",
  autoComplete = "off",
  ...field
}: TextProps & { type?: string; autoComplete?: string }) {
  const control = (props: ControlProps) => (
    <input
      {...props}
      {...VERBATIM}
      className={mono ? "input mono" : "input"}
      type={type}
      autoComplete={autoComplete}
      value={value}
      placeholder={placeholder}
      onChange={(event) => onChange(event.target.value)}
    />
  );
  return <Field {...field} control={control} />;
}

export function TextArea({
  value,
  onChange,
  mono = true,
  placeholder,
  rows = 5,
  ...field
}: TextProps & { rows?: number }) {
  const control = (props: ControlProps) => (
    <textarea
      {...props}
      {...VERBATIM}
      className={mono ? "input mono" : "input"}
      rows={rows}
      value={value}
      placeholder={placeholder}
      onChange={(event) => onChange(event.target.value)}
    />
  );
  return <Field {...field} control={control} />;
}

interface Choices<T> extends Bound<T> {
  options: readonly Option<NoInfer<T>>[];
}

function NativeSelect<T extends string | number>({
  value,
  onChange,
  options,
  ...props
}: Choices<T> & (ControlProps | { "aria-label": string })) {
  const choose = (text: string) => {
    const chosen = options.find((option) => String(option.value) === text);
    if (chosen) onChange(chosen.value);
  };
  return (
    <select {...props} className="input" value={value} onChange={(event) => choose(event.target.value)}>
      {/* Otherwise the browser would show the first option, which is not what the form sends. */}
      {!options.some((option) => option.value === value) && (
        <option value={value} disabled>
          {value || "Choose…"}
        </option>
      )}
      {options.map((option) => (
        <option key={option.value} value={option.value} disabled={option.disabled}>
          {option.label}
        </option>
      ))}
    </select>
  );
}

export function SelectField<T extends string | number>({ value, onChange, options, ...field }: Described & Choices<T>) {
  const control = (props: ControlProps) => (
    <NativeSelect {...props} value={value} onChange={onChange} options={options} />
  );
  return <Field {...field} control={control} />;
}

/** A choice without a visible label, for toolbars. */
export function Select<T extends string | number>({ label, ...choices }: Choices<T> & { label: string }) {
  return <NativeSelect aria-label={label} {...choices} />;
}

export function CheckField({ label, hint, error, disabled, value, onChange }: Described & Bound<boolean>) {
  const id = useId();
  const note = error || hint;
  return (
    <div className="check">
      <input
        id={id}
        type="checkbox"
        checked={value}
        disabled={disabled}
        aria-describedby={note ? `${id}-note` : undefined}
        onChange={(event) => onChange(event.target.checked)}
      />
      <label htmlFor={id}>{label}</label>
      {note && (
        <p id={`${id}-note`} className="field-note" data-error={error ? true : undefined}>
          {note}
        </p>
      )}
    </div>
  );
}

function Radios<T extends string | number>({
  value,
  onChange,
  options,
  disabled,
}: Choices<T> & Pick<Described, "disabled">) {
  const name = useId();
  return options.map((option) => (
    <label key={option.value}>
      <input
        type="radio"
        name={name}
        checked={option.value === value}
        disabled={disabled || option.disabled}
        onChange={() => onChange(option.value)}
      />
      <span>{option.label}</span>
      {option.description && <span className="field-note">{option.description}</span>}
    </label>
  ));
}

/** A few choices that each need a sentence. */
export function ChoiceField<T extends string | number>({ label, hint, error, ...choices }: Described & Choices<T>) {
  return (
    <fieldset className="field">
      <legend>{label}</legend>
      <div className="choices">
        <Radios {...choices} />
      </div>
      {(error || hint) && (
        <p className="field-note" data-error={error ? true : undefined}>
          {error || hint}
        </p>
      )}
    </fieldset>
  );
}

export function Segmented<T extends string | number>({ label, ...choices }: Choices<T> & { label: string }) {
  return (
    <div className="segmented" role="radiogroup" aria-label={label}>
      <Radios {...choices} />
    </div>
  );
}

interface FileProps extends Described {
  accept?: string | undefined;
  /** The same file can be chosen again, after it was edited. */
  rereads?: boolean | undefined;
  onChange: (file: File) => void;
}

export function FileField({ onChange, accept, rereads, ...field }: FileProps) {
  const control = (props: ControlProps) => (
    <input
      {...props}
      className="input"
      type="file"
      accept={accept}
      onClick={({ currentTarget }) => {
        if (rereads) currentTarget.value = "";
      }}
      onChange={({ target }) => {
        const file = target.files?.[0];
        if (file) onChange(file);
      }}
    />
  );
  return <Field {...field} control={control} />;
}

export function FieldRow({ children }: { children: ReactNode }) {
  return <div className="field-row">{children}</div>;
}

/** The search of a page. The key "/" leads to it. */
export function SearchInput({
  label,
  placeholder,
  value,
  onChange,
}: Bound<string> & { label: string; placeholder?: string }) {
  const input = useRef<HTMLInputElement>(null);
  useEffect(() => {
    const focus = (event: KeyboardEvent) => {
      const typing = event.target instanceof Element && event.target.closest("input, select, textarea, [role=dialog]");
      if (event.key !== "/" || typing || event.ctrlKey || event.metaKey) return;
      event.preventDefault();
      input.current?.focus();
    };
    document.addEventListener("keydown", focus);
    return () => document.removeEventListener("keydown", focus);
  }, []);
  return (
    <div className="search">
      <Search />
      <input
        {...VERBATIM}
        ref={input}
        className="input"
        type="search"
        aria-label={label}
        aria-keyshortcuts="/"
        placeholder={placeholder ?? label}
        value={value}
        onChange={(event) => onChange(event.target.value)}
      />
    </div>
  );
}
