// The edit that is not saved yet. Whatever would discard it asks first.
import { Store } from "./store";

/** Discards the edit; null without one. */
export const unsaved = new Store<(() => void) | null>(null);

/** What waits for the user's permission to discard the edit. */
export const awaitingDiscard = new Store<{ action: () => void } | null>(null);

export function discardEdit() {
  unsaved.value?.();
  unsaved.set(null);
}

export function askToDiscard(action: () => void) {
  if (unsaved.value) awaitingDiscard.set({ action });
  else action();
}

addEventListener("beforeunload", (event) => {
  if (unsaved.value) event.preventDefault();
});
