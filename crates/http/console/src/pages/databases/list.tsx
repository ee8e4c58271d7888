import { useState } from "preact/hooks";
import { useAccount, useResource } from "../../api/account";
import type { CreatedToken, Database } from "../../api/types";
import { link, navigate } from "../../route";
import { visible } from "../../text/bytes";
import { bytes, compact, count, plural } from "../../text/format";
import { TextField } from "../../ui/fields";
import { Icon } from "../../ui/icon";
import { Badge, Meter, Page } from "../../ui/layout";
import { SecretDialog } from "../../ui/secret";
import { Empty, Loaded } from "../../ui/states";
import { Table } from "../../ui/table";
import { DatabaseForm } from "./form";
import { byProject } from "./projects";
import { describePlacement } from "./settings";

type Created = Database & { tokens: CreatedToken[] };

function Memory({ database: { usage, limits } }: { database: Database }) {
  if (!limits.memory_bytes) return <>{bytes(usage.memory_bytes)}</>;
  return (
    <>
      {bytes(usage.memory_bytes)} of {bytes(limits.memory_bytes)}
      <Meter share={usage.memory_bytes / limits.memory_bytes} label="Memory used" />
    </>
  );
}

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
        { title: "Placement", cell: ({ placement }) => visible(describePlacement(placement)) },
        { title: "Keys", kind: "number", cell: ({ usage }) => count(usage.keys) },
        { title: "Memory", kind: "number", cell: (database) => <Memory database={database} /> },
        { title: "Commands/s", kind: "number", cell: ({ usage }) => compact(usage.commands_per_second) },
        { title: "Clients", kind: "number", cell: ({ usage }) => count(usage.connections) },
      ]}
    />
  );
}

export function DatabaseList() {
  const { call, isAdmin } = useAccount();
  const poll = useResource<Database[]>("v1/databases", 3000);
  const [filter, setFilter] = useState("");
  const [isCreating, setCreating] = useState(false);
  const [created, setCreated] = useState<Created>();
  const matches = ({ name, project }: Database) =>
    `${name} ${project ?? ""}`.toLowerCase().includes(filter.trim().toLowerCase());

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
      <Loaded poll={poll}>
        {(databases) => (
          <div class="card">
            <Databases databases={databases.filter(matches)} />
          </div>
        )}
      </Loaded>
      {isCreating && (
        <DatabaseForm
          onSave={async (body) => setCreated(await call<Created>("POST", "v1/databases", body))}
          onClose={() => setCreating(false)}
        />
      )}
      {created && !isCreating && (
        <SecretDialog
          secret={{
            title: `Tokens of ${created.name}`,
            text: created.tokens.map(({ access, token }) => `${access}: ${token}`).join("\n"),
          }}
          onClose={() => navigate("databases", created.name)}
        />
      )}
    </Page>
  );
}
