//! Tracks the walks in progress: at most one snapshot of the whole shard and one checkpoint, and any number of exports.

use std::{collections::BTreeMap, sync::Arc};

use super::Walk;
use crate::{
    budget::{opened, tally},
    keyspace::{KeyLocation, Keyspace, StoredKey},
    spill::View,
};

/// The number that identifies the snapshot of the whole shard.
pub(crate) const WHOLE: u64 = 0;
/// The number that identifies the checkpoint.
pub(crate) const CHECKPOINT: u64 = u64::MAX;

/// Copying this many bytes into fresh memory may take milliseconds.
const LONG_BYTES: usize = 4 << 20;

/// Counts what an entry's writes make the walks copy. No command is charged for that, as walks are local.
#[derive(Debug, Default)]
pub(super) struct CopyMeter {
    bytes: usize,
    on_long: Option<fn()>,
}

impl CopyMeter {
    /// Must be called before the record is copied.
    pub(super) fn note(&mut self, record: &StoredKey) {
        self.bytes = self.bytes.saturating_add(opened::bytes_of(record));
        if self.bytes > LONG_BYTES
            && let Some(on_long) = self.on_long.take()
        {
            on_long();
        }
    }
}

/// The snapshots and exports in progress, each identified by a number.
#[derive(Debug, Default)]
pub(crate) struct Walks {
    in_flight: BTreeMap<u64, Walk>,
    copies: CopyMeter,
}

impl Walks {
    /// Begins a log entry, which calls `on_long` once if its writes make the walks copy much.
    #[inline]
    pub(crate) fn begin_entry(&mut self, on_long: Option<fn()>) {
        self.copies = CopyMeter { bytes: 0, on_long };
    }

    /// Whether no walk is in progress, so that writes need not notify any.
    pub(crate) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Begins the snapshot of the whole shard, abandoning any that is in progress.
    pub(crate) fn begin_whole(&mut self, walk: Walk) {
        self.in_flight.insert(WHOLE, walk);
    }

    /// Begins the checkpoint. None may be in progress.
    pub(crate) fn begin_checkpoint(&mut self, walk: Walk) {
        self.in_flight.insert(CHECKPOINT, walk);
    }

    pub(crate) fn has_checkpoint(&self) -> bool {
        self.in_flight.contains_key(&CHECKPOINT)
    }

    /// Begins an export under `number`. Returns false if that number is in use or reserved.
    pub(crate) fn begin(&mut self, number: u64, walk: Walk) -> bool {
        let is_new = ![WHOLE, CHECKPOINT].contains(&number) && !self.in_flight.contains_key(&number);
        if is_new {
            self.in_flight.insert(number, walk);
        }
        is_new
    }

    /// The walk with this number, if it is in progress.
    pub(crate) fn get(&mut self, number: u64) -> Option<&mut Walk> {
        self.in_flight.get_mut(&number)
    }

    /// Ends a walk, whether or not it is complete.
    pub(crate) fn end(&mut self, number: u64) -> Option<Walk> {
        self.in_flight.remove(&number)
    }

    /// Ends the exports that hold an older view of the tree than `current`.
    pub(crate) fn end_readings(&mut self, current: &View) -> Vec<Walk> {
        self.in_flight
            .extract_if(.., |_, walk| walk.holds_other_view(current))
            .map(|(_, walk)| walk)
            .collect()
    }

    /// Lets every walk copy the keys at a location. Must be called before they change, with their numbered database. Ends the
    /// exports that then exceed their limit.
    pub(crate) fn before_write(
        &mut self,
        database: u32,
        db_index: u8,
        place: KeyLocation,
        keyspace: Option<&Keyspace>,
    ) {
        self.in_flight.retain(|_, walk| {
            tally::aside(|| walk.before_write(database, db_index, place, keyspace, &mut self.copies));
            !walk.is_over_limit()
        });
    }

    /// Hands a numbered database that is being flushed to the walks that still need it. Returns it if none does.
    pub(crate) fn detach(
        &mut self,
        database: u32,
        db_index: u8,
        keyspace: Box<Keyspace>,
    ) -> Option<Box<Keyspace>> {
        let mut needed = Vec::new();
        for walk in self.in_flight.values_mut() {
            needed.extend(walk.needs(database, db_index).map(|from| (walk, from)));
        }
        if needed.is_empty() {
            return Some(keyspace);
        }
        let keyspace = Arc::from(keyspace);
        for (walk, from) in needed {
            walk.take_over(from, Arc::clone(&keyspace));
        }
        None
    }

    /// Records that the contents of two numbered databases were swapped.
    pub(crate) fn swapped(&mut self, database: u32, one: u8, other: u8) {
        for walk in self.in_flight.values_mut() {
            walk.swapped(database, one, other);
        }
    }
}
