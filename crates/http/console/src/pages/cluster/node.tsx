// The page of one node, from which it is drained or removed.
import { useState } from "preact/hooks";
import { useAccount, useResource } from "../../api/account";
import { LISTED_MAX } from "../../api/health";
import type { Cluster, ClusterNode, Shard } from "../../api/types";
import { link, type Route } from "../../route";
import { visible } from "../../text/bytes";
import { bytes, count, DASH, milliseconds, plural } from "../../text/format";
import { FormDialog } from "../../ui/dialog";
import { TextField } from "../../ui/fields";
import { useAction, usePoll } from "../../ui/hooks";
import { Card, Facts, Page } from "../../ui/layout";
import { Links } from "../../ui/links";
import { Empty, Failure, Loaded, Notice, Warnings } from "../../ui/states";
import { NodeState } from "../../ui/status";
import { FindingNotices } from "../findings/summary";
import { RecentEvents } from "../history/events";
import { NodeLoads } from "./load";
import { Blockers, Replicas } from "./replicas";

const INTERVAL_MS = 1000;
const CHANGES = {
  Drain: {
    route: "POST /v1/nodes/{id}/drain",
    effect: "Its replicas move to other nodes. It stays in the cluster, and can be used again.",
  },
  Remove: {
    route: "DELETE /v1/nodes/{id}",
    effect: "Its replicas move to other nodes. It then leaves the cluster permanently, and its process exits.",
  },
} as const;

type Change = keyof typeof CHANGES;

function ChangeDialog(props: {
  id: number;
  change: Change;
  shards: Shard[];
  onChange: () => void;
  onClose: () => void;
}) {
  const { id, change } = props;
  // The server's warnings assume that all nodes are up.
  const stuck = props.shards.filter(
    ({ state, replicas }) => state === "down" && replicas.some(({ node }) => node === id),
  );
  const { route, effect } = CHANGES[change];
  const { call } = useAccount();
  const preview = usePoll(() => call(route, { id, dry_run: true }), []);
  const [typed, setTyped] = useState("");
  const isFinal = change === "Remove";
  return (
    <FormDialog
      title={`${change} node ${id}`}
      action={change}
      danger={isFinal || !!preview.data?.warnings.length}
      disabled={!preview.data || (isFinal && typed.trim() !== String(id))}
      onSubmit={() => call(route, { id }).then(props.onChange)}
      onClose={props.onClose}
    >
      <p>{effect}</p>
      {stuck.length > 0 && (
        <Notice tone="warning">
          <span>
            Replicas cannot move while their shard has no leader: <Links shards={stuck.map(({ id }) => id)} />
          </span>
        </Notice>
      )}
      <Loaded poll={preview}>{({ warnings }) => <Warnings texts={warnings} />}</Loaded>
      {isFinal && (
        <TextField
          label="Number of the node"
          hint={`Type ${id} to confirm.`}
          value={typed}
          onChange={setTyped}
          autofocus
        />
      )}
    </FormDialog>
  );
}

function Details({ node }: { node: ClusterNode }) {
  const { disk_free_bytes: free, disk_total_bytes: total, data } = node;
  return (
    <Card title="Details">
      <Facts
        facts={{
          Region: visible(node.region),
          Zone: visible(node.zone) || DASH,
          Address: visible(node.address),
          "Address for clients": visible(node.client_address) || DASH,
          Version: visible(node.version) || DASH,
          "Free disk space": free == null ? DASH : `${bytes(free)} of ${bytes(total)}`,
          ...(data && {
            Data: `${bytes(data.bytes)} of ${bytes(data.limit_bytes)}`,
            "In memory": `${bytes(data.resident_bytes)} of ${bytes(data.cache_bytes)}`,
            "Keys read from disk": count(data.disk_reads),
          }),
          "Clock offset": milliseconds(node.clock_offset_ms),
          ...(node.certificate_days != null && { "Days until a certificate expires": count(node.certificate_days) }),
        }}
      />
    </Card>
  );
}

function Overview({ cluster, node }: { cluster: Cluster; node: ClusterNode }) {
  const load = useResource("GET /v1/load", { limit: LISTED_MAX }, INTERVAL_MS);
  const held = cluster.shards.filter(({ replicas }) => replicas.some((replica) => replica.node === node.id));
  const isEmptying = (node.drained || node.removing) && held.length > 0;
  return (
    <>
      <FindingNotices about={({ nodes }) => nodes.includes(node.id)} />
      {isEmptying && <Notice tone="info">{plural(held.length, "replica")} must still move off this node.</Notice>}
      {isEmptying && <Blockers blockers={cluster.blockers} />}
      <Details node={node} />
      <Card title="Load" note={load.data && `Averages over ${load.data.seconds} seconds`}>
        <Loaded poll={load}>{({ nodes }) => <NodeLoads nodes={nodes.filter((row) => row.node === node.id)} />}</Loaded>
      </Card>
      <Replicas shards={held} node={node.id} />
    </>
  );
}

export function NodePage({ subject }: Route) {
  const id = Number(subject);
  const { call, isAdmin } = useAccount();
  const poll = useResource("GET /v1/cluster", { limit: LISTED_MAX }, INTERVAL_MS);
  const node = poll.data?.nodes.find((node) => node.id === id);
  const [change, setChange] = useState<Change>();
  const undoing = useAction();
  const undo = () => undoing.run(() => call("DELETE /v1/nodes/{id}/drain", { id }).then(poll.reload));

  const actions = isAdmin && node && (
    <>
      {node.drained || node.removing ? (
        <button type="button" aria-busy={undoing.isBusy} onClick={undo}>
          Use again
        </button>
      ) : (
        <button type="button" onClick={() => setChange("Drain")}>
          Drain
        </button>
      )}
      {!node.removing && (
        <button type="button" class="destructive" onClick={() => setChange("Remove")}>
          Remove
        </button>
      )}
    </>
  );
  return (
    <Page title={`Node ${id}`} state={node && <NodeState of={node} />} actions={actions}>
      <Failure error={undoing.error} />
      <Loaded poll={poll}>
        {(cluster) =>
          node ? (
            <Overview cluster={cluster} node={node} />
          ) : (
            <div class="card">
              <Empty title="This node is not in the cluster">
                <a href={link("cluster")}>Show the cluster</a>
              </Empty>
            </div>
          )
        }
      </Loaded>
      <RecentEvents node={id} />
      {change && (
        <ChangeDialog
          id={id}
          change={change}
          shards={poll.data?.shards ?? []}
          onChange={poll.reload}
          onClose={() => setChange(undefined)}
        />
      )}
    </Page>
  );
}
