//! Computes the memory layout that Redis would use for an array, which ARINFO reports.
//!
//! The layout depends only on the array's contents, so all replicas report the same. It is the layout that Redis has
//! after the elements were written one by one in index order, with no deletions.

use super::{Array, SLICE, slice::Slice};
use crate::budget::tally;

/// Slices per block, and also the most slices that a directory without blocks can have.
const BLOCK: u64 = 2048;
/// The minimum capacity of a directory of blocks.
const BLOCKS_MIN: u64 = 4;
/// A slice with more elements than this is dense: an array with holes instead of a list of pairs.
const SPARSE_MAX: usize = 10;
/// The minimum capacity of a dense slice, in positions.
const DENSE_MIN: u64 = 8;

/// The directory of slices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Directory {
    /// The number of non-empty slices.
    pub(crate) slices: u64,
    /// The directory's capacity in slices, or in blocks if it has any.
    pub(crate) size: u64,
    /// The number of blocks of slices; 0 while all slices fit in one flat table.
    pub(crate) blocks: u64,
}

/// Counts and capacities of the dense and the sparse slices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Slices {
    pub(crate) dense: u64,
    pub(crate) dense_positions: u64,
    pub(crate) dense_taken: u64,
    pub(crate) sparse: u64,
    pub(crate) sparse_positions: u64,
}

impl Array {
    /// The directory of slices.
    pub(crate) fn directory(&self) -> Directory {
        let slices = self.slices.len() as u64;
        let last = self.slices.last_key_value().map_or(0, |(id, _)| *id);
        if last < BLOCK {
            return Directory { slices, size: (last + 1).next_power_of_two(), blocks: 0 };
        }
        let next_block = |id: u64| self.slices.range((id / BLOCK + 1) * BLOCK..).next().map(|(id, _)| *id);
        let first = self.slices.first_key_value().map(|(id, _)| *id);
        let blocks =
            std::iter::successors(first, |id| next_block(*id)).inspect(|_| tally::charge(10)).count() as u64;
        Directory { slices, size: blocks.next_power_of_two().max(BLOCKS_MIN), blocks }
    }

    /// Counts the dense and the sparse slices and their capacities. Visits every slice.
    pub(crate) fn slice_kinds(&self) -> Slices {
        let mut kinds = Slices::default();
        for slice in self.slices.values() {
            tally::charge(2);
            if slice.len() > SPARSE_MAX {
                kinds.dense += 1;
                kinds.dense_positions += dense_positions(slice);
                kinds.dense_taken += slice.len() as u64;
            } else {
                kinds.sparse += 1;
                kinds.sparse_positions += match slice.len() {
                    0..=4 => 4,
                    5..=8 => 8,
                    _ => SPARSE_MAX as u64,
                };
            }
        }
        kinds
    }
}

fn dense_positions(slice: &Slice) -> u64 {
    let span = slice.ends().map_or(0, |(first, last)| u64::from(last - first) + 1);
    span.next_power_of_two().clamp(DENSE_MIN, SLICE)
}
