//! Whether the queue waits a moment for the clients that were just answered.
//!
//! When an entry completes, most of those who were answered send their next command within a moment. The queue waits that moment,
//! so that clients at work together share one entry instead of taking turns in two. A client that is alone never waits.
//! Measured with 50 connections without pipelining over 4 shards: 9.8 instead of 6.1 commands per entry, 12 % more writes, 16 % less
//! CPU for each.
//!
//! Commands that come at a rate of their own, as those of a web application do, gain nothing by that: nobody comes back, and each
//! would wait for the next. So for a few commands the queue waits only as long as that has lately been worth it. Many commands are
//! always waited for: there it saves more entries than it costs time.

use std::time::Duration;

use meridian_rt::clock::Instant;

/// How long commands wait at most: as long as the entry took, because whoever was answered needs longer to come back where
/// everything takes longer, within these bounds. Longer ones (10 and 30 ms, with 64 shards) gave neither more commands per entry nor
/// more writes.
const LINGER_MIN: Duration = Duration::from_micros(500);
const LINGER_MAX: Duration = Duration::from_millis(3);
/// For this many expected commands, waiting is given up when it does not pay.
const FEW_COMMANDS: std::ops::Range<usize> = 2..8;
/// The most waits that are skipped before waiting is tried again.
const SKIPPED_LINGERS_MAX: u32 = 64;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Linger {
    /// Commands of the last entry, and of those who waited when it completed: about what the next should hold.
    expected: usize,
    /// Until when the queue waits for them.
    until: Option<Instant>,
    /// How many waits are skipped after one that ran out of time. It grows with each such wait, and shrinks with each that paid.
    pause: u32,
    /// How many waits are still to be skipped.
    left_out: u32,
}

impl Linger {
    /// An entry has completed after `took`, and so many commands are `expected` for the next.
    pub(super) fn begin(&mut self, expected: usize, took: Duration, now: Instant) {
        self.expected = expected;
        self.until = if FEW_COMMANDS.contains(&expected) && self.left_out > 0 {
            self.left_out -= 1;
            None
        } else {
            Some(now + took.clamp(LINGER_MIN, LINGER_MAX))
        };
    }

    /// When the wait is over at the latest.
    pub(super) fn until(&self) -> Option<Instant> {
        self.until
    }

    /// Whether so many commands wait for more: most of what is expected is still to come, and soon.
    pub(super) fn waits(&self, commands: usize, now: Instant) -> bool {
        !self.are_most(commands) && self.until.is_some_and(|until| now < until)
    }

    /// An entry leaves with so many commands.
    pub(super) fn end(&mut self, commands: usize, now: Instant) {
        let Some(until) = self.until.take().filter(|_| FEW_COMMANDS.contains(&self.expected)) else { return };
        // Timers are late: what has come after the time does not count.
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

    /// Of so many entries after which one command waits and the others come `after` some time: how often the first waited for them.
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
        let (mut linger, now) = (Linger::default(), Instant::now());
        linger.begin(8, Duration::from_secs(1), now);
        assert_eq!(linger.until(), Some(now + LINGER_MAX));
        assert!(linger.waits(5, now) && !linger.waits(6, now) && !linger.waits(5, now + LINGER_MAX));
    }
}
