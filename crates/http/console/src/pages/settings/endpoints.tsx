// The URLs at which the applications of each region reach the cluster.
import { useState } from "preact/hooks";
import { useAccount, useResource } from "../../api/account";
import type { Region } from "../../api/types";
import { visible } from "../../text/bytes";
import { count } from "../../text/format";
import { FormDialog } from "../../ui/dialog";
import { TextField } from "../../ui/fields";
import { Card } from "../../ui/layout";
import { Loaded } from "../../ui/states";
import { Table } from "../../ui/table";

function EndpointDialog({ region, onChange, onClose }: { region: Region; onChange: () => void; onClose: () => void }) {
  const { call } = useAccount();
  const [redis, setRedis] = useState(region.endpoints.redis?.url ?? "");
  const [http, setHttp] = useState(region.endpoints.http?.url ?? "");
  const body = { redis: redis.trim() || null, http: http.trim() || null };
  async function save() {
    // The server refuses to remove endpoints that are not set.
    if (!body.redis && !body.http && !region.endpoints.redis && !region.endpoints.http) return;
    await call("PUT /v1/regions/{id}/endpoints", { id: region.name, body });
    onChange();
  }
  return (
    <FormDialog title={`Endpoints of ${visible(region.name)}`} action="Save" onSubmit={save} onClose={onClose}>
      <TextField
        label="Redis URL"
        hint="Such as rediss://kv.example.com:6380"
        value={redis}
        onChange={setRedis}
        autofocus
      />
      <TextField label="HTTP URL" hint="Such as https://kv.example.com" value={http} onChange={setHttp} />
    </FormDialog>
  );
}

const url = (endpoint: Region["endpoints"]["http"]) =>
  endpoint ? visible(endpoint.url) : <span class="muted">Not set</span>;

export function Endpoints() {
  const { isAdmin } = useAccount();
  const poll = useResource("GET /v1/regions", {}, 10_000);
  const [editing, setEditing] = useState<Region>();
  return (
    <Card title="Endpoints" note="The URLs that applications get for a region, usually those of its load balancer.">
      <Loaded poll={poll}>
        {(regions) => (
          <Table
            label="Endpoints"
            rows={regions}
            rowKey={({ name }) => name}
            columns={[
              { title: "Region", cell: ({ name }) => <strong>{visible(name)}</strong> },
              { title: "Nodes", cell: ({ nodes }) => count(nodes) },
              { title: "Redis", kind: "code", cell: ({ endpoints }) => url(endpoints.redis) },
              { title: "HTTP", kind: "code", cell: ({ endpoints }) => url(endpoints.http) },
              isAdmin && {
                title: "Actions",
                kind: "buttons",
                cell: (region) => (
                  <button type="button" class="small" onClick={() => setEditing(region)}>
                    Edit
                  </button>
                ),
              },
            ]}
          />
        )}
      </Loaded>
      {editing && <EndpointDialog region={editing} onChange={poll.reload} onClose={() => setEditing(undefined)} />}
    </Card>
  );
}
