import { useMemo, useState } from "preact/hooks";
import { useAccount } from "../../api/account";
import { Commands } from "../../api/commands";
import { createGrant, grants } from "../../api/grants";
import { navigate, type Route } from "../../route";
import { useStore } from "../../store";
import { type Bytes, toBase64 } from "../../text/bytes";
import { toName } from "../../text/pattern";
import { useAction } from "../../ui/hooks";
import { Icon } from "../../ui/icon";
import { Badge, Page } from "../../ui/layout";
import { keyLink } from "../../ui/links";
import { DatabasePicker } from "../../ui/scope";
import { Empty, Failure, Notice } from "../../ui/states";
import { unsaved } from "../../unsaved";
import { CommandLine } from "./command-line";
import { type Connection, ConnectionContext } from "./context";
import { DeleteMatches, type Deletion } from "./delete-matches";
import { Indexes } from "./indexes";
import { CreateKey } from "./key-dialogs";
import { KeyList } from "./key-list";
import { KeyView } from "./key-view";

const TITLE = "Data browser";

function Browser({ connection, selected }: { connection: Connection; selected: Bytes | null }) {
  const [isDeleting, setDeleting] = useState(false);
  const [deletion, setDeletion] = useState<Deletion>();
  const [isCreating, setCreating] = useState(false);
  const [showsIndexes, setShowsIndexes] = useState(false);
  // Editing a value does not repeat the search, which can take seconds.
  const [keysVersion, setKeysVersion] = useState(0);
  const [valueVersion, setValueVersion] = useState(0);
  const reloadValue = () => setValueVersion((old) => old + 1);

  function reloadAll() {
    setKeysVersion((old) => old + 1);
    // If the key had gone, its editor would go too.
    if (!unsaved.value) reloadValue();
  }

  function report(result: Deletion) {
    setDeletion(result);
    reloadAll();
  }

  function moveTo(name: Bytes | null) {
    const target = name && keyLink(connection.database, name);
    if (target) location.hash = target;
    else navigate("data", connection.database);
    reloadAll();
  }

  const actions = (
    <>
      <DatabasePicker page="data" database={connection.database} single />
      <button type="button" onClick={() => setShowsIndexes(true)}>
        Indexes
      </button>
      {connection.mayWrite && connection.mayScan && (
        <button type="button" class="destructive" onClick={() => setDeleting(true)}>
          Delete by pattern
        </button>
      )}
      {connection.mayWrite ? (
        <button type="button" class="primary" onClick={() => setCreating(true)}>
          <Icon name="plus" /> Create key
        </button>
      ) : (
        <Badge>Read-only</Badge>
      )}
    </>
  );
  return (
    <ConnectionContext.Provider value={connection}>
      <Page title={TITLE} note={`The keys of ${connection.database}.`} actions={actions}>
        {deletion && (
          <Notice tone={deletion.isComplete ? "good" : "warning"}>
            <span>{deletion.text}</span>
            <button type="button" class="small" onClick={() => setDeletion(undefined)}>
              Dismiss
            </button>
          </Notice>
        )}
        <div class="browser">
          <KeyList selected={selected} version={keysVersion} />
          {selected ? (
            <KeyView
              key={toBase64(selected)}
              name={selected}
              version={valueVersion}
              onChange={reloadValue}
              onMoved={moveTo}
            />
          ) : (
            <div class="card">
              <Empty title="No key is open">Choose one from the list to see its value.</Empty>
            </div>
          )}
        </div>
        <CommandLine onRun={reloadAll} />
        {showsIndexes && <Indexes onClose={() => setShowsIndexes(false)} />}
        {isDeleting && <DeleteMatches onEnd={report} onClose={() => setDeleting(false)} />}
        {isCreating && <CreateKey onCreated={moveTo} onClose={() => setCreating(false)} />}
      </Page>
    </ConnectionContext.Provider>
  );
}

function AskForAccess({ database }: { database: string }) {
  const { token } = useAccount();
  const { run, isBusy, error } = useAction();
  return (
    <Page
      title={TITLE}
      note={`The keys of ${database}.`}
      actions={<DatabasePicker page="data" database={database} single />}
    >
      <Failure error={error} />
      <div class="card">
        <Empty title={`Your token cannot read the keys of ${database}`}>
          <p>
            The console can create a token of that database. It expires in an hour, and is revoked when you sign out.
          </p>
          <button
            type="button"
            class="primary"
            aria-busy={isBusy}
            onClick={() => run(() => createGrant(token, database))}
          >
            Create a token and browse
          </button>
        </Empty>
      </div>
    </Page>
  );
}

export function DataPage(props: Route & { database: string | null }) {
  const key = props.query.get("key");
  const selected = useMemo(() => (key === "" ? new Uint8Array() : toName(key ?? "")), [key]);
  const { token: ownToken, session } = useAccount();
  const database = props.database ?? session.database ?? "default";
  const granted = useStore(grants).find((grant) => grant.database === database);
  const isOwn = database === session.database;
  const token = isOwn ? ownToken : granted?.token;
  const connection = useMemo(
    () =>
      token && {
        database,
        commands: new Commands(token),
        mayWrite: !isOwn || session.may_write,
        mayScan: !isOwn || session.may_scan,
        mayInspect: !isOwn || session.may_inspect,
      },
    [token],
  );
  return connection ? (
    <Browser key={token} selected={selected} connection={connection} />
  ) : (
    <AskForAccess key={database} database={database} />
  );
}
