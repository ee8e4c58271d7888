// A value that is edited in place: its draft, and whether that is saved.
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { Form } from "../../ui/fields";
import { useAction } from "../../ui/hooks";
import { Failure } from "../../ui/states";
import { unsaved } from "../../unsaved";
import type { Text } from "./bytes-field";
import { useConnection } from "./context";

interface Props<Read> {
  /** The value. Each read gives a new object. */
  read: Read;
  textOf: (read: Read) => Text;
  /** Writes `text` unless the value differs from `base`. The result tells whether a read has what was written. */
  onSave: (text: Text, base: Read) => Promise<(read: Read) => boolean>;
  /** Reads the value again. */
  onChange: () => void;
  children: (text: Text, edit: (text: Text) => void) => ComponentChildren;
}

export function SaveForm<Read extends object>({ read, textOf, onSave, onChange, children }: Props<Read>) {
  const { run, isBusy, error } = useAction();
  const stored = useMemo(() => textOf(read), [read]);
  // A draft outlasts every read, and keeps the value from which it has begun.
  const [draft, setDraft] = useState<{ base: Read; original: Text; text: Text }>();
  const [written, setWritten] = useState<{ text: Text; lastRead: Read; isIn: (read: Read) => boolean }>();
  const latest = useRef(read);
  latest.current = read;
  const isChanged = draft !== undefined && draft.text.text !== draft.original.text;
  const isUnread = written?.lastRead === read;
  const shown = draft && (isChanged || draft.base === read) ? draft.text : isUnread ? written.text : stored;
  const revert = () => setDraft(undefined);

  useLayoutEffect(() => {
    if (!isChanged) return;
    unsaved.set(revert);
    return () => unsaved.set(null);
  }, [isChanged]);

  function edit(text: Text) {
    setDraft(isChanged ? { ...draft, text } : { base: read, original: stored, text });
    setWritten(undefined);
  }

  async function save({ base, text }: NonNullable<typeof draft>) {
    const isIn = await onSave(text, base);
    setDraft((current) => (current?.text === text ? undefined : current));
    setWritten({ text, lastRead: latest.current, isIn });
    onChange();
  }

  function status() {
    if (isChanged) return "Not saved yet";
    if (!written) return "";
    if (isUnread) return "Written, but not read back yet";
    return written.isIn(read) ? "Saved" : "Written, but the value has changed since";
  }

  return (
    <Form class="stack" onSubmit={() => isChanged && run(() => save(draft))}>
      {children(shown, edit)}
      <Failure error={isChanged ? error : undefined} />
      {useConnection().mayWrite && (
        <div class="actions">
          <button class="primary" aria-disabled={!isChanged} aria-busy={isBusy}>
            Save
          </button>
          <button type="button" aria-disabled={!isChanged} onClick={revert}>
            Revert
          </button>
          <span class="muted" role="status">
            {status()}
          </span>
        </div>
      )}
    </Form>
  );
}
