//! Gives a client's command one deadline, which counts from its arrival and which no wait in this process renews.
//!
//! A write that is applied after its client has given up can overwrite a newer value. A batch carries its deadline in
//! its parts, and a command of several steps runs inside [`with_deadline`]. The shard's leader logs nothing after the
//! deadline, which reaches it in its own clock (`peer/clock.rs`).

use std::time::Duration;

use meridian_command::ReplyError;
use meridian_rt::clock::Instant;

/// The reply to a write whose deadline passed before it could be sent to its shard, and to a read that its
/// leader has not answered in time.
pub const DEADLINE_PASSED: ReplyError = ReplyError::new(
    "CLUSTERDOWN The command has waited for longer than command_timeout, nothing was applied",
);

/// A process counts as frozen if its timer has not run for this long.
const FREEZE_MIN: Duration = Duration::from_secs(1);
/// For this long after a freeze, input may have waited in a socket since the freeze began.
const THAW_TIME: Duration = Duration::from_millis(500);

tokio::task_local! {
    static DEADLINE: Instant;
}

/// Runs the steps of one client's command. Every call that `steps` makes on its own task ends at `deadline`,
/// instead of getting a command timeout of its own.
pub fn with_deadline<F: Future>(deadline: Instant, steps: F) -> impl Future<Output = F::Output> {
    DEADLINE.scope(deadline, steps)
}

/// The deadline of the surrounding [`with_deadline`].
pub(crate) fn current() -> Option<Instant> {
    DEADLINE.try_with(|deadline| *deadline).ok()
}

/// Notices when this process was frozen, so that the requests that have waited in its sockets do not pass for new.
#[derive(Debug)]
pub(crate) struct FreezeDetector {
    ticked: Instant,
    /// The start of the last freeze, and the end of its thaw.
    freeze: Option<(Instant, Instant)>,
}

impl FreezeDetector {
    pub(crate) fn new(now: Instant) -> FreezeDetector {
        FreezeDetector { ticked: now, freeze: None }
    }

    /// Records that the process runs. Must be called several times a second. Returns the length of the freeze that has just
    /// ended, if any.
    pub(crate) fn tick(&mut self, now: Instant) -> Option<Duration> {
        let before = std::mem::replace(&mut self.ticked, now);
        (now > before + FREEZE_MIN).then(|| {
            self.freeze = Some((before, now + THAW_TIME));
            now - before
        })
    }

    /// The earliest time at which input that was read at `read_at` may have arrived.
    pub(crate) fn arrival(&self, read_at: Instant) -> Instant {
        // After a freeze, a connection may run before the timer does.
        if read_at > self.ticked + FREEZE_MIN {
            return self.ticked;
        }
        self.freeze.filter(|(_, until)| read_at <= *until).map_or(read_at, |(since, _)| since.min(read_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_was_never_sent_is_safe_to_retry() {
        assert!(DEADLINE_PASSED.is_not_applied());
    }

    #[test]
    fn input_that_is_read_right_after_a_freeze_dates_from_its_start() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut detector = FreezeDetector::new(start);
        detector.tick(at(900));
        assert_eq!(detector.arrival(at(950)), at(950));
        assert_eq!(detector.arrival(at(20_000)), at(900), "before the timer has run again");
        detector.tick(at(20_010));
        let arrivals = [800, 20_000, 20_400, 20_600].map(|ms| detector.arrival(at(ms)));
        assert_eq!(arrivals, [800, 900, 900, 20_600].map(at));
    }
}
