import { useState } from "preact/hooks";
import { useAccount, useResource } from "../../api/account";
import { LISTED_MAX, useExists, useHealth } from "../../api/health";
import { absent } from "../../api/http";
import type { Backups, Database, Job, Schedule } from "../../api/types";
import { navigate, type Route } from "../../route";
import { FormDialog } from "../../ui/dialog";
import { Form, TextField } from "../../ui/fields";
import { usePoll } from "../../ui/hooks";
import { Card, Page } from "../../ui/layout";
import { DatabasePicker } from "../../ui/scope";
import { Empty, Failure, Loaded, Notice } from "../../ui/states";
import { Databases, restorableRange } from "./databases";
import { useFlushes } from "./flushes";
import { BackupList, FlushList, type Place } from "./history";
import { isActive, Jobs } from "./jobs";
import { LABELS, throwWithLabels } from "./labels";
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

interface BackUpProps extends Scope {
  /** The destination that the page shows. */
  shown: string | undefined;
  onStart: (destination: string) => void;
  onClose: () => void;
}

function BackUpDialog({ database, shown, onStart, onClose }: BackUpProps) {
  const { call } = useAccount();
  const [destination, setDestination] = useState(shown ?? "");
  const body = { destination: destination.trim(), ...(database !== null && { databases: [database] }) };
  return (
    <FormDialog
      title={`Back up ${database ?? "all databases"}`}
      action="Back up"
      onSubmit={() => call("POST /v1/backups", { body }).then(() => onStart(body.destination), throwWithLabels)}
      onClose={onClose}
    >
      <TextField
        label={LABELS.destination}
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
  place: Place;
  databases: Database[];
  jobs: Job[];
  query: URLSearchParams;
  refreshes: number;
  onStart: () => void;
}

/** Listing a destination is slow, and in S3 costs money. It is repeated only after a backup, or on request. */
function Destination({ database, backups, place, databases, jobs, query, refreshes, onStart }: Contents) {
  const { call, isAdmin } = useAccount();
  const destination = place.destination ?? null;
  // The cluster reports only on the destination of its schedule.
  const schedule = destination === null ? backups.schedule : null;
  const states = schedule ? backups.databases.filter(({ name }) => database === null || name === database) : [];
  const ended = jobs.filter((job) => !isActive(job)).map(({ id }) => id);
  const version = [refreshes, ...states.map(({ backup }) => backup), ...ended].join();
  const inputs = [database, destination, schedule?.destination];
  const windowMs = schedule?.archive_ms ?? FORMER_WINDOW_MS;
  // A dropped database has no state.
  const expectsArchive = schedule?.archive_ms != null && (states.length === 0 || states.some(({ backup }) => backup));
  const list = usePoll(() => call("GET /v1/backups/list", { database, destination }), inputs, undefined, version);
  const flushes = useFlushes({ database, destination, windowMs, expectsArchive, states }, inputs, version);
  const leftOut = new Set(databases.filter(({ limits }) => limits.archive === false).map(({ name }) => name));
  const mayHaveArchive = (name: string) => schedule?.archive_ms != null && !leftOut.has(name);
  const exists = useExists(database) ?? true;
  return (
    <>
      {isAdmin && database !== null && (
        <RestoreCard
          key={destination}
          database={database}
          exists={exists}
          place={place}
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
      <FlushList poll={flushes} place={place} />
      <BackupList poll={list} database={database} place={place} />
    </>
  );
}

function DestinationChoice({ shown, onChoose }: { shown: string; onChoose: (destination: string) => void }) {
  const [typed, setTyped] = useState(shown);
  return (
    <Card title="Stored backups" note="Those of another destination, or of a former schedule, can be restored too.">
      <Form class="toolbar" onSubmit={() => onChoose(typed.trim())}>
        <TextField label="Folder or bucket" placeholder={DESTINATION_HINT} code value={typed} onChange={setTyped} />
        <button>Show</button>
      </Form>
    </Card>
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
  const scheduled = poll.data?.schedule?.destination;
  const named = (isAdmin && query.get("destination")) || undefined;
  const lastUsed = isAdmin ? (jobs.data?.[0]?.request.destination ?? undefined) : undefined;
  const shown = named ?? scheduled ?? lastUsed;
  const place: Place = shown === scheduled ? {} : { destination: shown };
  const show = (destination: string) => navigate("backups", database, destination ? { destination } : {});

  function refresh() {
    poll.reload();
    setRefreshes((old) => old + 1);
  }

  function showJob() {
    jobs.reload();
    scrollTo(0, 0);
  }

  function showBackup(destination: string) {
    if (destination !== shown) show(destination);
    showJob();
  }

  function showScheduled() {
    if (named) show("");
    poll.reload();
  }

  function showFormer({ destination }: Schedule) {
    show(destination);
    poll.reload();
  }

  const actions = (
    <>
      <DatabasePicker page="backups" database={database} kept={named ? { destination: named } : {}} />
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
            <ScheduleCard backups={backups} onChange={showScheduled} onRemove={showFormer} />
            {isAdmin && <DestinationChoice key={shown} shown={shown ?? ""} onChoose={show} />}
            {shown !== undefined && (
              <Destination
                {...{ database, databases, backups, place, query, refreshes }}
                jobs={jobs.data ?? []}
                onStart={showJob}
              />
            )}
          </>
        )}
      </Loaded>
      {isStarting && (
        <BackUpDialog database={database} shown={shown} onStart={showBackup} onClose={() => setStarting(false)} />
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
