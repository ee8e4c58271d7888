// The contents of the destination: its backups, and the flushes in its archive.
import { useState } from "preact/hooks";
import { useAccount } from "../../api/account";
import type { Backup, Flush } from "../../api/types";
import { link } from "../../route";
import { visible } from "../../text/bytes";
import { bytes, count, DASH, dateTime, sentenceCase, sum } from "../../text/format";
import type { Poll } from "../../ui/hooks";
import { Badge, Card, type Tone } from "../../ui/layout";
import { Empty, Loaded } from "../../ui/states";
import { Table } from "../../ui/table";

const ROWS_FIRST = 10;
const TONES: Record<string, Tone | undefined> = {
  complete: "good",
  partial: "warning",
  damaged: "bad",
  unreadable: "bad",
};

export const flushTitle = ({ kind }: Flush) =>
  kind === "drop" || kind === "rewind" ? sentenceCase(kind) : kind.toUpperCase();

/** The part of the route that names a destination other than the schedule's. */
export type Place = { destination?: string };

/** Only a backup's manifest has its kind and its time, and one that still runs has no manifest. */
const kindOf = ({ begun, scheduled }: Backup) => (!begun ? DASH : scheduled ? "Scheduled" : "Manual");

/** Shows the first rows, and the button for the others. */
function useFirstRows(total = 0) {
  const [limit, setLimit] = useState(ROWS_FIRST);
  const more = total > limit && (
    <button type="button" class="small" onClick={() => setLimit(limit * 5)}>
      Show more of {count(total)}
    </button>
  );
  return { limit, more };
}

function BackupState({ backup: { state, error, databases } }: { backup: Backup }) {
  return (
    <>
      <Badge tone={TONES[state]}>{sentenceCase(state)}</Badge>
      {databases.length > 0 && databases.every(({ tested }) => tested) && <Badge>Tested</Badge>}
      {databases.some(({ encrypted }) => encrypted) && <Badge>Encrypted</Badge>}
      {error && <small class="muted">{visible(error)}</small>}
    </>
  );
}

export function BackupList({ poll, database, place }: { poll: Poll<Backup[]>; database: string | null; place: Place }) {
  const { isAdmin } = useAccount();
  const { limit, more } = useFirstRows(poll.data?.length);
  const copies = (backup: Backup) => backup.databases.filter(({ name }) => database === null || name === database);
  const total = (backup: Backup, field: "keys" | "bytes") =>
    copies(backup).length > 0 ? sum(copies(backup).map((copy) => copy[field])) : null;

  function restoreLinks(backup: Backup) {
    const target = (name: string) => link("backups", name, { ...place, backup: backup.name });
    if (database !== null)
      return (
        copies(backup).length > 0 && (
          <a class="button small" href={target(database)}>
            Restore this
          </a>
        )
      );
    // The picker lacks the databases that were dropped.
    const options = backup.databases.map(({ name }) => <option value={name}>{visible(name)}</option>);
    return (
      options.length > 0 && (
        <select
          aria-label="Restore a database"
          onChange={(event) => (location.hash = target(event.currentTarget.value))}
        >
          <option value="">Restore…</option>
          {options}
        </select>
      )
    );
  }

  return (
    <Card title="Backups at the destination" actions={more}>
      <Loaded poll={poll}>
        {(backups) =>
          backups.length === 0 ? (
            <Empty title="No backups" />
          ) : (
            <Table
              label="Backups"
              rows={backups.slice(0, limit)}
              rowKey={({ name }) => name}
              columns={[
                {
                  title: "Begun",
                  kind: "text",
                  cell: ({ begun, name }) => (
                    <>
                      {dateTime(begun)} <small class="muted">{visible(name)}</small>
                    </>
                  ),
                },
                { title: "Kind", cell: kindOf },
                { title: "State", cell: (backup) => <BackupState backup={backup} /> },
                database === null && {
                  title: "Databases",
                  kind: "number",
                  cell: ({ databases }) => count(databases.length || null),
                },
                { title: "Keys", kind: "number", cell: (backup) => count(total(backup, "keys")) },
                { title: "Size", kind: "number", cell: (backup) => bytes(total(backup, "bytes")) },
                isAdmin && { title: "Actions", kind: "buttons", cell: restoreLinks },
              ]}
            />
          )
        }
      </Loaded>
    </Card>
  );
}

export function FlushList({ poll, place }: { poll: Poll<Flush[]>; place: Place }) {
  const { isAdmin } = useAccount();
  const { limit, more } = useFirstRows(poll.data?.length);
  return (
    <Card title="Flushes and drops" note="The archive can restore a database to just before each." actions={more}>
      <Loaded poll={poll}>
        {(flushes) =>
          flushes.length === 0 ? (
            <Empty title="None in the archive">One of the last seconds appears once it is uploaded.</Empty>
          ) : (
            <Table
              label="Flushes"
              rows={flushes.slice(0, limit)}
              columns={[
                { title: "Time", cell: ({ time_ms }) => dateTime(time_ms) },
                { title: "Database", cell: ({ database }) => <a href={link("backups", database)}>{database}</a> },
                { title: "Command", cell: flushTitle },
                { title: "Keys", kind: "number", cell: ({ keys }) => count(keys) },
                isAdmin && {
                  title: "Actions",
                  kind: "buttons",
                  cell: ({ id, database, kind }) => (
                    <a class="button small" href={link("backups", database, { ...place, before: id })}>
                      {kind === "rewind" ? "Undo the rewind" : "Restore to before"}
                    </a>
                  ),
                },
              ]}
            />
          )
        }
      </Loaded>
    </Card>
  );
}
