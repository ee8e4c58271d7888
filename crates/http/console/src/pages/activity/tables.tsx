import { useState } from "preact/hooks";
import type { Activity, KeyReference } from "../../api/types";
import { fromBase64, preview, visible } from "../../text/bytes";
import { bytes, compact, count, DASH, dateTime, milliseconds, percent } from "../../text/format";
import { Card } from "../../ui/layout";
import { DatabaseLink, KeyLink } from "../../ui/links";
import { Empty } from "../../ui/states";
import { type Column, Table } from "../../ui/table";

const SLOW_ROWS_FIRST = 10;
const KEYS_HIDDEN = "This token may not see keys or arguments.";

function keyCell({ database, key_base64, number }: KeyReference & { number?: number }) {
  if (key_base64 == null) return <span class="muted">hidden</span>;
  const name = fromBase64(key_base64);
  // The data browser opens only the numbered database 0.
  return number ? <>{preview(name)}</> : <KeyLink database={database} name={name} />;
}

const KEY: Column<KeyReference> = { title: "Key", kind: "code", cell: keyCell };
const DATABASE: Column<{ database: string }> = {
  title: "Database",
  cell: ({ database }) => <DatabaseLink name={database} />,
};

export function SlowLog({ activity: { slow_log, shows_keys } }: { activity: Activity }) {
  const [showsAll, setShowsAll] = useState(false);
  const toggle = slow_log.length > SLOW_ROWS_FIRST && (
    <button type="button" onClick={() => setShowsAll(!showsAll)}>
      {showsAll ? "Show fewer" : `Show all ${slow_log.length}`}
    </button>
  );
  return (
    <Card title="Slow log" note={`Longest execution first. ${shows_keys ? "" : KEYS_HIDDEN}`} actions={toggle}>
      {slow_log.length === 0 ? (
        <Empty title="No slow commands" />
      ) : (
        <Table
          label="Slow log"
          rows={showsAll ? slow_log : slow_log.slice(0, SLOW_ROWS_FIRST)}
          columns={[
            { title: "Time", cell: ({ time_ms }) => <span class="nowrap">{dateTime(time_ms)}</span> },
            {
              title: "Executed",
              kind: "number",
              cell: ({ execution_us }) => (execution_us == null ? DASH : milliseconds(execution_us / 1000)),
            },
            { title: "Waited", kind: "number", cell: ({ duration_us }) => milliseconds(duration_us / 1000) },
            DATABASE,
            {
              title: "Command",
              kind: "code",
              cell: ({ command }) => <div class="clamped">{visible(command.join(" "))}</div>,
            },
            { title: "Client", cell: ({ client }) => visible(client) },
            { title: "Process", cell: ({ process }) => <span class="nowrap">{visible(process)}</span> },
          ]}
        />
      )}
    </Card>
  );
}

export function HotKeys({ activity: { hot_keys } }: { activity: Activity }) {
  return (
    <Card title="Hot keys">
      {hot_keys.length === 0 ? (
        <Empty title="No hot keys">No key gets a large share of the commands.</Empty>
      ) : (
        <Table
          label="Hot keys"
          rows={hot_keys}
          columns={[
            KEY,
            DATABASE,
            { title: "Calls/s", kind: "number", cell: (key) => compact(key.calls_per_second) },
            { title: "Share", kind: "number", cell: (key) => percent(key.share) },
          ]}
        />
      )}
    </Card>
  );
}

export function BigKeys({ activity: { big_keys } }: { activity: Activity }) {
  return (
    <Card title="Big keys">
      {big_keys.length === 0 ? (
        <Empty title="No big keys">Keys of 64 KB or more appear here.</Empty>
      ) : (
        <Table
          label="Big keys"
          rows={big_keys}
          columns={[
            KEY,
            {
              title: "Database",
              cell: ({ database, number }) => (
                <>
                  <DatabaseLink name={database} /> {number > 0 && `(${number})`}
                </>
              ),
            },
            { title: "Type", cell: (key) => key.type },
            { title: "Elements", kind: "number", cell: (key) => count(key.elements) },
            { title: "Size", kind: "number", cell: (key) => bytes(key.bytes) },
          ]}
        />
      )}
    </Card>
  );
}
