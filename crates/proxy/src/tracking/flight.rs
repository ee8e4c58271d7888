//! Client-side caching: tracks a client's batches from just before they are sent until their replies are written, so that
//! invalidations can be repeated after stale replies.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use meridian_command::ReplyWriter;

use super::{TrackedClient, Tracking, message};
use crate::BufferLease;

/// Deferred invalidations beyond this many bytes are replaced by an invalidation of everything. So are those for which
/// their pool has no room.
const DEFERRED_BYTES_MAX: usize = 1 << 20;

/// The cached keys that a client must discard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Invalidation {
    Keys(Vec<Bytes>),
    All,
}

impl Invalidation {
    pub(super) fn write(&self, reply: &mut ReplyWriter<'_>) {
        match self {
            Invalidation::Keys(keys) => {
                reply.array(keys.len());
                for key in keys.iter() {
                    reply.bulk(key);
                }
            }
            Invalidation::All => reply.null(),
        }
    }
}

/// The keys that one in-flight batch reads, and the invalidations to send after its replies.
#[derive(Debug)]
pub(super) struct InFlightReads {
    pub(super) number: u64,
    reads: BTreeSet<Bytes>,
    /// The batch calls scripts. Their keys are added when the shard reports them.
    scripts: bool,
    /// The invalidations to send after the replies.
    after: Vec<Invalidation>,
    /// The memory of `after`; `None` once that invalidates everything.
    deferred: Option<BufferLease>,
}

impl InFlightReads {
    /// `lease` is empty, and is charged for the deferred invalidations.
    pub(super) fn new(number: u64, reads: Vec<Bytes>, scripts: bool, lease: BufferLease) -> InFlightReads {
        InFlightReads {
            number,
            reads: reads.into_iter().collect(),
            scripts,
            after: Vec::new(),
            deferred: Some(lease),
        }
    }

    pub(super) fn is_reading(&self, key: &Bytes) -> bool {
        self.reads.contains(key)
    }

    /// Adds keys that a script has read, if the batch calls scripts. Returns whether it does.
    pub(super) fn add_reads(&mut self, keys: &[Bytes]) -> bool {
        if self.scripts {
            self.reads.extend(keys.iter().cloned());
        }
        self.scripts
    }

    /// The part of an invalidation that affects this batch's replies, if any.
    pub(super) fn part_of(&self, invalid: &Invalidation) -> Option<Invalidation> {
        match invalid {
            Invalidation::All => (self.scripts || !self.reads.is_empty()).then_some(Invalidation::All),
            Invalidation::Keys(keys) => {
                let read: Vec<Bytes> = keys.iter().filter(|key| self.reads.contains(*key)).cloned().collect();
                (!read.is_empty()).then_some(Invalidation::Keys(read))
            }
        }
    }

    pub(super) fn invalidate_after(&mut self, invalid: Invalidation) {
        let deferred = if self.after.last() != Some(&invalid) { self.deferred.as_mut() } else { None };
        let Some(lease) = deferred else {
            return;
        };
        let mut bytes = size_of::<Invalidation>();
        if let Invalidation::Keys(keys) = &invalid {
            bytes += keys.iter().map(|key| key.len() + size_of::<Bytes>()).sum::<usize>();
        }
        if lease.bytes() + bytes <= DEFERRED_BYTES_MAX && lease.grow(bytes).is_ok() {
            self.after.push(invalid);
        } else {
            (self.after, self.deferred) = (vec![Invalidation::All], None);
        }
    }

    pub(super) fn into_deferred_invalidations(self) -> Vec<Invalidation> {
        self.after
    }
}

/// Marks a batch as in flight. Dropping it ends the flight and sends the invalidations that were deferred until then.
#[derive(derive_more::Debug)]
#[debug("InFlightGuard({number:?})")]
pub(crate) struct InFlightGuard {
    tracking: Arc<Tracking>,
    tracked: Arc<TrackedClient>,
    number: u64,
    /// The invalidations still to send. Set by `finish_into`.
    after: Option<Vec<Invalidation>>,
}

