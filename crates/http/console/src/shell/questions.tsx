// The questions that any page can raise.
import { useAccount } from "../api/account";
import { type Offer, offer, switchUser } from "../login";
import { useStore } from "../store";
import { visible } from "../text/bytes";
import { Dialog, FormDialog } from "../ui/dialog";
import { Failure } from "../ui/states";
import { awaitingDiscard, discardEdit } from "../unsaved";

export function DiscardQuestion() {
  const waiting = useStore(awaitingDiscard);
  function discard() {
    discardEdit();
    waiting?.action();
    return Promise.resolve();
  }
  return (
    waiting && (
      <FormDialog
        title="Discard your changes?"
        action="Discard"
        danger
        onSubmit={discard}
        onClose={() => awaitingDiscard.set(null)}
      >
        <p>The value that you have edited is not saved.</p>
      </FormDialog>
    )
  );
}

function OfferDialog({ offered }: { offered: Offer }) {
  const { session } = useAccount();
  const close = () => offer.set(null);
  if ("error" in offered) {
    return (
      <Dialog title="The token of this link does not work" onClose={close}>
        <div class="dialog-body">
          <Failure error={offered.error} />
        </div>
        <footer>
          <button type="button" onClick={close}>
            Close
          </button>
        </footer>
      </Dialog>
    );
  }
  const { name, role, database } = offered.session;
  return (
    <FormDialog title="Switch the user?" action="Switch" onSubmit={() => switchUser(offered.token)} onClose={close}>
      <p>
        You are signed in as <strong>{visible(session.name)}</strong>. The link has a token of{" "}
        <strong>{visible(name)}</strong>, {role ? `with the role ${role}` : `of the database ${database}`}.
      </p>
    </FormDialog>
  );
}

export function SwitchQuestion() {
  const offered = useStore(offer);
  return offered && <OfferDialog offered={offered} />;
}
