//! An array whose last positions are followed by its first.

use super::Array;

impl Array {
    /// Prepares a ring of so many positions for the next text: if it had another size, what was written last is put in
    /// order from index 0 on, as much as there is room for, up to the first position that is empty.
    ///
    /// A ring that has more room than before stays as it is while its texts stand in order, and where the next index was
    /// set to 0.
    pub(crate) fn fit_ring(&mut self, size: u64) {
        let span = self.len();
        let Some(kept_max) = self.kept_in_ring(size) else { return };
        let before = |index: u64| if index == 0 { span - 1 } else { index - 1 };
        let newest = if self.next == 0 { span - 1 } else { (self.next - 1) % span };
        let (mut kept, mut oldest, mut at) = (0, newest, newest);
        while kept < kept_max && self.get(at).is_some() {
            (kept, oldest, at) = (kept + 1, at, before(at));
        }
        let mut ring = Array { next: kept, ..Array::default() };
        for index in 0..kept {
            if let Some(item) = self.get(oldest) {
                ring.set(index, &item.text());
            }
            oldest = if oldest == span - 1 { 0 } else { oldest + 1 };
        }
        *self = ring;
    }

    /// Writes a text at the next index of a ring of so many positions, for which [`Array::fit_ring`] has prepared it. Answers
    /// that index.
    pub(crate) fn push_in_ring(&mut self, size: u64, text: &[u8]) -> u64 {
        let index = self.next % size;
        self.set(index, text);
        self.next = index + 1;
        index
    }

    /// The index so many before the one that was written last without being named, where the last index that is taken stands
    /// before the first. If nothing was written so, this counts from the end; with `is_legacy` also if that index is behind it.
    pub(crate) fn index_before_newest(&self, back: u64, is_legacy: bool) -> u64 {
        let len = self.len();
        let newest = self
            .next
            .checked_sub(1)
            .filter(|index| *index < len || !is_legacy)
            .unwrap_or(len.saturating_sub(1));
        if back <= newest { newest - back } else { len - (back - newest) }
    }

    /// The most elements that [`Array::fit_ring`] moves.
    pub(crate) fn moved_to_fit_ring(&self, size: u64) -> u64 {
        self.kept_in_ring(size).map_or(0, |kept| kept.min(self.count()))
    }

    /// How many elements stay at most in a ring of that size; `None` if the array fits as it is.
    fn kept_in_ring(&self, size: u64) -> Option<u64> {
        let span = self.len();
        match self.next {
            _ if size < span => Some(size),
            next if size > span && next != 0 && next < span => Some(span),
            _ => None,
        }
    }
}
