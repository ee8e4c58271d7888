// The load of each node, and where its writes spend their time.
import type { NodeLoad } from "../../api/types";
import { visible } from "../../text/bytes";
import { bytes, compact, count, DASH, milliseconds } from "../../text/format";
import { NodeLink } from "../../ui/links";
import { Table } from "../../ui/table";

const PHASES = ["queue", "sync", "replication", "apply"] as const;

const total = ({ write_ms }: NodeLoad) => (write_ms ? PHASES.reduce((sum, phase) => sum + write_ms[phase], 0) : 0);

function WriteSplit({ node, longest }: { node: NodeLoad; longest: number }) {
  const split = node.write_ms;
  if (!split) return <span class="muted">{node.up ? "No recent writes as a leader" : "Does not answer"}</span>;
  return (
    <div class="split">
      <div class="bar" aria-hidden="true">
        {PHASES.map((phase, at) => (
          <span class={`series-${at}`} style={{ width: `${(100 * split[phase]) / (longest || 1)}%` }} />
        ))}
      </div>
      <div class="legend">
        {PHASES.map((phase, at) => (
          <span>
            <i class={`swatch series-${at}`} /> {phase} {milliseconds(split[phase])}
          </span>
        ))}
      </div>
    </div>
  );
}

const memory = ({ data_bytes, memory_limit_bytes }: NodeLoad) =>
  bytes(data_bytes) + (memory_limit_bytes ? ` of ${bytes(memory_limit_bytes)}` : "");

export function NodeLoads({ nodes }: { nodes: NodeLoad[] }) {
  const longest = Math.max(...nodes.map(total));
  const ifUp = (cell: (node: NodeLoad) => string) => (node: NodeLoad) => (node.up ? cell(node) : DASH);
  return (
    <Table
      label="Load"
      rows={nodes}
      columns={[
        {
          title: "Node",
          cell: ({ node, region }) => (
            <span class="nowrap">
              <NodeLink id={node} /> <span class="muted">{visible(region)}</span>
            </span>
          ),
        },
        { title: "Commands/s", kind: "number", cell: ifUp((node) => compact(node.commands_per_second)) },
        { title: "Clients", kind: "number", cell: ifUp((node) => count(node.clients)) },
        { title: "Data", kind: "number", cell: ifUp(memory) },
        { title: "Write latency", kind: "number", cell: (node) => (node.write_ms ? milliseconds(total(node)) : DASH) },
        {
          title: "Where a write spends its time",
          kind: "text",
          cell: (node) => <WriteSplit node={node} longest={longest} />,
        },
      ]}
    />
  );
}
