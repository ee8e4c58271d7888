import { useState } from "preact/hooks";
import { useAccount, useResource } from "../../api/account";
import { databasePath, scoped } from "../../api/http";
import type { Database, Explanation, Limits } from "../../api/types";
import { link, navigate } from "../../route";
import { visible } from "../../text/bytes";
import { bytes, compact, count, decimal, plural } from "../../text/format";
import { ConfirmDialog } from "../../ui/dialog";
import { Card, Facts, Page, Tile } from "../../ui/layout";
import { Loaded, Notice } from "../../ui/states";
import { Explained } from "./explanation";
import { DatabaseForm } from "./form";
import { describePlacement, NUMERIC_LIMITS } from "./settings";
import { Tokens } from "./tokens";

const MODES: Record<string, string> = {
  loading: "A restore has closed this database to its clients.",
  following: "This database follows a Redis that is being migrated.",
  "read-only": "This database is read-only.",
};

function limitFacts(limits: Limits): Record<string, string> {
  const set = NUMERIC_LIMITS.filter(({ field }) => limits[field]);
  return {
    Memory: "No limit",
    ...Object.fromEntries(
      set.map(({ field, title, kind }) => [title, (kind === "size" ? bytes : decimal)(limits[field])]),
    ),
    Eviction: limits.eviction ?? "noeviction",
    "Allowed networks": limits.allowed_ips?.join(", ") || "All",
    ...(limits.archive === false && { "Archive of changes": "Left out" }),
  };
}

function Overview({ database: { mode, usage, limits, placement, reads, slots, endpoints } }: { database: Database }) {
  const of = (limit: number | undefined, format: (value: number) => string) =>
    limit ? `Limit ${format(limit)}` : undefined;
  return (
    <>
      {mode !== "open" && <Notice tone="warning">{MODES[mode] ?? mode}</Notice>}
      <div class="tiles">
        <Tile label="Keys" value={count(usage.keys)} />
        <Tile label="Memory" value={bytes(usage.memory_bytes)} note={of(limits.memory_bytes, bytes)} />
        <Tile
          label="Commands per second"
          value={compact(usage.commands_per_second)}
          note={of(limits.commands_per_second, count)}
        />
        <Tile label="Clients" value={count(usage.connections)} note={of(limits.connections, count)} />
      </div>
      <div class="columns">
        <Card title="Settings">
          <Facts
            facts={{
              Placement: visible(describePlacement(placement)),
              "Read consistency": reads,
              Shards: count(slots.shards) + (slots.moving ? `, ${plural(slots.moving, "slot")} moving` : ""),
              ...(endpoints.redis && { "Redis endpoint": <code>{endpoints.redis.url}</code> }),
              ...(endpoints.http && { "HTTP endpoint": <code>{endpoints.http.url}</code> }),
            }}
          />
        </Card>
        <Card title="Limits">
          <Facts facts={limitFacts(limits)} />
        </Card>
      </div>
    </>
  );
}

function Expectations({ name }: { name: string }) {
  const poll = useResource<Explanation>(scoped(name, "explain"), 5000);
  return (
    <Card title="Latency and failures">
      <Loaded poll={poll}>{(explanation) => <Explained explanation={explanation} />}</Loaded>
    </Card>
  );
}

export function DatabaseDetails({ name }: { name: string }) {
  const { call, isAdmin, isTenant } = useAccount();
  const path = databasePath(name);
  const poll = useResource<Database>(path, 3000);
  const [dialog, setDialog] = useState<"alter" | "drop">();
  const close = () => setDialog(undefined);

  const actions = poll.data && !isTenant && (
    <>
      {isAdmin && (
        <a class="button" href={link("data", name)}>
          Browse data
        </a>
      )}
      <a class="button" href={link("activity", name)}>
        Show activity
      </a>
      {isAdmin && (
        <button type="button" onClick={() => setDialog("alter")}>
          Alter
        </button>
      )}
      {isAdmin && name !== "default" && (
        <button type="button" class="destructive" onClick={() => setDialog("drop")}>
          Drop
        </button>
      )}
    </>
  );
  return (
    <Page
      title={name}
      note={poll.data?.project ? `Database in the project ${visible(poll.data.project)}` : "Database"}
      actions={actions}
    >
      <Loaded poll={poll}>
        {(database) => (
          <>
            <Overview database={database} />
            {!isTenant && <Tokens database={name} />}
            {!isTenant && <Expectations name={name} />}
            {dialog === "alter" && (
              <DatabaseForm
                database={database}
                onSave={(body) => call("PATCH", path, body).then(poll.reload)}
                onClose={close}
              />
            )}
            {dialog === "drop" && (
              <ConfirmDialog
                title={`Drop ${name}`}
                action="Drop"
                database={name}
                onSubmit={() => call("DELETE", path).then(() => navigate("databases"))}
                onClose={close}
              >
                This deletes the database with its {plural(database.usage.keys, "key")} and all its tokens. It cannot be
                undone.
              </ConfirmDialog>
            )}
          </>
        )}
      </Loaded>
    </Page>
  );
}
