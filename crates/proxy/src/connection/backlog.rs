//! Backpressure: limits how far a connection runs ahead of a client that does not read its replies.
//!
//! Many clients write a whole pipeline before they read the first reply. If the server stopped reading until they
//! consumed replies, both sides would deadlock. So while a client sends without reading, its allowance of unsent
//! replies doubles every few milliseconds, up to a limit. A client that reads as it sends never has a large backlog.

use std::{sync::atomic::Ordering, time::Duration};

use meridian_rt::clock::Instant;

use super::output::{NOTABLE_BYTES, Output};
use crate::DatabaseState;

/// Unsent bytes at which execution pauses, as long as the client keeps reading.
const BACKLOG_BYTES_FIRST: usize = 1 << 20;
/// Maximum unsent bytes, unless `client-output-buffer-limit` sets a limit. The replies of one batch may exceed it.
const BACKLOG_BYTES_MAX: usize = 256 << 20;
/// A client that reads nothing for this long is assumed to send its whole pipeline first.
const READER_GRACE_PERIOD: Duration = Duration::from_millis(10);
/// A client with the maximum backlog is closed if it reads nothing for this long.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The stall timeout while the buffers of the client's database are full.
const STALL_TIMEOUT_UNDER_PRESSURE: Duration = Duration::from_secs(5);

/// A connection's current allowance of unsent reply bytes, and the client's reading progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backlog {
    allowed: usize,
    /// Total bytes that the client had read at the last check, and the time of the last progress or raise of the
    /// allowance.
    taken: u64,
    since: Instant,
}

/// The decision about the client's next commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BacklogVerdict {
    Execute,
    /// Check again when the client has read something, or at this time.
    WaitUntil(Instant),
    /// The client has stopped reading and must be closed.
    Close,
}

impl Backlog {
    pub(super) fn new() -> Backlog {
        Backlog { allowed: BACKLOG_BYTES_FIRST, taken: 0, since: Instant::now() }
    }

    /// Fast path: whether `waiting` unsent bytes are within the current allowance.
    pub(super) fn allows(&mut self, waiting: usize) -> bool {
        if waiting < BACKLOG_BYTES_FIRST {
            self.allowed = BACKLOG_BYTES_FIRST;
        }
        waiting < self.allowed
    }

    /// Decides whether more replies may be produced for a client now. Closes the client if it has stalled.
    pub(super) fn check(&mut self, output: &Output, db: &DatabaseState) -> BacklogVerdict {
        let pool = &db.stats.pools.replies;
        let waiting = output.waiting_bytes();
        let now = Instant::now();
        let limit = match db.process.config.load().output_limits.normal.hard {
            0 => BACKLOG_BYTES_MAX.min(pool.bound()),
            hard => hard,
        };
        let mut verdict = self.judge(waiting, output.taken(), limit, now);
        // Replies collected for a `Caller` are taken only when all are complete, so waiting would not free them.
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
            tracing::info!(waiting, "closed: the client sends commands and does not read the replies");
            output.give_up();
        }
        verdict
    }

    /// Decides for a client that has read `taken` bytes in total and has `waiting` unsent bytes. `limit` is the hard
    /// limit of `client-output-buffer-limit`, 0 for none; exceeding it closes the client elsewhere.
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
            let mut waiting = 0;
            let mut pauses = 0;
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
            // The client starts reading late, but before the timeout.
            now += STALL_TIMEOUT - READER_GRACE_PERIOD * 2;
            assert!(matches!(backlog.judge(waiting, 1, limit, now), BacklogVerdict::WaitUntil(_)));
            assert_eq!(backlog.judge(waiting, 1, limit, now + STALL_TIMEOUT), BacklogVerdict::Close);
            assert_eq!(backlog.judge(0, 1 << 30, limit, now), BacklogVerdict::Execute);
            assert!(!backlog.allows(BACKLOG_BYTES_FIRST), "and the next time it starts anew");
        }
    }
}
