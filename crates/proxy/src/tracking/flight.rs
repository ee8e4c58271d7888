//! Commands of a client between the moment before they are sent and that when their replies are put out.

use std::{collections::BTreeSet, fmt, sync::Arc};

use bytes::Bytes;
use meridian_command::ReplyWriter;

use super::{TrackedClient, Tracking, message};

/// What a client must no longer use.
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
                keys.iter().for_each(|key| reply.bulk(key));
            }
            Invalidation::All => reply.null(),
        }
    }
}

/// See the module.
#[derive(Debug)]
pub(super) struct InFlightReads {
    pub(super) number: u64,
    reads: BTreeSet<Bytes>,
    /// Keys that scripts read are added once the shard tells them.
    scripts: bool,
    /// What is told behind the replies.
    after: Vec<Invalidation>,
}

impl InFlightReads {
    pub(super) fn new(number: u64, reads: Vec<Bytes>, scripts: bool) -> InFlightReads {
        InFlightReads { number, reads: reads.into_iter().collect(), scripts, after: Vec::new() }
    }

    pub(super) fn is_reading(&self, key: &Bytes) -> bool {
        self.reads.contains(key)
    }

    /// Adds keys that a script has read; whether any may be.
    pub(super) fn add_reads(&mut self, keys: &[Bytes]) -> bool {
        if self.scripts {
            self.reads.extend(keys.iter().cloned());
        }
        self.scripts
    }

    /// What of that the replies under way may hold.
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
        if self.after.last() != Some(&invalid) {
            self.after.push(invalid);
        }
    }

    pub(super) fn land(self) -> Vec<Invalidation> {
        self.after
    }
}

/// A flight under way; dropped, it has landed, and the client is told what became invalid meanwhile.
pub(crate) struct InFlightGuard {
    tracking: Arc<Tracking>,
    tracked: Arc<TrackedClient>,
    number: u64,
    /// What is to be told, once the flight has touched down.
    after: Option<Vec<Invalidation>>,
}

impl InFlightGuard {
    pub(super) fn new(tracking: Arc<Tracking>, tracked: Arc<TrackedClient>, number: u64) -> InFlightGuard {
        InFlightGuard { tracking, tracked, number, after: None }
    }

    /// The replies stand in the buffer. To be called while nothing else can get there: what is told from now on comes
    /// behind them, and need not be told again.
    ///
    /// What became invalid meanwhile, by the client's own commands too, joins the replies in the buffer: a client that has
    /// read the reply to a write must not find the old value in its cache because the message comes a moment later.
    pub(crate) fn touch_down(&mut self, buffer: &mut Vec<u8>) {
        let tracked = &self.tracked;
        let after = self.after.get_or_insert_with(|| tracked.end_flight(self.number));
        if tracked.client().redirect() <= 0 {
            for invalid in after.drain(..) {
                message(tracked.client(), false, &invalid, buffer);
            }
        }
    }
}

impl fmt::Debug for InFlightGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Flying").field("number", &self.number).finish_non_exhaustive()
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

    fn keys(names: &[&'static str]) -> Vec<Bytes> {
        names.iter().map(|name| Bytes::from_static(name.as_bytes())).collect()
    }

    #[test]
    fn only_what_the_replies_may_hold_is_told_again() {
        let mut flight = InFlightReads::new(1, keys(&["a", "b"]), false);
        let invalid = Invalidation::Keys(keys(&["b", "c"]));
        assert_eq!(flight.part_of(&invalid), Some(Invalidation::Keys(keys(&["b"]))));
        assert_eq!(flight.part_of(&Invalidation::Keys(keys(&["c"]))), None);
        assert!(!flight.add_reads(&keys(&["c"])), "no script was called");
        assert_eq!(flight.part_of(&Invalidation::All), Some(Invalidation::All));
        assert_eq!(InFlightReads::new(1, Vec::new(), false).part_of(&Invalidation::All), None);
    }

    #[test]
    fn keys_of_scripts_join_once_they_are_told() {
        let mut flight = InFlightReads::new(1, Vec::new(), true);
        let invalid = Invalidation::Keys(keys(&["a"]));
        assert_eq!(flight.part_of(&invalid), None);
        assert!(flight.add_reads(&keys(&["a"])));
        assert_eq!(flight.part_of(&invalid), Some(invalid));
    }

    #[test]
    fn several_shards_flush_once() {
        let mut flight = InFlightReads::new(1, Vec::new(), false);
        for _ in 0..4 {
            flight.invalidate_after(Invalidation::All);
        }
        assert_eq!(flight.land(), [Invalidation::All]);
    }
}
