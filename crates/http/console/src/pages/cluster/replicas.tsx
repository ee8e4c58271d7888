// The replicas of a node or of a shard, and the blockers that keep them from moving.
import type { Cluster, Replica, Shard } from "../../api/types";
import { count, DASH, sentenceCase } from "../../text/format";
import { Card } from "../../ui/layout";
import { NodeLink, ShardLink } from "../../ui/links";
import { Empty, Warnings } from "../../ui/states";
import { ShardState } from "../../ui/status";
import { Table } from "../../ui/table";

export const roleOf = ({ leader, voter }: Replica) => (leader ? "leader" : voter ? "follower" : "learner");

/** `node` selects its replicas among those of the shards. */
export function Replicas({ shards, node }: { shards: Shard[]; node?: number }) {
  const isOfNode = node !== undefined;
  const rows = shards.flatMap((shard) =>
    shard.replicas.filter((replica) => !isOfNode || replica.node === node).map((replica) => ({ shard, replica })),
  );
  return (
    <Card title="Replicas">
      {rows.length === 0 ? (
        <Empty title="No replicas" />
      ) : (
        <Table
          label="Replicas"
          rows={rows}
          columns={[
            !isOfNode && { title: "Node", cell: ({ replica }) => <NodeLink id={replica.node} /> },
            isOfNode && { title: "Shard", cell: ({ shard }) => <ShardLink id={shard.id} /> },
            isOfNode && { title: "State of the shard", cell: ({ shard }) => <ShardState of={shard} /> },
            { title: "Role", cell: ({ replica }) => (replica.state === "open" ? sentenceCase(roleOf(replica)) : DASH) },
            { title: "Replica", cell: ({ replica }) => sentenceCase(replica.state) },
            { title: "Applied index", kind: "number", cell: ({ replica }) => count(replica.applied_index) },
            { title: "Lag", kind: "number", cell: ({ replica }) => count(replica.lag) },
          ]}
        />
      )}
    </Card>
  );
}

export const Blockers = ({ blockers }: Pick<Cluster, "blockers">) => (
  <Warnings
    texts={
      blockers?.map(({ text, remedy }) => `Blocker: ${text}. ${sentenceCase(remedy[0] ?? "")}${remedy.slice(1)}`) ?? []
    }
  />
);
