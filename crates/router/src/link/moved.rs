//! Forwards parts that the shard has redirected because slots of their database have moved.

use meridian_topology::{ShardId, SlotOwner};

use super::{BatchPart, Link, LinkState};

impl Link {
    /// Whether `session` is the link's current or previous session.
    pub(crate) fn has_session(&self, session: u64) -> bool {
        let state = self.state.lock();
        state.session == session || state.last_session == session
    }

    /// Whether the link has no queued or held parts.
    pub(crate) fn is_idle(&self) -> bool {
        let state = self.state.lock();
        state.items.is_empty() && state.lanes.is_empty()
    }

    /// Marks an item as redirected: the shard has not executed it and never will. A client's items are forwarded in
    /// their original order, so this one waits for earlier items that this shard may still answer.
    pub(super) fn send_away(&self, state: &mut LinkState, index: usize, place: SlotOwner) {
        let shard = if place.shard == ShardId::META { self.shard } else { place.shard };
        state.items[index].moved_to = Some(SlotOwner { shard, ..place });
        state.moved += 1;
        state.stir(state.items[index].client);
    }

    /// Releases the bytes of a redirected part from the link's limit, once the part has been answered.
    pub(crate) fn has_returned(&self, bytes: usize) {
        self.state.lock().away -= bytes;
        self.room.notify_waiters();
    }

    /// Forwards a client's redirected items, up to the first item that this shard may still answer.
    pub(super) fn send_moved(&self, state: &mut LinkState, client: u64) {
        for index in 0..state.items.len() {
            let item = &state.items[index];
            if item.client != client || item.resolved || item.is_slice {
                continue;
            }
            let Some(place) = item.moved_to else {
                // Parts without a client are not ordered among each other.
                if client == 0 { continue } else { return }
            };
            state.close(index);
            state.moved -= 1;
            let Some(part) = state.items[index].take_part() else { continue };
            let Some(this) = self.this.upgrade() else { return };
            if part.waiter.target.redirect().is_none() {
                state.away += part.commands.len();
            }
            self.finder.redirect(BatchPart { slot_version: place.version, ..part }, this, place);
        }
    }

    /// Forwards the redirected items of all clients.
    pub(super) fn send_all_moved(&self, state: &mut LinkState) {
        if state.moved == 0 {
            return;
        }
        let moved = state.items.iter().filter(|item| item.moved_to.is_some() && !item.resolved);
        for client in moved.map(|item| item.client).collect::<Vec<_>>() {
            self.send_moved(state, client);
        }
    }
}
