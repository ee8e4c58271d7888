//! Reopens replicas that have failed, with exponential backoff.
//!
//! The Raft library stops a replica permanently on the first storage error or on a panic. The cause is usually
//! transient, such as a failed read or a lack of space for a snapshot. Without a retry the shard would stay
//! under-replicated until the process restarts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use meridian_raft::Group;
use meridian_rt::{Backoff, clock::Instant};
use meridian_topology::ShardId;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Backoff before reopening a replica: initial and maximum delay.
const RESTART_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// The backoff is reset if the replica ran for longer than this.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(600);

/// The restart backoff of each failed replica, and the replicas due for reopening.
#[derive(Default)]
pub(crate) struct ReplicaRestarts {
    backoffs: Mutex<BTreeMap<ShardId, Backoff>>,
    due: Mutex<BTreeSet<ShardId>>,
    changed: Notify,
}

impl ReplicaRestarts {
    /// Watches a replica until it is closed. If it fails or must be reset, schedules its reopening.
    pub(crate) fn supervise(self: &Arc<Self>, group: &Group) {
        let this = Arc::clone(self);
        let shard = group.shard();
        let stopped = group.stopped();
        let mut holds_lost_history = group.holds_lost_history();
        let opened_at = Instant::now();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                true = async { holds_lost_history.wait_for(|holds| *holds).await.is_ok() } => {}
                failure = stopped => {
                    if failure.is_none() {
                        return;
                    }
                    let pause = this.next_delay(shard, opened_at.elapsed());
                    tracing::warn!(%shard, ?pause, "the replica will be opened again");
                    tokio::time::sleep(pause).await;
                }
            }
            this.due.lock().insert(shard);
            this.changed.notify_one();
        });
    }

    /// Waits until a replica is due for reopening.
    pub(crate) async fn next(&self) -> ShardId {
        loop {
            if let Some(shard) = self.due.lock().pop_first() {
                return shard;
            }
            self.changed.notified().await;
        }
    }

    fn next_delay(&self, shard: ShardId, ran_for: Duration) -> Duration {
        let mut backoffs = self.backoffs.lock();
        let backoff = backoffs.entry(shard).or_insert(RESTART_BACKOFF);
        if ran_for > BACKOFF_RESET_AFTER {
            backoff.reset();
        }
        backoff.next_delay()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_while_a_replica_goes_on_stopping() {
        let restarts = ReplicaRestarts::default();
        let check = |shard, ran_for, seconds| {
            let delay = restarts.next_delay(ShardId(shard), Duration::from_secs(ran_for));
            let full = Duration::from_secs(seconds);
            assert!((full * 3 / 4..=full).contains(&delay), "{delay:?} for {full:?}");
        };
        for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
            check(1, 0, seconds);
        }
        check(2, 0, 1);
        check(1, 601, 1);
    }
}
