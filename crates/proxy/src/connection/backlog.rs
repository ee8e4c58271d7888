//! How far a connection runs ahead of a client that does not take its replies.
//!
//! Many clients write a whole pipeline before they read the first reply. If nothing were read from them until they take
//! replies, both sides would wait for ever. So a client that takes none while it sends is allowed to have more and more of
//! them waiting: twice as much every few milliseconds, up to a limit. One that reads meanwhile never has much waiting.

use std::{sync::atomic::Ordering, time::Duration};

use meridian_rt::clock::Instant;

use super::output::{NOTABLE_BYTES, Output};
use crate::DatabaseState;

/// Unsent bytes from which on nothing more is executed, as long as the client takes some.
const BACKLOG_BYTES_FIRST: usize = 1 << 20;
/// Unsent bytes that are never exceeded by more than the replies of one batch, unless `client-output-buffer-limit` says how
/// many there may be.
const BACKLOG_BYTES_MAX: usize = 256 << 20;
/// A client that takes nothing for so long is one that sends first.
const READER_GRACE_PERIOD: Duration = Duration::from_millis(10);
/// Once it has as much waiting as it may, it is closed if it takes nothing for so long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The same while the buffers of its database are full.
const STALL_TIMEOUT_UNDER_PRESSURE: Duration = Duration::from_secs(5);

/// See the module.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backlog {
    allowed: usize,
    /// What the client had taken when it was last looked at, and since when that is so.
    taken: u64,
    since: Instant,
}

/// What is to be done with the next commands of the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BacklogVerdict {
    Execute,
    /// Look again when the client has taken something, or then.
    WaitUntil(Instant),
    /// It does not read at all.
    Close,
}

impl Backlog {
    pub(super) fn new() -> Backlog {
        Backlog { allowed: BACKLOG_BYTES_FIRST, taken: 0, since: Instant::now() }
    }

    /// Whether so many bytes may wait without a second look.
    pub(super) fn allows(&mut self, waiting: usize) -> bool {
        if waiting < BACKLOG_BYTES_FIRST {
            self.allowed = BACKLOG_BYTES_FIRST;
        }
        waiting < self.allowed
    }

    /// Whether more replies may be made for a client now. Closes it if it does not read at all.
    pub(super) fn check(&mut self, output: &Output, db: &DatabaseState) -> BacklogVerdict {
        let (pool, waiting, now) = (&db.stats.pools.replies, output.waiting_bytes(), Instant::now());
        let limit = match db.process.config.load().output_limits.normal.hard {
            0 => BACKLOG_BYTES_MAX.min(pool.bound()),
            hard => hard,
        };
        let mut verdict = self.judge(waiting, output.taken(), limit, now);
        // Replies that are kept for a caller leave only when all are there.
        let is_collecting = waiting == 0 && output.leased_bytes() > NOTABLE_BYTES;
        if pool.is_crowded(output.leased_bytes()) && !is_collecting {
            let is_stalled = waiting > NOTABLE_BYTES && now >= self.since + STALL_TIMEOUT_UNDER_PRESSURE;
            verdict = if is_stalled {
                BacklogVerdict::Close
            } else {
                BacklogVerdict::WaitUntil(now + READER_GRACE_PERIOD)
            };
        }
        if verdict == BacklogVerdict::Close {
            db.stats.totals.output_limit_closed.fetch_add(1, Ordering::Relaxed);
            tracing::info!(waiting, "closed: sends commands and does not read the replies");
            output.give_up();
        }
        verdict
    }

    /// Judges a client that has taken `taken` bytes in all, and has `waiting` before it. `limit` is the hard limit of
    /// `client-output-buffer-limit`, 0 for none: beyond it the client is closed elsewhere.
    fn judge(&mut self, waiting: usize, taken: u64, limit: usize, now: Instant) -> BacklogVerdict {
        if taken != self.taken {
            (self.taken, self.since) = (taken, now);
        }
        if self.allows(waiting) {
            return BacklogVerdict::Execute;
        }
        let most = if limit > 0 { limit } else { BACKLOG_BYTES_MAX };
        let silent = now.saturating_duration_since(self.since);
        if waiting >= most {
            return if silent < STALL_TIMEOUT {
                BacklogVerdict::WaitUntil(self.since + STALL_TIMEOUT)
            } else {
                BacklogVerdict::Close
            };
        }
        if silent < READER_GRACE_PERIOD {
            return BacklogVerdict::WaitUntil(self.since + READER_GRACE_PERIOD);
        }
        self.allowed = waiting.saturating_mul(2).min(most);
        self.since = now;
        BacklogVerdict::Execute
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_reads_has_little_waiting() {
        let mut backlog = Backlog::new();
        let mut now = Instant::now();
        for taken in 1..100 {
            now += Duration::from_millis(9);
            let verdict = backlog.judge(BACKLOG_BYTES_FIRST, taken, 0, now);
            assert_eq!(verdict, BacklogVerdict::WaitUntil(now + READER_GRACE_PERIOD));
        }
        assert_eq!(backlog.judge(BACKLOG_BYTES_FIRST - 1, 100, 0, now), BacklogVerdict::Execute);
    }

    #[test]
    fn one_that_sends_first_has_its_replies_kept_up_to_a_limit() {
        for (limit, most) in [(0, BACKLOG_BYTES_MAX), (5 << 20, 5 << 20)] {
            let mut backlog = Backlog::new();
            let mut now = Instant::now();
            let (mut waiting, mut pauses) = (0, 0);
            loop {
                match backlog.judge(waiting, 0, limit, now) {
                    BacklogVerdict::Execute => waiting += 100_000,
                    BacklogVerdict::WaitUntil(then) if then - now > READER_GRACE_PERIOD => break,
                    BacklogVerdict::WaitUntil(then) => {
                        pauses += 1;
                        now = then;
                    }
                    BacklogVerdict::Close => panic!("closed with {waiting} bytes"),
                }
            }
            assert!((most..most + 100_000).contains(&waiting) && pauses < 10, "{waiting} in {pauses}");
            // It begins to read late, but it does.
            now += STALL_TIMEOUT - READER_GRACE_PERIOD * 2;
            assert!(matches!(backlog.judge(waiting, 1, limit, now), BacklogVerdict::WaitUntil(_)));
            assert_eq!(backlog.judge(waiting, 1, limit, now + STALL_TIMEOUT), BacklogVerdict::Close);
            assert_eq!(backlog.judge(0, 1 << 30, limit, now), BacklogVerdict::Execute);
            assert!(!backlog.allows(BACKLOG_BYTES_FIRST), "and the next time it starts anew");
        }
    }
}
