// Shows credentials, which the server returns only once.
import { CopyField } from "./copy";
import { Dialog } from "./dialog";

export const SHOWN_ONCE = "Copy this now. The cluster stores only hashes of tokens, and cannot show them again.";

export interface Secret {
  title: string;
  text: string;
}

export function SecretDialog({ secret, onClose }: { secret: Secret; onClose: () => void }) {
  return (
    <Dialog title={secret.title} onClose={onClose}>
      <div class="dialog-body">
        <p>{SHOWN_ONCE}</p>
        <CopyField label="Credentials" text={secret.text} />
      </div>
      <footer>
        <button type="button" onClick={onClose}>
          Done
        </button>
      </footer>
    </Dialog>
  );
}
