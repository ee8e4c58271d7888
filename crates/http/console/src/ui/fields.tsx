// Form controls, each with its label.
import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect } from "preact/hooks";

interface Control {
  label: string;
  hint?: ComponentChildren;
  value: string;
  onChange: (value: string) => void;
}

function Field({
  id,
  label,
  hint,
  children,
}: Pick<Control, "label" | "hint"> & { id: string; children: ComponentChildren }) {
  return (
    <div class="field">
      <label for={id}>{label}</label>
      {children}
      {hint && (
        <small id={`${id}-hint`} class="muted">
          {hint}
        </small>
      )}
    </div>
  );
}

interface TextProps extends Control {
  placeholder?: string;
  required?: boolean;
  autofocus?: boolean;
  readOnly?: boolean;
  secret?: boolean;
  code?: boolean;
  /** Makes it a text area. */
  rows?: number;
}

export function TextField({ label, hint, onChange, secret, code, rows, ...rest }: TextProps) {
  const id = useId();
  // The attribute has no effect on a field that appears after its dialog has opened.
  useLayoutEffect(() => void (rest.autofocus && document.getElementById(id)?.focus()), []);
  const shared = {
    ...rest,
    id,
    class: code ? "code" : undefined,
    spellcheck: false,
    autocomplete: "off",
    "aria-describedby": hint ? `${id}-hint` : undefined,
    onInput: (event: { currentTarget: { value: string } }) => onChange(event.currentTarget.value),
  };
  return (
    <Field id={id} label={label} hint={hint}>
      {rows ? (
        <textarea {...shared} rows={rows} />
      ) : secret ? (
        <input {...shared} type="password" />
      ) : (
        <input {...shared} />
      )}
    </Field>
  );
}

/** A value, or a value with its title. */
export type Option = string | readonly [string, string];

export function SelectField({ label, hint, value, onChange, options }: Control & { options: readonly Option[] }) {
  const id = useId();
  return (
    <Field id={id} label={label} hint={hint}>
      <select
        id={id}
        value={value}
        aria-describedby={hint ? `${id}-hint` : undefined}
        onChange={(event) => onChange(event.currentTarget.value)}
      >
        {options.map((option) => {
          const [value, title] = typeof option === "string" ? [option, option] : option;
          return <option value={value}>{title}</option>;
        })}
      </select>
    </Field>
  );
}

export function Checkbox(props: { label: string; checked: boolean; onChange: (checked: boolean) => void }) {
  return (
    <label class="checkbox">
      <input
        type="checkbox"
        checked={props.checked}
        onChange={(event) => props.onChange(event.currentTarget.checked)}
      />
      {props.label}
    </label>
  );
}

export function Segments<Value extends string>(props: {
  label: string;
  value: Value;
  onChange: (value: Value) => void;
  options: readonly (readonly [Value, string])[];
}) {
  const { label, value, onChange, options } = props;
  return (
    <div class="segments" role="group" aria-label={label}>
      {options.map(([option, title]) => (
        <button type="button" aria-pressed={option === value} onClick={() => onChange(option)}>
          {title}
        </button>
      ))}
    </div>
  );
}

/** A form that the browser never submits itself. */
export function Form(props: { class?: string; onSubmit: () => void; children: ComponentChildren }) {
  function submit(event: Event) {
    event.preventDefault();
    props.onSubmit();
  }
  return (
    <form class={props.class} onSubmit={submit}>
      {props.children}
    </form>
  );
}

/** Reads a field with a number that is not negative. An empty field is 0. */
export function readNumber(label: string, text: string, kind: "whole" | "decimal" = "whole"): number {
  const form = kind === "whole" ? /^\d{0,15}$/ : /^(\d*|\d*\.\d+)(e-\d+)?$/;
  if (!form.test(text.trim())) throw new Error(`${label} must be a ${kind} number, without separators.`);
  return Number(text);
}

/** The fields that were edited. Sending only these does not undo another administrator's change. */
export function changed<T extends object>(before: T, after: T): Partial<T> {
  const differs = ([field, value]: [string, unknown]) =>
    JSON.stringify(value) !== JSON.stringify(before[field as keyof T]);
  return Object.fromEntries(Object.entries(after).filter(differs)) as Partial<T>;
}
