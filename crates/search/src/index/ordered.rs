//! Finds documents by ranges of numbers. Neighbouring numbers share a sorted block.

use std::collections::BTreeMap;

use roaring::RoaringBitmap;
use smallvec::SmallVec;

use super::{Paged, Point};
use crate::{Budget, SearchError};

const BLOCK_ENTRIES_MAX: usize = 128;
/// A range with more than one in so many ids sets bits instead of sorting its documents.
const DENSE_SHARE: usize = 512;
/// More entries take over a millisecond.
const QUICK_ENTRIES_MAX: usize = 300_000;
/// The memory of an entry, with the slack of its block.
pub(super) const ENTRY_BYTES: usize = 21;

/// A number as two halves that sort like it, and a document.
type Entry = [u32; 3];

fn entry(number: f64, id: u32) -> Entry {
    // The sum makes -0 a 0.
    let bits = (number + 0.0).to_bits();
    let bits = if bits >> 63 == 1 { !bits } else { bits | 1 << 63 };
    [(bits >> 32) as u32, bits as u32, id]
}

/// A value that is found by one number.
pub(crate) trait Ranked: Copy {
    fn rank(self) -> f64;
}

impl Ranked for f64 {
    fn rank(self) -> f64 {
        self
    }
}

impl Ranked for Point {
    fn rank(self) -> f64 {
        self.latitude
    }
}

#[derive(Debug)]
pub(crate) struct Ordered<T: Ranked> {
    /// By a lower bound of their entries.
    blocks: BTreeMap<Entry, Vec<Entry>>,
    pub(super) values: Paged<SmallVec<T, 1>>,
    /// One more than the highest id so far.
    end: usize,
    pub(super) bytes: usize,
}

impl<T: Ranked> Ordered<T> {
    pub(super) fn new() -> Ordered<T> {
        Ordered { blocks: BTreeMap::new(), values: Paged::new(1), end: 0, bytes: 0 }
    }

    pub(crate) fn values_of(&self, id: u32) -> &[T] {
        self.values.get(id)
    }

    fn bytes_of(&self, id: u32) -> usize {
        match self.values_of(id).len() {
            0 => 0,
            count => self.values.row_bytes() + count * ENTRY_BYTES + (count - 1) * size_of::<T>(),
        }
    }

    /// The key of the block that an entry belongs to.
    fn bound_of(&self, entry: Entry) -> Entry {
        self.blocks.range(..=entry).next_back().map_or([0; 3], |(bound, _)| *bound)
    }

    pub(super) fn insert(&mut self, id: u32, values: SmallVec<T, 1>) {
        for entry in values.iter().map(|value| entry(value.rank(), id)) {
            let block = self.blocks.entry(self.bound_of(entry)).or_default();
            let Err(at) = block.binary_search(&entry) else { continue };
            block.insert(at, entry);
            if block.len() == BLOCK_ENTRIES_MAX {
                let entries = block.split_off(BLOCK_ENTRIES_MAX / 2);
                block.shrink_to_fit();
                self.blocks.insert(entries[0], entries);
            }
        }
        self.end = self.end.max(id as usize + 1);
        *self.values.get_mut(id) = values;
        self.bytes += self.bytes_of(id);
    }

    pub(super) fn remove(&mut self, id: u32) {
        self.bytes -= self.bytes_of(id);
        for entry in std::mem::take(self.values.get_mut(id)).into_iter().map(|value| entry(value.rank(), id))
        {
            let bound = self.bound_of(entry);
            let Some(block) = self.blocks.get_mut(&bound) else { continue };
            let Ok(at) = block.binary_search(&entry) else { continue };
            block.remove(at);
            if block.is_empty() {
                self.blocks.remove(&bound);
            } else if block.len() < block.capacity() / 4 {
                block.shrink_to_fit();
            }
        }
    }

    /// The documents with a number from `least` to `most`.
    pub(crate) fn between(
        &self,
        least: f64,
        most: f64,
        budget: &Budget<'_>,
    ) -> Result<RoaringBitmap, SearchError> {
        let first = entry(least, 0);
        let last = entry(most, u32::MAX);
        if first > last {
            return Ok(RoaringBitmap::new());
        }
        let blocks = self.blocks.range(self.bound_of(first)..=last);
        let mut runs: Vec<&[Entry]> = blocks.map(|(_, block)| &block[..]).collect();
        if let Some(run) = runs.first_mut() {
            *run = &run[run.partition_point(|one| *one < first)..];
        }
        if let Some(run) = runs.last_mut() {
            *run = &run[..run.partition_point(|one| *one <= last)];
        }
        let count: usize = runs.iter().map(|run| run.len()).sum();
        if count > QUICK_ENTRIES_MAX {
            budget.expect_long()?;
        }
        budget.check()?;
        let ids = runs.into_iter().flatten().map(|[.., id]| *id);
        if count <= self.end / DENSE_SHARE {
            let mut ids: Vec<u32> = ids.collect();
            ids.sort_unstable();
            return Ok(ids.into_iter().collect());
        }
        let mut bits = vec![0_u8; self.end.div_ceil(8)];
        ids.for_each(|id| bits[id as usize / 8] |= 1 << (id % 8));
        Ok(RoaringBitmap::from_lsb0_bytes(0, &bits))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sparse_and_dense_ranges_have_their_documents() {
        const COUNT: u32 = 70_001;
        let number_of = |id: u32| f64::from(id * 7919 % COUNT);
        let mut ordered = Ordered::new();
        (0..COUNT).for_each(|id| ordered.insert(id, [number_of(id)].into()));
        (0..COUNT).step_by(3).for_each(|id| ordered.remove(id));
        // The bitmap changes its layout at 4,096 ids.
        for width in [0, 1, 100, 300, COUNT].into_iter().chain(6540..6590) {
            let range = 50.0..=f64::from(50 + width);
            let found = ordered.between(*range.start(), *range.end(), &Budget::unlimited());
            let wanted = (0..COUNT).filter(|id| id % 3 != 0 && range.contains(&number_of(*id)));
            assert!(found.unwrap().into_iter().eq(wanted), "{width}");
        }
    }
}
