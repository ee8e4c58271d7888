//! Reclaims expired keys and expired parts of values.
//!
//! The amount per entry is bounded, so no entry takes long, however much expires at once. The remainder is still
//! invisible to commands, and the leader proposes further entries to reclaim it.

use meridian_command::EngineCommand;
use meridian_topology::DatabaseId;
use smallvec::SmallVec;

use super::{
    Counts, Database, Due, KEYS, Keyspace, PARTS, Position, Store, StoreContext, StoredKey,
    before_change::Cause, dues, prefetch::look_at,
};
use crate::{
    budget::{CommandLimits, opened, tally},
    effect::{Effect, EventClass, KeyAt},
    value::ValueRef,
};

/// Number of index entries whose keys are prefetched together before they are reclaimed.
pub(super) const TOGETHER: usize = 64;

impl Store {
    /// Whether a lock or an import keeps an entry of an expiry index from being reclaimed.
    pub(crate) fn holds(&self, due: &Due) -> bool {
        self.shared.transactions.holds(due)
            || self.has_moves()
                && self
                    .databases
                    .get(&due.database)
                    .is_some_and(|database| database.ownership.follows_source(due.place.slot))
    }

    /// Reclaims data that has expired by `now_ms`: at most about `budget` keys and parts of values in total. A held
    /// key stays, and so do the later ones of its numbered database: passing over them would have no bound.
    pub(crate) fn reclaim(&mut self, now_ms: u64, budget: usize) {
        let mut left = budget;
        // A cold key is loaded to be reclaimed.
        let mut bytes_left = CommandLimits::opened_max(&self.shared.settings, self.shared.opened_max);
        for kind in [KEYS, PARTS] {
            while left > 0 {
                let is_held = |due: &Due| self.holds(due);
                let due =
                    self.shared.expiries[kind].due_before_held(now_ms, is_held).take(left.min(TOGETHER));
                let due: SmallVec<Due, TOGETHER> = due.collect();
                if due.is_empty() {
                    break;
                }
                let keyspace = |due: &Due| self.databases.get(&due.database)?.keyspace(due.db_index);
                look_at(due.iter().filter_map(|due| Some((keyspace(due)?, due.place))));
                for &due in &due {
                    if bytes_left == 0 {
                        left = 0;
                        break;
                    } else if bytes_left != usize::MAX
                        && let Some(database) = self.databases.get(&due.database)
                    {
                        let bytes = database.stored_at(due.db_index, due.place).map(opened::bytes_of).sum();
                        bytes_left = bytes_left.saturating_sub(bytes);
                    }
                    let done = match self.databases.get_mut(&due.database) {
                        Some(database) => {
                            self.shared.changes.enter(database, now_ms);
                            drop_due(database, &mut self.shared, kind, due, now_ms, left)
                        }
                        None => {
                            self.shared.expiries[kind].remove(due);
                            1
                        }
                    };
                    left = left.saturating_sub(done.max(1));
                }
                if self.is_spilled() {
                    for of_database in due.chunk_by(|one, next| one.database == next.database) {
                        self.refill_expiries(of_database[0].database);
                    }
                }
            }
        }
    }
}

/// Reclaims one index entry: its keys for [`KEYS`], or up to `parts_max` parts of their values for [`PARTS`]. Returns
/// the number of keys and parts removed. Hidden keys raise no events and are neither counted nor recorded, because
/// the shard that serves them does that.
pub(super) fn drop_due(
    database: &mut Database,
    shared: &mut StoreContext,
    kind: usize,
    due: Due,
    now_ms: u64,
    parts_max: usize,
) -> usize {
    if shared.changes.is_on() && database.ownership.lacks(due.place.slot) {
        shared.changes.pause();
        let done = drop_due(database, shared, kind, due, now_ms, parts_max);
        shared.changes.resume();
        return done;
    }
    if !database.ownership.is_dormant(due.place.slot, shared.format) {
        return take_due(database, shared, kind, due, now_ms, parts_max);
    }
    let expired = database.counts.expired;
    let expired_parts = database.counts.expired_parts;
    shared.effects.mute(true);
    let done = take_due(database, shared, kind, due, now_ms, parts_max);
    shared.effects.mute(false);
    (database.counts.expired, database.counts.expired_parts) = (expired, expired_parts);
    done
}

fn take_due(
    database: &mut Database,
    shared: &mut StoreContext,
    kind: usize,
    due: Due,
    now_ms: u64,
    parts_max: usize,
) -> usize {
    let Due { at_ms, db_index, place, .. } = due;
    shared.expiries[kind].remove(due);
    shared.note_writer(due.database);
    shared.effects.want_events(database.events(&shared.settings));
    if database.keyspace(db_index).is_some() {
        shared.before_change(database, db_index, place, Cause::Expiry { kind, at_ms });
    }
    let Database { keyspaces, counts, .. } = database;
    let Some(keyspace) = keyspaces.get_mut(usize::from(db_index)).and_then(Option::as_deref_mut) else {
        return 0;
    };
    let mut done = 0;
    loop {
        let found = keyspace.table(place.slot).and_then(|table| {
            let record = table.iter_equal(place.hash).find(|record| dues(record)[kind] == Some(at_ms))?;
            table.locate(place.hash, record.key()).ok()
        });
        let Some(position) = found else { return done };
        if kind == KEYS {
            drop_key(keyspace, shared, due, position);
            counts.expired += 1;
            done += 1;
        } else {
            let (parts, is_over) = drop_parts(keyspace, counts, shared, due, position, now_ms, parts_max);
            done += parts;
            if !is_over {
                return done;
            }
        }
    }
}

