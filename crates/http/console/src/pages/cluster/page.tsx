import { useResource } from "../../api/account";
import { LISTED_MAX, problems, useHealth } from "../../api/health";
import type { Cluster, Load } from "../../api/types";
import { link } from "../../route";
import { visible } from "../../text/bytes";
import { bytes, compact, count, plural } from "../../text/format";
import { Card, Page, Tile } from "../../ui/layout";
import { DatabaseLink } from "../../ui/links";
import { Prose } from "../../ui/prose";
import { Loaded, Notice } from "../../ui/states";
import { useVerdict } from "../../ui/status";
import { FindingNotices } from "../findings/summary";
import { RecentEvents } from "../history/events";
import { NodeLoads } from "./load";
import { Shards } from "./shards";
import { Topology } from "./topology";

const INTERVAL_MS = 1000;

function State() {
  const { title, tone } = useVerdict();
  const report = useHealth().data;
  const note = report && title !== "Unknown" && (
    <a href={link("findings")}>
      {report.healthy ? "No action is needed" : plural(problems(report.findings).length, "finding")}
      {!report.healthy && report.omitted > 0 && " or more"}
    </a>
  );
  return <Tile label="State" value={title} tone={tone} note={note} />;
}

function Summary({ cluster: { nodes }, load }: { cluster: Cluster; load?: Load }) {
  const total = (field: "commands_per_second" | "clients" | "memory_bytes" | "keys") => load?.total[field] ?? null;
  // A node that does not answer may still serve its clients, so the load of the others is only a lower bound.
  const isPartial = load?.nodes.some(({ up }) => !up);
  const served = (field: "commands_per_second" | "clients") => (isPartial ? total(field) || null : total(field));
  const [commands, clients, keys] = [served("commands_per_second"), served("clients"), total("keys")];
  return (
    <div class="tiles">
      <State />
      <Tile
        label="Nodes up"
        value={`${nodes.filter(({ up }) => up).length} of ${nodes.length}`}
        note={`In ${plural(new Set(nodes.map(({ region }) => region)).size, "region")}`}
      />
      <Tile
        label="Commands per second"
        value={(isPartial && commands !== null ? "≥ " : "") + compact(commands)}
        note={clients === null ? "Unknown" : `${isPartial ? "At least " : ""}${plural(Math.round(clients), "client")}`}
      />
      <Tile
        label="Data"
        value={bytes(total("memory_bytes"))}
        note={keys === null ? "Unknown" : plural(Math.round(keys), "key")}
      />
    </div>
  );
}

function Migrations({ cluster: { migrations } }: { cluster: Cluster }) {
  return (
    <>
      {migrations.map(({ database, source, step, copied_keys, source_keys, stale_keys, problem }) => (
        <Notice tone="info">
          <span>
            Migration of <DatabaseLink name={database} />: {step}, {count(copied_keys)} of {plural(source_keys, "key")}{" "}
            from {visible(source)}
            {stale_keys ? `, which has ${plural(stale_keys, "stale key")}` : ""}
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
  const poll = useResource("GET /v1/cluster", { limit: LISTED_MAX }, INTERVAL_MS);
  const load = useResource("GET /v1/load", { limit: LISTED_MAX }, INTERVAL_MS);
  return (
    <Page title="Cluster">
      <Loaded poll={poll}>
        {(cluster) => (
          <>
            <Summary cluster={cluster} load={load.error === undefined ? load.data : undefined} />
            <FindingNotices />
            <Migrations cluster={cluster} />
            <Topology cluster={cluster} />
            <Card title="Load" note={load.data && `Averages over ${load.data.seconds} seconds`}>
              <Loaded poll={load}>{({ nodes }) => <NodeLoads nodes={nodes} />}</Loaded>
            </Card>
            <Shards shards={cluster.shards} />
            <RecentEvents />
          </>
        )}
      </Loaded>
    </Page>
  );
}
