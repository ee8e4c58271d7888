// A page of a hash, list, set, sorted set, stream or array, and the dialogs that change its elements.
import { useState } from "preact/hooks";
import { type Bytes, equal, preview } from "../../text/bytes";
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
import { useWrite } from "./writes";

const PAIRS_SHOWN = 8;

interface Element {
  collection: Collection;
  row: Row;
  onClose: () => void;
}

const sizeOf = (row: Row) => row.reduce((sum, value) => sum + value.length, 0);

function ElementForm({ collection, name: key, row: old, onClose }: Omit<Element, "row"> & { name: Bytes; row?: Row }) {
  const write = useWrite();
  const [texts, setTexts] = useState(() => toTexts(collection, old));

  async function save() {
    const row = toRow(texts);
    if (!old) return write(key, collection.add(key, row));
    if (old.every((value, at) => equal(value, row[at]!))) return;
    await write(key, { ...collection.update!(key, old, row), shrinks: sizeOf(row) <= sizeOf(old) });
  }

  return (
    <FormDialog title={`${old ? "Edit" : "Add"} ${collection.noun}`} action="Save" onSubmit={save} onClose={onClose}>
      <ElementFields collection={collection} mode={old ? "edit" : "add"} texts={texts} onChange={setTexts} />
    </FormDialog>
  );
}

function DeleteElement({ collection, name: key, row, onClose }: Element & { name: Bytes }) {
  const { commands } = useConnection();
  const write = useWrite();
  const { noun } = collection;
  const removal = collection.remove(key, row);
  const remove = () => (Array.isArray(removal) ? commands.run(...removal) : write(key, { ...removal, shrinks: true }));
  return (
    <FormDialog title={`Delete ${noun}`} action="Delete" danger onSubmit={remove} onClose={onClose}>
      <p>
        This deletes the {noun} <code>{preview(row[0])}</code> of <code>{preview(key)}</code>.
      </p>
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

  /** A dialog that is cancelled may have met a conflict, or made a write whose reply was lost. */
  function closeAndReload() {
    close();
    onChange();
  }
  const editing = { collection, name: key, onClose: closeAndReload };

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
      {dialog?.kind === "add" && <ElementForm {...editing} />}
      {dialog?.kind === "edit" && <ElementForm {...editing} row={dialog.row} />}
      {dialog?.kind === "view" && <ElementView collection={collection} row={dialog.row} onClose={close} />}
      {dialog?.kind === "delete" && <DeleteElement {...editing} row={dialog.row} />}
    </>
  );
}
