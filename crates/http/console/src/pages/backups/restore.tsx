// Restores a database: the point is chosen on the time line, and the target in a dialog.
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { useAccount } from "../../api/account";
import { useExists } from "../../api/health";
import type { Backup, Flush, Restore } from "../../api/types";
import { visible } from "../../text/bytes";
import { dateTime } from "../../text/format";
import { FormDialog, NameField } from "../../ui/dialog";
import { Form, SelectField, TextField } from "../../ui/fields";
import { useSettled } from "../../ui/hooks";
import { Card } from "../../ui/layout";
import { Empty, Notice } from "../../ui/states";
import { flushTitle, type Place } from "./history";
import { LABELS, throwWithLabels } from "./labels";
import { isSame, type Mark, type Point, Timeline } from "./timeline";

type Mode = NonNullable<Restore["mode"]>;

const MODES: Record<Mode, { title: string; effect: string; isDestructive?: boolean }> = {
  empty: { title: "A new database", effect: "No existing key is changed." },
  missing: { title: "This database: add the missing keys", effect: "Keys that exist now keep their values." },
  replace: {
    title: "This database: replace its keys",
    effect: "The restored keys overwrite those of the same name. Other keys stay.",
    isDestructive: true,
  },
  rewind: {
    title: "This database: rewind it",
    effect: "All its keys are deleted first, and its clients get LOADING until the restore has ended.",
    isDestructive: true,
  },
};

interface Source {
  database: string;
  /** A dropped database can only be created again, and its name is free for that. */
  exists: boolean;
  place: Place;
  onStart: () => void;
}

function RestoreDialog(props: Source & { point: Point; summary: string; onClose: () => void }) {
  const { database, exists } = props;
  const { call } = useAccount();
  const [mode, setMode] = useState<Mode>("empty");
  const [edited, setName] = useState<string>();
  const name = edited ?? (exists ? `${database}-restored` : database);
  const [pattern, setPattern] = useState("");
  const [typed, setTyped] = useState("");
  const { effect, isDestructive } = MODES[mode];
  const isTaken = useExists(useSettled(name.trim(), 250));
  const body: Restore = {
    ...props.place,
    ...props.point,
    mode,
    ...(mode === "empty" && name.trim() !== database && { as: name.trim() }),
    ...(mode !== "rewind" && pattern && { match: pattern }),
  };
  return (
    <FormDialog
      title={`Restore ${database}`}
      action="Restore"
      danger={isDestructive}
      disabled={isDestructive && typed !== database}
      onSubmit={() =>
        call("POST /v1/databases/{name}/restore", { name: database, body }).then(props.onStart, throwWithLabels)
      }
      onClose={props.onClose}
    >
      <p>
        <strong>{props.summary}</strong>
        {props.place.destination && (
          <>
            , from <code>{visible(props.place.destination)}</code>
          </>
        )}
      </p>
      {exists && (
        <SelectField
          label={LABELS.mode}
          value={mode}
          options={Object.entries(MODES).map(([mode, { title }]) => [mode, title])}
          onChange={(chosen) => setMode(chosen as Mode)}
        />
      )}
      <Notice tone={isDestructive ? "warning" : "info"}>{effect}</Notice>
      {mode === "empty" && (
        <TextField
          label={LABELS.as}
          hint={isTaken && "This database exists. It gets the keys if it is empty, and keeps its settings and tokens."}
          required
          value={name}
          onChange={setName}
        />
      )}
      {mode !== "rewind" && (
        <TextField label={LABELS.match} placeholder="All keys" code value={pattern} onChange={setPattern} />
      )}
      {isDestructive && <NameField database={database} value={typed} onChange={setTyped} />}
    </FormDialog>
  );
}

function marksOf(database: string, backups: Backup[], flushes: Flush[]): Mark[] {
  const ofBackups = backups.flatMap(({ name, databases }): Mark[] => {
    const taken = databases.find((copy) => copy.name === database)?.taken;
    const title = `The backup of ${dateTime(taken)}`;
    return taken ? [{ kind: "backup", timeMs: Date.parse(taken), title, point: { backup: name } }] : [];
  });
  const ofFlushes = flushes.map((flush): Mark => {
    const title = `Just before the ${flushTitle(flush)} of ${dateTime(flush.time_ms)}`;
    return { kind: "flush", timeMs: flush.time_ms, title, point: { before: flush.id } };
  });
  return [...ofBackups, ...ofFlushes];
}

interface Props extends Source {
  range: [number, number] | null;
  backups: Backup[];
  flushes: Flush[];
  /** A link can choose a backup or a flush. */
  query: URLSearchParams;
}

export function RestoreCard({ range, backups, flushes, query, ...source }: Props) {
  const [chosen, setPoint] = useState<Point>({});
  const [isConfirming, setConfirming] = useState(false);
  const start = useRef<HTMLButtonElement>(null);
  useLayoutEffect(() => {
    const [before, backup] = [query.get("before"), query.get("backup")];
    if (!before && !backup) return;
    setPoint(before ? { before } : { backup });
    start.current?.focus();
  }, [query]);

  const marks = marksOf(source.database, backups, flushes);
  const isLatest = range !== null && !chosen.at?.trim() && !chosen.before && !chosen.backup;
  const point = isLatest ? { at: "latest" } : chosen;
  const summary = isLatest
    ? "The latest moment"
    : point.at?.trim()
      ? `As it was at ${visible(point.at)}`
      : marks.find((mark) => isSame(mark.point, point))?.title;
  return (
    <Card title="Restore" note={`Choose the state of ${source.database} that you want back.`}>
      {!range && marks.length === 0 ? (
        <Empty title="No backup of this database is listed yet" />
      ) : (
        <>
          <Timeline range={range} marks={marks} point={chosen} onChoose={setPoint} />
          <Form class="toolbar restore" onSubmit={() => summary && setConfirming(true)}>
            <TextField
              label={LABELS.at}
              placeholder={range ? dateTime(range[1]) : "No archived times are known"}
              value={chosen.at ?? ""}
              onChange={(at) => setPoint({ at })}
            />
            <p role="status">{summary ?? <span class="muted">Nothing is chosen</span>}</p>
            <button ref={start} class="primary" aria-disabled={!summary}>
              Restore…
            </button>
          </Form>
        </>
      )}
      {isConfirming && summary && (
        <RestoreDialog {...source} point={point} summary={summary} onClose={() => setConfirming(false)} />
      )}
    </Card>
  );
}
