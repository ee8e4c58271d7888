//! The array type: a sparse map from integer indexes to strings.
//!
//! The index space is divided into slices of [`SLICE`] positions. Only non-empty slices exist, and they store only
//! occupied positions, so memory use depends on the number of elements and not on their indexes.

mod cell;
pub(crate) mod float;
mod layout;
mod ring;
mod slice;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use meridian_topology::CopyOnWrite;
use slice::Slice;

use super::{Collection, Item};
use crate::{
    budget::tally,
    local::Footprint,
    settings::EngineSettings,
    snapshot::{CorruptSnapshot, Input, put_bytes, put_varint},
    value::Amount,
};

/// Positions per slice, the same as in Redis.
pub(crate) const SLICE: u64 = 4096;
/// The last position of a slice.
const SLICE_END: u16 = SLICE as u16 - 1;
/// The highest valid index. With a higher one, the array's length would overflow a `u64`.
pub(crate) const INDEX_MAX: u64 = u64::MAX - 1;

/// Units of work to find or change one element, besides copying it.
const CELL: usize = 10;

/// A sparse array of strings.
#[derive(Clone, Debug, Default)]
pub(crate) struct Array {
    /// The non-empty slices by number, shared copy-on-write with snapshots in progress.
    slices: BTreeMap<u64, CopyOnWrite<Slice>>,
    count: u64,
    /// The insert cursor: the index for the next write that names none. [`u64::MAX`] once such a write has used the
    /// highest index.
    next: u64,
    /// This and `text_bytes` are cached sums over the slices.
    cell_bytes: usize,
    text_bytes: usize,
}

fn place(index: u64) -> (u64, u16) {
    (index / SLICE, (index % SLICE) as u16)
}

impl Array {
    /// Appends up to `count` elements, starting at index `first`, to a snapshot. Returns the index to resume at if
    /// elements remain.
    pub(super) fn encode_piece(&self, first: u64, count: usize, out: &mut Vec<u8>) -> Option<u64> {
        if first == 0 {
            put_varint(out, self.next);
            put_varint(out, self.count);
        }
        let mut expected = first;
        let mut elements = self.range(first, INDEX_MAX);
        for (index, item) in elements.by_ref().take(count) {
            put_varint(out, index - expected);
            put_bytes(out, &item.text());
            expected = index + 1;
        }
        elements.next().map(|_| expected)
    }

    /// The number of occupied indexes.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// The highest occupied index plus one, or 0 if the array is empty.
    pub(crate) fn len(&self) -> u64 {
        let last = self.slices.last_key_value().and_then(|(id, slice)| Some((id, slice.ends()?.1)));
        last.map_or(0, |(id, offset)| id * SLICE + u64::from(offset) + 1)
    }

    /// The insert cursor: the index for the next write that names none. `None` once such a write has used the highest
    /// index.
    pub(crate) fn next(&self) -> Option<u64> {
        (self.next != u64::MAX).then_some(self.next)
    }

    /// Sets the insert cursor. [`u64::MAX`] marks it as exhausted.
    pub(crate) fn seek(&mut self, next: u64) {
        self.next = next;
    }

    /// The cost of reading the whole array, in bytes. It is the same on all replicas.
    pub(crate) fn data_bytes(&self) -> usize {
        self.count as usize * size_of::<u64>() * 2 + self.text_bytes
    }

