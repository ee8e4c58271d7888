//! Raises keyspace events, and collects the effects of an entry.

use meridian_topology::DatabaseId;

use super::{Key, Writer};
use crate::effect::{Effect, EventClass, KeyAt};

impl Writer<'_> {
    /// Raises a keyspace event. Every handler that changes data must raise the events that Redis would.
    pub(crate) fn event(&mut self, class: EventClass, name: &'static str, key: Key<'_>) {
        self.event_of(class, name, key, []);
    }

    /// Like [`Writer::event`], for an event that concerns these fields or members.
    #[inline]
    pub(crate) fn event_of<'s>(
        &mut self,
        class: EventClass,
        name: &'static str,
        key: Key<'_>,
        subkeys: impl IntoIterator<Item = &'s [u8]>,
    ) {
        let database = DatabaseId(self.database.id);
        let db_index = self.db_index;
        let at = || KeyAt { database, db_index, key: key.bytes.into() };
        self.shared.effects.event_of(class, name, at, subkeys);
    }

    /// Raises the `keymiss` event for a key.
    pub(crate) fn missed(&mut self, key: Key<'_>) {
        self.event(EventClass::Missed, "keymiss", key);
    }

    /// Raises the `keymiss` event if the key does not exist.
    pub(crate) fn tell_if_missing(&mut self, key: Key<'_>) {
        if self.shared.effects.wants_event(EventClass::Missed) && !self.exists(key) {
            self.missed(key);
        }
    }

    /// Adds a reader's effects, such as key miss events, to those of the entry.
    pub(crate) fn note_misses(&mut self, misses: Vec<Effect>) {
        for miss in misses {
            self.shared.effects.add(miss);
        }
    }

    /// Removes and returns the effects so far.
    pub(crate) fn take_effects(&mut self) -> Vec<Effect> {
        self.shared.effects.take()
    }
}
