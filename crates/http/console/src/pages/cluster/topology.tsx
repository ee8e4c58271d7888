// The picture of the cluster: regions side by side, their nodes, and the replicas on each node.
import type { Cluster, ClusterNode, Replica, Shard } from "../../api/types";
import { visible } from "../../text/bytes";
import { compact, duration, plural } from "../../text/format";
import { Icon } from "../../ui/icon";
import { Badge, Card } from "../../ui/layout";
import { RoundTrips } from "./round-trips";

const REGION_WIDTH_MIN = 220;

function ReplicaChip({ shard, replica }: { shard: Shard; replica: Replica }) {
  const role = replica.leader ? "leader" : replica.voter ? "follower" : "learner";
  const isOpen = replica.state === "open";
  const name = shard.name === "meta" ? "meta" : `shard ${shard.name}`;
  const lag = replica.lag ? `, ${plural(replica.lag, "entry", "entries")} behind` : "";
  const description = `${name}: ${isOpen ? role : replica.state}${lag}`;
  return (
    <li class={`chip ${isOpen ? role : "absent"}`} title={description} aria-label={description}>
      {replica.leader && <Icon name="leader" />}
      {name}
      {!!replica.lag && <small>−{compact(replica.lag)}</small>}
    </li>
  );
}

function NodeState({ node }: { node: ClusterNode }) {
  if (!node.up) return <Badge tone="bad">Down</Badge>;
  if (node.disk_full) return <Badge tone="bad">Disk full</Badge>;
  if (node.draining) return <Badge tone="warning">Shutting down</Badge>;
  if (node.drained) return <Badge tone="warning">Drained</Badge>;
  return <Badge tone="good">Up {duration(Math.max(1000, node.uptime_ms ?? 0))}</Badge>;
}

function NodeBox({ node, shards }: { node: ClusterNode; shards: Shard[] }) {
  const chips = shards.flatMap((shard) =>
    shard.replicas
      .filter((replica) => replica.node === node.id)
      .map((replica) => <ReplicaChip shard={shard} replica={replica} />),
  );
  return (
    <div class={node.up ? "node" : "node down"} role="group" aria-label={`Node ${node.id}`}>
      <header>
        <strong>Node {node.id}</strong>
        <NodeState node={node} />
      </header>
      <small class="muted">
        {visible([node.zone && `zone ${node.zone}`, node.address, node.version].filter(Boolean).join(" · "))}
      </small>
      {chips.length > 0 ? <ul class="chips">{chips}</ul> : <small class="muted">No replicas</small>}
    </div>
  );
}

const Legend = () => (
  <div class="chips" aria-hidden="true">
    <span class="chip leader">
      <Icon name="leader" /> leader
    </span>
    <span class="chip follower">
      follower <small>−lag</small>
    </span>
    <span class="chip learner">learner</span>
  </div>
);

export function Topology({ cluster }: { cluster: Cluster }) {
  const regions = [...new Set(cluster.nodes.map(({ region }) => region))];
  return (
    <Card title="Regions, nodes and replicas" actions={<Legend />}>
      <div class="topology">
        <div style={{ minWidth: `${regions.length * REGION_WIDTH_MIN}px` }}>
          <RoundTrips cluster={cluster} regions={regions} />
          <div class="regions">
            {regions.map((region) => (
              <div class="region" key={region}>
                <h3>{visible(region)}</h3>
                {cluster.nodes
                  .filter((node) => node.region === region)
                  .map((node) => (
                    <NodeBox key={node.id} node={node} shards={cluster.shards} />
                  ))}
              </div>
            ))}
          </div>
        </div>
      </div>
    </Card>
  );
}
