//! Keeps the earliest expiries of spilled keys in memory, so that a replica reclaims the same keys whether it has spilled or not.
//!
//! An expiry index has all entries of a numbered database before its *horizon*, and all that were made since the last
//! checkpoint. The others are rows. Before every round of reclaiming, a whole round of entries lies before the horizon.

use std::io;

use meridian_topology::{RowKey, RowRange, Slot};

use super::{
    ExpiryEntry, ExpiryIndex, Keyspace, Store, cold::ColdKeys, dues, expiry::Space, reclaim::TOGETHER,
};
use crate::{lazy_free::LazyFree, spill::row};

/// The entries that are read from the tree at once, and that stay in memory after a checkpoint.
const BATCH: usize = 4 * TOGETHER;
/// A millisecond with more entries is not read at once, but slot by slot: the tree may order the slots otherwise.
const CROWDED: usize = 4096;

/// The first entry of an index that may be missing from memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Horizon {
    entry: ExpiryEntry,
    /// Its millisecond is known to be [`CROWDED`].
    is_crowded: bool,
}

impl Horizon {
    fn before(at_ms: u64, is_crowded: bool) -> Horizon {
        Horizon { entry: ExpiryEntry { at_ms, ..ExpiryEntry::default() }, is_crowded }
    }
}

/// Entries in any order, and the horizon after them.
type Batch = (Vec<ExpiryEntry>, Option<Horizon>);

/// Reads whole milliseconds, beginning with that of `from`.
fn read_milliseconds(cold: &ColdKeys, kind: usize, from: ExpiryEntry) -> io::Result<Batch> {
    let first = RowKey { slot: None, hash: 0, ..row::expiry_key(cold.space, kind, from) };
    let mut found: Vec<ExpiryEntry> = Vec::new();
    let mut complete = 0;
    for row in cold.view.rows().range(&first, RowRange::Kind) {
        let entry = row::expiry_entry(&row?.0)?;
        if found.last().is_some_and(|last| last.at_ms != entry.at_ms) {
            complete = found.len();
        }
        let is_crowded = found.len() - complete >= CROWDED;
        if complete >= BATCH || is_crowded {
            found.truncate(complete);
            let next = Horizon::before(entry.at_ms, is_crowded);
            return Ok((found, Some(Horizon { entry: next.entry.max(from), ..next })));
        }
        found.push(entry);
    }
    Ok((found, None))
}

/// Reads on in a crowded millisecond.
fn read_slots(
    cold: &ColdKeys,
    kind: usize,
    from: ExpiryEntry,
    slots: impl Iterator<Item = Slot>,
) -> io::Result<Batch> {
    let mut found = Vec::new();
    for slot in slots {
        let first = ExpiryEntry { slot, hash: if slot == from.slot { from.hash } else { 0 }, ..from };
        for row in cold.view.rows().range(&row::expiry_key(cold.space, kind, first), RowRange::Slot) {
            let entry = row::expiry_entry(&row?.0)?;
            if found.len() >= BATCH {
                return Ok((found, Some(Horizon { entry, is_crowded: true })));
            }
            found.push(entry);
        }
    }
    Ok((found, Some(Horizon::before(from.at_ms + 1, false))))
}

impl Keyspace {
    fn horizon(&self, kind: usize) -> Option<Horizon> {
        self.cold.as_ref()?.horizons[kind]
    }

    /// Brings the next entries into memory. Returns false if all were there.
    pub(super) fn advance_horizon(&mut self, index: &mut ExpiryIndex, kind: usize, space: Space) -> bool {
        let (Some(cold), Some(Horizon { entry: from, is_crowded })) = (&self.cold, self.horizon(kind)) else {
            return false;
        };
        let (found, next) = cold.view.must(if is_crowded {
            read_slots(cold, kind, from, self.slots_from(from.slot).map(|keys| keys.slot))
        } else {
            read_milliseconds(cold, kind, from)
        });
        let is_current = |entry: &ExpiryEntry| {
            let place = entry.place();
            let is_of = |record| ExpiryEntry::in_index(kind, place, dues(record)) == Some(*entry);
            *entry >= from && (!cold.is_dirty(place) || self.in_table(place).any(is_of))
        };
        index.change(space, |entries| entries.extend(found.into_iter().filter(is_current)));
        if let Some(cold) = &mut self.cold {
            cold.horizons[kind] = next;
        }
        true
    }

    /// After a checkpoint, leaves all but the earliest entries and those of dirty keys to the tree.
    pub(super) fn draw_back_horizon(
        &mut self,
        index: &mut ExpiryIndex,
        kind: usize,
        space: Space,
        lazy_free: &mut LazyFree,
    ) {
        let kept = index.nth(space, BATCH).map(|entry| Horizon { entry, is_crowded: false });
        let (Some(cold), Some(horizon)) = (&self.cold, self.horizon(kind).into_iter().chain(kept).min())
        else {
            return;
        };
        let dirty = cold.dirty.iter().flat_map(|place| {
            self.in_table(*place).filter_map(|record| ExpiryEntry::in_index(kind, *place, dues(record)))
        });
        index.change(space, |entries| {
            lazy_free.add_expiries(entries.split_off(&horizon.entry));
            entries.extend(dirty);
        });
        if let Some(cold) = &mut self.cold {
            cold.horizons[kind] = Some(horizon);
        }
    }
}

impl Store {
    /// Brings a whole round of a database's entries before each of its horizons.
    pub(super) fn refill_expiries(&mut self, id: u32) {
        let Some(database) = self.databases.get_mut(&id) else { return };
        for (db_index, keyspace) in database.all_keyspaces_mut() {
            let space = (id, db_index);
            for (kind, index) in self.shared.expiries.iter_mut().enumerate() {
                while let Some(horizon) = keyspace.horizon(kind)
                    && index.nth(space, TOGETHER - 1).is_none_or(|last| last >= horizon.entry)
                {
                    keyspace.advance_horizon(index, kind, space);
                }
            }
        }
    }
}
