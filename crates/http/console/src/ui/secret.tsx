// Shows credentials, which the server returns only once.
import { useRef, useState } from "preact/hooks";
import { Dialog } from "./dialog";
import { Icon } from "./icon";
import { Notice } from "./states";

export interface Secret {
  title: string;
  text: string;
  warning?: string;
}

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

export function SecretDialog({ secret, onClose }: { secret: Secret; onClose: () => void }) {
  const area = useRef<HTMLTextAreaElement>(null);
  const [isCopied, setCopied] = useState<boolean>();
  const rows = secret.text.trimEnd().split("\n").length + 1;
  return (
    <Dialog title={secret.title} wide={rows > 2} onClose={onClose}>
      <div class="dialog-body">
        <p>Copy this now. The cluster stores only hashes of tokens, and cannot show them again.</p>
        {secret.warning && <Notice tone="warning">{secret.warning}</Notice>}
        <textarea ref={area} class="code secret" aria-label="Credentials" readOnly rows={rows} value={secret.text} />
      </div>
      <footer>
        <span class="muted" role="status">
          {isCopied !== undefined && (isCopied ? "Copied" : "The browser refuses to copy. Press Ctrl+C.")}
        </span>
        <button type="button" onClick={onClose}>
          Done
        </button>
        <button type="button" class="primary" autofocus onClick={() => void copy(area.current!).then(setCopied)}>
          <Icon name={isCopied ? "check" : "copy"} /> Copy
        </button>
      </footer>
    </Dialog>
  );
}
