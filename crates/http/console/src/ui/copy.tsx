// A text with a button that copies it.
import { useRef, useState } from "preact/hooks";
import { Icon } from "./icon";

/** The Clipboard API exists only on https and localhost. Elsewhere the selection is copied. */
async function copy(area: HTMLTextAreaElement): Promise<boolean> {
  try {
    await navigator.clipboard.writeText(area.value);
    return true;
  } catch {
    area.focus();
    area.select();
    return document.execCommand("copy");
  }
}

export function CopyField({ label, text, hint }: { label: string; text: string; hint?: string }) {
  const area = useRef<HTMLTextAreaElement>(null);
  const [attempt, setAttempt] = useState<{ text: string; isCopied: boolean }>();
  const isCopied = attempt?.text === text ? attempt.isCopied : undefined;
  const rows = text.trimEnd().split("\n").length + 1;
  const start = () => void copy(area.current!).then((isCopied) => setAttempt({ text, isCopied }));
  return (
    <div class="copy">
      <textarea ref={area} class="code secret" aria-label={label} readOnly rows={rows} value={text} />
      <div class="actions">
        <button type="button" class="primary" onClick={start}>
          <Icon name={isCopied ? "check" : "copy"} /> Copy
        </button>
        <span class="muted" role="status">
          {isCopied === undefined ? hint : isCopied ? "Copied" : "The browser refuses to copy. Press Ctrl+C."}
        </span>
      </div>
    </div>
  );
}
