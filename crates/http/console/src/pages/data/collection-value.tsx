// A page of a hash, list, set, sorted set, stream or array, and the dialogs that change its elements.
import { useState } from "preact/hooks";
import { equal, preview } from "../../text/bytes";
import { bytes } from "../../text/format";
import { Dialog, FormDialog } from "../../ui/dialog";
import { Form, TextField } from "../../ui/fields";
import { Icon } from "../../ui/icon";
import { Empty, Loaded, Notice } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import type { Collection, Row } from "./collections";
import { useConnection, type ValueProps } from "./context";
import { ElementFields, toRow, toTexts } from "./element-fields";
import { Pager, usePages } from "../../ui/pager";
import { fitting } from "./paging";
import { EDITABLE_BYTES_MAX } from "./string-value";
import { type Write, write } from "./writes";

const PAIRS_SHOWN = 8;

interface Element {
  collection: Collection;
  row: Row;
  onClose: () => void;
}

const sizeOf = (row: Row) => row.reduce((sum, value) => sum + value.length, 0);

function ElementForm({
  collection,
  row,
  onSave,
  onClose,
}: Omit<Element, "row"> & { row?: Row; onSave: (row: Row) => Promise<void> }) {
  const [texts, setTexts] = useState(() => toTexts(collection, row));
  return (
    <FormDialog
      title={`${row ? "Edit" : "Add"} ${collection.noun}`}
      action="Save"
      onSubmit={async () => onSave(toRow(texts))}
      onClose={onClose}
    >
      <ElementFields collection={collection} mode={row ? "edit" : "add"} texts={texts} onChange={setTexts} />
    </FormDialog>
  );
}

function ElementView({ collection, row, onClose }: Element) {
  const share = Math.ceil(EDITABLE_BYTES_MAX / row.length);
  const isCut = sizeOf(row) > EDITABLE_BYTES_MAX;
  const [texts, setTexts] = useState(() =>
    toTexts(collection, isCut ? (row.map((value) => value.subarray(0, share)) as Row) : row),
  );
  return (
    <Dialog title={`View ${collection.noun}`} onClose={onClose}>
      <div class="dialog-body">
        {isCut && (
          <Notice tone="info">This is the beginning of {bytes(sizeOf(row))}, which is too much to edit here.</Notice>
        )}
        <ElementFields collection={collection} mode="view" texts={texts} onChange={setTexts} />
      </div>
      <footer>
        <button type="button" onClick={onClose}>
          Close
        </button>
      </footer>
    </Dialog>
  );
}

function Pairs({ row: [, ...values] }: { row: Row }) {
  const shown = values.slice(0, 2 * PAIRS_SHOWN);
  return (
    <div class="clamped">
      {shown.map((value, at) =>
        at % 2 === 0 ? <span class="muted">{preview(value, 60)} </span> : `${preview(value, 100)}  `,
      )}
      {values.length > shown.length && "…"}
    </div>
  );
}

function valueColumns({ parts, repeats }: Collection): Column<Row>[] {
  const columns = parts.map(({ title, kind }, at): Column<Row> => ({
    title,
    kind: "code",
    cell: (row) => <div class={kind === "number" ? "nowrap" : "clamped"}>{preview(row[at]!)}</div>,
  }));
  return repeats ? [columns[0]!, { title: "Fields", kind: "code", cell: (row) => <Pairs row={row} /> }] : columns;
}

export function CollectionValue({ collection, name: key, version, onChange }: ValueProps & { collection: Collection }) {
  const { commands, mayWrite } = useConnection();
  const { noun, update } = collection;
  const [typed, setTyped] = useState("");
  const [filter, setFilter] = useState("");
  const [dialog, setDialog] = useState<{ kind: "add" } | { kind: "edit" | "view" | "delete"; row: Row }>();
  const close = () => setDialog(undefined);
  const pages = usePages(
    (from) => fitting((rows) => collection.read({ commands, key, filter, from, rows })),
    filter,
    version,
  );
  const apply = (change: Write) => write(commands, key, change).then(onChange);

  async function save(old: Row, row: Row) {
    if (!old.every((value, at) => equal(value, row[at]!))) await apply(update!(key, old, row));
  }

  function buttons(row: Row) {
    const kind = mayWrite && update && sizeOf(row) <= EDITABLE_BYTES_MAX ? "edit" : "view";
    return (
      <>
        <button type="button" class="small" onClick={() => setDialog({ kind, row })}>
          {kind === "edit" ? "Edit" : "View"}
        </button>
        {mayWrite && (
          <button type="button" class="small" onClick={() => setDialog({ kind: "delete", row })}>
            Delete
          </button>
        )}
      </>
    );
  }

  return (
    <>
      <Form class="toolbar" onSubmit={() => setFilter(typed)}>
        <TextField {...collection.filter} code value={typed} onChange={setTyped} />
        <button>Show</button>
        {mayWrite && (
          <button type="button" onClick={() => setDialog({ kind: "add" })}>
            <Icon name="plus" /> Add {noun}
          </button>
        )}
      </Form>
      <Loaded poll={pages.poll}>
        {({ rows, next }) =>
          rows.length === 0 ? (
            <Empty title={next === null ? `No ${noun} found` : `No ${noun} found so far`} />
          ) : (
            <Table
              label="Elements"
              rowKey={([id]) => preview(id)}
              rows={rows}
              columns={[...valueColumns(collection), { title: "Actions", kind: "buttons", cell: buttons }]}
            />
          )
        }
      </Loaded>
      <Pager pages={pages} />
      {dialog?.kind === "add" && (
        <ElementForm collection={collection} onSave={(row) => apply(collection.add(key, row))} onClose={close} />
      )}
      {dialog?.kind === "edit" && (
        <ElementForm collection={collection} row={dialog.row} onSave={(row) => save(dialog.row, row)} onClose={close} />
      )}
      {dialog?.kind === "view" && <ElementView collection={collection} row={dialog.row} onClose={close} />}
      {dialog?.kind === "delete" && (
        <FormDialog
          title={`Delete ${noun}`}
          action="Delete"
          danger
          onSubmit={() => apply(collection.remove(key, dialog.row))}
          onClose={close}
        >
          <p>
            This deletes the {noun} <code>{preview(dialog.row[0])}</code> of <code>{preview(key)}</code>.
          </p>
        </FormDialog>
      )}
    </>
  );
}
