//! The one hook that runs before the keys at a location change, whether by a command, by their expiry or by an import.

use super::{Database, KeyLocation, StoreContext, StoredKey, dues};
use crate::slot_move::Change;

/// The cause of a change, with the keys that it concerns.
#[derive(Clone, Copy)]
pub(super) enum Cause<'k> {
    /// A command changes this key.
    Command(&'k [u8]),
    /// The keys or parts of this kind that are due at this time expire.
    Expiry { kind: usize, at_ms: u64 },
    /// These records replace all keys of the location.
    Import(&'k [StoredKey]),
}

impl StoreContext {
    /// Makes the location resident and dirty, notes the change in the rolling hash, the versions of the keys and a logged move,
    /// and lets queries and snapshots copy the old values if they still need them.
    #[inline]
    pub(super) fn before_change(
        &mut self,
        database: &mut Database,
        db_index: u8,
        place: KeyLocation,
        cause: Cause<'_>,
    ) {
        if self.spill.is_some()
            && let Some(keyspace) = database.keyspace_mut(db_index)
        {
            keyspace.mark_dirty(place);
        }
        // A trial undoes an expiry, but a snapshot must not miss the key meanwhile.
        let is_tried = matches!(cause, Cause::Expiry { .. }) && self.trial.is_some();
        if !is_tried {
            // Imported keys are hidden until their slots open.
            if !matches!(cause, Cause::Import(_)) {
                database.ownership.note(|| Change::of(db_index, place));
                self.chain.add_change(db_index, place);
                self.versions.note(place);
            }
            self.keep_for_queries(database, db_index, place, cause);
        }
        if !self.walks.is_empty() {
            self.walks.before_write(database.id, db_index, place, database.keyspace(db_index));
        }
    }

    #[inline]
    fn keep_for_queries(&mut self, database: &Database, db_index: u8, place: KeyLocation, cause: Cause<'_>) {
        let keep = |key: &[u8]| {
            self.catalogs.before_write(database.id, db_index, key, || database.stored(db_index, place, key));
        };
        let stored = || database.stored_at(db_index, place);
        match cause {
            Cause::Command(key) => keep(key),
            Cause::Expiry { kind, at_ms } => {
                for record in stored().filter(|record| dues(record)[kind] == Some(at_ms)) {
                    keep(record.key());
                }
            }
            Cause::Import(records) => {
                for record in stored() {
                    keep(record.key());
                }
                for record in records {
                    keep(record.key());
                }
            }
        }
    }

    /// Notifies WATCH, blocked clients and indexes. Every change, removal and expiry of a key goes through here, except a
    /// flush, which handles all keys at once.
    pub(super) fn key_changed(&mut self, database: u32, db_index: u8, key: &[u8]) {
        self.key_watch.touched(database, db_index, key, &self.placing);
        self.catalogs.mark(database, db_index, key);
    }
}
