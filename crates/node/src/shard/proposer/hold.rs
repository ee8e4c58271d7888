//! Pauses the writes of a shard for a moment.

use std::{sync::Arc, time::Duration};

use meridian_rt::clock;
use tokio::sync::oneshot;

use super::Proposer;

/// A pause of writes, started by [`Proposer::hold`].
#[derive(Debug)]
pub(super) struct WriteHold {
    pub(super) number: u64,
    pub(super) until: clock::Instant,
    /// Receives `true` once all earlier proposals are applied, or `false` on failure.
    pub(super) begun: Option<oneshot::Sender<bool>>,
}

/// Keeps writes paused until it is dropped or the hold times out.
#[derive(Debug)]
pub(in crate::shard) struct WriteHoldGuard {
    proposer: Arc<Proposer>,
    number: u64,
}

impl WriteHoldGuard {
    /// Resumes writes. Returns whether the hold was still active, so that no batch got through.
    pub(in crate::shard) fn release(&self) -> bool {
        let queue = &self.proposer.queue;
        let mut waiting = queue.waiting.lock();
        let is_mine = waiting.hold.as_ref().is_some_and(|hold| hold.number == self.number);
        let was_held = is_mine && waiting.is_held();
        if is_mine {
            waiting.hold = None;
        }
        drop(waiting);
        queue.wakeup.notify_one();
        was_held
    }
}

impl Drop for WriteHoldGuard {
    fn drop(&mut self) {
        self.release();
    }
}

impl Proposer {
    /// Pauses queued and new batches for up to `at_most`. `None` if a hold is already active or the queue is closed.
    ///
    /// The receiver gets `true` once all earlier proposals are applied on this replica, or `false` on failure.
    pub(in crate::shard) fn hold(
        self: &Arc<Self>,
        at_most: Duration,
    ) -> Option<(WriteHoldGuard, oneshot::Receiver<bool>)> {
        let (begun, is_held) = oneshot::channel();
        let mut waiting = self.queue.waiting.lock();
        if waiting.closed || waiting.is_held() {
            return None;
        }
        waiting.holds += 1;
        let number = waiting.holds;
        waiting.hold = Some(WriteHold { number, until: clock::Instant::now() + at_most, begun: Some(begun) });
        drop(waiting);
        self.queue.wakeup.notify_one();
        Some((WriteHoldGuard { proposer: Arc::clone(self), number }, is_held))
    }
}
