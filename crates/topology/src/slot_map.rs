//! Maps each slot of a database to the shard that owns it.

use std::sync::Arc;

use crate::{SLOT_COUNT, ShardId, Slot, SlotRuns};

/// An inclusive range of slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotRange {
    /// First slot.
    pub first: Slot,
    /// Last slot.
    pub last: Slot,
}

impl SlotRange {
    /// Whether the two ranges have a slot in common.
    pub fn overlaps(&self, other: &SlotRange) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

/// The owner of every slot of one database, stored as ranges, so a database on one shard takes a few bytes. Clones
/// share the ranges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotMap {
    /// Sorted by slot. The ranges cover every slot once, and adjacent ranges have different owners.
    runs: Arc<[(SlotRange, ShardId)]>,
}

impl SlotMap {
    /// Spreads all slots over `shards` in equal runs, in order.
    ///
    /// # Panics
    /// If `shards` is empty.
    pub fn spread(shards: &[ShardId]) -> SlotMap {
        assert!(!shards.is_empty(), "a database has at least one shard");
        if let [only] = shards {
            return SlotMap { runs: [(crate::all_slots(), *only)].into() };
        }
        let count = usize::from(SLOT_COUNT);
        SlotMap::of_owners(Slot::all().map(|slot| shards[slot.index() * shards.len() / count]))
    }

    /// Builds the map from runs in any order; `None` unless they cover every slot exactly once.
    pub fn from_ranges(ranges: impl IntoIterator<Item = (SlotRange, ShardId)>) -> Option<SlotMap> {
        let mut runs: Vec<(SlotRange, ShardId)> = ranges.into_iter().collect();
        runs.sort_unstable_by_key(|(range, _)| range.first);
        let mut next = 0;
        for (range, _) in &runs {
            if range.first.index() != next || range.last < range.first {
                return None;
            }
            next = range.last.index() + 1;
        }
        if next != usize::from(SLOT_COUNT) {
            return None;
        }
        runs.dedup_by(|next, run| {
            let same = next.1 == run.1;
            if same {
                run.0.last = next.0.last;
            }
            same
        });
        Some(SlotMap { runs: runs.into() })
    }

    fn of_owners(owners: impl Iterator<Item = ShardId>) -> SlotMap {
        let mut runs: Vec<(SlotRange, ShardId)> = Vec::new();
        for (slot, owner) in Slot::all().zip(owners) {
            match runs.last_mut() {
                Some((range, shard)) if *shard == owner => range.last = slot,
                _ => runs.push((SlotRange { first: slot, last: slot }, owner)),
            }
        }
        SlotMap { runs: runs.into() }
    }

    /// A copy of the map in which `owner` owns these slots.
    #[must_use]
    pub fn with(&self, runs: &[SlotRange], owner: ShardId) -> SlotMap {
        let mut owners = SlotRuns::default();
        self.runs.iter().for_each(|(run, shard)| owners.set(&[*run], shard));
        owners.set(runs, &owner);
        SlotMap { runs: owners.iter().map(|(run, shard)| (run, *shard)).collect() }
    }

    /// The slots that a shard owns.
    pub fn runs_of(&self, shard: ShardId) -> Vec<SlotRange> {
        self.runs.iter().filter(|(_, owner)| *owner == shard).map(|(run, _)| *run).collect()
    }

    /// The shard that owns a slot. Always `Some`.
    pub fn shard_of(&self, slot: Slot) -> Option<ShardId> {
        let at = self.runs.partition_point(|(range, _)| range.last < slot);
        self.runs.get(at).map(|(_, shard)| *shard)
    }

    /// The slot ranges with their owners, in slot order.
    pub fn ranges(&self) -> &[(SlotRange, ShardId)] {
        &self.runs
    }

    /// The shards that own at least one slot, in order of their id.
    pub fn shards(&self) -> Vec<ShardId> {
        let mut shards: Vec<ShardId> = self.runs.iter().map(|(_, shard)| *shard).collect();
        shards.sort_unstable();
        shards.dedup();
        shards
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spread_gives_every_shard_an_equal_run() {
        let shards = [1, 2, 3, 4].map(ShardId);
        let map = SlotMap::spread(&shards);
        let ranges = map.ranges();
        assert_eq!(ranges.len(), 4);
        assert!(ranges.iter().all(|(range, _)| range.last.number() - range.first.number() == 4095));
        assert_eq!(SlotMap::from_ranges(ranges.iter().copied()), Some(map.clone()));
        let owners = Slot::all().map(|slot| map.shard_of(slot).expect("a whole map"));
        assert!(owners.eq(Slot::all().map(|slot| shards[slot.index() / 4096])));
    }

    #[test]
    fn ranges_must_cover_every_slot_once() {
        let map = SlotMap::spread(&[ShardId(1), ShardId(2)]);
        let mut ranges = map.ranges().to_vec();
        assert_eq!(SlotMap::from_ranges(ranges[..1].iter().copied()), None);
        ranges.push(ranges[0]);
        assert_eq!(SlotMap::from_ranges(ranges), None);
    }

    #[test]
    fn neighbours_of_one_owner_are_one_run() {
        let halves = SlotMap::spread(&[ShardId(1), ShardId(2)]);
        let ranges = halves.ranges().iter().rev().map(|(range, _)| (*range, ShardId(7)));
        assert_eq!(SlotMap::from_ranges(ranges), Some(SlotMap::spread(&[ShardId(7)])));
    }
}
