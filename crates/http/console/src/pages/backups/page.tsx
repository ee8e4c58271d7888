import { useState } from "preact/hooks";
import { useAccount, useResource } from "../../api/account";
import { LISTED_MAX, useExists, useHealth } from "../../api/health";
import { absent, messageOf } from "../../api/http";
import type { Backups, Database, Job, Schedule } from "../../api/types";
import type { Route } from "../../route";
import { FormDialog } from "../../ui/dialog";
import { TextField } from "../../ui/fields";
import { usePoll } from "../../ui/hooks";
import { Page } from "../../ui/layout";
import { DatabasePicker } from "../../ui/scope";
import { Empty, Failure, Loaded, Notice } from "../../ui/states";
import { Databases, restorableRange } from "./databases";
import { BackupList, FlushList } from "./history";
import { isActive, Jobs } from "./jobs";
import { RestoreCard } from "./restore";
import { DESTINATION_HINT, ScheduleCard } from "./schedule";

const TITLE = "Backups";
const NOTE = "Backups, and the times to which a database can be restored.";
const INTERVAL_MS = { state: 5000, jobs: 1000 };
/** The window of an archive that has ended, whose segments may still be there. */
const FORMER_WINDOW_MS = 7 * 86_400_000;

interface Scope {
  database: string | null;
}

function BackUpDialog(props: Scope & { schedule?: Schedule | null; onStart: () => void; onClose: () => void }) {
  const { database, schedule } = props;
  const { call } = useAccount();
  const [destination, setDestination] = useState(schedule?.destination ?? "");
  const body = { destination: destination.trim(), ...(database !== null && { databases: [database] }) };
  return (
    <FormDialog
      title={`Back up ${database ?? "all databases"}`}
      action="Back up"
      onSubmit={() => call("POST /v1/backups", { body }).then(props.onStart)}
      onClose={props.onClose}
    >
      <TextField
        label="Destination"
        hint={DESTINATION_HINT}
        code
        required
        value={destination}
        onChange={setDestination}
      />
      <p class="muted">The schedule neither tests nor deletes a manual backup.</p>
    </FormDialog>
  );
}

function Problems({ backups }: { backups: Backups }) {
  return (
    <>
      <Failure error={backups.destination_error && `The destination is lost: ${backups.destination_error}`} />
      <Failure error={backups.error && `The last backup has failed: ${backups.error}`} />
      <Failure error={backups.archive_error && `Uploads to the archive fail: ${backups.archive_error}`} />
      {backups.archive_gap && <Notice tone="warning">The archive has a gap, which the next good backup closes.</Notice>}
    </>
  );
}

interface Contents extends Scope {
  backups: Backups;
  schedule: Schedule;
  databases: Database[];
  jobs: Job[];
  query: URLSearchParams;
  refreshes: number;
  onStart: () => void;
}

/** Listing a destination is slow, and in S3 costs money. It is repeated only after a backup, or on request. */
function Destination({ database, backups, schedule, databases, jobs, query, refreshes, onStart }: Contents) {
  const { call, isAdmin } = useAccount();
  const states = backups.databases.filter(({ name }) => database === null || name === database);
  const ended = jobs.filter((job) => !isActive(job)).map(({ id }) => id);
  const version = [refreshes, ...states.map(({ backup }) => backup), ...ended].join();
  const inputs = [database, schedule.destination];
  const since_seconds = Math.ceil((schedule.archive_ms ?? FORMER_WINDOW_MS) / 1000);
  // A dropped database has no state.
  const expectsArchive = schedule.archive_ms != null && (states.length === 0 || states.some(({ backup }) => backup));
  function withoutArchive(error: unknown) {
    if (!expectsArchive && messageOf(error).includes("there is no archive")) return [];
    throw error;
  }
  const list = usePoll(() => call("GET /v1/backups/list", { database }), inputs, undefined, version);
  const flushes = usePoll(
    () => call("GET /v1/backups/flushes", { database, since_seconds }).catch(withoutArchive),
    inputs,
    undefined,
    version,
  );
  const leftOut = new Set(databases.filter(({ limits }) => limits.archive === false).map(({ name }) => name));
  const mayHaveArchive = (name: string) => schedule.archive_ms != null && !leftOut.has(name);
  const exists = useExists(database) ?? true;
  return (
    <>
      {isAdmin && database !== null && (
        <RestoreCard
          database={database}
          exists={exists}
          range={states[0] ? restorableRange(states[0]) : null}
          backups={list.data ?? []}
          flushes={flushes.data ?? []}
          query={query}
          onStart={onStart}
        />
      )}
      {states.length > 0 && (
        <Databases databases={states} mayHaveArchive={mayHaveArchive} offersRestore={database === null} />
      )}
      {states.length === LISTED_MAX && (
        <p class="muted">
          At most {LISTED_MAX} databases are listed, those with a problem first. Choose one to see its own.
        </p>
      )}
      <FlushList poll={flushes} />
      <BackupList poll={list} database={database} />
    </>
  );
}

