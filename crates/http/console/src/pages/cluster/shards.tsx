import type { Shard } from "../../api/types";
import { count } from "../../text/format";
import { Card } from "../../ui/layout";
import { Links, NodeLink, ShardLink } from "../../ui/links";
import { ShardState } from "../../ui/status";
import { Table } from "../../ui/table";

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
        rowKey={({ name }) => name}
        columns={[
          { title: "Shard", cell: ({ id }) => <ShardLink id={id} /> },
          { title: "State", cell: (shard) => <ShardState of={shard} /> },
          { title: "Leader", cell: ({ leader }) => <NodeLink id={leader} /> },
          { title: "Databases", cell: (shard) => <Links databases={shard.databases} total={shard.database_count} /> },
          { title: "Voters", kind: "number", cell: (shard) => `${shard.copies} of ${shard.copies_wanted}` },
          { title: "Lag", kind: "number", cell: (shard) => count(largestLag(shard)) },
          { title: "Keys", kind: "number", cell: ({ keys }) => count(keys) },
        ]}
      />
    </Card>
  );
}
