//! Counts the transactions over shards that this process coordinates, for metrics and activity samples.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use meridian_command::ReplyError;
use meridian_topology::DatabaseId;
use parking_lot::Mutex;

/// The counts of all databases since the process started.
#[derive(Debug, Default)]
pub struct TransactionCounts {
    /// Transactions that have run, or whose watched keys had changed.
    pub executed: AtomicU64,
    /// Those that have failed with nothing applied.
    pub refused: AtomicU64,
    /// Those whose outcome was left to the shards.
    pub unknown: AtomicU64,
    /// The attempts that were repeated.
    pub retries: AtomicU64,
    /// How often a command or a prepare was sent again because it had met a lock.
    pub lock_waits: AtomicU64,
    recent: Mutex<BTreeMap<DatabaseId, DatabaseCounts>>,
}

/// The counts of one database since they were last taken.
#[derive(Clone, Copy, Debug, Default)]
pub struct DatabaseCounts {
    /// Transactions with any outcome.
    pub transactions: u64,
    /// See [`TransactionCounts::retries`].
    pub retries: u64,
    /// See [`TransactionCounts::lock_waits`].
    pub lock_waits: u64,
    /// The requests that were left out of a batch because the database had reached its memory quota.
    pub quota_refusals: u64,
    /// The same for the nodes' `maxmemory`.
    pub maxmemory_refusals: u64,
}

impl TransactionCounts {
    /// Takes the counts of each database since the last call.
    pub fn take_recent(&self) -> BTreeMap<DatabaseId, DatabaseCounts> {
        std::mem::take(&mut self.recent.lock())
    }

    pub(super) fn note_end(&self, database: DatabaseId, error: Option<&ReplyError>) {
        let count = match error {
            None => &self.executed,
            Some(error) if error.is_outcome_unknown() => &self.unknown,
            Some(_) => &self.refused,
        };
        count.fetch_add(1, Relaxed);
        self.recent.lock().entry(database).or_default().transactions += 1;
    }

    /// Counts a request that was left out of a batch with this error. No shard has seen it.
    pub(super) fn note_refusal(&self, database: DatabaseId, error: &ReplyError) {
        let is = |limit: ReplyError| *error == limit || *error == limit.aborting_transaction();
        if is(ReplyError::OUT_OF_MEMORY) {
            self.recent.lock().entry(database).or_default().maxmemory_refusals += 1;
        } else if is(ReplyError::OUT_OF_MEMORY.of_quota()) {
            self.recent.lock().entry(database).or_default().quota_refusals += 1;
        }
    }

    pub(crate) fn note_retry(&self, database: DatabaseId) {
        self.retries.fetch_add(1, Relaxed);
        self.recent.lock().entry(database).or_default().retries += 1;
    }

    pub(crate) fn note_lock_wait(&self, database: DatabaseId) {
        self.lock_waits.fetch_add(1, Relaxed);
        self.recent.lock().entry(database).or_default().lock_waits += 1;
    }
}
