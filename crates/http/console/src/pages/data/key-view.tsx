// One key: its type, size and expiry, and the view of its value.
import { useEffect, useRef, useState } from "preact/hooks";
import type { Commands } from "../../api/commands";
import { asNumber, asText } from "../../api/resp";
import { type Bytes, preview } from "../../text/bytes";
import { bytes, duration, plural } from "../../text/format";
import { ConfirmDialog } from "../../ui/dialog";
import { usePoll } from "../../ui/hooks";
import { Badge } from "../../ui/layout";
import { Empty, Loaded } from "../../ui/states";
import { askToDiscard, discardEdit } from "../../unsaved";
import { CollectionValue } from "./collection-value";
import { COLLECTIONS } from "./collections";
import { ConsumerGroups } from "./consumer-groups";
import { useConnection, type ValueProps } from "./context";
import { JsonValue } from "./json-value";
import { RenameKey, SetExpiry } from "./key-dialogs";
import { StringValue } from "./string-value";
import { JSON_TYPE, TYPES, typeTitle } from "./types";

async function describe(commands: Commands, key: Bytes) {
  const [typeReply, ttl, memory] = await commands.pipeline([
    ["TYPE", key],
    ["PTTL", key],
    ["MEMORY", "USAGE", key],
  ]);
  const type = asText(typeReply);
  const ttlMs = asNumber(ttl);
  const unit = TYPES[type]?.length;
  const facts = [
    unit && plural(asNumber(await commands.run(unit.command, key)), unit.one, unit.many),
    // A user may be allowed to read a key but not to run MEMORY.
    typeof memory === "bigint" && `${bytes(Number(memory))} in memory`,
  ];
  return { type, expiresAtMs: ttlMs < 0 ? null : Date.now() + ttlMs, facts: facts.filter(Boolean) };
}

/** Counts down to a time of this machine's clock. */
function Countdown({ toMs }: { toMs: number }) {
  const [, setTick] = useState(0);
  const leftMs = toMs - Date.now();
  useEffect(() => {
    if (leftMs <= 0) return;
    const timer = setTimeout(() => setTick((old) => old + 1), 1000);
    return () => clearTimeout(timer);
  });
  return <>{leftMs > 0 ? `expires in ${duration(Math.max(1000, leftMs))}` : "its expiry has passed"}</>;
}

function Value({ type, ...props }: ValueProps & { type: string }) {
  if (type === "string") return <StringValue {...props} />;
  if (type === JSON_TYPE) return <JsonValue {...props} />;
  const collection = COLLECTIONS[type];
  if (!collection) return <Empty title="This type has no view">Use the command line below.</Empty>;
  return (
    <>
      <CollectionValue {...props} collection={collection} />
      {type === "stream" && <ConsumerGroups {...props} />}
    </>
  );
}

interface Props extends ValueProps {
  /** The key has been renamed, or deleted. */
  onMoved: (name: Bytes | null) => void;
}

export function KeyView({ onMoved, ...value }: Props) {
  const { name, version, onChange } = value;
  const { commands, database, mayWrite } = useConnection();
  const poll = usePoll(() => describe(commands, name), [], undefined, version);
  const [dialog, setDialog] = useState<"expiry" | "rename" | "delete">();
  const close = () => setDialog(undefined);
  const section = useRef<HTMLElement>(null);
  // On a narrow screen, the key is below the list.
  useEffect(() => section.current?.scrollIntoView({ block: "nearest" }), []);
  const key = poll.data?.type === "none" ? undefined : poll.data;

  function closeAndReload() {
    close();
    onChange();
  }

  async function remove() {
    await commands.run("UNLINK", name);
    discardEdit();
    onMoved(null);
  }

  return (
    <section ref={section} class="card key-view" aria-label="Key">
      <header>
        <div>
          <h2 class="code">{preview(name, 1000) || <span class="muted">(empty name)</span>}</h2>
          {key && (
            <p class="muted">
              <Badge tone="info">{typeTitle(key.type)}</Badge> {key.facts.map((fact) => `${fact} · `)}
              {key.expiresAtMs === null ? "no expiry" : <Countdown toMs={key.expiresAtMs} />}
            </p>
          )}
        </div>
        <div class="actions">
          <button type="button" onClick={() => askToDiscard(onChange)}>
            Refresh
          </button>
          {key && mayWrite && (
            <>
              <button type="button" onClick={() => askToDiscard(() => setDialog("expiry"))}>
                Expiry
              </button>
              <button type="button" onClick={() => askToDiscard(() => setDialog("rename"))}>
                Rename
              </button>
              <button type="button" class="destructive" onClick={() => setDialog("delete")}>
                Delete key
              </button>
            </>
          )}
        </div>
      </header>
      <Loaded poll={poll}>
        {({ type }) =>
          type === "none" ? (
            <Empty title="This key does not exist">It has expired or was deleted.</Empty>
          ) : (
            <Value key={type} type={type} {...value} />
          )
        }
      </Loaded>
      {dialog === "expiry" && <SetExpiry name={name} onClose={closeAndReload} />}
      {dialog === "rename" && <RenameKey name={name} onRenamed={onMoved} onClose={close} />}
      {dialog === "delete" && (
        <ConfirmDialog title="Delete the key" action="Delete" database={database} onSubmit={remove} onClose={close}>
          This deletes <code>{preview(name)}</code> with its whole value.
        </ConfirmDialog>
      )}
    </section>
  );
}
