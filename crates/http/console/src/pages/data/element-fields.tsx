// The fields of one element of a collection.
import { encode } from "../../text/bytes";
import { TextField } from "../../ui/fields";
import { BytesField, type Text, toBytes, toLine, toText } from "./bytes-field";
import type { Collection, Part, Row } from "./collections";

function partAt({ parts }: Collection, at: number): Part {
  return parts[at] ?? parts[1 + ((at - 1) % (parts.length - 1))]!;
}

/** The texts of `row`, or of a new element. */
export function toTexts(collection: Collection, row?: Row): Text[] {
  const values = row ?? collection.parts.map(({ initial }) => encode(initial ?? ""));
  return values.map((bytes, at) => (partAt(collection, at).kind === "value" ? toText(bytes) : toLine(bytes)));
}

export const toRow = (texts: Text[]) => texts.map(toBytes) as Row;

interface Props {
  collection: Collection;
  mode: "add" | "edit" | "view";
  texts: Text[];
  onChange: (texts: Text[]) => void;
}

export function ElementFields({ collection, mode, texts, onChange }: Props) {
  const { parts, repeats } = collection;
  const firstEditable = parts.findIndex((part) => !(mode === "add" ? part.automatic : part.fixed));
  const fields = texts.map((text, at) => {
    const { title, kind, fixed, automatic } = partAt(collection, at);
    if (mode === "add" && automatic) return null;
    const shared = {
      label: at < parts.length ? title : `${title} ${Math.ceil(at / (parts.length - 1))}`,
      readOnly: mode === "view" || (mode === "edit" && fixed),
      autofocus: at === firstEditable,
    };
    const change = (changed: Text) => onChange(texts.with(at, changed));
    if (kind === "value") return <BytesField {...shared} rows={repeats ? 2 : 8} value={text} onChange={change} />;
    if (kind === "name") return <BytesField {...shared} value={text} onChange={change} />;
    return <TextField {...shared} code value={text.text} onChange={(typed) => change({ ...text, text: typed })} />;
  });
  return (
    <>
      {fields}
      {repeats && mode === "add" && (
        <div class="actions">
          <button type="button" class="small" onClick={() => onChange([...texts, ...toTexts(collection).slice(1)])}>
            One more field
          </button>
          {texts.length > parts.length && (
            <button type="button" class="small" onClick={() => onChange(texts.slice(0, 1 - parts.length))}>
              One less
            </button>
          )}
        </div>
      )}
    </>
  );
}
