import { useState } from "preact/hooks";
import { useAccount, useResource } from "../../api/account";
import type { NewToken, Token } from "../../api/types";
import { visible } from "../../text/bytes";
import { DASH, dateTime } from "../../text/format";
import { ConfirmDialog, FormDialog } from "../../ui/dialog";
import { Expiry, LIFETIMES } from "../../ui/expiry";
import { Checkbox, SelectField, TextField } from "../../ui/fields";
import { useAction } from "../../ui/hooks";
import { Badge, Card } from "../../ui/layout";
import { type Secret, SecretDialog } from "../../ui/secret";
import { Empty, Failure, Loaded } from "../../ui/states";
import { Table } from "../../ui/table";
import { ConnectDialog } from "./connect";

function TokenForm(props: { database: string; onSave: (body: NewToken) => Promise<void>; onClose: () => void }) {
  const [label, setLabel] = useState("");
  const [lifetime, setLifetime] = useState("");
  const [isReadOnly, setReadOnly] = useState(false);
  const [isAdmin, setAdmin] = useState(false);
  const [maySearch, setMaySearch] = useState(false);
  const save = () =>
    props.onSave({
      label,
      read_only: isReadOnly,
      search: isReadOnly && maySearch,
      ...(isAdmin && !isReadOnly ? { admin: true } : { no_admin: true }),
      ...(lifetime && { expires_in_seconds: Number(lifetime) }),
    });
  return (
    <FormDialog title="Create a token" action="Create" onSubmit={save} onClose={props.onClose}>
      <TextField label="Label" hint="What the token is for" value={label} onChange={setLabel} autofocus />
      <SelectField label="Expires" value={lifetime} options={LIFETIMES} onChange={setLifetime} />
      <Checkbox label="Read-only" checked={isReadOnly} onChange={setReadOnly} />
      {isReadOnly && <Checkbox label="May query search indexes" checked={maySearch} onChange={setMaySearch} />}
      {props.database === "default" && !isReadOnly && (
        <Checkbox label="May administer the whole cluster" checked={isAdmin} onChange={setAdmin} />
      )}
    </FormDialog>
  );
}

export function Tokens({ database }: { database: string }) {
  const { call, isAdmin } = useAccount();
  const poll = useResource("GET /v1/databases/{name}/tokens", { name: database }, 10_000);
  const [isCreating, setCreating] = useState(false);
  const [revoking, setRevoking] = useState<Token>();
  const [secret, setSecret] = useState<Secret>();
  const [dotenv, setDotenv] = useState<string>();
  const env = useAction();

  async function create(body: NewToken) {
    const { id, token } = await call("POST /v1/databases/{name}/tokens", { name: database, body });
    setSecret({ title: `Token ${id}`, text: token });
    poll.reload();
  }

  async function createEnv() {
    setDotenv((await call("POST /v1/databases/{name}/env", { name: database })).dotenv);
    poll.reload();
  }

  const actions = isAdmin && (
    <>
      <button type="button" onClick={() => setCreating(true)}>
        Create token
      </button>
      <button type="button" class="primary" aria-busy={env.isBusy} onClick={() => env.run(createEnv)}>
        Create .env
      </button>
    </>
  );
  return (
    <Card
      title="Tokens"
      note={isAdmin && "A .env block has the URLs for an application, with a new full and a new read-only token."}
      actions={actions}
    >
      <Failure error={env.error} />
      <Loaded poll={poll}>
        {(tokens) =>
          tokens.length === 0 ? (
            <Empty title="No tokens" />
          ) : (
            <Table
              label="Tokens"
              rowKey={({ id }) => id}
              rows={tokens}
              columns={[
                { title: "ID", kind: "code", cell: ({ id }) => visible(id) },
                { title: "Label", cell: ({ label }) => visible(label) || DASH },
                {
                  title: "Access",
                  cell: ({ access, admin }) => (
                    <Badge tone={admin ? "warning" : "neutral"}>{admin ? "admin" : access}</Badge>
                  ),
                },
                { title: "Created", cell: ({ created }) => dateTime(created) },
                { title: "Last used", cell: ({ last_used }) => dateTime(last_used) },
                { title: "Expires", cell: ({ expires }) => <Expiry time={expires} /> },
                isAdmin && {
                  title: "Actions",
                  kind: "buttons",
                  cell: (token) => (
                    <button type="button" class="small" onClick={() => setRevoking(token)}>
                      Revoke
                    </button>
                  ),
                },
              ]}
            />
          )
        }
      </Loaded>
      {isCreating && <TokenForm database={database} onSave={create} onClose={() => setCreating(false)} />}
      {secret && !isCreating && <SecretDialog secret={secret} onClose={() => setSecret(undefined)} />}
      {dotenv && <ConnectDialog database={database} dotenv={dotenv} onClose={() => setDotenv(undefined)} />}
      {revoking && (
        <ConfirmDialog
          title="Revoke the token"
          action="Revoke"
          database={database}
          onSubmit={() =>
            call("DELETE /v1/databases/{name}/tokens/{id}", { name: database, id: revoking.id }).then(poll.reload)
          }
          onClose={() => setRevoking(undefined)}
        >
          <code>{visible(revoking.id)}</code> stops working at once, and its connections are closed.
        </ConfirmDialog>
      )}
    </Card>
  );
}
