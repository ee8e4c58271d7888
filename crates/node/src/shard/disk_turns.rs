//! Limits the threads of a node that wait for its trees, and divides them between the log and the databases.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Threads for clients' reads, and how many of them one database may take or queue for. Each has a heap of its own.
const READ_THREADS: usize = 12;
const DATABASE_THREADS: usize = 8;
/// Threads for entries, which no read may delay: all writes of their shard wait for them.
const LOG_THREADS: usize = 8;

/// Whose rows are read.
#[derive(Clone, Copy, Debug)]
pub(super) enum DiskUser {
    Log,
    Reads(DatabaseId),
}

#[derive(Debug)]
pub(super) struct DiskTurns {
    log: Arc<Semaphore>,
    reads: Arc<Semaphore>,
    /// Of the databases that are reading.
    databases: Mutex<BTreeMap<DatabaseId, Weak<Semaphore>>>,
}

impl Default for DiskTurns {
    fn default() -> DiskTurns {
        let [log, reads] = [LOG_THREADS, READ_THREADS].map(|count| Arc::new(Semaphore::new(count)));
        DiskTurns { log, reads, databases: Mutex::default() }
    }
}

impl DiskTurns {
    /// Waits for a turn, which lasts until the result is dropped.
    pub(super) async fn take(&self, user: DiskUser) -> [Option<OwnedSemaphorePermit>; 2] {
        let (own, shared) = match user {
            DiskUser::Log => (None, &self.log),
            DiskUser::Reads(database) => (self.of(database).acquire_owned().await.ok(), &self.reads),
        };
        [own, Arc::clone(shared).acquire_owned().await.ok()]
    }

    fn of(&self, database: DatabaseId) -> Arc<Semaphore> {
        let mut databases = self.databases.lock();
        databases.get(&database).and_then(Weak::upgrade).unwrap_or_else(|| {
            databases.retain(|_, turns| turns.strong_count() > 0);
            let turns = Arc::new(Semaphore::new(DATABASE_THREADS));
            databases.insert(database, Arc::downgrade(&turns));
            turns
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_database_that_takes_all_its_turns_leaves_some_to_others_and_to_the_log() {
        let turns = DiskTurns::default();
        let take = |user| turns.take(user).now_or_never();
        let [busy, other] = [1, 2].map(|id| DiskUser::Reads(DatabaseId(id)));
        let taken: Vec<_> = std::iter::from_fn(|| take(busy)).collect();
        assert_eq!(taken.len(), DATABASE_THREADS);
        let rest: Vec<_> = std::iter::from_fn(|| take(other)).collect();
        assert_eq!(rest.len(), READ_THREADS - DATABASE_THREADS);
        assert!(take(DiskUser::Log).is_some());
    }
}
