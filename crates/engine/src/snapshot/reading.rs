//! Reads the keys of an export from a view of the tree, without the engine.
//!
//! A *reading* is the state at one index without a checkpoint: the current view, overlaid with the locations that were dirty then.
//! The export's walk copies those from memory first, so what it retains is bounded by a checkpoint, however long the rest takes.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use meridian_topology::{Slot, SlotRange};

use super::{LargeRecord, SlotRecords};
use crate::{
    keyspace::KeyLocation,
    spill::{View, row},
};

/// A spilled numbered database at the beginning of a reading.
#[derive(Debug)]
pub(crate) struct ReadSpace {
    pub(crate) space: u64,
    /// The locations whose rows are outdated.
    pub(crate) dirty: Arc<BTreeSet<KeyLocation>>,
}

/// The rows that an export has not read yet. It keeps the files of its view on disk.
#[derive(Debug)]
pub(crate) struct Reading {
    view: View,
    wanted: SlotRange,
    /// By database and numbered database. The first is the current one.
    spaces: BTreeMap<(u32, u8), ReadSpace>,
    /// The slots of the current space that are left, each with the number of its keys that are; `None` before it has begun.
    slots: Option<VecDeque<(Slot, u32)>>,
    /// Where the first of those slots goes on.
    hash: u32,
}

impl Reading {
    pub(crate) fn new(view: View, wanted: SlotRange, spaces: BTreeMap<(u32, u8), ReadSpace>) -> Reading {
        Reading { view, wanted, spaces, slots: None, hash: 0 }
    }

    /// The next runs of records, of about `budget` bytes. It ends early when it has added to `large`, so it holds one such value.
    /// `None` after the last. A failed read unwinds like [`View::must`].
    pub(crate) fn chunk(&mut self, budget: usize, large: &mut VecDeque<LargeRecord>) -> Option<Vec<u8>> {
        self.spaces.first_key_value()?;
        let mut chunk = Vec::new();
        while chunk.len() < budget && large.is_empty() && self.step(&mut chunk, budget, large) {}
        Some(chunk)
    }

    /// Appends a run of one slot, or turns to the next space. Returns false if none is left.
    fn step(&mut self, chunk: &mut Vec<u8>, budget: usize, large: &mut VecDeque<LargeRecord>) -> bool {
        let Some((&(database, db_index), ReadSpace { space, dirty })) = self.spaces.first_key_value() else {
            return false;
        };
        let slots = self.slots.get_or_insert_with(|| {
            let mut slots = self.view.must(row::slots_of(&**self.view.rows(), *space));
            slots.retain(|(slot, _)| (self.wanted.first..=self.wanted.last).contains(slot));
            slots
        });
        let Some((slot, left)) = slots.front_mut() else {
            self.slots = None;
            self.spaces.pop_first();
            return true;
        };
        let mut run = SlotRecords::in_slot(chunk, database, db_index, *slot);
        let mut rows = self.view.rows_from(*space, KeyLocation { slot: *slot, hash: self.hash });
        // The counts tell where the slot ends, so a row that is missing cannot pass for an absent key.
        while *left > 0 {
            let found = self.view.must(rows.next().ok_or_else(row::damaged));
            *left = self.view.must(left.checked_sub(found.keys()).ok_or_else(row::damaged));
            self.hash = found.place().hash.wrapping_add(1);
            if !dirty.contains(&found.place()) {
                for record in found.load().records {
                    run.push(&record, Some(large));
                }
            }
            // Only after a row: the run's head alone may reach the budget, and a step must advance.
            if run.buffer_bytes() >= budget || !large.is_empty() {
                break;
            }
        }
        run.end();
        if *left == 0 {
            slots.pop_front();
            self.hash = 0;
        }
        true
    }
}
