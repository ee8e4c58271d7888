// What a placement means: latency from each region, the effect of each failure, and its cost.
import type { Explanation } from "../../api/types";
import { visible } from "../../text/bytes";
import { bytes, milliseconds, money, plural, sentenceCase } from "../../text/format";
import { Badge } from "../../ui/layout";
import { Prose } from "../../ui/prose";
import { Table } from "../../ui/table";

/** The estimate counts only round trips between regions, so it is 0 inside one. */
export const estimate = (ms: number | null | undefined) => (ms != null && ms < 1 ? "<1 ms" : milliseconds(ms));

function describeCost({ copies, remote_copies, currency, per_gb_stored, per_gb_written }: Explanation["cost"]): string {
  const kept = `${plural(copies, "replica", "replicas")} of the data, ${remote_copies || "none"} outside the leader's region.`;
  if (per_gb_stored == null) return kept;
  return `${kept} A GB costs ${money(per_gb_stored, currency)} a month to keep, and ${money(per_gb_written, currency)} to write.`;
}

export function Explained({ explanation: { latency, failures, cost, traffic } }: { explanation: Explanation }) {
  return (
    <div class="explanation">
      <Table
        label="Latency"
        isCompact
        rows={latency}
        columns={[
          { title: "From", cell: ({ region }) => <span class="nowrap">{visible(region)}</span> },
          { title: "Write", kind: "number", cell: (row) => estimate(row.write_ms) },
          { title: "Read", kind: "number", cell: (row) => estimate(row.read_ms) },
          { title: "Follower read", kind: "number", cell: (row) => estimate(row.follower_read_ms) },
        ]}
      />
      <Table
        label="Failures"
        rows={failures}
        columns={[
          { title: "Loss of", cell: ({ loss }) => <span class="nowrap">{visible(sentenceCase(loss))}</span> },
          {
            title: "Effect",
            cell: ({ available, effect }) => (
              <>
                <Badge tone={available ? "good" : "bad"}>{available ? "Survives" : "Fails"}</Badge>{" "}
                <span class="muted">
                  <Prose text={effect} />
                </span>
              </>
            ),
          },
        ]}
      />
      <p class="muted">{visible(describeCost(cost))}</p>
      {!!traffic?.region_bytes && (
        <p class="muted">
          This month, {bytes(traffic.region_bytes)} have crossed between regions, for {bytes(traffic.input_bytes)} of
          commands.
        </p>
      )}
    </div>
  );
}
