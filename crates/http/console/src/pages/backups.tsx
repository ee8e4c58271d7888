import { useAccount, useResource } from "../api/account";
import { absent, scoped } from "../api/http";
import type { Backups, DatabaseBackups } from "../api/types";
import { visible } from "../text/bytes";
import { DASH, dateTime, duration, sentenceCase } from "../text/format";
import { usePoll } from "../ui/hooks";
import { Badge, Card, Facts, Page } from "../ui/layout";
import { Empty, Failure, Loaded, Notice } from "../ui/states";
import { Table } from "../ui/table";

const INTERVAL_MS = 5000;
const PROBLEMS: Record<string, string> = { rpo_missed: "RPO missed", rto_missed: "RTO missed" };

function State({ backups }: { backups: DatabaseBackups }) {
  const problems = [...backups.problems, ...(backups.archive_gap ? ["archive_gap"] : [])];
  if (problems.length === 0) return backups.backup ? <Badge tone="good">OK</Badge> : <Badge>No backup yet</Badge>;
  return (
    <>
      {problems.map((problem) => (
        <Badge tone="bad">{PROBLEMS[problem] ?? sentenceCase(problem)}</Badge>
      ))}
      {backups.error && <small class="muted">{visible(backups.error)}</small>}
    </>
  );
}

function Restorable({ backups: { restorable_ms, last_open_ms, backup } }: { backups: DatabaseBackups }) {
  const range = restorable_ms && ([restorable_ms[0], last_open_ms ?? restorable_ms[1]] as const);
  if (!range || range[0] > range[1]) return <>{backup ? "The time of a backup" : DASH}</>;
  return (
    <>
      {dateTime(range[0])} to {dateTime(range[1])}
      <small class="muted">Any moment in these {duration(range[1] - range[0])}</small>
    </>
  );
}

function Databases({ databases }: { databases: DatabaseBackups[] }) {
  return (
    <Card title="Databases" note="A backup is good once it has passed its restore test.">
      <Table
        label="Backups"
        rows={databases}
        columns={[
          { title: "Database", cell: ({ name }) => <strong>{name}</strong> },
          { title: "State", cell: (backups) => <State backups={backups} /> },
          {
            title: "Last good backup",
            cell: ({ backup, age_ms }) =>
              backup ? (
                <>
                  {duration(age_ms)} ago <small class="muted">{backup}</small>
                </>
              ) : (
                DASH
              ),
          },
          { title: "Can be restored to", cell: (backups) => <Restorable backups={backups} /> },
          { title: "Archive lag", kind: "number", cell: ({ lag_ms }) => duration(lag_ms) },
          { title: "Test took", kind: "number", cell: ({ test_ms }) => duration(test_ms) },
        ]}
      />
    </Card>
  );
}

function Schedule({ backups: { schedule, running, next_in_ms } }: { backups: Backups }) {
  if (!schedule) {
    return (
      <div class="card">
        <Empty title="No backups are scheduled">
          Schedule them with <code>meridian backup schedule DESTINATION --every 24h --keep 7d,4w --archive 7d</code>
        </Empty>
      </div>
    );
  }
  const next = next_in_ms === null ? DASH : `In ${duration(next_in_ms)}`;
  return (
    <Card title="Schedule">
      <Facts
        facts={{
          Destination: <code>{visible(schedule.destination)}</code>,
          Interval: `Every ${duration(schedule.every_ms)}${schedule.at ? ` at ${schedule.at} UTC` : ""}`,
          "Next backup": running ? `Running on node ${running.node} for ${duration(running.elapsed_ms)}` : next,
          Retention: schedule.keep,
          "Archive of changes": schedule.archive_ms === null ? "Off" : `Kept for ${duration(schedule.archive_ms)}`,
          Encryption: schedule.key === null ? "Off" : `With the key ${schedule.key}`,
        }}
      />
    </Card>
  );
}

function OfCluster() {
  return (
    <Loaded poll={useResource<Backups>("v1/backups", INTERVAL_MS)}>
      {(backups) => (
        <>
          <Failure error={backups.error && `The last backup has failed: ${backups.error}`} />
          <Failure error={backups.archive_error && `Uploads to the archive fail: ${backups.archive_error}`} />
          {backups.archive_gap && (
            <Notice tone="warning">The archive has a gap, which the next good backup closes.</Notice>
          )}
          <Schedule backups={backups} />
          {backups.databases.length > 0 && <Databases databases={backups.databases} />}
        </>
      )}
    </Loaded>
  );
}

function OfTenant({ database }: { database: string | null }) {
  const { call } = useAccount();
  const load = () => call<DatabaseBackups>("GET", scoped(database, "backups")).catch(absent);
  return (
    <Loaded poll={usePoll(load, [database], INTERVAL_MS)}>
      {(backups) =>
        backups ? (
          <Databases databases={[backups]} />
        ) : (
          <div class="card">
            <Empty title="No backups are scheduled">The cluster's administrator can schedule them.</Empty>
          </div>
        )
      }
    </Loaded>
  );
}

export function BackupsPage({ database }: { database: string | null }) {
  return (
    <Page title="Backups" note="Scheduled backups, and the times to which a database can be restored.">
      {useAccount().isTenant ? <OfTenant database={database} /> : <OfCluster />}
    </Page>
  );
}
