import { useState } from "preact/hooks";
import { useAccount, useResource } from "../../api/account";
import { LISTED_MAX } from "../../api/health";
import type { Database, Limits } from "../../api/types";
import { chosenDatabase, link, navigate } from "../../route";
import { visible } from "../../text/bytes";
import { bytes, compact, count, decimal, duration, plural } from "../../text/format";
import { ConfirmDialog } from "../../ui/dialog";
import { Card, Facts, Page, Tile } from "../../ui/layout";
import { Loaded, Notice } from "../../ui/states";
import { DatabaseState } from "../../ui/status";
import { Shards } from "../cluster/shards";
import { FindingNotices } from "../findings/summary";
import { RecentEvents } from "../history/events";
import { ConnectCard } from "./connect";
import { Explained } from "./explanation";
import { DatabaseForm } from "./form";
import { describePlacement, MEMORY_RISK, NUMERIC_LIMITS } from "./settings";
import { Tokens } from "./tokens";

const MODES: Record<string, string> = {
  loading: "A restore has closed this database to its clients.",
  following: "This database follows a Redis that is being migrated.",
  "read-only": "This database is read-only.",
};

function limitFacts(limits: Limits): Record<string, string> {
  const set = NUMERIC_LIMITS.filter(({ field }) => limits[field]);
  return {
    ...(!limits.memory_bytes && { Memory: "No limit" }),
    ...Object.fromEntries(
      set.map(({ field, title, kind }) => [title, (kind === "size" ? bytes : decimal)(limits[field])]),
    ),
    Eviction: limits.eviction ?? "noeviction",
    "Allowed networks": limits.allowed_ips?.join(", ") || "All",
    ...(limits.archive === false && { "Archive of changes": "Left out" }),
  };
}

function Overview({ database }: { database: Database }) {
  const { mode, usage, limits, placement, reads, slots } = database;
  const age = usage.age_ms != null && `${duration(usage.age_ms)} ago`;
  const note = (value: number | null | undefined, ...parts: (string | false)[]) =>
    [value == null && "Unknown", ...parts].filter(Boolean).join(" · ");
  const of = (limit: number | null | undefined, format: (value: number) => string) =>
    !!limit && `Limit ${format(limit)}`;
  return (
    <>
      {mode !== "open" && <Notice tone="warning">{MODES[mode] ?? mode}</Notice>}
      <div class="tiles">
        <Tile label="Keys" value={count(usage.keys)} note={note(usage.keys, age)} />
        <Tile
          label="Memory"
          value={bytes(usage.memory_bytes)}
          note={note(usage.memory_bytes, age, of(database.memory_limit_bytes, bytes))}
        />
        <Tile
          label="Commands per second"
          value={compact(usage.commands_per_second)}
          note={note(usage.commands_per_second, of(limits.commands_per_second, count))}
        />
        <Tile
          label="Clients"
          value={count(usage.connections)}
          note={note(usage.connections, of(limits.connections, count))}
        />
      </div>
      <div class="columns">
        <Card title="Settings">
          <Facts
            facts={{
              Placement: visible(describePlacement(placement)),
              Durability:
                placement.durability === "memory"
                  ? `Memory. ${MEMORY_RISK}`
                  : database.durability_pending
                    ? `Changing to disk. ${MEMORY_RISK}`
                    : "Disk",
              "Read consistency": reads,
              Shards:
                count(slots.shards) +
                (placement.auto_spread ? ` (${placement.auto_spread})` : "") +
                (slots.moving ? `, ${plural(slots.moving, "slot")} moving` : ""),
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
  const poll = useResource("GET /v1/databases/{name}/explain", { name }, 5000);
  return (
    <Card title="Latency and failures">
      <Loaded poll={poll}>{(explanation) => <Explained explanation={explanation} />}</Loaded>
    </Card>
  );
}

function ShardsOf({ name }: { name: string }) {
  return (
    <Loaded poll={useResource("GET /v1/cluster", { limit: LISTED_MAX, database: name }, 3000)}>
      {({ shards }) => <Shards shards={shards} />}
    </Loaded>
  );
}

function DropDialog({ database: { name, usage }, onClose }: { database: Database; onClose: () => void }) {
  const { call } = useAccount();
  async function drop() {
    await call("DELETE /v1/databases/{name}", { name });
    chosenDatabase.set(null);
    navigate("databases");
  }
  return (
    <ConfirmDialog title={`Drop ${name}`} action="Drop" database={name} onSubmit={drop} onClose={onClose}>
      This deletes the database with all its keys and tokens. It cannot be undone.{" "}
      <strong>
        {usage.keys == null
          ? "The number of its keys is unknown, because its data cannot be reached."
          : usage.age_ms == null
            ? `It has ${plural(usage.keys, "key")}.`
            : `It had ${plural(usage.keys, "key")} ${duration(usage.age_ms)} ago, and cannot be reached now.`}
      </strong>
    </ConfirmDialog>
  );
}

export function DatabaseDetails({ name }: { name: string }) {
  const { call, isAdmin, isTenant } = useAccount();
  const poll = useResource("GET /v1/databases/{name}", { name }, 3000);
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
        Activity
      </a>
      <a class="button" href={link("backups", name)}>
        Backups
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
      state={poll.data && <DatabaseState of={poll.data} />}
      note={poll.data?.project ? `Database in the project ${visible(poll.data.project)}` : "Database"}
      actions={actions}
    >
      <Loaded poll={poll}>
        {(database) => (
          <>
            <FindingNotices database={name} />
            <Overview database={database} />
            <ConnectCard database={database} />
            {!isTenant && <Tokens database={name} />}
            {!isTenant && <ShardsOf name={name} />}
            {!isTenant && <Expectations name={name} />}
            {!isTenant && <RecentEvents database={name} />}
            {dialog === "alter" && (
              <DatabaseForm
                database={database}
                onSave={(body) => call("PATCH /v1/databases/{name}", { name, body }).then(poll.reload)}
                onClose={close}
              />
            )}
            {dialog === "drop" && <DropDialog database={database} onClose={close} />}
          </>
        )}
      </Loaded>
    </Page>
  );
}
