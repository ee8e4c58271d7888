//! Provides a map from slot ranges to values, and helpers for lists of slot ranges.

use crate::{SLOT_COUNT, Slot, SlotRange, all_slots};

/// A partial map from slots to values, stored as ranges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotRuns<T> {
    /// Sorted by slot. Ranges are non-empty and disjoint, and adjacent ranges have different values.
    runs: Vec<(SlotRange, T)>,
}

impl<T> Default for SlotRuns<T> {
    fn default() -> SlotRuns<T> {
        SlotRuns { runs: Vec::new() }
    }
}

impl<T: Clone + PartialEq> SlotRuns<T> {
    /// The value of a slot, if it has one.
    pub fn get(&self, slot: Slot) -> Option<&T> {
        let at = self.runs.partition_point(|(run, _)| run.last < slot);
        self.runs.get(at).filter(|(run, _)| run.first <= slot).map(|(_, said)| said)
    }

    /// Sets the value of these slots, replacing any earlier one.
    pub fn set(&mut self, runs: &[SlotRange], said: &T) {
        self.clear(runs);
        self.runs.extend(runs.iter().map(|run| (*run, said.clone())));
        self.runs.sort_unstable_by_key(|(run, _)| run.first);
        self.runs.dedup_by(|next, run| {
            let joins = next.1 == run.1 && next.0.first.number() == run.0.last.number() + 1;
            if joins {
                run.0.last = next.0.last;
            }
            joins
        });
    }

    /// Removes the values of these slots.
    pub fn clear(&mut self, runs: &[SlotRange]) {
        for gone in runs {
            let before = std::mem::take(&mut self.runs);
            for (run, said) in before {
                let front = gone.first.number().checked_sub(1).and_then(Slot::new);
                let front = front.map(|last| SlotRange { first: run.first, last: last.min(run.last) });
                let back = Slot::new(gone.last.number() + 1);
                let back = back.map(|first| SlotRange { first: first.max(run.first), last: run.last });
                let left = [front, back].into_iter().flatten().filter(|left| left.first <= left.last);
                self.runs.extend(left.map(|left| (left, said.clone())));
            }
        }
    }

    /// All ranges with their values, in slot order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (SlotRange, &T)> {
        self.runs.iter().map(|(run, said)| (*run, said))
    }

    /// Whether no slot has a value.
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }
}

/// Whether one of the ranges contains the slot.
pub fn have_slot(runs: &[SlotRange], slot: Slot) -> bool {
    runs.iter().any(|run| (run.first..=run.last).contains(&slot))
}

/// The total number of slots in the ranges.
pub fn slot_count(runs: &[SlotRange]) -> u16 {
    runs.iter().map(|run| run.last.number() - run.first.number() + 1).sum()
}

/// Whether this is a valid list of ranges: at least one, none empty, and no two overlapping.
pub fn are_valid_ranges(runs: &[SlotRange]) -> bool {
    let mut sorted = runs.to_vec();
    sorted.sort_unstable_by_key(|run| run.first);
    !runs.is_empty()
        && runs.iter().all(|run| run.first <= run.last)
        && sorted.windows(2).all(|pair| pair[0].last < pair[1].first)
}

/// The slots that are in none of the ranges.
pub fn other_slots(runs: &[SlotRange]) -> Vec<SlotRange> {
    let mut others = SlotRuns::default();
    others.set(&[all_slots()], &());
    others.clear(runs);
    others.iter().map(|(run, ())| run).collect()
}

/// Whether the list is the single range of all slots.
pub fn are_all_slots(runs: &[SlotRange]) -> bool {
    matches!(runs, [run] if run.first.index() == 0 && run.last.index() + 1 == usize::from(SLOT_COUNT))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn run(first: u16, last: u16) -> SlotRange {
        let slot = |number| Slot::new(number).expect("a slot");
        SlotRange { first: slot(first), last: slot(last) }
    }

    #[test]
    fn other_slots_returns_the_complement() {
        assert_eq!(other_slots(&[all_slots()]), []);
        assert_eq!(other_slots(&[]), [all_slots()]);
        let ends = [run(0, 4), run(9, SLOT_COUNT - 1)];
        assert_eq!(other_slots(&ends), [run(5, 8)]);
        assert_eq!(other_slots(&[run(5, 8)]), ends);
        assert_eq!(slot_count(&ends), SLOT_COUNT - 4);
        assert!(
            are_valid_ranges(&ends) && !are_valid_ranges(&[run(0, 4), run(4, 5)]) && !are_valid_ranges(&[])
        );
        assert!(are_all_slots(&[all_slots()]) && !are_all_slots(&ends) && !are_all_slots(&[]));
    }

    proptest! {
        #[test]
        fn runs_hold_the_last_value_set_for_each_slot(
            steps in prop::collection::vec((0..40_u16, 0..10_u16, prop::option::of(0..3_u8)), 0..20),
        ) {
            let mut runs = SlotRuns::default();
            let mut slots = [None; 60];
            for (first, length, said) in steps {
                let last = first + length;
                match said {
                    Some(said) => runs.set(&[run(first, last)], &said),
                    None => runs.clear(&[run(first, last)]),
                }
                slots[usize::from(first)..=usize::from(last)].fill(said);
                for (number, said) in (0..).zip(slots) {
                    prop_assert_eq!(runs.get(Slot::new(number).expect("a slot")), said.as_ref());
                }
                let all: Vec<_> = runs.iter().collect();
                let are_apart = |pair: &[(SlotRange, &u8)]| {
                    pair[0].0.last < pair[1].0.first
                        && (pair[0].1 != pair[1].1 || pair[0].0.last.number() + 1 < pair[1].0.first.number())
                };
                prop_assert!(all.windows(2).all(are_apart));
            }
        }
    }
}
