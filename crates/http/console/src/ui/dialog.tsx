// Modal dialogs. The native element keeps the focus inside, closes on Escape, and gives the focus back.
import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { Form, TextField } from "./fields";
import { useAction } from "./hooks";
import { Failure } from "./states";

interface Props {
  title: string;
  wide?: boolean;
  onClose: () => void;
  children?: ComponentChildren;
}

export function Dialog({ title, wide, onClose, children }: Props) {
  const dialog = useRef<HTMLDialogElement>(null);
  const id = useId();
  useLayoutEffect(() => {
    const element = dialog.current;
    element?.showModal();
    return () => element?.close();
  }, []);
  return (
    <dialog ref={dialog} class={wide ? "wide" : undefined} aria-labelledby={id} onCancel={onClose}>
      <h2 id={id}>{title}</h2>
      {children}
    </dialog>
  );
}

interface FormProps extends Props {
  action: string;
  danger?: boolean;
  disabled?: boolean;
  /** The dialog closes if this succeeds, unless it returns "stay", and shows the error if it fails. */
  onSubmit: () => Promise<unknown>;
}

export function FormDialog({ action, danger, disabled, onSubmit, children, ...dialog }: FormProps) {
  const { run, isBusy, error } = useAction();
  const submit = () => run(async () => disabled || (await onSubmit()) === "stay" || dialog.onClose());
  return (
    <Dialog {...dialog}>
      <Form onSubmit={submit}>
        <div class="dialog-body">{children}</div>
        <footer>
          <Failure error={error} />
          <button type="button" onClick={dialog.onClose}>
            Cancel
          </button>
          <button class={danger ? "danger" : "primary"} disabled={disabled} aria-busy={isBusy}>
            {action}
          </button>
        </footer>
      </Form>
    </Dialog>
  );
}

export function NameField({
  database,
  ...field
}: {
  database: string;
  value: string;
  onChange: (value: string) => void;
  autofocus?: boolean;
}) {
  const hint = (
    <>
      Type <code>{database}</code> to confirm.
    </>
  );
  return <TextField label="Name of the database" hint={hint} {...field} />;
}

/** Asks for the name of the database before something is destroyed in it. */
export function ConfirmDialog({ database, children, ...form }: FormProps & { database: string }) {
  const [typed, setTyped] = useState("");
  return (
    <FormDialog {...form} danger disabled={typed !== database}>
      <p>{children}</p>
      <NameField database={database} value={typed} onChange={setTyped} autofocus />
    </FormDialog>
  );
}
