//! Implements an open-addressing table whose records are sorted by hash.
//!
//! A record's home bucket is its hash scaled to the number of home buckets, so it grows with the hash. Collisions
//! probe towards the end and never wrap around. The iteration order therefore depends only on the keys and the seed,
//! not on the table's size or history: a cursor survives a resize, and every replica sees the same order. Records with
//! equal hashes are sorted by key.
//!
//! Invariants: there is no vacant bucket between a record's home and the record, and hashes never decrease.

use super::stored_key::StoredKey;
use crate::search::first_from;

/// An open-addressing table of records, ordered by hash.
///
/// It may be a part of a table, whose hashes then all begin with the same *prefix* bits.
#[derive(Debug, Default)]
pub(crate) struct Segment {
    entries: Vec<StoredKey>,
    /// The number of prefix bits, and above [`PREFIX_FIELD_BITS`] that of home buckets. The remaining buckets take the
    /// collisions that overflow the end.
    shape: u32,
    len: u32,
}

/// A field of its own would make every table larger.
const PREFIX_FIELD_BITS: u32 = 5;

impl Clone for Segment {
    fn clone(&self) -> Self {
        Segment {
            entries: self.entries.iter().map(StoredKey::duplicate).collect(),
            shape: self.shape,
            len: self.len,
        }
    }
}

/// Number of buckets to allocate for at least `len` entries within the load limit.
///
/// Sizes follow the allocator's size classes (four per power of two), so that no memory is wasted.
fn places_for(len: usize) -> usize {
    let mut words = 4_usize;
    let mut step = 1;
    loop {
        let places = words / 3;
        if load_limit(places) >= len {
            return places;
        }
        if words >= 8 * step {
            step *= 2;
        }
        words += step;
    }
}

/// Maximum number of entries for a table with `places` buckets.
fn load_limit(places: usize) -> usize {
    (places * 7 / 8).max(1)
}

impl Segment {
    /// An empty part of a table that is split by this many bits.
    pub(super) fn part(prefix_bits: u32) -> Segment {
        Segment { shape: prefix_bits, ..Segment::default() }
    }

    fn prefix_bits(&self) -> u32 {
        self.shape % (1 << PREFIX_FIELD_BITS)
    }

    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Bytes on the heap, excluding the records' own allocations.
    pub(super) fn heap_size(&self) -> usize {
        self.entries.capacity() * size_of::<StoredKey>()
    }

    fn home(&self, hash: u32) -> usize {
        ((u64::from(hash << self.prefix_bits()) * u64::from(self.shape >> PREFIX_FIELD_BITS)) >> 32) as usize
    }

    /// The first bucket at or after the home of `hash` that is vacant or has a hash that is not smaller.
    fn lower_bound(&self, hash: u32) -> usize {
        // Every record after a vacant bucket also has its home after it.
        let is_reached = |entry: &StoredKey| entry.hash() >= hash || entry.hash() == StoredKey::VACANT;
        first_from(self.home(hash), |at| self.entries.get(at).is_none_or(is_reached))
    }

    /// The position of a key, or the position at which to insert it.
    pub(super) fn locate(&self, hash: u32, key: &[u8]) -> Result<usize, usize> {
        let mut at = self.lower_bound(hash);
        while let Some(entry) = self.entries.get(at) {
            if entry.hash() != hash {
                break;
            }
            let found = entry.key();
            if found == key {
                return Ok(at);
            }
            if found > key {
                break;
            }
            at += 1;
        }
        Err(at)
    }

    /// The record in the home bucket of `hash`, where a lookup starts.
    pub(super) fn near(&self, hash: u32) -> Option<&StoredKey> {
        self.entries.get(self.home(hash))
    }

    /// The first record with this hash.
    pub(super) fn first_with(&self, hash: u32) -> Option<&StoredKey> {
        self.entries.get(self.lower_bound(hash)).filter(|entry| entry.hash() == hash)
    }

    /// The record at a position that [`Segment::locate`] found.
    pub(super) fn at(&self, position: usize) -> &StoredKey {
        &self.entries[position]
    }

    /// The record at a position that [`Segment::locate`] found. Its key must not be changed.
    pub(super) fn at_mut(&mut self, position: usize) -> &mut StoredKey {
        &mut self.entries[position]
    }

    /// Inserts a record whose key [`Segment::locate`] did not find, at the `position` that it returned. The record's
    /// hash must be set.
    pub(super) fn insert(&mut self, position: usize, record: StoredKey) {
        let mut position = position;
        if self.len() >= load_limit(self.entries.len()) {
            self.resize(places_for(self.len() + 1));
            position = match self.locate(record.hash(), record.key()) {
                Ok(position) | Err(position) => position,
            };
        }
        let vacant = (position..self.entries.len()).find(|at| self.entries[*at].hash() == StoredKey::VACANT);
        let vacant = vacant.unwrap_or_else(|| {
            self.entries.reserve_exact(2);
            self.entries.push(StoredKey::vacant());
            self.entries.len() - 1
        });
        self.entries[position..=vacant].rotate_right(1);
        self.entries[position] = record;
        self.len += 1;
    }

    /// Removes the record at a position.
    pub(super) fn remove(&mut self, position: usize) -> StoredKey {
        let removed = std::mem::replace(&mut self.entries[position], StoredKey::vacant());
        let mut end = position + 1;
        while let Some(entry) = self.entries.get(end) {
            if entry.hash() == StoredKey::VACANT || self.home(entry.hash()) >= end {
                break;
            }
            end += 1;
        }
        self.entries[position..end].rotate_left(1);
        self.len -= 1;
        if self.is_empty() {
            *self = Segment::part(self.prefix_bits());
        } else if self.entries.len() > 8 && self.len() < self.entries.len() / 4 {
            self.resize(places_for(self.len() + self.len() / 4));
        }
        removed
    }

