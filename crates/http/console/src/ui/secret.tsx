// Shows credentials, which the server returns only once.
import type { ComponentProps } from "preact";
import { CopyField } from "./copy";
import { Dialog } from "./dialog";

export interface Secret {
  title: string;
  text: string;
}

export function ShownOnceDialog({ children, ...dialog }: ComponentProps<typeof Dialog>) {
  return (
    <Dialog {...dialog}>
      <div class="dialog-body">
        <p>Copy this now. The cluster stores only hashes of tokens, and cannot show them again.</p>
        {children}
      </div>
      <footer>
        <button type="button" onClick={dialog.onClose}>
          Done
        </button>
      </footer>
    </Dialog>
  );
}

export const SecretDialog = ({ secret, onClose }: { secret: Secret; onClose: () => void }) => (
  <ShownOnceDialog title={secret.title} onClose={onClose}>
    <CopyField label="Credentials" text={secret.text} />
  </ShownOnceDialog>
);
