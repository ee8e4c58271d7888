import { useState } from "preact/hooks";
import { useAccount } from "../../api/account";
import type { CreatedDatabase, Database } from "../../api/types";
import { link, navigate } from "../../route";
import { visible } from "../../text/bytes";
import { bytes, compact, count, duration, plural } from "../../text/format";
import { TextField } from "../../ui/fields";
import { useSettled } from "../../ui/hooks";
import { Icon } from "../../ui/icon";
import { Badge, Meter, Page } from "../../ui/layout";
import { Pager, usePages } from "../../ui/pager";
import { Empty, Loaded } from "../../ui/states";
import { DatabaseState } from "../../ui/status";
import { Table } from "../../ui/table";
import { ConnectDialog, withoutAddresses } from "./connect";
import { DatabaseForm } from "./form";
import { byProject } from "./projects";
import { describePlacement } from "./settings";

const PAGE_ROWS = 100;

function Memory({ database: { usage, memory_limit_bytes: limit } }: { database: Database }) {
  const used = usage.memory_bytes;
  return (
    <>
      {bytes(used)} {!!limit && `of ${bytes(limit)}`}
      {!!limit && used != null && <Meter share={used / limit} label="Memory used" />}
      <Age usage={usage} />
    </>
  );
}

const Age = ({ usage: { age_ms } }: Pick<Database, "usage">) =>
  age_ms == null ? null : <small class="muted">{duration(age_ms)} ago</small>;

function Databases({ databases }: { databases: Database[] }) {
  if (databases.length === 0) return <Empty title="No database matches" />;
  const size = (label: string) =>
    plural(databases.filter(({ project }) => (project ?? "") === label).length, "database");
  return (
    <Table
      label="Databases"
      groups={byProject(databases, size)}
      columns={[
        {
          title: "Name",
          cell: ({ name, mode }) => (
            <>
              <a href={link("databases", name)}>{name}</a> {mode !== "open" && <Badge tone="warning">{mode}</Badge>}
            </>
          ),
        },
        { title: "State", cell: (database) => <DatabaseState of={database} /> },
        { title: "Placement", cell: ({ placement }) => visible(describePlacement(placement)) },
        {
          title: "Keys",
          kind: "number",
          cell: ({ usage }) => (
            <>
              {count(usage.keys)} <Age usage={usage} />
            </>
          ),
        },
        { title: "Memory", kind: "number", cell: (database) => <Memory database={database} /> },
        { title: "Commands/s", kind: "number", cell: ({ usage }) => compact(usage.commands_per_second) },
        { title: "Clients", kind: "number", cell: ({ usage }) => count(usage.connections) },
      ]}
    />
  );
}

export function DatabaseList() {
  const { call, isAdmin } = useAccount();
  const [filter, setFilter] = useState("");
  const [isCreating, setCreating] = useState(false);
  const [created, setCreated] = useState<CreatedDatabase>();
  const search = useSettled(filter.trim(), 250);
  async function read(after: string | null) {
    const found = await call("GET /v1/databases", { limit: PAGE_ROWS + 1, search: search || null, after });
    const rows = found.slice(0, PAGE_ROWS);
    return { rows, next: found.length > PAGE_ROWS ? rows.at(-1)!.name : null };
  }
  const pages = usePages(read, search, undefined, 3000);

  const actions = (
    <>
      <TextField label="Filter" placeholder="Name or project" value={filter} onChange={setFilter} />
      {isAdmin && (
        <button type="button" class="primary" onClick={() => setCreating(true)}>
          <Icon name="plus" /> Create database
        </button>
      )}
    </>
  );
  return (
    <Page title="Databases" note="Each has its own keys, tokens, limits and placement." actions={actions}>
      <Loaded poll={pages.poll}>
        {({ rows }) => (
          <div class="card">
            <Databases databases={rows} />
            <Pager pages={pages} />
          </div>
        )}
      </Loaded>
      {isCreating && (
        <DatabaseForm
          onSave={async (body) => setCreated(await call("POST /v1/databases", { body: { name: "", ...body } }))}
          onClose={() => setCreating(false)}
        />
      )}
      {created && !isCreating && (
        <ConnectDialog
          database={created.name}
          dotenv={created.dotenv ?? withoutAddresses(created.tokens)}
          onClose={() => navigate("databases", created.name)}
        />
      )}
    </Page>
  );
}