    fn resize(&mut self, places: usize) {
        let old = std::mem::take(&mut self.entries);
        let homes = (places - places / 16 - usize::from(places > 1)) as u32;
        self.shape = homes << PREFIX_FIELD_BITS | self.prefix_bits();
        self.entries.reserve_exact(places);
        for entry in old {
            if entry.hash() != StoredKey::VACANT {
                let home = self.home(entry.hash());
                while self.entries.len() < home {
                    self.entries.push(StoredKey::vacant());
                }
                self.entries.push(entry);
            }
        }
        while self.entries.len() < places {
            self.entries.push(StoredKey::vacant());
        }
    }

    /// Inserts a record that sorts after all others.
    pub(super) fn push(&mut self, record: StoredKey) {
        let position = self.locate(record.hash(), record.key()).unwrap_or_else(|position| position);
        self.insert(position, record);
    }

    /// All records in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &StoredKey> {
        self.entries.iter().filter(|entry| entry.hash() != StoredKey::VACANT)
    }

    /// All records in order.
    pub(super) fn into_records(self) -> impl Iterator<Item = StoredKey> {
        self.entries.into_iter().filter(|entry| entry.hash() != StoredKey::VACANT)
    }

    /// The records whose hash is at least `hash`, in order.
    pub(super) fn iter_from(&self, hash: u32) -> impl Iterator<Item = &StoredKey> {
        let start = self.home(hash).min(self.entries.len());
        self.entries[start..]
            .iter()
            .filter(move |entry| entry.hash() != StoredKey::VACANT && entry.hash() >= hash)
    }

    /// The records with exactly this hash. There is rarely more than one.
    pub(super) fn iter_equal(&self, hash: u32) -> impl Iterator<Item = &StoredKey> {
        let start = self.lower_bound(hash);
        self.entries.get(start..).unwrap_or_default().iter().take_while(move |entry| entry.hash() == hash)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::value::{StringForm, ValueRef};

    fn record(hash: u32, key: &[u8]) -> StoredKey {
        let mut record = StoredKey::string(key, key, StringForm::Auto, None);
        record.set_hash(hash);
        record
    }

    fn check(table: &Segment) {
        let mut last = 0;
        let mut count = 0;
        for (at, entry) in table.entries.iter().enumerate() {
            if entry.hash() == StoredKey::VACANT {
                continue;
            }
            let home = table.home(entry.hash());
            assert!(home <= at && entry.hash() >= last);
            assert!(table.entries[home..at].iter().all(|between| between.hash() != StoredKey::VACANT));
            last = entry.hash();
            count += 1;
        }
        assert_eq!(count, table.len());
    }

    proptest! {
        /// Uses few distinct hashes, including both ends of the range, to force long probe runs and equal hashes.
        #[test]
        fn a_table_is_a_map_ordered_by_hash_and_key(
            steps in prop::collection::vec((any::<bool>(), 0_u8..12, 0_u8..12), 1..400),
        ) {
            let mut table = Segment::default();
            let mut model = BTreeMap::new();
            for (insert, hash, key) in steps {
                let hash = match hash { 0 => 1, 11 => u32::MAX, n => u32::from(n) << 28 };
                let key = [key];
                match (table.locate(hash, &key), insert) {
                    (Err(position), true) => {
                        prop_assert!(!model.contains_key(&(hash, key)));
                        table.insert(position, record(hash, &key));
                        model.insert((hash, key), ());
                    }
                    (Ok(position), false) => {
                        prop_assert!(table.remove(position).key() == key);
                        prop_assert!(model.remove(&(hash, key)).is_some());
                    }
                    (Ok(_), true) => prop_assert!(model.contains_key(&(hash, key))),
                    (Err(_), false) => prop_assert!(!model.contains_key(&(hash, key))),
                }
                check(&table);
                let order: Vec<_> = table.iter().map(|record| (record.hash(), [record.key()[0]])).collect();
                prop_assert_eq!(order, model.keys().copied().collect::<Vec<_>>());
                let from: Vec<_> = table.iter_from(hash).map(|record| (record.hash(), [record.key()[0]])).collect();
                prop_assert_eq!(from, model.range((hash, [0])..).map(|(at, ())| *at).collect::<Vec<_>>());
                let equal = model.keys().filter(|at| at.0 == hash).count();
                prop_assert_eq!(table.iter_equal(hash).count(), equal);
            }
        }
    }

    #[test]
    fn a_big_table_finds_everything_and_shrinks() {
        let mut table = Segment::default();
        let keys: Vec<(u32, [u8; 4])> =
            (1_u32..20_000).map(|n| (n.wrapping_mul(2_654_435_761).max(1), n.to_le_bytes())).collect();
        for (hash, key) in &keys {
            let position = table.locate(*hash, key).unwrap_err();
            table.insert(position, record(*hash, key));
        }
        check(&table);
        assert!(table.entries.len() * 5 < table.len() * 8, "load above 0.62");
        for (hash, key) in &keys {
            let position = table.locate(*hash, key).unwrap();
            let ValueRef::Str { bytes, .. } = table.at(position).value() else { panic!("a string") };
            assert_eq!(bytes, key);
            table.remove(position);
        }
        assert!(table.is_empty() && table.entries.len() < 16);
    }
}
