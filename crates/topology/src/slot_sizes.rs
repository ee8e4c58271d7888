//! Reads the sizes of a database's slots, which shards count in aligned runs.

use crate::{Slot, SlotRange};

/// Memory is counted for aligned runs of this many slots.
pub const SIZED_SLOTS: u16 = 64;

/// Cuts `ranges` at the multiples of [`SIZED_SLOTS`]. Each piece comes with the bytes of its whole run in `sizes`.
pub fn sized_runs<'a>(
    sizes: &'a [u64],
    ranges: &'a [SlotRange],
) -> impl DoubleEndedIterator<Item = (SlotRange, u64)> + 'a {
    ranges.iter().flat_map(move |range| {
        (range.first.number() / SIZED_SLOTS..=range.last.number() / SIZED_SLOTS).map(move |run| {
            let slot = |offset: u16| Slot::new(run * SIZED_SLOTS + offset).unwrap_or_default();
            let piece =
                SlotRange { first: slot(0).max(range.first), last: slot(SIZED_SLOTS - 1).min(range.last) };
            (piece, sizes.get(usize::from(run)).copied().unwrap_or(0))
        })
    })
}

/// An upper bound of the bytes in `ranges`.
pub fn bytes_in(sizes: &[u64], ranges: &[SlotRange]) -> u64 {
    sized_runs(sizes, ranges).map(|(_, bytes)| bytes).fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_a_run_counts_with_the_whole_run() {
        let range =
            |first, last| SlotRange { first: Slot::new(first).unwrap(), last: Slot::new(last).unwrap() };
        let pieces: Vec<_> = sized_runs(&[1, 10, 100], &[range(60, 130), range(16_383, 16_383)]).collect();
        let expected = [(60, 63, 1), (64, 127, 10), (128, 130, 100), (16_383, 16_383, 0)];
        assert_eq!(pieces, expected.map(|(first, last, bytes)| (range(first, last), bytes)));
        assert_eq!(bytes_in(&[1, 10, 100], &[range(64, 128)]), 110);
    }
}
