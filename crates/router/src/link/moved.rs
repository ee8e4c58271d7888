//! Parts that the shard sends away because slots of their database have moved.

use meridian_topology::{ShardId, SlotOwner};

use super::{Link, LinkState, Part};

impl Link {
    /// Whether this is the link's session, or was before.
    pub(crate) fn has_session(&self, session: u64) -> bool {
        let state = self.state.lock();
        state.session == session || state.last_session == session
    }

    /// Whether nothing waits for the shard.
    pub(crate) fn is_idle(&self) -> bool {
        let state = self.state.lock();
        state.items.is_empty() && state.lanes.is_empty()
    }

    /// The shard has not executed an item, and never will: it goes where its slots are. The items of one client do so in the
    /// order in which they were sent, so it waits for those before it that may still be answered here.
    pub(super) fn send_away(&self, state: &mut LinkState, index: usize, place: SlotOwner) {
        let shard = if place.shard == ShardId::META { self.shard } else { place.shard };
        state.items[index].moved_to = Some(SlotOwner { shard, ..place });
        state.moved += 1;
        state.stir(state.items[index].client);
    }

    /// Something is answered that was sent away.
    pub(crate) fn has_returned(&self, bytes: usize) {
        self.state.lock().away -= bytes;
        self.room.notify_waiters();
    }

    /// Sends on what a client has sent here, up to the first item that may still be answered.
    pub(super) fn send_moved(&self, state: &mut LinkState, client: u64) {
        for index in 0..state.items.len() {
            let item = &state.items[index];
            if item.client != client || item.resolved || item.is_slice {
                continue;
            }
            let Some(place) = item.moved_to else {
                // Commands of no client are each for itself.
                if client == 0 { continue } else { return }
            };
            state.close(index);
            state.moved -= 1;
            let Some(part) = state.items[index].take_part() else { continue };
            let Some(this) = self.this.upgrade() else { return };
            if part.waiter.target.redirect().is_none() {
                state.away += part.commands.len();
            }
            self.finder.redirect(Part { slot_version: place.version, ..part }, this, place);
        }
    }

    /// The same for all clients.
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
