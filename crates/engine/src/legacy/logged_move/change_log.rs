//! Logs the changes to moving slots since the target began to copy them, up to format 6.
//!
//! Changes are numbered in order, and a location that changes again gets a new number. A target that has read up to a
//! number therefore lacks only the later ones, from whichever replica it resumes. The log records locations, not
//! values, through the same hooks as snapshots, which run before a change.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_topology::{Feature, Format, Slot, SlotOwner, SlotRange, are_all_slots, have_slot};

use crate::{
    keyspace::KeyLocation,
    slot_move::shard,
    snapshot::{CorruptSnapshot, Input, put_bytes, put_varint},
};

/// A part of the database that may have changed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Change {
    /// The keys of one slot and hash.
    Place { db_index: u8, slot: u16, hash: u32 },
    /// A whole numbered database.
    Space { db_index: u8 },
    /// The record under an idempotency key.
    Answer { key: Bytes },
}

impl Change {
    pub(crate) fn of(db_index: u8, place: KeyLocation) -> Change {
        Change::Place { db_index, slot: place.slot.number(), hash: place.hash }
    }
}

/// The changes to moving slots since the target began to copy them.
#[derive(Debug)]
pub(crate) struct ChangeLog {
    /// The target shard, and the move's slot version.
    pub(crate) to: SlotOwner,
    /// The moving slots.
    pub(crate) runs: Vec<SlotRange>,
    /// The number of the next change; 0 if none is logged.
    next: u64,
    by_number: BTreeMap<u64, Change>,
    numbers: BTreeMap<Change, u64>,
}

impl ChangeLog {
    pub(crate) fn new(to: SlotOwner, runs: Vec<SlotRange>) -> ChangeLog {
        ChangeLog { to, runs, next: 1, by_number: BTreeMap::new(), numbers: BTreeMap::new() }
    }

    /// The log of a move that begins in this format. From format 7 on, it stays empty.
    pub(crate) fn in_format(format: Format, to: SlotOwner, runs: Vec<SlotRange>) -> ChangeLog {
        ChangeLog { next: u64::from(!format.has(Feature::StreamedMoves)), ..ChangeLog::new(to, runs) }
    }

    pub(crate) fn is_kept(&self) -> bool {
        self.next > 0
    }

    /// Whether the whole database moves.
    pub(crate) fn is_all(&self) -> bool {
        are_all_slots(&self.runs)
    }

    /// Logs a change under the next number, unless it is in a slot that does not move.
    pub(crate) fn note(&mut self, change: Change) {
        if let Change::Place { slot, .. } = change
            && !Slot::new(slot).is_some_and(|slot| have_slot(&self.runs, slot))
        {
            return;
        }
        if let Change::Space { db_index } = change {
            // The whole numbered database will be copied again, so its individual changes are redundant.
            let place = |slot, hash| Change::Place { db_index, slot, hash };
            let places = self.numbers.extract_if(place(0, 0)..=place(u16::MAX, u32::MAX), |_, _| true);
            for (_, number) in places {
                self.by_number.remove(&number);
            }
        }
        if let Some(before) = self.numbers.insert(change.clone(), self.next) {
            self.by_number.remove(&before);
        }
        self.by_number.insert(self.next, change);
        self.next += 1;
    }

    /// The number of the next change.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// The changes from a number on.
    pub(crate) fn since(&self, number: u64) -> impl Iterator<Item = (u64, &Change)> {
        self.by_number.range(number..).map(|(number, change)| (*number, change))
    }

    /// Drops the changes before `number`, which the target already has.
    pub(crate) fn forget_before(&mut self, number: u64) {
        while let Some(first) = self.by_number.first_entry().filter(|first| *first.key() < number) {
            self.numbers.remove(&first.remove());
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.to.shard.0.into());
        put_varint(out, self.to.version);
        put_varint(out, self.next);
        put_varint(out, self.by_number.len() as u64);
        for (number, change) in &self.by_number {
            put_varint(out, *number);
            match change {
                Change::Place { db_index, slot, hash } => {
                    out.extend_from_slice(&[0, *db_index]);
                    out.extend_from_slice(&slot.to_le_bytes());
                    out.extend_from_slice(&hash.to_le_bytes());
                }
                Change::Space { db_index } => out.extend_from_slice(&[1, *db_index]),
                Change::Answer { key } => {
                    out.push(2);
                    put_bytes(out, key);
                }
            }
        }
    }

    pub(crate) fn decode(runs: Vec<SlotRange>, input: &mut Input<'_>) -> Result<ChangeLog, CorruptSnapshot> {
        let mut change_log =
            ChangeLog::new(SlotOwner { shard: shard(input)?, version: input.varint()? }, runs);
        change_log.next = input.varint()?;
        for _ in 0..input.varint()? {
            let number = input.varint()?;
            let change = match input.byte()? {
                0 => Change::Place {
                    db_index: input.byte()?,
                    slot: u16::from_le_bytes(input.array()?),
                    hash: u32::from_le_bytes(input.array()?),
                },
                1 => Change::Space { db_index: input.byte()? },
                2 => Change::Answer { key: Bytes::copy_from_slice(input.bytes()?) },
                _ => return Err(CorruptSnapshot::Malformed),
            };
            let is_new = change_log.numbers.insert(change.clone(), number).is_none();
            if number >= change_log.next || !is_new || change_log.by_number.insert(number, change).is_some() {
                return Err(CorruptSnapshot::Malformed);
            }
        }
        Ok(change_log)
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::all_slots;

    use super::*;

    fn place(db_index: u8, hash: u32) -> Change {
        Change::Place { db_index, slot: 5, hash }
    }

    fn numbers(change_log: &ChangeLog) -> Vec<u64> {
        change_log.since(0).map(|(number, _)| number).collect()
    }

    #[test]
    fn a_repeated_change_moves_to_the_end_and_a_keyspace_change_supersedes_its_keys() {
        let mut change_log = ChangeLog::new(SlotOwner::default(), vec![all_slots()]);
        for change in [place(0, 1), place(0, 2), place(1, 1), place(0, 1)] {
            change_log.note(change);
        }
        assert_eq!(numbers(&change_log), [2, 3, 4]);
        change_log.note(Change::Space { db_index: 0 });
        assert_eq!(numbers(&change_log), [3, 5]);
        let mut bytes = Vec::new();
        change_log.encode(&mut bytes);
        let restored = ChangeLog::decode(vec![all_slots()], &mut Input::new(&bytes)).unwrap();
        assert_eq!((restored.by_number, restored.next), (change_log.by_number.clone(), change_log.next));
        change_log.forget_before(5);
        assert_eq!((numbers(&change_log), change_log.numbers.len()), (vec![5], 1));
    }

    #[test]
    fn changes_outside_the_moving_slots_are_not_logged() {
        let first = SlotRange { first: Slot::default(), last: Slot::default() };
        let mut change_log = ChangeLog::new(SlotOwner::default(), vec![first]);
        change_log.note(place(0, 1));
        change_log.note(Change::Place { db_index: 0, slot: 0, hash: 1 });
        assert_eq!(numbers(&change_log), [1]);
    }
}
