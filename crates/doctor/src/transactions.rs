//! The checks of transactions over shards: locks that last, conflicts, and proxies that would split them.

use std::collections::BTreeMap;

use meridian_proto::{activity::DatabaseSample, admin::HeldLocks};
use meridian_topology::units::counted;
use meridian_topology::{Database, DatabaseId};

use super::{
    Evidence, Finding,
    Severity::{Advice, Warning},
    named,
};

/// Locks outlast a failover of their shards from this age on.
const LOCK_AGE_MS_MAX: u64 = 5000;
/// Conflicts are reported from this many in a minute, if there are more of them than transactions.
const CONFLICTS_MIN: u64 = 600;

pub(crate) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let conflicts = evidence.databases().filter_map(|(database, minute)| conflicts(database, minute));
    lasting_locks(evidence).into_iter().chain(conflicts).collect()
}

fn lasting_locks(evidence: &Evidence<'_>) -> Vec<Finding> {
    let replicas = evidence.poll.statuses.values().flatten().flat_map(|status| &status.replicas);
    // A follower that lags still has locks that have ended.
    let held = replicas
        .filter(|replica| replica.serves == Some(true) && !replica.busy)
        .flat_map(|replica| &replica.held_locks);
    let mut lasting: Vec<&HeldLocks> = held.filter(|held| held.age_ms >= LOCK_AGE_MS_MAX).collect();
    lasting.sort_by_key(|held| held.age_ms);
    let oldest: BTreeMap<u32, &HeldLocks> = lasting.into_iter().map(|held| (held.database, held)).collect();
    let finding = |held: &HeldLocks| {
        let database = evidence.poll.map.databases.get(&DatabaseId(held.database))?;
        let text = format!(
            "a transaction over {} has held its locks for {} s",
            named("shard", &held.shards),
            held.age_ms / 1000
        );
        let remedy = "the locks end once each of these shards has a leader: see `meridian status`";
        Some(Finding::of_database("keys_locked", Warning, &database.name, text, remedy))
    };
    oldest.into_values().filter_map(finding).collect()
}

fn conflicts(database: &Database, minute: &DatabaseSample) -> Option<Finding> {
    let DatabaseSample { transactions, transaction_retries, lock_waits, .. } = *minute;
    (transaction_retries.saturating_add(lock_waits) >= CONFLICTS_MIN.max(transactions)).then(|| {
        let text = format!(
            "{} over shards caused {} and {} for locks in the last minute", counted(transactions, "transaction"), counted(transaction_retries, "retry"), counted(lock_waits, "wait")
        );
        let remedy = "give the keys that are used together one hash tag; the console's page Activity lists the hot keys";
        Finding::of_database("lock_conflicts", Advice, &database.name, text, remedy)
    })
}
