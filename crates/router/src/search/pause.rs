//! Pauses a database for the queries whose results change too often for a cut.
//!
//! The queries of a process share one lock of the database. After each pause, its other commands get as much time.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use meridian_command::{
    ReplyError,
    wire::{PrepareKind, TransactionId},
};
use meridian_rt::clock::Instant;
use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::{Router, transaction::Coordinator};

/// The bounds of the time after which the shards end a pause by themselves.
pub(super) const PAUSE_MIN: Duration = Duration::from_millis(300);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The commands that have met the lock need this long to come back from their backoff.
const REST_MIN: Duration = Duration::from_millis(10);

/// A query's share of a pause, which ends when all shares are dropped. A shard may end it earlier.
#[derive(Debug)]
pub(super) struct Pause {
    /// All shards have had this lock at once.
    pub(super) lock: TransactionId,
    _share: mpsc::Sender<()>,
}

/// The commands that a pause holds up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Held {
    All,
    /// Only writes, so that the transaction of a query can read keys too.
    Writes,
}

/// The queries that wait for a database's next pause.
#[derive(Debug, Default)]
struct Queue {
    waiters: Vec<oneshot::Sender<Result<Pause, ReplyError>>>,
    /// The longest time that one of them needs.
    needed: Duration,
}

/// A database has a queue for a kind of pause exactly while a task serves it.
#[derive(Debug, Default)]
pub(crate) struct Pauses(Mutex<BTreeMap<(DatabaseId, Held), Queue>>);

impl Pauses {
    /// The limit of the next pause. Removes the queue if no query waits.
    fn next(&self, key: (DatabaseId, Held)) -> Option<Duration> {
        let mut queues = self.0.lock();
        let queue = queues.get(&key)?;
        if queue.waiters.iter().all(oneshot::Sender::is_closed) {
            queues.remove(&key);
            return None;
        }
        Some(queue.needed.clamp(PAUSE_MIN, PAUSE_MAX))
    }
}

impl Router {
    /// Waits for the next pause of a database, for a query that takes at most `needed`.
    ///
    /// # Errors
    /// If a shard does not answer, or the lock is not free by `deadline`.
    pub(super) async fn pause(
        self: &Arc<Self>,
        database: DatabaseId,
        held: Held,
        needed: Duration,
        deadline: Instant,
    ) -> Result<Pause, ReplyError> {
        let (sender, pause) = oneshot::channel();
        {
            let mut queues = self.pauses.0.lock();
            let queue = queues.entry((database, held)).or_insert_with(|| {
                tokio::spawn(Arc::clone(self).serve_pauses(database, held));
                Queue::default()
            });
            queue.waiters.push(sender);
            queue.needed = queue.needed.max(needed);
        }
        let pause = tokio::time::timeout_at(deadline, pause).await;
        pause.ok().and_then(Result::ok).unwrap_or(Err(ReplyError::LOCKED))
    }

    async fn serve_pauses(self: Arc<Self>, database: DatabaseId, held: Held) {
        let kind = match held {
            Held::All => PrepareKind::ExclusiveLocks,
            Held::Writes => PrepareKind::WritePause,
        };
        while let Some(limit) = self.pauses.next((database, held)) {
            let locked = Coordinator::lock_database(&self, database, kind, limit).await;
            let begun = locked.as_ref().map_or_else(|_| Instant::now(), |locked| locked.prepared_at);
            let (share, mut shares) = mpsc::channel(1);
            let queue =
                self.pauses.0.lock().get_mut(&(database, held)).map(std::mem::take).unwrap_or_default();
            for waiter in queue.waiters {
                let pause = locked.as_ref().map(|locked| Pause { lock: locked.id, _share: share.clone() });
                // The query may have timed out.
                drop(waiter.send(pause.map_err(ReplyError::clone)));
            }
            drop(share);
            // The answers tell a query if it has come too late.
            _ = tokio::time::timeout(limit, shares.recv()).await;
            drop(locked);
            tokio::time::sleep(begun.elapsed().clamp(REST_MIN, limit)).await;
        }
    }
}
