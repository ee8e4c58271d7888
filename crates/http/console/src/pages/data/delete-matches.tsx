// Deletes keys by pattern. Only the keys of the preview are deleted, so a key that is created meanwhile stays.
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { messageOf } from "../../api/http";
import { asNumber } from "../../api/resp";
import { preview, visible } from "../../text/bytes";
import { count, plural } from "../../text/format";
import { FormDialog, NameField } from "../../ui/dialog";
import { TextField } from "../../ui/fields";
import { useSettled } from "../../ui/hooks";
import { Meter } from "../../ui/layout";
import { Failure, Notice } from "../../ui/states";
import { useConnection } from "./context";
import { type Matches, useMatches } from "./matches";

const NAMES_SHOWN = 100;
const BATCH = 200;

function Preview({ matches: { names, state, error, resume } }: { matches: Matches }) {
  const shown = [...names.values()].slice(0, NAMES_SHOWN);
  return (
    <section class="stack" aria-label="Preview">
      <strong>
        {state === "searching" ? "Searching: " : ""}
        {plural(names.size, "key matches", "keys match")}
        {state === "complete" ? "" : " so far"}
      </strong>
      <Failure error={error} />
      {shown.length > 0 && (
        <ul class="names code" tabIndex={0}>
          {shown.map((name) => (
            <li>{preview(name)}</li>
          ))}
          {names.size > shown.length && <li class="muted">and {count(names.size - shown.length)} more</li>}
        </ul>
      )}
      {state === "full" && <Notice tone="info">More keys may match. Delete these, and then repeat.</Notice>}
      {state === "paused" && (
        <Notice tone="info">
          More keys may match. Only those found so far are deleted.
          <button type="button" class="small" onClick={resume}>
            Keep searching
          </button>
        </Notice>
      )}
    </section>
  );
}

/** How a deletion has ended. */
export interface Deletion {
  text: string;
  isComplete: boolean;
}

export function DeleteMatches({ onEnd, onClose }: { onEnd: (deletion: Deletion) => void; onClose: () => void }) {
  const { commands, database } = useConnection();
  const [pattern, setPattern] = useState("");
  const [typed, setTyped] = useState("");
  const [done, setDone] = useState<number>();
  const settled = useSettled(pattern, 300);
  const search = useMemo(() => (settled === "" ? null : { text: settled, type: "" }), [settled]);
  const matches = useMatches(search);
  const isReady = search !== null && settled === pattern && matches.state !== "searching" && matches.names.size > 0;
  const isOpen = useRef(true);
  // The cleanup of `useEffect` runs only after the next frame, by which time further batches may have left.
  useLayoutEffect(() => () => void (isOpen.current = false), []);

  async function remove() {
    const names = [...matches.names.values()];
    let at = 0;
    let deleted = 0;
    const tally = () => `${count(deleted)} of ${plural(names.length, "key")} that match ${visible(settled)}`;
    try {
      for (; at < names.length && isOpen.current; at += BATCH) {
        setDone(at);
        // One command for each key, because the keys of a command must be on one shard. `asNumber` throws its error.
        const replies = await commands.pipeline(names.slice(at, at + BATCH).map((name) => ["UNLINK", name]));
        for (const reply of replies) deleted += asNumber(reply);
      }
    } catch (error) {
      const text = `Stopped after deleting at least ${tally()}: ${messageOf(error)}`;
      onEnd({ text, isComplete: false });
      throw new Error(text, { cause: error });
    } finally {
      setDone(undefined);
    }
    if (at < names.length) {
      onEnd({ text: `Stopped after deleting ${tally()}.`, isComplete: false });
      // Another deletion may have been opened since.
      return "stay";
    }
    const isComplete = matches.state === "complete";
    const rest = `${deleted < names.length ? " The others had gone." : ""}${isComplete ? "" : " More keys may match."}`;
    onEnd({ text: `Deleted ${tally()}.${rest}`, isComplete });
  }

  return (
    <FormDialog
      title="Delete by pattern"
      action={isReady ? `Delete ${plural(matches.names.size, "key")}` : "Delete"}
      danger
      disabled={!isReady || typed !== database}
      onSubmit={remove}
      onClose={onClose}
    >
      <TextField
        label="Pattern"
        placeholder="session:*"
        code
        autofocus
        readOnly={done !== undefined}
        value={pattern}
        onChange={setPattern}
      />
      {search && <Preview matches={matches} />}
      <NameField database={database} value={typed} onChange={setTyped} />
      {done !== undefined && <Meter share={done / matches.names.size} label="Deleted" />}
    </FormDialog>
  );
}
