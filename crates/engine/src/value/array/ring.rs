//! Operations that treat an array as a ring buffer, in which the last position wraps around to the first.

use meridian_topology::{Feature, Format};

use super::{Array, CELL};
use crate::budget::tally;

impl Array {
    /// Prepares the array for a write as a ring of `size` positions. If the size has changed, the newest elements are
    /// moved to index 0 onwards, oldest first. It keeps as many as fit, going back no further than the first empty
    /// position.
    ///
    /// A ring that grows is left unchanged if its elements are already in order, or if its insert cursor was set to 0.
    pub(crate) fn fit_ring(&mut self, size: u64) {
        let span = self.len();
        let Some(kept_max) = self.kept_in_ring(size) else { return };
        let before = |index: u64| if index == 0 { span - 1 } else { index - 1 };
        let newest = if self.next == 0 { span - 1 } else { (self.next - 1) % span };
        let mut kept = 0;
        let mut oldest = newest;
        let mut at = newest;
        while kept < kept_max && self.get(at).is_some() {
            (kept, oldest, at) = (kept + 1, at, before(at));
        }
        let mut ring = Array { next: kept, ..Array::default() };
        for index in 0..kept {
            if let Some(item) = self.get(oldest) {
                let text = item.text();
                tally::moving(text.len(), || _ = ring.set(index, &text));
            }
            oldest = if oldest == span - 1 { 0 } else { oldest + 1 };
        }
        tally::charge(self.price_of_dropping());
        *self = ring;
    }

    /// Writes `text` at the insert cursor of a ring of `size` positions, and returns the index written.
    /// [`Array::fit_ring`] must have been called with the same size.
    pub(crate) fn push_in_ring(&mut self, size: u64, text: &[u8]) -> u64 {
        let index = self.next % size;
        self.set(index, text);
        self.next = index + 1;
        index
    }

    /// The index `back` positions before the newest write at the insert cursor, wrapping from index 0 to the highest
    /// occupied index. Counts from the end of the array if there was no such write or, without [`Feature::Redis88`], if that
    /// write's index is beyond the end.
    pub(crate) fn index_before_newest(&self, back: u64, format: Format) -> u64 {
        let len = self.len();
        let newest = self
            .next
            .checked_sub(1)
            .filter(|index| *index < len || format.has(Feature::Redis88))
            .unwrap_or(len.saturating_sub(1));
        if back <= newest { newest - back } else { len - (back - newest) }
    }

    /// An upper bound on the number of elements that [`Array::fit_ring`] moves.
    pub(crate) fn moved_to_fit_ring(&self, size: u64) -> u64 {
        self.kept_in_ring(size).map_or(0, |kept| kept.min(self.count()))
    }

    /// Estimates the units of work of [`Array::fit_ring`].
    pub(crate) fn price_of_fitting(&self, size: u64) -> usize {
        let moved = usize::try_from(self.moved_to_fit_ring(size)).unwrap_or(usize::MAX);
        match moved {
            0 => 0,
            _ => moved.saturating_mul(2 * CELL) + tally::copying(self.text_bytes) + self.price_of_dropping(),
        }
    }

    /// Units of work to free the array.
    fn price_of_dropping(&self) -> usize {
        self.slices.len() * CELL + self.count as usize / 4
    }

    /// The most elements kept when resizing to a ring of `size` positions, or `None` if the array needs no
    /// rearranging.
    fn kept_in_ring(&self, size: u64) -> Option<u64> {
        let span = self.len();
        match self.next {
            _ if size < span => Some(size),
            next if size > span && next != 0 && next < span => Some(span),
            _ => None,
        }
    }
}
