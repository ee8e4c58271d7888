//! Indexes keys by expiry time, across all databases of the shard. There is one index for whole keys, and one for
//! parts of values.
//!
//! The indexes are exact: they have an entry for every key with an expiry, and no stale entries. A bounded reclaim
//! step therefore removes the same keys on a replica that replayed the whole log and on one that was restored from a
//! snapshot. (Keys with the same slot, hash and expiry share an entry.)
//!
//! Parts are indexed later than they expire, so that several parts of one value are reclaimed together. Visiting a
//! hash once per field would take most of the CPU when fields expire constantly. The delay differs from key to key, or
//! keys that were written together would always be reclaimed together.

use std::collections::{BTreeMap, BTreeSet};

use super::{Record, place::KeyLocation};

/// Selects the index of keys that expire as a whole, and their time in [`Dues`].
pub(crate) const KEYS: usize = 0;
/// Selects the index and the time for parts of values, that is, hash fields.
pub(crate) const PARTS: usize = 1;

/// A record's expiry times: that of the whole key, and that of its first expiring part.
pub(crate) type Dues = [Option<u64>; 2];

pub(super) fn dues(record: &Record) -> Dues {
    [record.expiry(), record.part_due()]
}

/// An index entry of 20 bytes. Fields go from most to least significant, so that the derived order sorts by time
/// first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ExpiryEntry {
    at_high: u32,
    at_low: u32,
    database: u32,
    db_index_and_slot: u32,
    hash: u32,
}

/// A location at which at least one key expires at `at_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Due {
    pub(crate) at_ms: u64,
    pub(crate) database: u32,
    pub(crate) db_index: u8,
    pub(crate) place: KeyLocation,
}

/// Parts are reclaimed between this many and twice this many milliseconds after they expire.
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

/// The reclaim delay for a key with this hash: at least `wait_ms`, and less than twice that.
fn wait_of(hash: u32, wait_ms: u64) -> u64 {
    wait_ms + u64::from(hash).checked_rem(wait_ms).unwrap_or(0)
}

/// Bytes per entry, at the average fill of the B-tree's nodes.
const ENTRY_BYTES: usize = 32;

/// An index of keys by expiry time.
#[derive(Debug, Default)]
pub(crate) struct ExpiryIndex {
    entries: BTreeSet<ExpiryEntry>,
    /// The entries of the databases in which nothing is reclaimed. They are kept in order, so that resuming is a merge.
    suspended: BTreeMap<u32, BTreeSet<ExpiryEntry>>,
    /// How many entries each numbered database has.
    counts: BTreeMap<(u32, u8), usize>,
    wait_ms: u64,
}

impl ExpiryIndex {
    /// Creates the two empty indexes: [`KEYS`] and [`PARTS`].
    pub(crate) fn of_each_kind() -> [ExpiryIndex; 2] {
        [0, PARTS_WAIT_MS].map(|wait_ms| ExpiryIndex { wait_ms, ..ExpiryIndex::default() })
    }

    /// Sets a database's entries aside, so that they never become due.
    pub(crate) fn suspend(&mut self, database: u32) {
        if !self.suspended.contains_key(&database) {
            let has_entries =
                self.counts.range((database, 0)..=(database, u8::MAX)).any(|(_, count)| *count > 0);
            let own = has_entries
                .then(|| self.entries.extract_if(.., |entry| entry.database == database).collect());
            self.suspended.insert(database, own.unwrap_or_default());
        }
    }

    /// Undoes [`ExpiryIndex::suspend`].
    pub(crate) fn resume(&mut self, database: u32) {
        if let Some(mut own) = self.suspended.remove(&database) {
            self.entries.append(&mut own);
        }
    }

    fn entries_of(&mut self, database: u32) -> &mut BTreeSet<ExpiryEntry> {
        self.suspended.get_mut(&database).unwrap_or(&mut self.entries)
    }

    pub(crate) fn insert(&mut self, due: Due) {
        let entry = ExpiryEntry::of(due, self.wait_ms);
        if self.entries_of(due.database).insert(entry) {
            *self.counts.entry((due.database, due.db_index)).or_default() += 1;
        }
    }

    pub(crate) fn remove(&mut self, due: Due) {
        let entry = ExpiryEntry::of(due, self.wait_ms);
        if self.entries_of(due.database).remove(&entry)
            && let Some(count) = self.counts.get_mut(&(due.database, due.db_index))
        {
            *count -= 1;
        }
    }

    /// The time at which the first entry is to be reclaimed.
    pub(crate) fn next_ms(&self) -> Option<u64> {
        self.entries.first().map(ExpiryEntry::at_ms)
    }

    /// Whether anything may have expired by `now_ms`. A `false` is certain.
    pub(crate) fn may_be_due(&self, now_ms: u64) -> bool {
        let mut firsts = self.suspended.values().chain([&self.entries]).filter_map(BTreeSet::first);
        firsts.any(|first| first.at_ms() <= now_ms + 2 * self.wait_ms)
    }

    /// The entries that are ready to be reclaimed at `now_ms`, earliest first.
    pub(crate) fn due(&self, now_ms: u64) -> impl Iterator<Item = Due> {
        let due = self.entries.iter().take_while(move |entry| entry.at_ms() <= now_ms);
        due.map(|entry| entry.due(self.wait_ms))
    }

    /// How many entries there are, including suspended ones.
    pub(crate) fn len(&self) -> usize {
        self.suspended.values().chain([&self.entries]).map(BTreeSet::len).sum()
    }

    /// Bytes that the entries of one numbered database take.
    pub(crate) fn bytes_of(&self, database: u32, db_index: u8) -> usize {
        self.counts.get(&(database, db_index)).map_or(0, |count| count * ENTRY_BYTES)
    }

    /// The entries that are not suspended, earliest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Due> {
        self.entries.iter().map(|entry| entry.due(self.wait_ms))
    }

    /// The entries from the time on that lies at the fraction `share` / 2^32 between the first entry and the last.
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

    /// Removes all entries of a numbered database. If the index has no others, this takes constant time and returns
    /// the entries for lazy freeing.
    pub(crate) fn clear(&mut self, database: u32, db_index: u8) -> BTreeSet<ExpiryEntry> {
        let count = self.counts.remove(&(database, db_index)).unwrap_or(0);
        let entries = self.entries_of(database);
        if count == entries.len() {
            return std::mem::take(entries);
        }
        let cleared = |entry: &ExpiryEntry| {
            entry.database == database && entry.db_index_and_slot >> 16 == u32::from(db_index)
        };
        entries.retain(|entry| !cleared(entry));
        BTreeSet::new()
    }
}
