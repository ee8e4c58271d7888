//! Decides whether the queue waits briefly for the next commands of the clients that were just answered.
//!
//! When an entry completes, most of its clients send their next command almost at once. Waiting for them lets
//! concurrent clients share one entry instead of alternating between two. A lone client never waits. Measured with 50
//! connections without pipelining over 4 shards: 9.8 instead of 6.1 commands per entry, 12 % more writes, 16 % less
//! CPU per write.
//!
//! An open-loop workload, such as a web application's, gains nothing: no client follows up, so each command would wait
//! for the next arrival. So when few commands are expected, the queue waits only if waiting has recently paid off.
//! When many are expected it always waits, because the entries saved outweigh the delay.

use std::time::Duration;

use meridian_command::{
    EngineCommand,
    wire::{self, TransactionOrder},
};
use meridian_router::local::Batch;
use meridian_rt::clock::Instant;

/// Bounds on the wait. Within them it equals the last entry's latency, because clients also take longer to follow up
/// on a slow system. Longer waits (10 and 30 ms, with 64 shards) gave neither more commands per entry nor more writes.
const LINGER_MIN: Duration = Duration::from_micros(500);
const LINGER_MAX: Duration = Duration::from_millis(3);
/// With this many expected commands, waits are skipped when they do not pay off.
const FEW_COMMANDS: std::ops::Range<usize> = 2..8;
/// The most waits that are skipped before waiting is tried again.
const SKIPPED_LINGERS_MAX: u32 = 64;

/// How long [orders](is_order) wait for another batch. A command that needs their locks is such a batch.
pub(super) const ORDER_DELAY: Duration = Duration::from_millis(4);

/// Whether a batch commits or aborts a transaction over shards. No client waits for it, and an entry of its own would
/// delay the client's next write.
#[inline]
pub(super) fn is_order(batch: &Batch) -> bool {
    let ends_one =
        |call: wire::Record<'_>| call.args().get(0).is_some_and(TransactionOrder::ends_transaction);
    batch.lane == 0
        && wire::commands(&batch.commands).next() == Some(EngineCommand::TxOrder)
        && wire::Records::new(&batch.commands).flatten().all(ends_one)
}

/// The commands of a batch whose senders may follow up.
#[inline]
pub(super) fn awaited_commands(batch: &Batch) -> usize {
    if is_order(batch) { 0 } else { batch.count as usize }
}

/// The adaptive wait for more commands after an entry has completed.
#[derive(Debug, Default)]
pub(super) struct Linger {
    /// The expected size of the next entry: the commands of the last one, plus those queued when it completed.
    expected: usize,
    /// The deadline of the current wait.
    until: Option<Instant>,
    /// How many waits to skip after one that timed out. Grows with each timeout, and shrinks with each wait that paid
    /// off.
    pause: u32,
    /// How many waits are still to be skipped.
    left_out: u32,
}

impl Linger {
    /// Starts a wait after an entry completed with the latency `took`. `expected` commands are anticipated for the
    /// next entry.
    pub(super) fn begin(&mut self, expected: usize, took: Duration, now: Instant) {
        self.expected = expected;
        self.until = if FEW_COMMANDS.contains(&expected) && self.left_out > 0 {
            self.left_out -= 1;
            None
        } else {
            Some(now + took.clamp(LINGER_MIN, LINGER_MAX))
        };
    }

    /// The deadline of the current wait, if there is one.
    pub(super) fn until(&self) -> Option<Instant> {
        self.until
    }

    /// Whether a queue of `commands` should keep waiting: it has less than three quarters of the expected number, and
    /// the deadline has not passed.
    pub(super) fn waits(&self, commands: usize, now: Instant) -> bool {
        !self.are_most(commands) && self.until.is_some_and(|until| now < until)
    }

    /// Ends the wait when an entry of `commands` is proposed, and records whether it paid off.
    pub(super) fn end(&mut self, commands: usize, now: Instant) {
        let Some(until) = self.until.take() else { return };
        if !FEW_COMMANDS.contains(&self.expected) {
            return;
        }
        // Timers fire late, so commands that arrived after the deadline do not count.
        if self.are_most(commands) && now < until {
            self.pause /= 2;
        } else {
            self.pause = (self.pause * 4).clamp(1, SKIPPED_LINGERS_MAX);
            self.left_out = self.pause;
        }
    }

    fn are_most(&self, commands: usize) -> bool {
        commands * 4 >= self.expected * 3
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOOK: Duration = Duration::from_millis(1);

    /// Simulates `entries` entries, after each of which one command is queued and the others arrive `after` later.
    /// Returns how often the queue waited.
    fn waits(linger: &mut Linger, entries: usize, expected: usize, after: Duration) -> usize {
        let now = Instant::now();
        let has_waited = |_: &usize| {
            linger.begin(expected, TOOK, now);
            let waits = linger.waits(1, now);
            linger.end(if waits { expected } else { 1 }, if waits { now + after } else { now });
            waits
        };
        (0..entries).filter(has_waited).count()
    }

    #[test]
    fn clients_that_come_back_at_once_are_waited_for() {
        let mut linger = Linger::default();
        assert_eq!(waits(&mut linger, 100, 1, TOOK / 10), 0, "one is alone");
        assert_eq!(waits(&mut linger, 100, 2, TOOK / 10), 100);
        assert_eq!(waits(&mut linger, 1, 2, TOOK * 2), 1);
        assert_eq!(waits(&mut linger, 100, 2, TOOK / 10), 99, "one that was late once costs one entry");
    }

    #[test]
    fn a_few_commands_that_come_when_they_like_hardly_ever_wait() {
        let mut linger = Linger::default();
        assert!(waits(&mut linger, 1000, 2, TOOK * 2) <= 20);
        assert_eq!(waits(&mut linger, 100, 50, TOOK * 2), 100, "many always do");
        assert!(
            waits(&mut linger, 1000, 2, TOOK / 10) >= 1000 - SKIPPED_LINGERS_MAX as usize,
            "the load has changed"
        );
    }

    #[test]
    fn nothing_waits_once_most_have_come_or_the_time_is_over() {
        let mut linger = Linger::default();
        let now = Instant::now();
        linger.begin(8, Duration::from_secs(1), now);
        assert_eq!(linger.until(), Some(now + LINGER_MAX));
        assert!(linger.waits(5, now) && !linger.waits(6, now) && !linger.waits(5, now + LINGER_MAX));
    }
}
