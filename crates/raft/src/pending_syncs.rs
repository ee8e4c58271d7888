//! Tells whether a replica's disk hangs: whether an append has waited too long for its sync.
//!
//! A follower answers heartbeats without waiting for its disk, so that a slow sync causes no election. It stops once the disk
//! hangs. Otherwise a leader that can commit nothing would keep its lease, and its shard would be reported as healthy.

use std::{collections::VecDeque, time::Duration};

use meridian_rt::clock::Instant;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A disk hangs if a sync takes longer than this.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// The appends whose sync has not ended.
#[derive(Debug, Default)]
pub(crate) struct PendingSyncs {
    /// When each was made, oldest first.
    begun: Mutex<VecDeque<Instant>>,
    hung_sync_ended: Notify,
}

impl PendingSyncs {
    /// Notes an append.
    pub(crate) fn begin(&self) {
        self.begun.lock().push_back(Instant::now());
    }

    /// Notes the end of the oldest append's sync: the log ends them in order.
    pub(crate) fn end(&self) {
        let begun = self.begun.lock().pop_front();
        if begun.is_some_and(is_overdue) {
            self.hung_sync_ended.notify_waiters();
        }
    }

    /// Returns as soon as the disk does not hang.
    pub(crate) async fn until_responsive(&self) {
        while self.hangs() {
            let ended = self.hung_sync_ended.notified();
            if self.hangs() {
                ended.await;
            }
        }
    }

    fn hangs(&self) -> bool {
        self.begun.lock().front().copied().is_some_and(is_overdue)
    }
}

fn is_overdue(begun: Instant) -> bool {
    begun.elapsed() > SYNC_TIMEOUT
}
