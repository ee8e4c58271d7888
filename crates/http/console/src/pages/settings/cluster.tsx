// The settings that the cluster holds, as `meridian config set` changes them.
import { useState } from "preact/hooks";
import { useAccount, useResource } from "../../api/account";
import type { Setting } from "../../api/types";
import { visible } from "../../text/bytes";
import { FormDialog } from "../../ui/dialog";
import { TextField } from "../../ui/fields";
import { Card } from "../../ui/layout";
import { Loaded } from "../../ui/states";
import { Table } from "../../ui/table";

const HINTS: Record<string, string> = {
  maxmemory: "The data that each node may hold in memory, such as 8GB. 0 means no limit",
  maxdata: "The data that each node may hold in memory and on disk, such as 200GB. With 0, all stays in memory",
  webhook: "The URL that gets findings. A node tests it first",
  replace_after: "The silence after which a node's replicas are replaced, such as 10m. 0 means never",
  rebalance_after: "The overload after which a database is moved, such as 10m. 0 means never",
};

interface DialogProps {
  setting: Setting;
  onChange: () => void;
  onClose: () => void;
}

function ChangeDialog({ setting: { name, value }, onChange, onClose }: DialogProps) {
  const { call } = useAccount();
  // The server hides the webhook.
  const [draft, setDraft] = useState(name === "webhook" ? "" : (value ?? ""));
  const save = () => call("PUT /v1/settings/{id}", { id: name, body: { value: draft } }).then(onChange);
  return (
    <FormDialog title={`Change ${name}`} action="Save" onSubmit={save} onClose={onClose}>
      <TextField label="Value" hint={HINTS[name]} value={draft} onChange={setDraft} required autofocus />
    </FormDialog>
  );
}

function ResetDialog({ setting: { name }, onChange, onClose }: DialogProps) {
  const { call } = useAccount();
  const reset = () => call("DELETE /v1/settings/{id}", { id: name }).then(onChange);
  return (
    <FormDialog title={`Reset ${name}`} action="Reset" danger onSubmit={reset} onClose={onClose}>
      <p>The setting returns to its default, or to the value with which each node was started.</p>
    </FormDialog>
  );
}

function Value({ setting: { value, by_node } }: { setting: Setting }) {
  if (value != null) return value ? <>{visible(value)}</> : <span class="muted">Not set</span>;
  const values = Object.entries(by_node).map(([node, own]) => `node ${node}: ${visible(own) || "not set"}`);
  return <>{values.length > 0 ? values.join(", ") : "Unknown"}</>;
}

export function ClusterSettings() {
  const { isAdmin } = useAccount();
  const poll = useResource("GET /v1/settings", {}, 10_000);
  const [changing, setChanging] = useState<Setting>();
  const [resetting, setResetting] = useState<Setting>();
  return (
    <Card title="Limits and alerts" note="A change needs no restart.">
      <Loaded poll={poll}>
        {(settings) => (
          <Table
            label="Settings of the cluster"
            rows={settings}
            rowKey={({ name }) => name}
            columns={[
              { title: "Setting", cell: ({ name }) => <strong>{name}</strong> },
              { title: "Value", kind: "code", cell: (setting) => <Value setting={setting} /> },
              { title: "From", cell: ({ source }) => (source === "cluster" ? "The cluster" : "The nodes' files") },
              isAdmin && {
                title: "Actions",
                kind: "buttons",
                cell: (setting) => (
                  <>
                    <button type="button" class="small" onClick={() => setChanging(setting)}>
                      Change
                    </button>
                    {setting.source === "cluster" && (
                      <button type="button" class="small" onClick={() => setResetting(setting)}>
                        Reset
                      </button>
                    )}
                  </>
                ),
              },
            ]}
          />
        )}
      </Loaded>
      {changing && <ChangeDialog setting={changing} onChange={poll.reload} onClose={() => setChanging(undefined)} />}
      {resetting && <ResetDialog setting={resetting} onChange={poll.reload} onClose={() => setResetting(undefined)} />}
    </Card>
  );
}
