import { useState } from "preact/hooks";
import { useAccount } from "../../api/account";
import { signIn } from "../../login";
import { visible } from "../../text/bytes";
import { FormDialog } from "../../ui/dialog";
import { TextField } from "../../ui/fields";
import { Card, Page } from "../../ui/layout";
import { Administrators } from "./administrators";
import { ClusterSettings } from "./cluster";
import { Endpoints } from "./endpoints";

function Name() {
  const { call, token, session, isAdmin } = useAccount();
  const [draft, setDraft] = useState<string>();
  const name = session.cluster_name ?? "";
  // The name is part of the session, which signing in reads again.
  const save = (name: string) => call("PATCH /v1/cluster", { body: { name } }).then(() => signIn(token));
  const rename = isAdmin && (
    <button type="button" onClick={() => setDraft(name)}>
      Rename
    </button>
  );
  return (
    <Card title="Name" note="Every page shows it, so that staging and production look different." actions={rename}>
      <p>{name ? <strong>{visible(name)}</strong> : "The cluster has no name, so the pages show its address."}</p>
      {draft !== undefined && (
        <FormDialog
          title="Rename the cluster"
          action="Save"
          onSubmit={() => save(draft.trim())}
          onClose={() => setDraft(undefined)}
        >
          <TextField label="Name of the cluster" placeholder="None" value={draft} onChange={setDraft} autofocus />
        </FormDialog>
      )}
    </Card>
  );
}

export const SettingsPage = () => (
  <Page title="Settings" note="They apply to the whole cluster.">
    <Name />
    <ClusterSettings />
    <Endpoints />
    <Administrators />
  </Page>
);
