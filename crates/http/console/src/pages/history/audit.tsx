// The audit logs of all nodes, merged by time.
import { useState } from "preact/hooks";
import { useAccount } from "../../api/account";
import type { AuditRecord } from "../../api/types";
import { visible } from "../../text/bytes";
import { DASH, dateTime, sentenceCase } from "../../text/format";
import { Form, TextField } from "../../ui/fields";
import { Badge, Page, type Tone } from "../../ui/layout";
import { DatabaseLink, NodeLink } from "../../ui/links";
import { Pager, usePages } from "../../ui/pager";
import { DatabasePicker } from "../../ui/scope";
import { Empty, Loaded, Notice } from "../../ui/states";
import { Table } from "../../ui/table";

const PAGE_ROWS = 50;
const TONES: Record<string, Tone | undefined> = { ok: "good", denied: "bad", failed: "warning" };

function Records({ records }: { records: AuditRecord[] }) {
  if (records.length === 0)
    return (
      <Empty title="No records">
        <code>meridian dev</code> keeps an audit log only with <code>--data</code>.
      </Empty>
    );
  return (
    <Table
      label="Audit log"
      rows={records}
      columns={[
        { title: "Time", cell: ({ time }) => <span class="nowrap">{dateTime(time)}</span> },
        {
          title: "User",
          cell: ({ user, from, via }) => (
            <>
              {visible(user)} <small class="muted nowrap">{visible([via, from].filter(Boolean).join(" from "))}</small>
            </>
          ),
        },
        {
          title: "Action",
          kind: "text",
          cell: ({ command, names = [] }) => <span class="code">{visible([command, ...names].join(" "))}</span>,
        },
        { title: "Database", cell: ({ database }) => (database ? <DatabaseLink name={database} /> : DASH) },
        { title: "Recorded by", cell: ({ node }) => <NodeLink id={node} /> },
        {
          title: "Result",
          cell: ({ result, error }) => (
            <>
              <Badge tone={TONES[result]}>{result === "ok" ? "OK" : sentenceCase(result)}</Badge>
              {error && <small class="muted">{visible(error)}</small>}
            </>
          ),
        },
      ]}
    />
  );
}

export function AuditPage({ database }: { database: string | null }) {
  const { call } = useAccount();
  const [typed, setTyped] = useState({ user: "", node: "" });
  const [filter, setFilter] = useState(typed);
  const [missing, setMissing] = useState<string[]>([]);
  async function read(before: string | null) {
    const found = await call("GET /v1/audit", { limit: PAGE_ROWS + 1, before, database, ...filter });
    const rows = found.records.slice(0, PAGE_ROWS);
    setMissing(found.missing);
    return { rows, next: found.records.length > PAGE_ROWS ? rows.at(-1)!.time : null };
  }
  const pages = usePages(read, filter);
  return (
    <Page
      title="Audit log"
      note="The actions that the nodes have recorded, newest first."
      actions={<DatabasePicker page="audit" database={database} />}
    >
      {missing.length > 0 && <Notice tone="warning">Records are missing: {visible(missing.join("; "))}</Notice>}
      <div class="card">
        <Form class="toolbar" onSubmit={() => setFilter({ user: typed.user, node: typed.node.trim() })}>
          <TextField
            label="User"
            placeholder="All"
            value={typed.user}
            onChange={(user) => setTyped({ ...typed, user })}
          />
          <TextField
            label="Node"
            placeholder="All"
            value={typed.node}
            onChange={(node) => setTyped({ ...typed, node })}
          />
          <button>Show</button>
        </Form>
        <Loaded poll={pages.poll}>{({ rows }) => <Records records={rows} />}</Loaded>
        <Pager pages={pages} />
      </div>
    </Page>
  );
}
