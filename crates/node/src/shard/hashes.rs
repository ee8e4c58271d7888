//! Keeps the rolling hashes of a replica's most recent log entries.

use std::collections::VecDeque;

/// The number of hashes kept, which take 512 KB.
pub(crate) const HASHES_KEPT: u32 = 65_536;

/// The hashes of consecutive log entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RollingHashes {
    /// The log index of the last hash.
    pub(crate) index: u64,
    pub(crate) values: VecDeque<u64>,
}

impl RollingHashes {
    /// Appends the hash of an entry. Discards the earlier hashes if `index` does not directly follow them.
    pub(super) fn push(&mut self, index: u64, hash: u64) {
        if index != self.index + 1 {
            self.values.clear();
        }
        if self.values.len() == HASHES_KEPT as usize {
            self.values.pop_front();
        }
        self.values.push_back(hash);
        self.index = index;
    }

    pub(crate) fn get(&self, index: u64) -> Option<u64> {
        let behind = usize::try_from(self.index.checked_sub(index)?).ok()?;
        self.values.get(self.values.len().checked_sub(behind + 1)?).copied()
    }

    /// The last `count` hashes up to the index `up_to`.
    pub(super) fn last(&self, count: u32, up_to: u64) -> RollingHashes {
        let index = self.index.min(up_to);
        let end = self.values.len().saturating_sub(usize::try_from(self.index - index).unwrap_or(usize::MAX));
        RollingHashes {
            index,
            values: self.values.range(end.saturating_sub(count as usize)..end).copied().collect(),
        }
    }

    /// The first entry at which two replicas diverged, given that they differ at `index`. `None` if it lies before the
    /// hashes kept.
    pub(crate) fn first_difference(&self, other: &RollingHashes, index: u64) -> Option<u64> {
        let pairs = (1..=index).rev().map_while(|index| Some((index, self.get(index)? == other.get(index)?)));
        pairs.into_iter().find(|(_, is_equal)| *is_equal).map(|(index, _)| index + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hashes(indexes: std::ops::RangeInclusive<u64>, hash: impl Fn(u64) -> u64) -> RollingHashes {
        let mut hashes = RollingHashes::default();
        indexes.for_each(|index| hashes.push(index, hash(index)));
        hashes
    }

    #[test]
    fn only_the_last_hashes_without_a_gap_are_kept() {
        let mut all = hashes(1..=70_000, |index| index * 2);
        assert_eq!(
            [4464, 4465, 70_000, 70_001].map(|index| all.get(index)),
            [None, Some(8930), Some(140_000), None]
        );
        assert_eq!(all.last(2, 5000), RollingHashes { index: 5000, values: [9998, 10_000].into() });
        assert!(all.last(2, 10).values.is_empty());
        all.push(80_000, 1);
        assert_eq!(all.last(9, u64::MAX), RollingHashes { index: 80_000, values: [1].into() });
    }

    #[test]
    fn a_difference_is_traced_to_its_entry_if_both_remember_it() {
        let own = hashes(1..=100, |index| index);
        let other = |first| hashes(first..=90, |index| index + u64::from(index >= 40));
        assert_eq!(own.first_difference(&other(10), 90), Some(40));
        assert_eq!(own.first_difference(&other(40), 90), None);
    }
}
