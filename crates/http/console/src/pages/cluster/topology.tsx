// The picture of the cluster: regions side by side, their nodes, and the replicas on each node.
import type { Cluster, ClusterNode, Replica, Shard } from "../../api/types";
import { link } from "../../route";
import { visible } from "../../text/bytes";
import { compact, plural } from "../../text/format";
import { Icon } from "../../ui/icon";
import { Card } from "../../ui/layout";
import { NodeLink } from "../../ui/links";
import { NodeState } from "../../ui/status";
import { roleOf } from "./replicas";
import { RoundTrips } from "./round-trips";

function ReplicaChip({ shard, replica }: { shard: Shard; replica: Replica }) {
  const role = roleOf(replica);
  const isOpen = replica.state === "open";
  const name = shard.name === "meta" ? "meta" : `shard ${shard.name}`;
  const lag = replica.lag ? `, ${plural(replica.lag, "entry", "entries")} behind` : "";
  const description = `${name}: ${isOpen ? role : replica.state}${lag}`;
  return (
    <li>
      <a
        class={`chip ${isOpen ? role : "absent"}`}
        href={link("shards", shard.id)}
        title={description}
        aria-label={description}
      >
        {replica.leader && <Icon name="leader" />}
        {name}
        {!!replica.lag && <small>−{compact(replica.lag)}</small>}
      </a>
    </li>
  );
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
        <NodeLink id={node.id} />
        <NodeState of={node} />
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
        <div style={{ "--regions": regions.length }}>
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
