// Edits bytes as text. What a text field would hide or alter is written with escapes, so it survives the edit.
import { type Bytes, encode, escape, toPlainText, unescape } from "../../text/bytes";
import { Checkbox, TextField } from "../../ui/fields";
import { useAction } from "../../ui/hooks";
import { Failure } from "../../ui/states";

export interface Text {
  text: string;
  isEscaped: boolean;
}

export const plain = (text: string): Text => ({ text, isEscaped: false });
const escaped = (bytes: Bytes): Text => ({ text: escape(bytes), isEscaped: true });
export const toBytes = ({ text, isEscaped }: Text) => (isEscaped ? unescape(text) : encode(text));

export function toText(bytes: Bytes): Text {
  const text = toPlainText(bytes);
  return text === null ? escaped(bytes) : plain(text);
}

/** For a field of one line, which would drop a line break and hide a tab. */
export function toLine(bytes: Bytes): Text {
  const text = toText(bytes);
  return /[\n\t]/.test(text.text) ? escaped(bytes) : text;
}

interface Props {
  label: string;
  value: Text;
  onChange: (value: Text) => void;
  /** Without it, the field has one line. */
  rows?: number;
  required?: boolean;
  readOnly?: boolean;
  autofocus?: boolean;
}

export function BytesField({ value, onChange, ...field }: Props) {
  const { run, error } = useAction();

  function convert(wantsEscapes: boolean) {
    const converted = (wantsEscapes ? escaped : field.rows ? toText : toLine)(toBytes(value));
    if (converted.isEscaped !== wantsEscapes) throw new Error("This value has bytes that plain text cannot show.");
    onChange(converted);
  }

  return (
    <div class="bytes-field">
      <TextField {...field} code value={value.text} onChange={(text) => onChange({ ...value, text })} />
      <Checkbox
        label="Escapes: \xNN is a byte, \\ a backslash"
        checked={value.isEscaped}
        onChange={(isOn) => run(() => Promise.resolve(isOn).then(convert))}
      />
      <Failure error={error} />
    </div>
  );
}
