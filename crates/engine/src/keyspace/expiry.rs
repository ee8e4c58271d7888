//! Indexes keys by expiry time, across all databases of the shard. There is one index for whole keys, and one for
//! parts of values.
//!
//! The indexes are exact: they have an entry for every key with an expiry, and no stale entries. A bounded reclaim
//! step therefore removes the same keys on a replica that replayed the whole log and on one that was restored from a
//! snapshot. (Keys with the same slot, hash and expiry share an entry.) Of spilled keys, only the entries before the
//! [horizon](super::horizon) are sure to be in memory.
//!
//! Parts are indexed later than they expire, so that several parts of one value are reclaimed together. Visiting a
//! hash once per field would take most of the CPU when fields expire constantly. The delay differs from key to key, or
//! keys that were written together would always be reclaimed together.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap, btree_set},
    iter::Peekable,
    mem,
};

use meridian_topology::Slot;

use super::{StoredKey, place::KeyLocation};
use crate::budget::tally;

/// Selects the index of keys that expire as a whole, and their time in [`Dues`].
pub(crate) const KEYS: usize = 0;
/// Selects the index and the time for parts of values, that is, hash fields.
pub(crate) const PARTS: usize = 1;

/// A record's expiry times: that of the whole key, and that of its first expiring part.
pub(crate) type Dues = [Option<u64>; 2];

pub(crate) fn dues(record: &StoredKey) -> Dues {
    [record.expiry(), record.part_due()]
}

/// An entry in the index of one numbered database. Fields go from most to least significant, so that the derived order
/// sorts by time first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ExpiryEntry {
    pub(crate) at_ms: u64,
    pub(crate) slot: Slot,
    pub(crate) hash: u32,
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

/// That wait for each index.
const WAITS_MS: [u64; 2] = [0, PARTS_WAIT_MS];

/// A database, and one of its numbered databases.
pub(super) type Space = (u32, u8);

impl ExpiryEntry {
    /// The entry in the index `kind` of a key at `place` that has these times.
    pub(crate) fn in_index(kind: usize, place: KeyLocation, dues: Dues) -> Option<ExpiryEntry> {
        let due = Due { at_ms: dues[kind]?, database: 0, db_index: 0, place };
        Some(ExpiryEntry::of(due, WAITS_MS[kind]))
    }

    pub(crate) fn place(self) -> KeyLocation {
        KeyLocation { slot: self.slot, hash: self.hash }
    }

    fn of(due: Due, wait_ms: u64) -> ExpiryEntry {
        let KeyLocation { slot, hash } = due.place;
        ExpiryEntry { at_ms: due.at_ms + wait_of(hash, wait_ms), slot, hash }
    }

    fn due(self, (database, db_index): Space, wait_ms: u64) -> Due {
        let ExpiryEntry { at_ms, slot, hash } = self;
        Due { at_ms: at_ms - wait_of(hash, wait_ms), database, db_index, place: KeyLocation { slot, hash } }
    }
}

/// The reclaim delay for a key with this hash: at least `wait_ms`, and less than twice that.
fn wait_of(hash: u32, wait_ms: u64) -> u64 {
    wait_ms + u64::from(hash).checked_rem(wait_ms).unwrap_or(0)
}

/// Bytes per entry, at the average fill of the B-tree's nodes.
pub(super) const ENTRY_BYTES: usize = 32;
/// Units of work to insert or remove an entry.
const ENTRY_WORK: usize = 15;

/// An index of keys by expiry time. Its order is by time, database, numbered database, slot and hash.
///
/// Each numbered database has its own entries, so that flushing, swapping and suspending do not visit any.
#[derive(Debug, Default)]
pub(crate) struct ExpiryIndex {
    /// None is empty.
    spaces: BTreeMap<Space, BTreeSet<ExpiryEntry>>,
    /// The time of the first entry of each numbered database, except those that are suspended.
    heads: BTreeSet<(u64, Space)>,
    /// The databases in which nothing is reclaimed.
    suspended: BTreeSet<u32>,
    wait_ms: u64,
}

fn first_ms(entries: &BTreeSet<ExpiryEntry>) -> Option<u64> {
    entries.first().map(|entry| entry.at_ms)
}

