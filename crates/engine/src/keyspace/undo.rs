//! Puts copies in the place of the keys that a trial writes, and brings the originals back afterwards.
//!
//! The originals are never changed, so a rollback is exact whatever the trial has done. The expiry indexes are not part
//! of this: a trial has indexes of its own.

use std::collections::BTreeSet;

use super::{Database, KeyLocation, Keyspace, Position, Record, dues};
use crate::lazy_free::LazyFree;

#[derive(Debug)]
enum Original {
    /// A key's record; `None` if it was absent.
    Key {
        db_index: u8,
        place: KeyLocation,
        key: Box<[u8]>,
        record: Option<Record>,
    },
    /// A numbered database that was flushed.
    Keyspace {
        db_index: u8,
        keyspace: Option<Box<Keyspace>>,
    },
    Swap(u8, u8),
}

/// The parts of one database that a trial has replaced, in the order of its changes.
#[derive(Debug, Default)]
pub(super) struct UndoLog {
    originals: Vec<Original>,
    /// The keys that were replaced since the last flush or swap, by numbered database.
    replaced: [BTreeSet<Box<[u8]>>; super::DB_COUNT as usize],
}

impl UndoLog {
    /// Before the first change of a key, replaces its record with the result of `stand_in`. Positions stay valid.
    pub(super) fn keep_key(
        &mut self,
        database: &mut Database,
        db_index: u8,
        place: KeyLocation,
        key: &[u8],
        stand_in: impl FnOnce(&Record) -> Record,
    ) {
        let replaced = &mut self.replaced[usize::from(db_index)];
        if replaced.contains(key) {
            return;
        }
        replaced.insert(key.into());
        let record = database.keyspace_mut(db_index).and_then(|keyspace| {
            let table = keyspace.table(place.slot)?;
            let position = table.locate(place.hash, key).ok()?;
            let stand_in = stand_in(table.at(position));
            keyspace.exchange(place, position, stand_in)
        });
        self.originals.push(Original::Key { db_index, place, key: key.into(), record });
    }

    /// Empties a numbered database.
    pub(super) fn flush(&mut self, database: &mut Database, db_index: u8) {
        let keyspace = database.keyspaces[usize::from(db_index)].take();
        self.replaced[usize::from(db_index)].clear();
        self.originals.push(Original::Keyspace { db_index, keyspace });
    }

    /// Exchanges two numbered databases.
    pub(super) fn swap(&mut self, database: &mut Database, one: u8, other: u8) {
        database.keyspaces.swap(one.into(), other.into());
        self.replaced.swap(one.into(), other.into());
        self.originals.push(Original::Swap(one, other));
    }

    /// Brings all originals back.
    pub(super) fn roll_back(self, database: &mut Database, lazy_free: &mut LazyFree) {
        for original in self.originals.into_iter().rev() {
            match original {
                Original::Key { db_index, place, key, record } => {
                    let keyspace = database.keyspace_or_new(db_index);
                    let table = keyspace.table(place.slot);
                    let found =
                        table.map_or(Err(Position::default()), |table| table.locate(place.hash, &key));
                    let tried = match (found, record) {
                        (Ok(position), Some(record)) => keyspace.exchange(place, position, record),
                        (Ok(position), None) => keyspace.take(place.slot, position),
                        (Err(position), Some(record)) => {
                            keyspace.put(place, position, record);
                            None
                        }
                        (Err(_), None) => None,
                    };
                    tried.into_iter().for_each(|record| lazy_free.add(record));
                }
                Original::Keyspace { db_index, keyspace } => {
                    database.keyspaces[usize::from(db_index)] = keyspace
                }
                Original::Swap(one, other) => database.keyspaces.swap(one.into(), other.into()),
            }
        }
    }
}

impl Keyspace {
    /// Replaces a record with another of the same key, and returns it.
    fn exchange(&mut self, place: KeyLocation, position: Position, mut new: Record) -> Option<Record> {
        new.set_hash(place.hash);
        let size = new.heap_size();
        let new_dues = dues(&new);
        let needs_redis_8 = new.needs_redis_8();
        let old = std::mem::replace(self.table_mut(place.slot)?.at_mut(position), new);
        self.resized(old.heap_size(), size);
        self.dues_changed(dues(&old), new_dues);
        self.of_redis_8 = self.of_redis_8 + usize::from(needs_redis_8) - usize::from(old.needs_redis_8());
        Some(old)
    }
}
