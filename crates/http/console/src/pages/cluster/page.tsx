import { useResource } from "../../api/account";
import type { Cluster, Load } from "../../api/types";
import { visible } from "../../text/bytes";
import { bytes, compact, count, plural } from "../../text/format";
import { Badge, Card, Page, Tile, type Tone } from "../../ui/layout";
import { Prose } from "../../ui/prose";
import { Loaded, Notice } from "../../ui/states";
import { Changes } from "./changes";
import { NodeLoads } from "./load";
import { Shards } from "./shards";
import { Topology } from "./topology";

const INTERVAL_MS = 1000;

function health({ nodes, shards, blockers }: Cluster): { value: string; note: string; tone: Tone } {
  const down = shards.filter(({ state }) => state === "down").length;
  const short = shards.filter(({ state }) => state !== "ok").length;
  const degraded = (note: string) => ({ value: "Degraded", note, tone: "warning" as const });
  if (down > 0) return { value: "Unavailable", note: `${plural(down, "shard")} without a leader`, tone: "bad" };
  if (shards.some(({ state }) => state === "diverged"))
    return { value: "Diverged", note: "Replicas differ", tone: "bad" };
  if (short > 0) return degraded(`${plural(short, "shard")} with reduced redundancy`);
  if (nodes.some(({ up }) => !up)) return degraded("A node does not answer");
  if (blockers?.length) return degraded(plural(blockers.length, "blocker"));
  return { value: "Healthy", note: "Every shard has all its copies", tone: "good" };
}

function Summary({ cluster, load }: { cluster: Cluster; load?: Load }) {
  const { nodes } = cluster;
  const sum = (field: "commands_per_second" | "clients" | "memory_bytes" | "keys") =>
    load?.databases.reduce((total, database) => total + database[field], 0);
  return (
    <div class="tiles">
      <Tile label="State" {...health(cluster)} />
      <Tile
        label="Nodes up"
        value={`${nodes.filter(({ up }) => up).length} of ${nodes.length}`}
        note={`In ${plural(new Set(nodes.map(({ region }) => region)).size, "region")}`}
      />
      <Tile
        label="Commands per second"
        value={compact(sum("commands_per_second"))}
        note={plural(Math.round(sum("clients") ?? 0), "client")}
      />
      <Tile label="Data" value={bytes(sum("memory_bytes"))} note={plural(Math.round(sum("keys") ?? 0), "key")} />
    </div>
  );
}

function Notices({ cluster: { blockers, migrations } }: { cluster: Cluster }) {
  return (
    <>
      {blockers?.map(({ text, remedy }) => (
        <Notice tone="warning">
          <span>
            <strong>Blocker: </strong>
            <Prose text={text} />
            <small>
              <Prose text={remedy} />
            </small>
          </span>
        </Notice>
      ))}
      {migrations.map(({ database, source, step, copied_keys, source_keys, problem }) => (
        <Notice tone={problem ? "warning" : "info"}>
          <span>
            <strong>Migration of {database}: </strong>
            {step}, {count(copied_keys)} of {plural(source_keys, "key")} from {visible(source)}
            {problem && (
              <small>
                <Prose text={problem} />
              </small>
            )}
          </span>
        </Notice>
      ))}
    </>
  );
}

export function ClusterPage() {
  const poll = useResource<Cluster>("v1/cluster", INTERVAL_MS);
  const load = useResource<Load>("v1/load", INTERVAL_MS);
  const live = poll.error ? <Badge tone="warning">Reconnecting</Badge> : poll.data && <Badge tone="good">Live</Badge>;
  return (
    <Page title="Cluster" actions={live}>
      <Loaded poll={poll}>
        {(cluster) => (
          <>
            <Summary cluster={cluster} load={load.data} />
            <Topology cluster={cluster} />
            <Notices cluster={cluster} />
            <Card title="Load" note={load.data && `Averages over ${load.data.seconds} seconds`}>
              <Loaded poll={load}>{({ nodes }) => <NodeLoads nodes={nodes} />}</Loaded>
            </Card>
            <div class="columns wide-first">
              <Shards shards={cluster.shards} />
              <Changes cluster={cluster} />
            </div>
          </>
        )}
      </Loaded>
    </Page>
  );
}