impl ExpiryIndex {
    /// Creates the two empty indexes: [`KEYS`] and [`PARTS`].
    pub(crate) fn of_each_kind() -> [ExpiryIndex; 2] {
        WAITS_MS.map(|wait_ms| ExpiryIndex { wait_ms, ..ExpiryIndex::default() })
    }

    /// The time of the first entry in each of a database's numbered databases.
    fn heads_of(&self, database: u32) -> impl Iterator<Item = (u64, Space)> {
        let spaces = self.spaces.range((database, 0)..=(database, u8::MAX));
        spaces.filter_map(|(space, entries)| Some((first_ms(entries)?, *space)))
    }

    /// Keeps a database's entries from becoming due.
    pub(crate) fn suspend(&mut self, database: u32) {
        self.suspended.insert(database);
        for head in self.heads_of(database).collect::<Vec<_>>() {
            self.heads.remove(&head);
        }
    }

    /// Undoes [`ExpiryIndex::suspend`].
    pub(crate) fn resume(&mut self, database: u32) {
        if self.suspended.remove(&database) {
            let heads: Vec<_> = self.heads_of(database).collect();
            self.heads.extend(heads);
        }
    }

    /// Changes the entries of a numbered database.
    pub(super) fn change<R>(
        &mut self,
        space: Space,
        change: impl FnOnce(&mut BTreeSet<ExpiryEntry>) -> R,
    ) -> R {
        let entries = self.spaces.entry(space).or_default();
        let old_ms = first_ms(entries);
        let outcome = change(entries);
        let new_ms = first_ms(entries);
        if new_ms.is_none() {
            self.spaces.remove(&space);
        }
        if old_ms != new_ms && !self.suspended.contains(&space.0) {
            if let Some(old_ms) = old_ms {
                self.heads.remove(&(old_ms, space));
            }
            self.heads.extend(new_ms.map(|new_ms| (new_ms, space)));
        }
        outcome
    }

    pub(crate) fn insert(&mut self, due: Due) {
        tally::charge(ENTRY_WORK);
        let entry = ExpiryEntry::of(due, self.wait_ms);
        self.change((due.database, due.db_index), |entries| entries.insert(entry));
    }

    pub(crate) fn remove(&mut self, due: Due) {
        tally::charge(ENTRY_WORK);
        let entry = ExpiryEntry::of(due, self.wait_ms);
        self.change((due.database, due.db_index), |entries| entries.remove(&entry));
    }

    /// Removes all entries of a numbered database, and returns them for lazy freeing.
    pub(crate) fn clear(&mut self, database: u32, db_index: u8) -> BTreeSet<ExpiryEntry> {
        self.change((database, db_index), mem::take)
    }

    /// Exchanges the entries of two numbered databases.
    pub(crate) fn swap(&mut self, database: u32, one: u8, other: u8) {
        let of_one = self.clear(database, one);
        let of_other = self.change((database, other), |entries| mem::replace(entries, of_one));
        self.change((database, one), |entries| *entries = of_other);
    }

    /// The time at which the first entry is to be reclaimed.
    fn next_ms(&self) -> Option<u64> {
        self.heads.first().map(|(at_ms, _)| *at_ms)
    }

    /// The time at which [`ExpiryIndex::due_before_held`] has its first entry.
    pub(crate) fn next_unheld_ms(&self, is_held: impl Fn(&Due) -> bool) -> Option<u64> {
        let first_of = |space: &Space| Some(self.spaces.get(space)?.first()?.due(*space, self.wait_ms));
        let is_free = |(_, space): &&(u64, Space)| first_of(space).is_some_and(|due| !is_held(&due));
        self.heads.iter().find(is_free).map(|(at_ms, _)| *at_ms)
    }

    /// Whether anything may have expired by `now_ms`. A `false` is certain.
    pub(crate) fn may_be_due(&self, now_ms: u64) -> bool {
        let is_near = |at_ms: u64| at_ms <= now_ms + 2 * self.wait_ms;
        self.next_ms().is_some_and(is_near)
            || self.suspended.iter().any(|database| self.heads_of(*database).any(|(at_ms, _)| is_near(at_ms)))
    }

    /// The entries that are ready to be reclaimed at `now_ms` and are not suspended, earliest first.
    pub(crate) fn due(&self, now_ms: u64) -> impl Iterator<Item = Due> {
        self.due_before_held(now_ms, |_| false)
    }

