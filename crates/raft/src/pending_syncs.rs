//! Tells whether a replica's disk hangs: whether an append has waited too long for its sync.
//!
//! A follower answers heartbeats without waiting for its disk, so that a slow sync causes no election. It stops once the disk
//! hangs. Otherwise a leader that can commit nothing would keep its lease, and its shard would be reported as healthy.

use std::{collections::VecDeque, time::Duration};

use meridian_rt::{Backoff, Retry, clock::Instant};
use parking_lot::Mutex;

/// A disk hangs if a sync takes longer than this.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(20));

/// When each append was made whose sync has not ended, oldest first.
#[derive(Debug, Default)]
pub(crate) struct PendingSyncs(Mutex<VecDeque<Instant>>);

impl PendingSyncs {
    /// Notes an append.
    pub(crate) fn begin(&self) {
        self.0.lock().push_back(Instant::now());
    }

    /// Notes the end of the oldest append's sync: the log ends them in order.
    pub(crate) fn end(&self) {
        self.0.lock().pop_front();
    }

    /// Returns as soon as the disk does not hang.
    pub(crate) async fn until_responsive(&self) {
        let mut retry = Retry::forever(POLL_BACKOFF);
        while self.hangs() {
            retry.wait().await;
        }
    }

    fn hangs(&self) -> bool {
        self.0.lock().front().is_some_and(|begun| begun.elapsed() > SYNC_TIMEOUT)
    }
}
