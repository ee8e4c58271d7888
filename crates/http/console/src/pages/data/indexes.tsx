// Lists the search indexes of a database, and runs queries.
import { useState } from "preact/hooks";
import type { Commands } from "../../api/commands";
import { asBytes, asList, asNumber, asPairs, asText, type Reply, ReplyError } from "../../api/resp";
import { type Bytes, escape, preview, unescape } from "../../text/bytes";
import { bytes, count, percent, plural } from "../../text/format";
import { Dialog } from "../../ui/dialog";
import { Form, SelectField, TextField } from "../../ui/fields";
import { useAction, usePoll } from "../../ui/hooks";
import { Empty, Failure, Loaded } from "../../ui/states";
import { Table } from "../../ui/table";
import { useConnection } from "./context";

const REFRESH_MS = 5000;
const RESULTS_SHOWN = 20;
const FIELDS_SHOWN = 20;

/** A value from a flat list of names and values. An error has none. */
function property(list: Reply | undefined, name: string): Reply | undefined {
  return Array.isArray(list) ? list.find((_, at) => at % 2 === 1 && asText(list[at - 1]) === name) : undefined;
}

function figure(info: Reply | undefined, name: string, unit = 1): number | null {
  const value = property(info, name);
  return value == null ? null : asNumber(value) * unit;
}

const isPaused = (info: Reply | undefined) => property(info, "num_docs") === null;

const lines = (texts: string[]) => (
  <>
    {texts.slice(0, FIELDS_SHOWN).map((text) => (
      <div>{text}</div>
    ))}
    {texts.length > FIELDS_SHOWN && <div class="muted">and {count(texts.length - FIELDS_SHOWN)} more</div>}
  </>
);

const describe = (field: Reply) =>
  `${preview(asBytes(property(field, "attribute")))} ${asText(property(field, "type"))}`;

async function load(commands: Commands) {
  const names = asList(await commands.run("FT._LIST")).map(asBytes);
  const infos = await commands.pipeline(names.map((name) => ["FT.INFO", name]));
  return names.map((name, at) => ({ name, info: infos[at] }));
}

function Results({ reply: [total, ...rest] }: { reply: Reply[] }) {
  const rows = rest.flatMap((key, at) => (at % 2 === 0 ? [{ key: asBytes(key), fields: asPairs(rest[at + 1]) }] : []));
  return (
    <>
      <strong role="status">
        {count(rows.length)} of {plural(asNumber(total), "document")}
      </strong>
      <Table
        label="Results"
        rows={rows}
        columns={[
          { title: "Key", kind: "code", cell: ({ key }) => preview(key) },
          {
            title: "Contents",
            kind: "code",
            cell: ({ fields }) => lines(fields.map(([name, value]) => `${preview(name)}: ${preview(value)}`)),
          },
        ]}
      />
    </>
  );
}

function Query({ names }: { names: Bytes[] }) {
  const { commands } = useConnection();
  const [chosen, setChosen] = useState("");
  const [query, setQuery] = useState("*");
  const [reply, setReply] = useState<Reply[]>();
  const { run, isBusy, error } = useAction();
  const options = names.map((name) => [escape(name), preview(name)] as const);
  const [index] = options.find(([name]) => name === chosen) ?? options[0]!;

  async function search() {
    setReply(undefined);
    setReply(asList(await commands.run("FT.SEARCH", unescape(index), query, "LIMIT", 0, RESULTS_SHOWN, "DIALECT", 2)));
  }

  return (
    <Form class="stack" onSubmit={() => run(search)}>
      <SelectField label="Index" options={options} value={index} onChange={setChosen} />
      <TextField label="Query" code value={query} onChange={setQuery} />
      <button type="submit" class="primary" aria-busy={isBusy}>
        Run query
      </button>
      <Failure error={error} />
      {reply && <Results reply={reply} />}
    </Form>
  );
}

export function Indexes({ onClose }: { onClose: () => void }) {
  const { commands } = useConnection();
  const poll = usePoll(() => load(commands), [], REFRESH_MS);
  return (
    <Dialog title="Search indexes" wide onClose={onClose}>
      <div class="dialog-body">
        <Loaded poll={poll}>
          {(indexes) =>
            indexes.length === 0 ? (
              <Empty title="No indexes">Create one with FT.CREATE.</Empty>
            ) : (
              <div class="stack">
                <Table
                  label="Indexes"
                  rows={indexes}
                  columns={[
                    { title: "Name", kind: "code", cell: ({ name }) => preview(name) },
                    { title: "Documents", kind: "number", cell: ({ info }) => count(figure(info, "num_docs")) },
                    {
                      title: "Failures",
                      kind: "number",
                      cell: ({ info }) => count(figure(info, "hash_indexing_failures")),
                    },
                    {
                      title: "Memory",
                      kind: "number",
                      cell: ({ info }) => bytes(figure(info, "total_index_memory_sz_mb", 2 ** 20)),
                    },
                    {
                      title: "Built",
                      cell: ({ info }) =>
                        info instanceof ReplyError ? (
                          <Failure error={info.message} />
                        ) : isPaused(info) ? (
                          <Failure error="Waits for memory" />
                        ) : (
                          percent(figure(info, "percent_indexed"))
                        ),
                    },
                    {
                      title: "Fields",
                      kind: "code",
                      cell: ({ info }) => lines(asList(property(info, "attributes")).map(describe)),
                    },
                  ]}
                />
                <Query names={indexes.map(({ name }) => name)} />
              </div>
            )
          }
        </Loaded>
      </div>
      <footer>
        <button type="button" onClick={onClose}>
          Close
        </button>
      </footer>
    </Dialog>
  );
}