    /// Like [`ExpiryIndex::due`], but each numbered database ends before its first entry that `is_held`.
    pub(crate) fn due_before_held(
        &self,
        now_ms: u64,
        is_held: impl Fn(&Due) -> bool,
    ) -> impl Iterator<Item = Due> {
        let mut heads = self.heads.iter().take_while(move |(at_ms, _)| *at_ms <= now_ms).peekable();
        // The numbered databases that the merge has reached, by the time of their next entry.
        let mut begun = BinaryHeap::new();
        let mut rests: Vec<Peekable<btree_set::Iter<'_, ExpiryEntry>>> = Vec::new();
        std::iter::from_fn(move || {
            loop {
                let earliest = begun.peek().map(|Reverse((head, _))| *head);
                let (space, at) =
                    match heads.next_if(|head| earliest.is_none_or(|earliest| **head < earliest)) {
                        Some((_, space)) => {
                            rests.push(self.spaces.get(space)?.iter().peekable());
                            (*space, rests.len() - 1)
                        }
                        None => begun.pop().map(|Reverse(((_, space), at))| (space, at))?,
                    };
                let due = rests[at].next()?.due(space, self.wait_ms);
                if is_held(&due) {
                    continue;
                }
                let next = rests[at].peek().filter(|next| next.at_ms <= now_ms);
                begun.extend(next.map(|next| Reverse(((next.at_ms, space), at))));
                return Some(due);
            }
        })
    }

    /// The entry of a numbered database with this rank among those in memory.
    pub(super) fn nth(&self, space: Space, rank: usize) -> Option<ExpiryEntry> {
        self.spaces.get(&space)?.iter().nth(rank).copied()
    }

    /// All entries of a numbered database, beginning at the time that lies at the fraction `share` / 2^32 between its
    /// first entry and its last.
    pub(crate) fn around(&self, database: u32, db_index: u8, share: u32) -> impl Iterator<Item = Due> {
        let space = (database, db_index);
        let entries = self.spaces.get(&space).into_iter().flat_map(move |entries| {
            let first = first_ms(entries).unwrap_or(0);
            let span = entries.last().map_or(0, |entry| entry.at_ms) - first;
            let at_ms = first + ((u128::from(span) * u128::from(share)) >> 32) as u64;
            let from = ExpiryEntry { at_ms, slot: Slot::default(), hash: 0 };
            entries.range(from..).chain(entries.range(..from))
        });
        entries.map(move |entry| entry.due(space, self.wait_ms))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn order(due: &Due) -> (u64, u32, u8, Slot, u32) {
        (due.at_ms, due.database, due.db_index, due.place.slot, due.place.hash)
    }

    proptest! {
        /// The order decides which keys an entry reclaims, so it is the same in all formats.
        #[test]
        fn entries_are_due_in_the_order_of_one_sorted_set(
            steps in prop::collection::vec((0..12_u8, 0..6_u64, 0..3_u32, 0..2_u8, 0..3_u16), 0..200),
            now_ms in 0..7_u64,
        ) {
            let [mut index, _] = ExpiryIndex::of_each_kind();
            let mut model: Vec<Due> = Vec::new();
            let mut suspended = BTreeSet::new();
            for (step, at_ms, database, db_index, slot) in steps {
                let place = KeyLocation { slot: Slot::new(slot).unwrap(), hash: 1 };
                let due = Due { at_ms, database, db_index, place };
                match step {
                    0 => {
                        index.clear(database, db_index);
                        model.retain(|due| (due.database, due.db_index) != (database, db_index));
                    }
                    1 => {
                        index.swap(database, 0, 1);
                        for due in model.iter_mut() { due.db_index ^= u8::from(due.database == database); }
                    }
                    2 if suspended.insert(database) => index.suspend(database),
                    3 if suspended.remove(&database) => index.resume(database),
                    4 | 5 => {
                        index.remove(due);
                        model.retain(|other| *other != due);
                    }
                    _ => {
                        index.insert(due);
                        model.push(due);
                    }
                }
            }
            prop_assert_eq!(index.may_be_due(now_ms), model.iter().any(|due| due.at_ms <= now_ms));
            model.retain(|due| due.at_ms <= now_ms && !suspended.contains(&due.database));
            model.sort_by_key(order);
            model.dedup();
            prop_assert_eq!(index.due(now_ms).collect::<Vec<_>>(), model);
        }
    }
}
