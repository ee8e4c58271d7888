// Muted checks: their list, and the dialog that adds one.
import { useState } from "preact/hooks";
import { useAccount } from "../../api/account";
import type { Finding, Mute } from "../../api/types";
import { visible } from "../../text/bytes";
import { DASH, dateTime, sentenceCase } from "../../text/format";
import { FormDialog } from "../../ui/dialog";
import { SelectField, TextField } from "../../ui/fields";
import { useAction, usePoll } from "../../ui/hooks";
import { Card } from "../../ui/layout";
import { DatabaseLink } from "../../ui/links";
import { Failure, Loaded } from "../../ui/states";
import { Table } from "../../ui/table";

const SPANS = [
  ["3600", "An hour"],
  ["86400", "A day"],
  ["604800", "A week"],
  ["2592000", "30 days"],
  ["31536000", "A year"],
] as const;

export function MuteDialog(props: { finding: Finding; onChange: () => void; onClose: () => void }) {
  const { check, database } = props.finding;
  const { call } = useAccount();
  const [span, setSpan] = useState("86400");
  const [reason, setReason] = useState("");
  const body = { check, database: database ?? undefined, for_seconds: Number(span), reason: reason.trim() };
  return (
    <FormDialog
      title="Mute the check"
      action="Mute"
      onSubmit={() => call("POST /v1/mutes", { body }).then(props.onChange)}
      onClose={props.onClose}
    >
      <p>
        Findings of the check <code>{check}</code>{" "}
        <strong>{database == null ? "anywhere in the cluster" : `about ${database}`}</strong> will not count as
        problems, and raise no alert. Those about a shard without a leader still do.
      </p>
      <SelectField label="For" value={span} options={SPANS} onChange={setSpan} />
      <TextField label="Reason" value={reason} onChange={setReason} />
    </FormDialog>
  );
}

export function Mutes(props: { database: string | null; version: number; onChange: () => void }) {
  const { call, isAdmin } = useAccount();
  const applies = ({ database }: Mute) => props.database === null || database == null || database === props.database;
  const poll = usePoll(async () => (await call("GET /v1/mutes", {})).filter(applies), [], 10_000, props.version);
  const { run, error } = useAction();
  const unmute = ({ check, database }: Mute) =>
    run(() => call("DELETE /v1/mutes/{id}", { id: check, database }).then(props.onChange));
  if (poll.error === undefined && !poll.data?.length) return null;
  return (
    <Card title="Muted checks">
      <Failure error={error} />
      <Loaded poll={poll}>
        {(mutes) => (
          <Table
            label="Mutes"
            rows={mutes}
            rowKey={({ check, database }) => `${check} ${database}`}
            columns={[
              { title: "Check", cell: ({ check }) => sentenceCase(check) },
              { title: "Database", cell: ({ database }) => (database ? <DatabaseLink name={database} /> : "All") },
              { title: "Until", cell: ({ until_ms }) => dateTime(until_ms) },
              { title: "Reason", cell: ({ reason }) => visible(reason) || DASH },
              isAdmin && {
                title: "Actions",
                kind: "buttons",
                cell: (mute) => (
                  <button type="button" class="small" onClick={() => unmute(mute)}>
                    Unmute
                  </button>
                ),
              },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}
