//! Summarises a replica's state for the node's status and metrics, which must be answered while a long command runs.

use std::{cmp::Reverse, collections::BTreeSet};

use meridian_engine::{Engine, Stats};
use meridian_proto::{admin::HeldLocks, exec::ShardStatistics};
use meridian_rt::clock::Instant;
use meridian_topology::DatabaseId;

use super::Shard;
use crate::grpc::exec::statistics;

/// The most databases whose locks a summary names.
const REPORTED_MAX: usize = 16;

/// The part of a replica's status that comes from its engine.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplicaSummary {
    /// The number of keys that the shard serves.
    pub(crate) keys: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) prepared_transactions: u64,
    /// The oldest prepared transaction of each database, the oldest first.
    pub(crate) held_locks: Vec<HeldLocks>,
    /// A long write holds the engine or a snapshot replaces it, so the other fields are outdated or zero.
    pub(crate) busy: bool,
}

impl ReplicaSummary {
    fn of(engine: &Engine, now_ms: u64) -> ReplicaSummary {
        let mut prepared_transactions = 0;
        let of_databases = engine.held_locks().map(|(database, count, (since_ms, head))| {
            prepared_transactions += count as u64;
            let shards = head.shards.iter().map(|shard| shard.0).collect();
            HeldLocks { database: database.0, age_ms: now_ms.saturating_sub(since_ms), shards }
        });
        let mut held_locks: Vec<HeldLocks> = of_databases.collect();
        held_locks.sort_by_key(|one| Reverse(one.age_ms));
        held_locks.truncate(REPORTED_MAX);
        ReplicaSummary {
            keys: engine.served_keys() as u64,
            memory_bytes: engine.stats_of(&BTreeSet::new()).memory_bytes as u64,
            prepared_transactions,
            held_locks,
            busy: false,
        }
    }
}

impl Shard {
    /// The statistics for the default database and `databases`; `None` if a write lasts beyond `deadline`.
    pub fn statistics_by(
        &self,
        deadline: Instant,
        databases: &BTreeSet<DatabaseId>,
    ) -> Option<ShardStatistics> {
        Some(statistics(self, databases, &self.stats_by(deadline, databases)?))
    }

    /// As [`Shard::stats_of`]; `None` if a write lasts beyond `deadline`.
    pub fn stats_by(&self, deadline: Instant, databases: &BTreeSet<DatabaseId>) -> Option<Stats> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        self.state.with_engine_within(timeout, |engine| engine.stats_of(databases))
    }

    /// The summary of the applied state. If a write lasts beyond `deadline`, it is [`busy`](ReplicaSummary::busy).
    pub(crate) fn summary(&self, deadline: Instant) -> ReplicaSummary {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let summarise =
            |engine: &Engine| self.state.generation().map(|_| ReplicaSummary::of(engine, self.now_ms()));
        let Some(summary) = self.state.with_engine_within(timeout, summarise).flatten() else {
            let previous = self.summary.lock().clone();
            return ReplicaSummary { busy: true, ..previous.unwrap_or_default() };
        };
        self.summary.lock().insert(summary).clone()
    }
}