    pub(crate) fn get(&self, index: u64) -> Option<Item<'_>> {
        tally::charge(CELL / 2);
        let (id, offset) = place(index);
        self.slices.get(&id)?.get(offset)
    }

    /// Iterates over the elements in `first..=last` in index order. Requires `first <= last`.
    pub(crate) fn range(&self, first: u64, last: u64) -> impl DoubleEndedIterator<Item = (u64, Item<'_>)> {
        let (from, start) = place(first);
        let (to, end) = place(last);
        self.slices.range(from..=to).flat_map(move |(id, slice)| {
            let start = if *id == from { start } else { 0 };
            let end = if *id == to { end } else { SLICE_END };
            tally::charge(CELL / 2);
            slice.range(start..=end).map(move |(offset, item)| {
                tally::charge(2 + if let Item::Text(text) = item { tally::copying(text.len()) } else { 0 });
                (id * SLICE + u64::from(offset), item)
            })
        })
    }

    /// Stores a string at `index`, which must not exceed [`INDEX_MAX`]. Returns whether the index was empty.
    pub(crate) fn set(&mut self, index: u64, text: &[u8]) -> bool {
        debug_assert!(index <= INDEX_MAX);
        let (id, offset) = place(index);
        self.slices.entry(id).or_default();
        let is_new = self.change(id, |slice| slice.set(offset, text)).unwrap_or(false);
        tally::charge(tally::copying(text.len()));
        tally::allocate(if is_new { CELL + text.len() } else { 0 });
        self.count += u64::from(is_new);
        is_new
    }

    /// Removes the element at `index`, and returns whether there was one.
    pub(crate) fn remove(&mut self, index: u64) -> bool {
        let (id, offset) = place(index);
        let removed = self.change(id, |slice| slice.remove(offset)).unwrap_or(false);
        self.count -= u64::from(removed);
        removed
    }

    /// Removes the elements in `first..=last`, and returns how many there were. Requires `first <= last`.
    pub(crate) fn remove_range(&mut self, first: u64, last: u64) -> u64 {
        let (from, start) = place(first);
        let (to, end) = place(last);
        let ids: Vec<u64> = self.slices.range(from..=to).map(|(id, _)| *id).collect();
        let mut removed = 0;
        for id in ids {
            let start = if id == from { start } else { 0 };
            let end = if id == to { end } else { SLICE_END };
            removed += self.change(id, |slice| slice.remove_range(start..=end)).unwrap_or(0) as u64;
        }
        self.count -= removed;
        removed
    }

    /// Estimates the units of work of [`Array::remove_range`].
    pub(crate) fn price_of_removing(&self, first: u64, last: u64) -> usize {
        let slices = self.slices.range(place(first).0..=place(last).0).inspect(|_| tally::charge(1));
        slices.map(|(_, slice)| CELL + slice.price_of_pass()).sum()
    }

    /// Applies `change` to a slice if it exists, updates the cached sizes, and drops the slice if it becomes empty.
    fn change<R>(&mut self, id: u64, change: impl FnOnce(&mut Slice) -> R) -> Option<R> {
        tally::charge(CELL);
        let slice = self.slices.get_mut(&id)?;
        self.cell_bytes -= slice.cell_bytes();
        self.text_bytes -= slice.text_bytes();
        let outcome = change(slice);
        if slice.len() == 0 {
            self.slices.remove(&id);
        } else {
            self.cell_bytes += slice.cell_bytes();
            self.text_bytes += slice.text_bytes();
        }
        Some(outcome)
    }
}

impl Collection for Box<Array> {
    fn amount(&self) -> Amount {
        Amount { elements: usize::try_from(self.count()).unwrap_or(usize::MAX), bytes: self.data_bytes() }
    }

    fn is_empty(&self) -> bool {
        self.count == 0
    }

    fn price_per_argument(&self) -> usize {
        CELL
    }

    fn heap_size(&self) -> Footprint {
        let slices = self.slices.len() * (size_of::<u64>() + size_of::<Slice>());
        Footprint::of(size_of::<Array>() + slices + self.cell_bytes + self.text_bytes)
    }

    fn encoding_name(&self, _: &EngineSettings) -> &'static str {
        "sliced-array"
    }

    /// Writes the insert cursor, the element count, and then each element preceded by the number of empty indexes
    /// before it.
    fn encode(&self, out: &mut Vec<u8>) {
        self.encode_piece(0, usize::MAX, out);
    }

    fn decode(input: &mut Input<'_>) -> Result<Box<Array>, CorruptSnapshot> {
        let mut array = Array { next: input.varint()?, ..Array::default() };
        let count = input.varint()?;
        let mut expected = 0_u64;
        for _ in 0..count {
            let index = expected.checked_add(input.varint()?).filter(|index| *index <= INDEX_MAX);
            let index = index.ok_or(CorruptSnapshot::Malformed)?;
            array.set(index, input.bytes()?);
            expected = index + 1;
        }
        if count == 0 { Err(CorruptSnapshot::Malformed) } else { Ok(Box::new(array)) }
    }
}
