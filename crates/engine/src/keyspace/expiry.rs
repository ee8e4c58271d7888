//! Which keys fall due when, as a whole or by a part of their value: an index of either over all databases of the shard.
//!
//! Exact, never lazy: they hold an entry for every key with an expiry and nothing else, so that what a budget reclaims
//! is the same on a replica that has seen the whole log and on one that started from a snapshot. (Keys of the same
//! slot, hash and expiry share an entry.)
//!
//! Parts stand there later than they are due, and so wait for others of the same value: to go through a hash for each of
//! its fields would take most of the time where they fall due all the time. How long differs from key to key, or keys
//! written together would take their turns together for ever.

use std::collections::{BTreeMap, BTreeSet};

use super::{Record, place::KeyLocation};

/// The index of keys that fall due as a whole, and the place of their time in [`Dues`].
pub(crate) const KEYS: usize = 0;
/// The same for parts of values: fields of hashes.
pub(crate) const PARTS: usize = 1;

/// When a record is due: as a whole, and the first part of it.
pub(crate) type Dues = [Option<u64>; 2];

pub(super) fn dues(record: &Record) -> Dues {
    [record.expiry(), record.part_due()]
}

/// Words from the most significant on, so that the derived order is by time first. 20 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ExpiryEntry {
    at_high: u32,
    at_low: u32,
    database: u32,
    db_index_and_slot: u32,
    hash: u32,
}

/// A place in which at least one key expires at that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Due {
    pub(crate) at_ms: u64,
    pub(crate) database: u32,
    pub(crate) db_index: u8,
    pub(crate) place: KeyLocation,
}

/// Parts are reclaimed so many milliseconds after their time, and up to twice as many.
const PARTS_WAIT_MS: u64 = 128;

impl ExpiryEntry {
    fn of(due: Due, wait_ms: u64) -> ExpiryEntry {
        let at_ms = due.at_ms + wait_of(due.place.hash, wait_ms);
        ExpiryEntry {
            at_high: (at_ms >> 32) as u32,
            at_low: at_ms as u32,
            database: due.database,
            db_index_and_slot: u32::from(due.db_index) << 16 | u32::from(due.place.slot.number()),
            hash: due.place.hash,
        }
    }

    fn at_ms(&self) -> u64 {
        u64::from(self.at_high) << 32 | u64::from(self.at_low)
    }

    fn due(self, wait_ms: u64) -> Due {
        let slot = meridian_topology::Slot::new(self.db_index_and_slot as u16).expect("was made from a slot");
        Due {
            at_ms: self.at_ms() - wait_of(self.hash, wait_ms),
            database: self.database,
            db_index: (self.db_index_and_slot >> 16) as u8,
            place: KeyLocation { slot, hash: self.hash },
        }
    }
}

/// How long what is due waits, where all wait at least `wait_ms`.
fn wait_of(hash: u32, wait_ms: u64) -> u64 {
    wait_ms + u64::from(hash).checked_rem(wait_ms).unwrap_or(0)
}

/// Bytes that an entry takes, on the average fill of a tree's nodes.
const ENTRY_BYTES: usize = 32;

/// An index of keys by expiry time.
#[derive(Debug, Default)]
pub(crate) struct ExpiryIndex {
    entries: BTreeSet<ExpiryEntry>,
    /// How many entries each numbered database has.
    counts: BTreeMap<(u32, u8), usize>,
    wait_ms: u64,
}

impl ExpiryIndex {
    /// An empty index of either kind: [`KEYS`] and [`PARTS`].
    pub(crate) fn of_each_kind() -> [ExpiryIndex; 2] {
        [0, PARTS_WAIT_MS].map(|wait_ms| ExpiryIndex { wait_ms, ..ExpiryIndex::default() })
    }

    pub(crate) fn insert(&mut self, due: Due) {
        if self.entries.insert(ExpiryEntry::of(due, self.wait_ms)) {
            *self.counts.entry((due.database, due.db_index)).or_default() += 1;
        }
    }

    pub(crate) fn remove(&mut self, due: Due) {
        if self.entries.remove(&ExpiryEntry::of(due, self.wait_ms))
            && let Some(count) = self.counts.get_mut(&(due.database, due.db_index))
        {
            *count -= 1;
        }
    }

    /// When the first entry is to be reclaimed.
    pub(crate) fn next_ms(&self) -> Option<u64> {
        self.entries.first().map(ExpiryEntry::at_ms)
    }

    /// Whether something may be due at `now_ms`; certainly not if nothing may.
    pub(crate) fn may_be_due(&self, now_ms: u64) -> bool {
        self.next_ms().is_some_and(|at_ms| at_ms <= now_ms + 2 * self.wait_ms)
    }

    /// The entries that are to be reclaimed at `now_ms`, by their time.
    pub(crate) fn due(&self, now_ms: u64) -> impl Iterator<Item = Due> {
        let due = self.entries.iter().take_while(move |entry| entry.at_ms() <= now_ms);
        due.map(|entry| entry.due(self.wait_ms))
    }

    /// How many entries there are.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Bytes that the entries of one numbered database take.
    pub(crate) fn bytes_of(&self, database: u32, db_index: u8) -> usize {
        self.counts.get(&(database, db_index)).map_or(0, |count| count * ENTRY_BYTES)
    }

    /// All entries, by their time.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Due> {
        self.entries.iter().map(|entry| entry.due(self.wait_ms))
    }

    /// The entries from a time on that lies at `share` (of 2^32) between the first and the last.
    pub(crate) fn iter_from_share(&self, share: u32) -> impl Iterator<Item = Due> {
        let first = self.entries.first().map_or(0, ExpiryEntry::at_ms);
        let span = self.entries.last().map_or(0, ExpiryEntry::at_ms) - first;
        let at_ms = first + ((u128::from(span) * u128::from(share)) >> 32) as u64;
        let from = ExpiryEntry {
            at_high: (at_ms >> 32) as u32,
            at_low: at_ms as u32,
            database: 0,
            db_index_and_slot: 0,
            hash: 0,
        };
        self.entries.range(from..).map(|entry| entry.due(self.wait_ms))
    }

    /// Takes all entries of a numbered database out. Takes no time if there are no others.
    pub(crate) fn clear(&mut self, database: u32, db_index: u8) -> BTreeSet<ExpiryEntry> {
        let count = self.counts.remove(&(database, db_index)).unwrap_or(0);
        if count == self.entries.len() {
            return std::mem::take(&mut self.entries);
        }
        let cleared = |entry: &ExpiryEntry| {
            entry.database == database && entry.db_index_and_slot >> 16 == u32::from(db_index)
        };
        self.entries.retain(|entry| !cleared(entry));
        BTreeSet::new()
    }
}
