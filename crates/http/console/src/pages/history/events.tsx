// The events that the cluster keeps: as a page, and as a card on the page of their subject.
import { useAccount, useResource } from "../../api/account";
import { LISTED_MAX } from "../../api/health";
import type { ClusterEvent } from "../../api/types";
import { link, type Route } from "../../route";
import { dateTime, sentenceCase } from "../../text/format";
import { isNumber } from "../../text/route";
import { Badge, Card, Page } from "../../ui/layout";
import { Links } from "../../ui/links";
import { Pager, usePages } from "../../ui/pager";
import { Prose } from "../../ui/prose";
import { DatabasePicker } from "../../ui/scope";
import { Empty, Loaded, Notice } from "../../ui/states";
import { SEVERITY_TONES } from "../../ui/status";
import { Table } from "../../ui/table";

const PAGE_ROWS = 50;
const RECENT_ROWS = 8;
/** The API cannot select by shard, so a shard's events are looked for among this many. */
const SEARCHED_ROWS = 500;

function Kind({ event: { kind, severity } }: { event: ClusterEvent }) {
  const tone = kind === "finding_raised" && severity ? SEVERITY_TONES[severity] : "neutral";
  return <Badge tone={kind === "finding_resolved" ? "good" : tone}>{sentenceCase(kind)}</Badge>;
}

function Events({ events }: { events: ClusterEvent[] }) {
  if (events.length === 0) return <Empty title="No events" />;
  return (
    <Table
      label="Events"
      rows={events}
      rowKey={({ id }) => String(id)}
      columns={[
        { title: "Time", cell: ({ time_ms }) => <span class="nowrap">{dateTime(time_ms)}</span> },
        { title: "Kind", cell: (event) => <Kind event={event} /> },
        { title: "Event", kind: "text", cell: ({ text }) => <Prose text={text} /> },
        { title: "About", kind: "text", cell: (event) => <Links {...event} /> },
      ]}
    />
  );
}

export function RecentEvents({ database, node, shard }: { database?: string; node?: number; shard?: number }) {
  const isOfShard = shard !== undefined;
  const limit = isOfShard ? SEARCHED_ROWS : RECENT_ROWS;
  const poll = useResource("GET /v1/events", { limit, database, node }, isOfShard ? 10_000 : 3000);
  const all = link("events", database, node === undefined ? undefined : { node: String(node) });
  return (
    <Card title="Recent events" actions={<a href={all}>All events</a>}>
      <Loaded poll={poll}>
        {(events) => (
          <Events events={events.filter(({ shards }) => !isOfShard || shards.includes(shard)).slice(0, RECENT_ROWS)} />
        )}
      </Loaded>
    </Card>
  );
}

export function EventsPage({ database, query }: Route & { database: string | null }) {
  const { call } = useAccount();
  const node = isNumber(query.get("node")) ? query.get("node") : null;
  async function read(before: string | null) {
    const found = await call("GET /v1/events", { limit: PAGE_ROWS + 1, before, database, node });
    const rows = found.slice(0, PAGE_ROWS);
    return { rows, next: found.length > PAGE_ROWS ? String(rows.at(-1)!.id) : null };
  }
  const pages = usePages(read, node, undefined, 5000);
  const meta = useResource("GET /v1/cluster", { limit: LISTED_MAX }, 5000).data?.shards.find(({ id }) => id === 0);
  return (
    <Page
      title={node ? `Events of node ${node}` : "Events"}
      note="Failovers, moves, changes of settings, backups and findings, newest first."
      actions={<DatabasePicker page="events" database={database} />}
    >
      {meta?.state === "down" && (
        <Notice tone="warning">No events are recorded while the meta shard has no leader.</Notice>
      )}
      <div class="card">
        <Loaded poll={pages.poll}>{({ rows }) => <Events events={rows} />}</Loaded>
        <Pager pages={pages} />
      </div>
    </Page>
  );
}
