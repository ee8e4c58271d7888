// The frame of a value that is edited in place.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { Form } from "../../ui/fields";
import { useAction } from "../../ui/hooks";
import { Failure } from "../../ui/states";
import { useConnection } from "./context";

interface Props {
  isChanged: boolean;
  onSave: () => Promise<void>;
  onRevert: () => void;
  children: ComponentChildren;
}

export function SaveForm({ isChanged, onSave, onRevert, children }: Props) {
  const { run, isBusy, error } = useAction();
  const [wasSaved, setSaved] = useState(false);
  return (
    <Form class="stack" onSubmit={() => isChanged && run(() => onSave().then(() => setSaved(true)))}>
      {children}
      <Failure error={isChanged ? error : undefined} />
      {useConnection().mayWrite && (
        <div class="actions">
          <button class="primary" aria-disabled={!isChanged} aria-busy={isBusy}>
            Save
          </button>
          <button type="button" aria-disabled={!isChanged} onClick={onRevert}>
            Revert
          </button>
          <span class="muted" role="status">
            {isChanged ? "Not saved yet" : wasSaved && "Saved"}
          </span>
        </div>
      )}
    </Form>
  );
}
