//! Finds documents by ranges of numbers. Each block of neighbouring numbers has a bitmap of its documents.

use std::collections::BTreeMap;

use roaring::{MultiOps, RoaringBitmap};
use smallvec::SmallVec;

use super::{Paged, Point};
use crate::{Budget, SearchError};

const BLOCK_ENTRIES_MAX: usize = 1024;
/// The memory of an entry, with its bit and the slack of its block.
const ENTRY_BYTES: usize = 23;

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

#[derive(Debug, Default)]
struct Block {
    entries: Vec<Entry>,
    documents: RoaringBitmap,
}

fn documents_of(entries: &[Entry]) -> RoaringBitmap {
    let mut ids: Vec<u32> = entries.iter().map(|[.., id]| *id).collect();
    ids.sort_unstable();
    ids.into_iter().collect()
}

#[derive(Debug)]
pub(crate) struct Ordered<T: Ranked> {
    /// By a lower bound of their entries.
    blocks: BTreeMap<Entry, Block>,
    values: Paged<SmallVec<[T; 1]>>,
    pub(super) bytes: usize,
}

impl<T: Ranked> Ordered<T> {
    pub(super) fn new() -> Ordered<T> {
        Ordered { blocks: BTreeMap::new(), values: Paged::new(1), bytes: 0 }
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

    pub(super) fn insert(&mut self, id: u32, values: SmallVec<[T; 1]>) {
        for entry in values.iter().map(|value| entry(value.rank(), id)) {
            let block = self.blocks.entry(self.bound_of(entry)).or_default();
            let Err(at) = block.entries.binary_search(&entry) else { continue };
            block.entries.insert(at, entry);
            block.documents.insert(id);
            if block.entries.len() == BLOCK_ENTRIES_MAX {
                let entries = block.entries.split_off(BLOCK_ENTRIES_MAX / 2);
                block.entries.shrink_to_fit();
                block.documents = documents_of(&block.entries);
                self.blocks.insert(entries[0], Block { documents: documents_of(&entries), entries });
            }
        }
        *self.values.get_mut(id) = values;
        self.bytes += self.bytes_of(id);
    }

    pub(super) fn remove(&mut self, id: u32) {
        self.bytes -= self.bytes_of(id);
        for entry in std::mem::take(self.values.get_mut(id)).into_iter().map(|value| entry(value.rank(), id))
        {
            let bound = self.bound_of(entry);
            let Some(block) = self.blocks.get_mut(&bound) else { continue };
            let Ok(at) = block.entries.binary_search(&entry) else { continue };
            block.entries.remove(at);
            block.documents.remove(id);
            if block.entries.is_empty() {
                self.blocks.remove(&bound);
            } else if block.entries.len() < block.entries.capacity() / 4 {
                block.entries.shrink_to_fit();
                block.documents = block.documents.clone();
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
        let mut whole = Vec::new();
        let mut edges = Vec::new();
        for (_, Block { entries, documents }) in self.blocks.range(self.bound_of(first)..=last) {
            let inside = &entries
                [entries.partition_point(|one| *one < first)..entries.partition_point(|one| *one <= last)];
            if inside.len() == entries.len() {
                budget.spend(10 + inside.len() / 4)?;
                whole.push(documents);
            } else {
                budget.spend(10 + 2 * inside.len())?;
                edges.push(documents_of(inside));
            }
        }
        Ok(whole.into_iter().chain(&edges).union())
    }
}
