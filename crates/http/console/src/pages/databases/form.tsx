// Creates or alters a database. The placement is explained while it is chosen.
import { useState } from "preact/hooks";
import { useAccount, useResource } from "../../api/account";
import type { Database, DatabaseChange } from "../../api/types";
import { bytes } from "../../text/format";
import { FormDialog, NameField } from "../../ui/dialog";
import { Checkbox, SelectField, TextField } from "../../ui/fields";
import { usePoll, useSettled } from "../../ui/hooks";
import { Loaded, Notice } from "../../ui/states";
import { Explained } from "./explanation";
import {
  CLUSTER_DEFAULT,
  type Draft,
  MEMORY_RISK,
  NUMERIC_LIMITS,
  overflow,
  placementChanges,
  toDraft,
  toRequest,
} from "./settings";

const EVICTION = [
  "noeviction",
  ...["allkeys", "volatile"].flatMap((keys) => ["lru", "lfu", "random"].map((by) => `${keys}-${by}`)),
  "volatile-ttl",
];
const READS = ["linearizable", "session", "bounded=500ms", "bounded=5s", "eventual"];
const unchosen = (value: string) => (value === CLUSTER_DEFAULT ? [[value, "The cluster's default"] as const] : []);
const SURVIVE = [
  ["zone", "A zone"],
  ["region", "A region"],
] as const;
const DURABILITY = [
  ["disk", "Disk"],
  ["memory", "Memory: faster, for caches"],
] as const;
const OVERFLOWS = {
  evicts: "Keys that do not fit into this memory limit will be evicted at once.",
  refuses: "Writes will fail with OOM until its data fit into this memory limit.",
};
/** The name of an existing database would have a change to that one explained, whatever is typed so far. */
const UNUSED_NAME = `new-${Date.now().toString(36)}`;

interface Fields {
  draft: Draft;
  change: (part: Partial<Draft>) => void;
}

const bind = ({ draft, change }: Fields, field: Exclude<keyof Draft, "read_regions" | "archive">) => ({
  value: draft[field],
  onChange: (value: string) => change({ [field]: value }),
});
/** The command line can set values that the form does not offer. */
const including = (options: string[], value: string) => [...new Set([...options, value])];

function PlacementFields(fields: Fields) {
  const { draft, change } = fields;
  const regions = useResource("GET /v1/regions", {}).data?.map(({ name }) => name) ?? [];
  const others = regions.filter((region) => region !== draft.home);
  const without = (region: string) => draft.read_regions.filter((other) => other !== region);
  return (
    <>
      <div class="field-grid">
        <SelectField
          label="Home region"
          value={draft.home}
          options={[
            ...unchosen(draft.home),
            ["", "None: all regions"],
            ...including(regions, draft.home).filter((region) => region && region !== CLUSTER_DEFAULT),
          ]}
          onChange={(home) => change({ home, read_regions: without(home), ...(!home && { survive: "zone" }) })}
        />
        {draft.home && (
          <SelectField
            label="Survives the loss of"
            options={[...unchosen(draft.survive), ...SURVIVE]}
            {...bind(fields, "survive")}
          />
        )}
        <SelectField label="Durability" options={DURABILITY} {...bind(fields, "durability")} />
      </div>
      {others.length > 0 && (
        <fieldset>
          <legend>Read replicas</legend>
          {others.map((region) => (
            <Checkbox
              key={region}
              label={region}
              checked={draft.read_regions.includes(region)}
              onChange={(isOn) => change({ read_regions: isOn ? [...without(region), region] : without(region) })}
            />
          ))}
        </fieldset>
      )}
      <details>
        <summary>Consistency, voters and shards</summary>
        <div class="field-grid">
          <SelectField label="Read consistency" options={including(READS, draft.reads)} {...bind(fields, "reads")} />
          <TextField label="Voters" placeholder="Automatic" {...bind(fields, "voters")} />
          <TextField
            label="Own shards"
            placeholder="None: shares a shard"
            hint="A number, auto, or bounds such as auto:1-8"
            {...bind(fields, "spread")}
          />
        </div>
      </details>
    </>
  );
}