function OfCluster({ database, query }: Scope & Route) {
  const { isAdmin } = useAccount();
  const poll = useResource("GET /v1/backups", { limit: LISTED_MAX, database }, INTERVAL_MS.state);
  const jobs = useResource("GET /v1/jobs", {}, INTERVAL_MS.jobs);
  const listed = { limit: LISTED_MAX, search: database };
  const databases = useResource("GET /v1/databases", listed, INTERVAL_MS.state).data ?? [];
  const [refreshes, setRefreshes] = useState(0);
  const [isStarting, setStarting] = useState(false);

  function refresh() {
    poll.reload();
    setRefreshes((old) => old + 1);
  }

  function showJob() {
    jobs.reload();
    scrollTo(0, 0);
  }

  const actions = (
    <>
      <DatabasePicker page="backups" database={database} />
      <button type="button" onClick={refresh}>
        Refresh
      </button>
      {isAdmin && poll.data && (
        <button type="button" class="primary" onClick={() => setStarting(true)}>
          Back up now
        </button>
      )}
    </>
  );
  return (
    <Page title={TITLE} note={NOTE} actions={actions}>
      <Loaded poll={poll}>
        {(backups) => (
          <>
            <Problems backups={backups} />
            <Loaded poll={jobs}>{(all) => <Jobs jobs={all} database={database} onChange={jobs.reload} />}</Loaded>
            <ScheduleCard backups={backups} onChange={poll.reload} />
            {backups.schedule && (
              <Destination
                {...{ database, databases, backups, query, refreshes }}
                schedule={backups.schedule}
                jobs={jobs.data ?? []}
                onStart={showJob}
              />
            )}
          </>
        )}
      </Loaded>
      {isStarting && (
        <BackUpDialog
          database={database}
          schedule={poll.data?.schedule}
          onStart={showJob}
          onClose={() => setStarting(false)}
        />
      )}
    </Page>
  );
}

function OfTenant({ name }: { name: string }) {
  const { call } = useAccount();
  const load = () => call("GET /v1/databases/{name}/backups", { name }).catch(absent);
  // A tenant cannot read the schedule. While its database is well, a missing report means that it has no archive.
  const isWell = useHealth().data?.databases.every(({ state }) => state === "ok");
  return (
    <Page title={TITLE} note={NOTE}>
      <Loaded poll={usePoll(load, [name], INTERVAL_MS.state)}>
        {(backups) =>
          backups ? (
            <Databases databases={[backups]} mayHaveArchive={() => !isWell} />
          ) : (
            <div class="card">
              <Empty title="No backups are scheduled">The cluster's administrator can schedule them.</Empty>
            </div>
          )
        }
      </Loaded>
    </Page>
  );
}

export const BackupsPage = (props: Scope & Route) =>
  useAccount().isTenant ? <OfTenant name={props.database!} /> : <OfCluster {...props} />;