impl InFlightGuard {
    pub(super) fn new(tracking: Arc<Tracking>, tracked: Arc<TrackedClient>, number: u64) -> InFlightGuard {
        InFlightGuard { tracking, tracked, number, after: None }
    }

    /// Ends the flight once the replies are in `buffer`. The caller must have exclusive access to the buffer, so that
    /// any later invalidation follows the replies and need not be repeated.
    ///
    /// Unless the client redirects its messages, the deferred invalidations, including those of its own writes, are
    /// appended to the same buffer. Otherwise a client could read the reply to a write and still find the old value in
    /// its cache.
    pub(crate) fn finish_into(&mut self, buffer: &mut Vec<u8>) {
        let tracked = &self.tracked;
        let after = self.after.get_or_insert_with(|| tracked.end_flight(self.number));
        if tracked.client().redirect() <= 0 {
            for invalid in after.drain(..) {
                message(tracked.client(), false, &invalid, buffer);
            }
        }
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        let after = self.after.take().unwrap_or_else(|| self.tracked.end_flight(self.number));
        for invalid in after {
            self.tracking.deliver(&self.tracked, &invalid);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::buffer_pool::BufferPools;

    fn new_flight(reads: Vec<Bytes>, scripts: bool) -> InFlightReads {
        InFlightReads::new(1, reads, scripts, BufferPools::default().replies.lease())
    }

    fn keys(names: &[&'static str]) -> Vec<Bytes> {
        names.iter().map(|name| Bytes::from_static(name.as_bytes())).collect()
    }

    #[test]
    fn only_keys_read_by_the_batch_are_invalidated_again() {
        let mut flight = new_flight(keys(&["a", "b"]), false);
        let invalid = Invalidation::Keys(keys(&["b", "c"]));
        assert_eq!(flight.part_of(&invalid), Some(Invalidation::Keys(keys(&["b"]))));
        assert_eq!(flight.part_of(&Invalidation::Keys(keys(&["c"]))), None);
        assert!(!flight.add_reads(&keys(&["c"])), "no script was called");
        assert_eq!(flight.part_of(&Invalidation::All), Some(Invalidation::All));
        assert_eq!(new_flight(Vec::new(), false).part_of(&Invalidation::All), None);
    }

    #[test]
    fn keys_read_by_scripts_are_added_once_reported() {
        let mut flight = new_flight(Vec::new(), true);
        let invalid = Invalidation::Keys(keys(&["a"]));
        assert_eq!(flight.part_of(&invalid), None);
        assert!(flight.add_reads(&keys(&["a"])));
        assert_eq!(flight.part_of(&invalid), Some(invalid));
    }

    #[test]
    fn a_long_wait_defers_a_bounded_amount() {
        let mut flight = new_flight(Vec::new(), false);
        for name in ["a", "b"].into_iter().cycle().take(100_000) {
            flight.invalidate_after(Invalidation::Keys(keys(&[name])));
        }
        assert_eq!(flight.into_deferred_invalidations(), [Invalidation::All]);
    }

    #[test]
    fn the_clients_of_a_database_share_one_bound_for_deferred_invalidations() {
        let pools = BufferPools::default();
        pools.bound_by(1, 0);
        let invalid = Invalidation::Keys(vec![vec![0; DEFERRED_BYTES_MAX / 2].into()]);
        let defer = |_| {
            let mut flight = InFlightReads::new(1, Vec::new(), false, pools.replies.lease());
            flight.invalidate_after(invalid.clone());
            flight
        };
        let flights: Vec<InFlightReads> = (0..200).map(defer).collect();
        assert_eq!(flights.iter().filter(|flight| flight.after != [Invalidation::All]).count(), 127);
        drop(flights);
        assert_eq!(defer(0).into_deferred_invalidations(), std::slice::from_ref(&invalid));
    }

    #[test]
    fn several_shards_flush_once() {
        let mut flight = new_flight(Vec::new(), false);
        for _ in 0..4 {
            flight.invalidate_after(Invalidation::All);
        }
        assert_eq!(flight.into_deferred_invalidations(), [Invalidation::All]);
    }
}
