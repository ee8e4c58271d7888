import type { Shard } from "../../api/types";
import { count, DASH } from "../../text/format";
import { Badge, Card, type Tone } from "../../ui/layout";
import { Table } from "../../ui/table";

const STATES: Record<Shard["state"], [Tone, string]> = {
  ok: ["good", "OK"],
  few_copies: ["warning", "Too few copies"],
  few_regions: ["warning", "Too few regions"],
  down: ["bad", "No leader"],
  diverged: ["bad", "Diverged"],
};
const NAMES_MAX = 4;

function databases({ databases }: Shard): string {
  const more = databases.length > NAMES_MAX ? ` and ${count(databases.length - NAMES_MAX)} more` : "";
  return databases.slice(0, NAMES_MAX).join(", ") + more || DASH;
}

function largestLag({ replicas }: Shard): number | null {
  const lags = replicas.flatMap(({ lag }) => lag ?? []);
  return lags.length > 0 ? Math.max(...lags) : null;
}

export function Shards({ shards }: { shards: Shard[] }) {
  return (
    <Card title="Shards">
      <Table
        label="Shards"
        rows={shards}
        columns={[
          { title: "Shard", cell: ({ name }) => <strong>{name}</strong> },
          { title: "State", cell: ({ state }) => <Badge tone={STATES[state][0]}>{STATES[state][1]}</Badge> },
          { title: "Leader", cell: ({ leader }) => (leader === null ? DASH : `node\u00a0${leader}`) },
          { title: "Databases", cell: databases },
          { title: "Copies", kind: "number", cell: (shard) => `${shard.copies} of ${shard.copies_wanted}` },
          { title: "Lag", kind: "number", cell: (shard) => count(largestLag(shard)) },
          { title: "Keys", kind: "number", cell: ({ keys }) => count(keys) },
        ]}
      />
    </Card>
  );
}
