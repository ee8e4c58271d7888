//! Reads the rows that a cursor is about to pass. A cursor admits no key, so they only enter the caches of the tree and of the
//! system.

use meridian_topology::{SlotRange, all_slots, have_slot};

use super::View;
use crate::{
    keyspace::{KeyLocation, Keyspace},
    local::Local,
};

/// More rows, or rows of more slots, would have left the caches when the cursor gets there.
const ROWS_MAX: usize = 4096;
/// A copied key takes about this many bytes at least.
const COPIED_KEY_BYTES_MIN: usize = 16;

/// The rows of one slot.
#[derive(Clone, Copy, Debug)]
struct SlotRows {
    space: u64,
    from: KeyLocation,
    count: usize,
}

/// The rows to read, in the order of their cursors.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    slots: Vec<SlotRows>,
    /// If set, large values are read too, and the read ends after this many bytes.
    value_bytes_max: Option<usize>,
}

impl ReadAhead {
    /// For a cursor that copies about `bytes` of keys and values in these slots.
    pub(crate) fn of_values(
        local: Local,
        keyspace: &Keyspace,
        runs: &[SlotRange],
        from: KeyLocation,
        bytes: usize,
    ) -> ReadAhead {
        let mut ahead = ReadAhead { slots: Vec::new(), value_bytes_max: Some(bytes) };
        ahead.add(local, keyspace, runs, from, bytes / COPIED_KEY_BYTES_MIN);
        ahead
    }

    /// Adds a cursor that passes `count` keys, and needs only the names of the large ones.
    pub(crate) fn add_names(&mut self, local: Local, keyspace: &Keyspace, from: KeyLocation, count: usize) {
        self.add(local, keyspace, &[all_slots()], from, count.min(ROWS_MAX));
    }

    fn add(
        &mut self,
        local: Local,
        keyspace: &Keyspace,
        runs: &[SlotRange],
        from: KeyLocation,
        count: usize,
    ) {
        // A cursor also looks at the key before which it stops.
        let mut left = count + 1;
        let slots = keyspace.slots_to_fetch(local, from.slot).filter(|(_, slot, _)| have_slot(runs, *slot));
        for (space, slot, keys) in slots {
            let from = KeyLocation { slot, hash: if slot == from.slot { from.hash } else { 0 } };
            self.slots.extend(space.map(|space| SlotRows { space, from, count: left }));
            // Hashes are spread evenly.
            let ahead = (keys as u64 * (u64::from(u32::MAX - from.hash) + 1)) >> u32::BITS;
            left = left.saturating_sub(ahead as usize);
            if left == 0 || self.slots.len() >= ROWS_MAX {
                break;
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Waits for the disk. Unwinds like any read of a [`View`].
    pub(super) fn run(&self, view: &View) {
        let rows = self.slots.iter().flat_map(|slot| view.rows_from(slot.space, slot.from).take(slot.count));
        let mut bytes = 0;
        for row in rows {
            match self.value_bytes_max {
                None => drop(row.outline()),
                Some(bytes_max) if bytes < bytes_max => bytes += row.read_pieces(),
                Some(_) => break,
            }
        }
    }
}
