// The state of each database's backups.
import { useAccount } from "../../api/account";
import type { DatabaseBackups } from "../../api/types";
import { link } from "../../route";
import { visible } from "../../text/bytes";
import { DASH, dateTime, duration, sentenceCase } from "../../text/format";
import { Badge, Card } from "../../ui/layout";
import { DatabaseLink } from "../../ui/links";
import { Table } from "../../ui/table";

/** The first and the last time to which a database can be restored, in Unix milliseconds. */
export function restorableRange({ restorable_ms, last_open_ms }: DatabaseBackups): [number, number] | null {
  const [from, end] = restorable_ms ?? [];
  const to = last_open_ms ?? end;
  return from === undefined || to === undefined || from > to ? null : [from, to];
}

const PROBLEMS: Record<string, string> = { rpo_missed: "RPO missed", rto_missed: "RTO missed" };

interface Row {
  backups: DatabaseBackups;
  /** It may have an archive, but nothing is reported about that, as without a meta leader. */
  isUnknown: boolean;
}

function State({ backups, isUnknown }: Row) {
  const problems = [...backups.problems, ...(backups.archive_gap ? ["archive_gap"] : [])];
  if (problems.length === 0 && !backups.backup && !restorableRange(backups)) return <Badge>No backup yet</Badge>;
  if (problems.length === 0) return isUnknown ? <Badge>Archive unknown</Badge> : <Badge tone="good">OK</Badge>;
  return (
    <>
      {problems.map((problem) => (
        <Badge tone="bad">{PROBLEMS[problem] ?? sentenceCase(problem)}</Badge>
      ))}
      {backups.error && <small class="muted">{visible(backups.error)}</small>}
    </>
  );
}

function Restorable({ backups, isUnknown }: Row) {
  const range = restorableRange(backups);
  if (!range) return <>{backups.backup && !isUnknown ? "The time of a backup" : DASH}</>;
  return (
    <>
      {dateTime(range[0])} to {dateTime(range[1])}
      <small class="muted">Any moment in these {duration(range[1] - range[0])}</small>
    </>
  );
}

interface Props {
  databases: DatabaseBackups[];
  mayHaveArchive: (name: string) => boolean;
  offersRestore?: boolean;
}

export function Databases({ databases, mayHaveArchive, offersRestore }: Props) {
  const { isAdmin } = useAccount();
  const row = (backups: DatabaseBackups): Row => ({
    backups,
    isUnknown: backups.lag_ms == null && mayHaveArchive(backups.name),
  });
  return (
    <Card title="Databases" note="A backup is good once it has passed its restore test.">
      <Table
        label="Databases"
        rows={databases}
        columns={[
          { title: "Database", cell: ({ name }) => <DatabaseLink name={name} /> },
          { title: "State", cell: (backups) => <State {...row(backups)} /> },
          {
            title: "Last good backup",
            kind: "text",
            cell: ({ backup, age_ms }) =>
              backup ? (
                <>
                  {duration(age_ms)} ago <small class="muted">{backup}</small>
                </>
              ) : (
                DASH
              ),
          },
          { title: "Can be restored to", kind: "text", cell: (backups) => <Restorable {...row(backups)} /> },
          { title: "Archive lag", kind: "number", cell: ({ lag_ms }) => duration(lag_ms) },
          { title: "Test took", kind: "number", cell: ({ test_ms }) => duration(test_ms) },
          isAdmin &&
            !!offersRestore && {
              title: "Actions",
              kind: "buttons",
              cell: ({ name }) => (
                <a class="button small" href={link("backups", name)}>
                  Restore
                </a>
              ),
            },
        ]}
      />
    </Card>
  );
}
