// What has changed from one poll to the next. A failover is over in a second, and would be easy to miss.
import { useEffect, useRef, useState } from "preact/hooks";
import type { Cluster } from "../../api/types";
import { clock } from "../../text/format";
import { Card } from "../../ui/layout";
import { Empty } from "../../ui/states";

const KEPT = 50;

function differences(before: Cluster, after: Cluster): string[] {
  const ofNodes = after.nodes.flatMap(({ id, up }) => {
    const old = before.nodes.find((node) => node.id === id);
    if (!old) return `Node ${id} has joined`;
    return old.up === up ? [] : `Node ${id} ${up ? "is up again" : "does not answer"}`;
  });
  const ofShards = after.shards.flatMap(({ id, name, leader }) => {
    if (before.shards.find((shard) => shard.id === id)?.leader === leader) return [];
    return leader === null ? `Shard ${name} has no leader` : `Node ${leader} now leads shard ${name}`;
  });
  return [...ofShards, ...ofNodes];
}

export function Changes({ cluster }: { cluster: Cluster }) {
  const before = useRef(cluster);
  const [changes, setChanges] = useState<{ time: number; text: string }[]>([]);
  useEffect(() => {
    const found = differences(before.current, cluster).map((text) => ({ time: Date.now(), text }));
    before.current = cluster;
    if (found.length > 0) setChanges((old) => [...found, ...old].slice(0, KEPT));
  }, [cluster]);
  return (
    <Card title="Changes">
      <div class="changes" role="log">
        {changes.length === 0 && <Empty title="None yet">Failovers appear here while this page is open.</Empty>}
        {changes.map((change) => (
          <p key={change}>
            <time class="muted">{clock(change.time)}</time> {change.text}
          </p>
        ))}
      </div>
    </Card>
  );
}
