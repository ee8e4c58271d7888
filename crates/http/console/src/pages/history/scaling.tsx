// How far the cluster balances itself, and its decisions with their reasons.
import { useState } from "preact/hooks";
import { useAccount, useResource } from "../../api/account";
import type { ScalingDecision } from "../../api/types";
import { dateTime, sentenceCase } from "../../text/format";
import { FormDialog } from "../../ui/dialog";
import { type Option, SelectField } from "../../ui/fields";
import { Badge, Page } from "../../ui/layout";
import { Links } from "../../ui/links";
import { Pager, usePages } from "../../ui/pager";
import { Prose } from "../../ui/prose";
import { Empty, Loaded } from "../../ui/states";
import { Table } from "../../ui/table";

const PAGE_ROWS = 50;
const INTERVAL_MS = 3000;

const MODES: Record<string, string> = {
  basic: "Replicas and leaders are balanced by their numbers, and an overloaded shard sheds a database.",
  advise: "As basic, and the log also says what the mode on would do.",
  on: "Databases, replicas and leaders move by load and memory.",
  paused: "The placement stays, and no new decision is taken.",
};

function Outcome({ outcome }: Pick<ScalingDecision, "outcome">) {
  const isUnmet = outcome === "refused" || outcome === "cancelled";
  return <Badge tone={outcome === "done" ? "good" : isUnmet ? "warning" : "neutral"}>{sentenceCase(outcome)}</Badge>;
}

const present = <T,>(values: (T | null | undefined)[]) => values.filter((value) => value != null);

function Decisions({ decisions }: { decisions: ScalingDecision[] }) {
  if (decisions.length === 0) return <Empty title="No decisions" />;
  return (
    <Table
      label="Decisions"
      rows={decisions}
      rowKey={({ id }) => String(id)}
      columns={[
        { title: "Time", cell: ({ time_ms }) => <span class="nowrap">{dateTime(time_ms)}</span> },
        { title: "Outcome", cell: ({ outcome }) => <Outcome outcome={outcome} /> },
        { title: "Decision", kind: "text", cell: ({ text }) => <Prose text={text} /> },
        {
          title: "About",
          kind: "text",
          cell: ({ database, shard, to_shard, from_node, to_node }) => (
            <Links
              databases={present([database])}
              shards={present([shard, to_shard])}
              nodes={present([from_node, to_node])}
            />
          ),
        },
      ]}
    />
  );
}

function ModeDialog({ current, onClose }: { current: string; onClose: () => void }) {
  const { call } = useAccount();
  const [mode, setMode] = useState(current);
  const options: Option[] = Object.keys(MODES);
  return (
    <FormDialog
      title="Change the scaling mode"
      action="Save"
      onSubmit={async () => void (await call("PATCH /v1/scaling", { body: { mode } }))}
      onClose={onClose}
    >
      <SelectField label="Mode" hint={MODES[mode]} value={mode} options={options} onChange={setMode} />
    </FormDialog>
  );
}

export function ScalingPage() {
  const { call, isAdmin } = useAccount();
  const [isChanging, setChanging] = useState(false);
  const mode = useResource("GET /v1/scaling", { limit: 1 }, INTERVAL_MS).data?.mode;
  async function read(before: string | null) {
    const { decisions } = await call("GET /v1/scaling", { limit: PAGE_ROWS + 1, before });
    const rows = decisions.slice(0, PAGE_ROWS);
    return { rows, next: decisions.length > PAGE_ROWS ? String(rows.at(-1)!.id) : null };
  }
  const pages = usePages(read, null, undefined, INTERVAL_MS);
  const change = isAdmin && mode && (
    <button type="button" onClick={() => setChanging(true)}>
      Change mode
    </button>
  );
  return (
    <Page title="Scaling" note={mode && `The mode is ${mode}. ${MODES[mode] ?? ""}`} actions={change}>
      <div class="card">
        <Loaded poll={pages.poll}>{({ rows }) => <Decisions decisions={rows} />}</Loaded>
        <Pager pages={pages} />
      </div>
      {isChanging && mode && <ModeDialog current={mode} onClose={() => setChanging(false)} />}
    </Page>
  );
}
