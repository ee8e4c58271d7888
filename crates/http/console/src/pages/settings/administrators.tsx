// The named tokens of administrators.
import { useState } from "preact/hooks";
import { useAccount, useResource } from "../../api/account";
import type { Administrator } from "../../api/types";
import { visible } from "../../text/bytes";
import { dateTime } from "../../text/format";
import { FormDialog } from "../../ui/dialog";
import { Expiry, LIFETIMES } from "../../ui/expiry";
import { SelectField, TextField } from "../../ui/fields";
import { Badge, Card } from "../../ui/layout";
import { type Secret, SecretDialog } from "../../ui/secret";
import { Empty, Loaded, Notice } from "../../ui/states";
import { Table } from "../../ui/table";

const ROLES = [
  ["view", "view: sees reports, but no keys"],
  ["backup", "backup: also reads all data"],
  ["admin", "admin: changes everything"],
] as const;

function AddDialog({ onCreated, onClose }: { onCreated: (secret: Secret) => void; onClose: () => void }) {
  const { call } = useAccount();
  const [name, setName] = useState("");
  const [role, setRole] = useState("view");
  const [lifetime, setLifetime] = useState("");
  async function add() {
    const body = {
      name: name.trim(),
      role: role as Administrator["role"],
      ...(lifetime && { expires_in_seconds: Number(lifetime) }),
    };
    const { token } = await call("POST /v1/administrators", { body });
    onCreated({ title: `Token of ${visible(body.name)}`, text: token });
  }
  return (
    <FormDialog title="Add an administrator" action="Add" onSubmit={add} onClose={onClose}>
      <TextField label="Name" hint="The audit log records it" value={name} onChange={setName} required autofocus />
      <SelectField label="Role" value={role} options={ROLES} onChange={setRole} />
      <SelectField label="Expires" value={lifetime} options={LIFETIMES} onChange={setLifetime} />
    </FormDialog>
  );
}

function RevokeDialog({ name, onChange, onClose }: { name: string; onChange: () => void; onClose: () => void }) {
  const { call, session } = useAccount();
  return (
    <FormDialog
      title="Revoke the administrator's token"
      action="Revoke"
      danger
      onSubmit={() => call("DELETE /v1/administrators/{id}", { id: name }).then(onChange)}
      onClose={onClose}
    >
      <p>
        The token of <code>{visible(name)}</code> stops working at once, and the jobs that it has started are cancelled.
      </p>
      {session.database == null && session.name === name && (
        <Notice tone="warning">This is your own token. You will be signed out.</Notice>
      )}
    </FormDialog>
  );
}

export function Administrators() {
  const { isAdmin } = useAccount();
  const poll = useResource("GET /v1/administrators", {}, 10_000);
  const [isAdding, setAdding] = useState(false);
  const [revoking, setRevoking] = useState<string>();
  const [secret, setSecret] = useState<Secret>();

  function show(created: Secret) {
    setSecret(created);
    poll.reload();
  }

  const add = isAdmin && (
    <button type="button" onClick={() => setAdding(true)}>
      Add administrator
    </button>
  );
  return (
    <Card title="Administrators" note="Their tokens work in this console and on the command line." actions={add}>
      <Loaded poll={poll}>
        {(administrators) =>
          administrators.length === 0 ? (
            <Empty title="No administrator has a token" />
          ) : (
            <Table
              label="Administrators"
              rows={administrators}
              rowKey={({ name }) => name}
              columns={[
                { title: "Name", cell: ({ name }) => <strong>{visible(name)}</strong> },
                { title: "Role", cell: ({ role }) => <Badge>{role}</Badge> },
                { title: "Created", cell: ({ created }) => dateTime(created) },
                { title: "Expires", cell: ({ expires }) => <Expiry time={expires} /> },
                isAdmin && {
                  title: "Actions",
                  kind: "buttons",
                  cell: ({ name }) => (
                    <button type="button" class="small" onClick={() => setRevoking(name)}>
                      Revoke
                    </button>
                  ),
                },
              ]}
            />
          )
        }
      </Loaded>
      {isAdding && <AddDialog onCreated={show} onClose={() => setAdding(false)} />}
      {secret && !isAdding && <SecretDialog secret={secret} onClose={() => setSecret(undefined)} />}
      {revoking && <RevokeDialog name={revoking} onChange={poll.reload} onClose={() => setRevoking(undefined)} />}
    </Card>
  );
}
