// Backups and restores that were started by hand, with their progress.
import { useState } from "preact/hooks";
import { useAccount } from "../../api/account";
import type { Job } from "../../api/types";
import { link } from "../../route";
import { visible } from "../../text/bytes";
import { count, DASH, dateTime, plural, sentenceCase } from "../../text/format";
import { ConfirmDialog, FormDialog } from "../../ui/dialog";
import { Badge, Card, Meter, type Tone } from "../../ui/layout";
import { DatabaseLink, Links } from "../../ui/links";
import { Prose } from "../../ui/prose";
import { Failure } from "../../ui/states";
import { Table } from "../../ui/table";
import { withLabels } from "./labels";

const ROWS_FIRST = 3;
const TONES: Record<string, Tone | undefined> = { running: "info", done: "good", failed: "bad" };

export const isActive = ({ state }: Job) => state === "queued" || state === "running";

/** The database that a restore writes to. */
const targetOf = ({ database, request }: Job) => ("as" in request && request.as) || database;
/** The databases of a backup. None stands for all. */
const copiedBy = ({ request }: Job) => ("databases" in request && request.databases) || [];

function isAbout(job: Job, database: string): boolean {
  if (job.kind !== "backup") return job.database === database || targetOf(job) === database;
  return copiedBy(job).length === 0 || copiedBy(job).includes(database);
}

/** `shown` is the database that the page is about. */
function Subject({ job, shown }: { job: Job; shown: string | null }) {
  const { isAdmin } = useAccount();
  const { destination } = job.request;
  const { kind, database, restored_to, backup } = job;
  const [target, databases] = [targetOf(job), copiedBy(job)];
  return (
    <>
      {kind === "backup" ? (
        <>Backup of {databases.length > 0 ? <Links databases={databases} /> : "all databases"}</>
      ) : (
        <>
          Restore {target !== database && `of ${database} `}into {target && <DatabaseLink name={target} />}
        </>
      )}
      <small class="muted">{restored_to ? `To ${dateTime(restored_to)}` : backup}</small>
      {destination && (
        <small class="muted">
          {kind === "backup" ? "In " : "From "}
          {isAdmin ? (
            <a href={link("backups", shown, { destination })}>{visible(destination)}</a>
          ) : (
            visible(destination)
          )}
        </small>
      )}
    </>
  );
}

function Progress({ job }: { job: Job }) {
  const { progress, result, error, notes } = job;
  const figures = result && [
    plural(result.keys, "key"),
    result.kept > 0 && `${count(result.kept)} kept as they were`,
    result.expired > 0 && `${count(result.expired)} expired`,
  ];
  return (
    <>
      {isActive(job) && progress ? (
        <>
          {sentenceCase(progress.phase)}: {count(progress.done)}{" "}
          {!!progress.total && `of about ${count(progress.total)}`}
          {!!progress.total && <Meter share={progress.done / progress.total} label="Progress" />}
        </>
      ) : (
        (figures?.filter(Boolean).join(", ") ?? (!error && DASH))
      )}
      {error && <Failure error={withLabels(error)} />}
      {notes.map((note) => (
        <small class="muted">
          <Prose text={withLabels(note)} />
        </small>
      ))}
    </>
  );
}

interface Props {
  jobs: Job[];
  /** Only the jobs about this one are shown. */
  database: string | null;
  onChange: () => void;
}

export function Jobs({ jobs, database, onChange }: Props) {
  const { call, isAdmin } = useAccount();
  const [showsAll, setShowsAll] = useState(false);
  const [cancelling, setCancelling] = useState<Job>();
  const [finishing, setFinishing] = useState<Job>();
  const sorted = jobs
    .filter((job) => database === null || isAbout(job, database))
    .toSorted((a, b) => b.requested.localeCompare(a.requested));
  const mayFinish = ({ id }: Job) => jobs.some((job) => job.id === id && job.finish);
  const shown = sorted.filter((job, at) => showsAll || at < ROWS_FIRST || isActive(job) || mayFinish(job));
  if (sorted.length === 0) return null;

  const button = (title: string, onClick: () => void) => (
    <button type="button" class="small" onClick={onClick}>
      {title}
    </button>
  );
  const finish = ({ database, finish }: Job) =>
    call("POST /v1/databases/{name}/restore", { name: database ?? "", body: finish ?? {} }).then(onChange);
  return (
    <Card
      title="Jobs"
      actions={shown.length < sorted.length && button(`Show all ${sorted.length}`, () => setShowsAll(true))}
    >
      <Table
        label="Jobs"
        rows={shown}
        rowKey={({ id }) => id}
        columns={[
          { title: "Job", kind: "text", cell: (job) => <Subject job={job} shown={database} /> },
          { title: "Requested", cell: ({ requested }) => dateTime(requested) },
          { title: "State", cell: ({ state }) => <Badge tone={TONES[state]}>{sentenceCase(state)}</Badge> },
          { title: "Progress", kind: "text", cell: (job) => <Progress job={job} /> },
          isAdmin && {
            title: "Actions",
            kind: "buttons",
            cell: (job) =>
              isActive(job)
                ? button("Cancel", () => setCancelling(job))
                : mayFinish(job) && button("Finish", () => setFinishing(job)),
          },
        ]}
      />
      {cancelling && (
        <FormDialog
          title={`Stop the ${cancelling.kind}`}
          action="Stop"
          danger
          onSubmit={() => call("DELETE /v1/jobs/{id}", { id: cancelling.id }).then(onChange)}
          onClose={() => setCancelling(undefined)}
        >
          <p>
            {cancelling.kind === "backup"
              ? "The files of this backup are removed."
              : "A database that the restore has closed stays closed, until you finish the restore or drop the database."}
          </p>
        </FormDialog>
      )}
      {finishing && mayFinish(finishing) && (
        <ConfirmDialog
          title="Finish the restore"
          action="Finish"
          database={finishing.finish?.as ?? finishing.database ?? ""}
          onSubmit={() => finish(finishing)}
          onClose={() => setFinishing(undefined)}
        >
          This runs the restore again, with the same backup and time. It can overwrite or delete keys that were written
          since.
        </ConfirmDialog>
      )}
    </Card>
  );
}