fn drop_key(keyspace: &mut Keyspace, shared: &mut StoreContext, due: Due, position: Position) {
    let Some(record) = keyspace.take(due.place.slot, position) else { return };
    let table = keyspace.table(due.place.slot);
    let left = [None, record.part_due()];
    shared.reindex(table, left, [None; 2], |at_ms| Due { at_ms, ..due });
    let at =
        || KeyAt { database: DatabaseId(due.database), db_index: due.db_index, key: record.key().into() };
    shared.key_changed(due.database, due.db_index, record.key());
    if shared.changes.is_on() {
        shared.changes.delete(due.db_index, record.key());
    }
    shared.effects.push(|| Effect::Expired(at()));
    shared.effects.event(EventClass::Expired, "expired", at);
    shared.lazy_free.add(record);
}

/// Reclaims expired parts of a value, and the key if nothing is left. Returns the number of parts, and false if more
/// parts with the same expiry time remain.
fn drop_parts(
    keyspace: &mut Keyspace,
    counts: &mut Counts,
    shared: &mut StoreContext,
    due: Due,
    position: Position,
    now_ms: u64,
    parts_max: usize,
) -> (usize, bool) {
    let Some(table) = keyspace.table_mut(due.place.slot) else { return (0, true) };
    let record = table.at_mut(position);
    let size = record.heap_size();
    let old = dues(record);
    let (class, event, removal) = match record.value() {
        ValueRef::Set(_) => (EventClass::Set, "sexpired", EngineCommand::Srem),
        _ => (EventClass::Hash, "hexpired", EngineCommand::Hdel),
    };
    // A value whose parts have all expired is removed as a whole, which is cheap however many parts it has. Events that
    // name the parts would make that expensive.
    let names_parts = shared.effects.wants_subkeys(class);
    let stays = record.has_parts(now_ms) || names_parts;
    let is_listed = stays && (names_parts || shared.changes.is_on());
    let (names, _) =
        tally::aside(|| if is_listed { expired_parts(record, now_ms, parts_max) } else { Vec::new() });
    let names = names.iter().map(Vec::as_slice);
    if shared.changes.is_on() {
        tally::aside(|| {
            if stays {
                shared.changes.commands(due.db_index, record.key(), |form| {
                    if names.len() > 0 {
                        form.command(removal).args(names.clone());
                    }
                })
            } else {
                shared.changes.delete(due.db_index, record.key())
            }
        });
    }
    let (parts, empty, expired) = if stays {
        let (parts, empty) = record.reclaim_parts(now_ms, parts_max);
        (parts, empty, parts)
    } else {
        (1, true, stored_parts(record))
    };
    counts.expired_parts += expired as u64;
    let grown = record.heap_size();
    let new = dues(record);
    let key: Box<[u8]> = record.key().into();
    keyspace.resized(due.place.slot, size, grown);
    keyspace.dues_changed(old, new);
    shared.key_changed(due.database, due.db_index, &key);
    let at = || KeyAt { database: DatabaseId(due.database), db_index: due.db_index, key: key.clone() };
    shared.effects.event_of(class, event, at, names);
    if empty {
        if let Some(record) = keyspace.take(due.place.slot, position) {
            shared.lazy_free.add(record);
        }
        let table = keyspace.table(due.place.slot);
        let left = [old[KEYS], None];
        shared.reindex(table, left, [None; 2], |at_ms| Due { at_ms, ..due });
        shared.effects.push(|| Effect::Removed(at()));
        shared.effects.event(EventClass::Generic, "del", at);
        return (parts, true);
    }
    shared.effects.push(|| Effect::Changed(at()));
    shared.index([None, new[PARTS]], |at_ms| Due { at_ms, ..due });
    (parts, new[PARTS] != Some(due.at_ms))
}

/// The names of the parts that [`drop_parts`] is about to remove.
fn expired_parts(record: &StoredKey, now_ms: u64, parts_max: usize) -> Vec<Vec<u8>> {
    let value = record.value();
    let expired = value.expiring_parts().into_iter().flat_map(|parts| parts.expired(now_ms));
    expired.take(parts_max).map(|name| name.to_vec()).collect()
}

/// Number of parts in a value, whether or not they have expired.
fn stored_parts(record: &StoredKey) -> usize {
    record.value().expiring_parts().map_or(0, |parts| parts.len(0))
}
