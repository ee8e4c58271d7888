//! Finds the pending entries that the CLAIM option of XREADGROUP can take, longest idle first.
//!
//! Entries that were deleted from the stream stay pending, but cannot be claimed. A group's claim order drops them when
//! a walk first meets them, so no later walk does. That order is a cache which differs between replicas, and only the
//! entries that every replica visits are charged.

use super::{Pending, Stream, StreamId};
use crate::budget::tally;

impl Stream {
    /// Up to `count` claimable entries of a group, for as long as `is_wanted` holds.
    pub(crate) fn claimable(
        &mut self,
        name: &[u8],
        count: usize,
        is_wanted: impl Fn(&Pending) -> bool,
    ) -> Vec<(StreamId, Pending)> {
        self.change_group(name, |group| group.make_claim_order());
        let mut found = Vec::new();
        let mut gone = Vec::new();
        for (id, pending) in self.group(name).into_iter().flat_map(|group| group.in_claim_order()) {
            let (exists, units) = tally::aside(|| id >= self.first_id && self.get(id).is_some());
            // XADD can still use an id above the last one.
            if !exists && id <= self.last_id {
                gone.push((id, pending));
                continue;
            }
            tally::charge(10 + units);
            if exists && (found.len() == count || !is_wanted(&pending)) {
                break;
            }
            found.extend(exists.then_some((id, pending)));
        }
        self.change_group(name, |group| group.drop_from_claim_order(&gone));
        found
    }
}