function LimitFields({ before, ...fields }: Fields & { before: Draft }) {
  const { draft, change } = fields;
  // A limit per shard is offered only to change or remove one, and where a total limit is not possible.
  const isDefault = before.name === "default";
  const hidden = isDefault ? "total_memory_bytes" : !before.memory_bytes && "memory_bytes";
  return (
    <>
      <div class="field-grid">
        {NUMERIC_LIMITS.filter(({ field }) => field !== hidden).map(({ field, title, kind }) => (
          <TextField
            label={title}
            placeholder={kind === "size" ? "None, or such as 512 MB" : "None"}
            {...bind(fields, field)}
          />
        ))}
        <SelectField label="Eviction" options={including(EVICTION, draft.eviction)} {...bind(fields, "eviction")} />
        <TextField label="Allowed networks" placeholder="All, or such as 10.0.0.0/8" {...bind(fields, "allowed_ips")} />
      </div>
      <Checkbox
        label="Include in the archive of changes"
        checked={draft.archive}
        onChange={(archive) => change({ archive })}
      />
    </>
  );
}

function Preview({ before, draft }: { before: Draft; draft: Draft }) {
  const { call } = useAccount();
  const { home, survive, read_regions, voters, spread, durability } = draft;
  const placement = useSettled(JSON.stringify([home, survive, read_regions, voters, spread, durability]), 200);
  const poll = usePoll(
    async () =>
      call("POST /v1/explain", {
        body: { name: before.name || UNUSED_NAME, placement: placementChanges(before, draft) },
      }),
    [placement],
  );
  return (
    <section class="preview" aria-label="What to expect">
      <h3>What to expect</h3>
      <Loaded poll={poll}>{(explanation) => <Explained explanation={explanation} />}</Loaded>
    </section>
  );
}

export function DatabaseForm(props: {
  database?: Database;
  onSave: (body: DatabaseChange) => Promise<void>;
  onClose: () => void;
}) {
  const { database, onSave, onClose } = props;
  const [before] = useState(() => toDraft(database));
  const [draft, setDraft] = useState(before);
  const [typed, setTyped] = useState("");
  const fields: Fields = { draft, change: (part) => setDraft((old) => ({ ...old, ...part })) };
  const lowersDurability = before.durability === "disk" && draft.durability === "memory";
  const effect = database && overflow(database, before, draft);
  const isDestructive = database !== undefined && (!!effect || lowersDurability);
  return (
    <FormDialog
      title={database ? `Alter ${database.name}` : "Create a database"}
      action={database ? "Save" : "Create"}
      wide
      danger={isDestructive}
      disabled={isDestructive && typed !== database.name}
      onSubmit={async () => onSave(toRequest(before, draft))}
      onClose={onClose}
    >
      <div class="columns">
        <div class="stack">
          <div class="field-grid">
            {!database && (
              <TextField
                label="Name"
                hint="Lowercase letters, digits, - and _"
                required
                autofocus
                {...bind(fields, "name")}
              />
            )}
            <TextField label="Project" hint="Groups lists and usage" placeholder="None" {...bind(fields, "project")} />
          </div>
          <PlacementFields {...fields} />
          <details open={database !== undefined}>
            <summary>Limits and budget</summary>
            <LimitFields before={before} {...fields} />
          </details>
          {lowersDurability && <Notice tone="warning">{MEMORY_RISK}</Notice>}
          {effect && (
            <Notice tone="warning">
              {database.usage.memory_bytes != null && `The database has ${bytes(database.usage.memory_bytes)}. `}
              {OVERFLOWS[effect]}
            </Notice>
          )}
          {isDestructive && <NameField database={database.name} value={typed} onChange={setTyped} />}
        </div>
        <Preview before={before} draft={draft} />
      </div>
    </FormDialog>
  );
}
