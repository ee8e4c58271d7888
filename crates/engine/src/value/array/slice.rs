//! One slice of a sparse array: the elements whose indexes share their upper bits.

use std::ops::RangeInclusive;

use super::cell::Cell;
use crate::{budget::tally, value::Item};

/// The elements of a slice, sorted by position. An occupied position takes about ten bytes, and an empty one takes
/// none.
#[derive(Clone, Debug, Default)]
pub(super) struct Slice {
    cells: Vec<(u16, Cell)>,
    /// The strings that do not fit in a cell, unordered.
    texts: Vec<Box<[u8]>>,
    text_bytes: usize,
}

impl Slice {
    /// The number of occupied positions.
    pub(super) fn len(&self) -> usize {
        self.cells.len()
    }

    /// The first and the last occupied position.
    pub(super) fn ends(&self) -> Option<(u16, u16)> {
        Some((self.cells.first()?.0, self.cells.last()?.0))
    }

    /// The total bytes of the strings that do not fit in a cell.
    pub(super) fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    /// Bytes on the heap, excluding the contents of the long strings.
    pub(super) fn cell_bytes(&self) -> usize {
        self.cells.capacity() * size_of::<(u16, Cell)>() + self.texts.capacity() * size_of::<Box<[u8]>>()
    }

    pub(super) fn get(&self, offset: u16) -> Option<Item<'_>> {
        let at = self.position(offset).ok()?;
        Some(self.cells[at].1.item(&self.texts))
    }

    /// Stores a string at a position, and returns whether the position was empty.
    pub(super) fn set(&mut self, offset: u16, text: &[u8]) -> bool {
        let position = self.position(offset);
        let replaced = position.ok().and_then(|at| self.cells[at].1.place());
        let cell = match (Cell::of(text), replaced) {
            (Some(cell), _) => cell,
            (None, Some(place)) => {
                self.text_bytes = self.text_bytes - self.texts[place].len() + text.len();
                self.texts[place] = text.into();
                return false;
            }
            (None, None) => {
                self.texts.push(text.into());
                self.text_bytes += text.len();
                Cell::elsewhere(self.texts.len() - 1)
            }
        };
        match position {
            Ok(at) => {
                self.cells[at].1 = cell;
                if let Some(place) = replaced {
                    self.drop_text(place);
                }
                false
            }
            Err(at) => {
                if self.cells.len() == self.cells.capacity() {
                    // Doubling would leave a quarter of the capacity unused on average.
                    self.cells.reserve_exact(self.cells.len() / 4 + 4);
                }
                self.charge_shift(at);
                self.cells.insert(at, (offset, cell));
                true
            }
        }
    }

    /// Removes the element at a position, and returns whether there was one.
    pub(super) fn remove(&mut self, offset: u16) -> bool {
        let Ok(at) = self.position(offset) else { return false };
        self.charge_shift(at);
        let (_, cell) = self.cells.remove(at);
        if let Some(place) = cell.place() {
            self.drop_text(place);
        }
        self.give_back();
        true
    }

    /// Removes the elements in a range of positions, and returns how many there were.
    pub(super) fn remove_range(&mut self, offsets: RangeInclusive<u16>) -> usize {
        tally::charge(self.price_of_pass());
        let range = self.bounds(offsets);
        let removed = range.len();
        self.cells.drain(range);
        let mut old = std::mem::take(&mut self.texts);
        for (_, cell) in &mut self.cells {
            if let Some(place) = cell.place() {
                *cell = Cell::elsewhere(self.texts.len());
                self.texts.push(std::mem::take(&mut old[place]));
            }
        }
        self.text_bytes = self.texts.iter().map(|text| text.len()).sum();
        self.give_back();
        removed
    }

    /// Iterates over the elements in a range of positions, in order.
    pub(super) fn range(
        &self,
        offsets: RangeInclusive<u16>,
    ) -> impl DoubleEndedIterator<Item = (u16, Item<'_>)> {
        let cells = &self.cells[self.bounds(offsets)];
        cells.iter().map(|(offset, cell)| (*offset, cell.item(&self.texts)))
    }

    /// Units of work for a pass over all cells and strings.
    pub(super) fn price_of_pass(&self) -> usize {
        self.len() / 4 + self.texts.len()
    }

    /// Charges for moving the cells from `at` on.
    fn charge_shift(&self, at: usize) {
        tally::charge((self.len() - at) / 32);
    }

    fn bounds(&self, offsets: RangeInclusive<u16>) -> std::ops::Range<usize> {
        let start = self.cells.partition_point(|(offset, _)| offset < offsets.start());
        let end = self.cells.partition_point(|(offset, _)| offset <= offsets.end());
        start..end.max(start)
    }

    /// Finds the index in `cells` of a position, or the insertion point if it is empty.
    fn position(&self, offset: u16) -> Result<usize, usize> {
        // In a slice without gaps, the index follows directly from the offset.
        let first = self.cells.first().map_or(0, |(first, _)| *first);
        let guess = usize::from(offset.wrapping_sub(first));
        match self.cells.get(guess) {
            Some((found, _)) if *found == offset => Ok(guess),
            _ => self.cells.binary_search_by_key(&offset, |(offset, _)| *offset),
        }
    }

    /// Removes a long string that no cell refers to any more. The last string moves into its place.
    fn drop_text(&mut self, place: usize) {
        // The order of the strings differs between replicas, so the search is charged even if it is not needed.
        tally::charge(self.len() / 16);
        self.text_bytes -= self.texts.swap_remove(place).len();
        let moved = self.texts.len();
        if place != moved
            && let Some((_, cell)) = self.cells.iter_mut().find(|(_, cell)| cell.place() == Some(moved))
        {
            *cell = Cell::elsewhere(place);
        }
    }

    /// Shrinks the vectors once more than half of their capacity is unused.
    fn give_back(&mut self) {
        if self.cells.capacity() > self.cells.len() * 2 + 8 {
            self.cells.shrink_to(self.cells.len() + self.cells.len() / 4);
        }
        if self.texts.capacity() > self.texts.len() * 2 + 8 {
            self.texts.shrink_to(self.texts.len() + self.texts.len() / 4);
        }
    }
}
