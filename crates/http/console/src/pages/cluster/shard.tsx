// The page of one shard.
import { useResource } from "../../api/account";
import { LISTED_MAX } from "../../api/health";
import type { Shard } from "../../api/types";
import { link, type Route } from "../../route";
import { count, duration } from "../../text/format";
import { Card, Facts, Page } from "../../ui/layout";
import { Links, NodeLink, shardTitle } from "../../ui/links";
import { Empty, Loaded } from "../../ui/states";
import { ShardState } from "../../ui/status";
import { FindingNotices } from "../findings/summary";
import { RecentEvents } from "../history/events";
import { Blockers, Replicas } from "./replicas";

const CONSISTENCY: Record<Shard["consistency"], string> = {
  equal: "Equal",
  diverged: "Diverged",
  not_compared: "Not compared yet",
};

function Details({ shard }: { shard: Shard }) {
  const checked =
    shard.checked_age_ms == null || shard.consistency === "not_compared"
      ? ""
      : `, ${duration(shard.checked_age_ms)} ago`;
  return (
    <Card title="Details">
      <Facts
        facts={{
          Leader: <NodeLink id={shard.leader} />,
          Voters: `${shard.copies} of ${shard.copies_wanted}`,
          Consistency: CONSISTENCY[shard.consistency] + checked,
          Term: count(shard.term),
          "Committed index": count(shard.committed_index),
          ...(shard.id !== 0 && {
            Keys: count(shard.keys),
            Databases: <Links databases={shard.databases} total={shard.database_count} />,
          }),
        }}
      />
    </Card>
  );
}

export function ShardPage({ subject }: Route) {
  const id = Number(subject);
  const poll = useResource("GET /v1/cluster", { limit: LISTED_MAX }, 1000);
  const shard = poll.data?.shards.find((shard) => shard.id === id);
  return (
    <Page
      title={shardTitle(id)}
      state={shard && <ShardState of={shard} />}
      note={id === 0 && "It holds the cluster map: the nodes, databases, users and settings."}
    >
      <Loaded poll={poll}>
        {({ blockers }) =>
          shard ? (
            <>
              <FindingNotices about={({ shards }) => shards.includes(id)} />
              <Blockers blockers={blockers?.filter((blocker) => blocker.shard === id)} />
              <Details shard={shard} />
              <Replicas shards={[shard]} />
            </>
          ) : (
            <div class="card">
              <Empty title="The cluster has no such shard">
                <a href={link("cluster")}>Show the cluster</a>
              </Empty>
            </div>
          )
        }
      </Loaded>
      <RecentEvents shard={id} />
    </Page>
  );
}
