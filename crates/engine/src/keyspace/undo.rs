//! Puts copies in the place of the keys that a trial writes, and brings the originals back afterwards.
//!
//! The originals are not changed, so a rollback is exact whatever the trial has done. The exception is an *edit*, of an
//! expiry or of a few bytes in a long string, for which only the old contents of that part are kept. The expiry indexes are
//! not part of this: a trial has indexes of its own.

use std::{collections::BTreeSet, ops::Range};

use super::{Database, KeyLocation, Keyspace, Position, StoredKey, dues};
use crate::{lazy_free::LazyFree, value::StringShape};

#[derive(Debug)]
enum Original {
    /// A key's record; `None` if it was absent.
    Key {
        db_index: u8,
        place: KeyLocation,
        key: Box<[u8]>,
        record: Option<StoredKey>,
    },
    /// A numbered database that was flushed.
    Keyspace {
        db_index: u8,
        keyspace: Option<Box<Keyspace>>,
    },
    Swap(u8, u8),
    Edited(Box<Unedited>),
}

/// The parts of a record that an edit may change.
#[derive(Debug)]
struct Unedited {
    db_index: u8,
    place: KeyLocation,
    key: Box<[u8]>,
    expiry: Option<u64>,
    used: u32,
    /// `None` if only the expiry changes.
    string: Option<StringShape>,
    /// The bytes of the string that may be overwritten, by their offsets.
    overwritten: Vec<(usize, Box<[u8]>)>,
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
        stand_in: impl FnOnce(&StoredKey) -> StoredKey,
    ) {
        let replaced = &mut self.replaced[usize::from(db_index)];
        if replaced.contains(key) {
            return;
        }
        replaced.insert(key.into());
        let record = database.keyspace_mut(db_index).and_then(|keyspace| {
            keyspace.mark_dirty(place);
            let table = keyspace.table(place.slot)?;
            let position = table.locate(place.hash, key).ok()?;
            let stand_in = stand_in(table.at(position));
            keyspace.exchange(place, position, stand_in)
        });
        self.originals.push(Original::Key { db_index, place, key: key.into(), record });
    }

    /// Before an edit of a key's expiry, or of the ranges `written` of its string, keeps what they hold. Returns false if
    /// the key needs a [copy](UndoLog::keep_key) instead, or has one.
    pub(super) fn keep_parts(
        &mut self,
        database: &mut Database,
        db_index: u8,
        place: KeyLocation,
        key: &[u8],
        written: Option<&[Range<usize>]>,
    ) -> bool {
        if self.replaced[usize::from(db_index)].contains(key) {
            return false;
        }
        let Some(keyspace) = database.keyspace_mut(db_index) else { return false };
        keyspace.mark_dirty(place);
        let Some(record) = keyspace.record_mut(place, key) else { return false };
        let (string, overwritten) = match (written, record.long_string()) {
            (None, _) => (None, Vec::new()),
            (Some(_), None) => return false,
            (Some(written), Some(string)) => {
                let bytes = string.bytes();
                let present = |range: &Range<usize>| {
                    Some((range.start, bytes.get(range.start..range.end.min(bytes.len()))?.into()))
                };
                (Some(string.shape()), written.iter().filter_map(present).collect())
            }
        };
        let expiry = record.expiry();
        let used = record.used();
        let unedited = Unedited { db_index, place, key: key.into(), expiry, used, string, overwritten };
        self.originals.push(Original::Edited(Box::new(unedited)));
        true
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
                    let tried = match (keyspace.position(place, &key), record) {
                        (Ok(position), Some(record)) => keyspace.exchange(place, position, record),
                        (Ok(position), None) => keyspace.take(place.slot, position),
                        (Err(position), Some(record)) => {
                            keyspace.put(place, position, record);
                            None
                        }
                        (Err(_), None) => None,
                    };
                    for record in tried.into_iter() {
                        lazy_free.add(record);
                    }
                }
                Original::Keyspace { db_index, keyspace } => {
                    database.keyspaces[usize::from(db_index)] = keyspace
                }
                Original::Swap(one, other) => database.keyspaces.swap(one.into(), other.into()),
                Original::Edited(unedited) => database.keyspace_or_new(unedited.db_index).revert(&unedited),
            }
        }
    }
}

impl Keyspace {
    fn record_mut(&mut self, place: KeyLocation, key: &[u8]) -> Option<&mut StoredKey> {
        let table = self.table_mut(place.slot)?;
        let position = table.locate(place.hash, key).ok()?;
        Some(table.at_mut(position))
    }

    /// Takes back an edit. All later changes must have been taken back, so that the key has the edited record.
    fn revert(&mut self, old: &Unedited) {
        let record = self.record_mut(old.place, &old.key).expect("later changes of the key are undone");
        let edited_size = record.heap_size();
        let edited_dues = dues(record);
        if let Some(shape) = old.string {
            record.long_string().expect("an edit does not shorten a string").revert(shape, &old.overwritten);
        }
        record.set_expiry(old.expiry);
        record.set_used(old.used);
        let size = record.heap_size();
        let old_dues = dues(record);
        self.resized(old.place.slot, edited_size, size);
        self.dues_changed(edited_dues, old_dues);
    }

    /// Replaces a record with another of the same key, and returns it.
    fn exchange(&mut self, place: KeyLocation, position: Position, mut new: StoredKey) -> Option<StoredKey> {
        new.set_hash(place.hash);
        let size = new.heap_size();
        let new_dues = dues(&new);
        let new_reader = new.oldest_reader();
        let old = std::mem::replace(self.table_mut(place.slot)?.at_mut(position), new);
        self.resized(place.slot, old.heap_size(), size);
        self.dues_changed(dues(&old), new_dues);
        self.reader_changed(old.oldest_reader(), new_reader);
        Some(old)
    }
}
