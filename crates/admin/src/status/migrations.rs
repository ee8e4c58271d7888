//! Summarizes the live migrations in the cluster map, for `status`, `db show` and the metrics.
//!
//! The doc comments of the fields become descriptions in the OpenAPI document.

use meridian_topology::{ClusterMap, Database, LiveProgress, LiveStep};
use schemars::JsonSchema;
use serde::Serialize;

/// A database's migration from a Redis.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct MigrationSummary {
    /// The name of the database.
    pub database: String,
    /// The URL of the source, without a password.
    pub source: String,
    /// `psync`, `cluster` or `scan`.
    pub method: String,
    /// `copying`, `following`, `pausing`, `demoting`, `cut-over`, `draining`, `promoting` or `rolled-back`.
    pub step: String,
    /// The keys that the current or last copy has written.
    pub copied_keys: u64,
    /// The number of keys at the source.
    pub source_keys: u64,
    /// The bytes of writes that the following side lacks: the database before the cutover, and then the source.
    pub lag_bytes: u64,
    /// The age of the oldest of these writes.
    pub lag_ms: u64,
    /// The keys at the source that may lack writes until a rollback copies them; null if they are not counted.
    pub stale_keys: Option<u64>,
    /// The age of these figures.
    pub report_age_ms: u64,
    /// Why the migration does not advance, if it does not.
    pub problem: Option<String>,
}

impl MigrationSummary {
    /// The migration of a database at the Unix time `now_ms`, if it has one.
    pub fn of(database: &Database, now_ms: u64) -> Option<MigrationSummary> {
        let live = database.live.as_deref()?;
        let LiveProgress { copied_keys, source_keys, lag_bytes, lag_ms, stale_keys, .. } = live.progress;
        let report_age_ms = live.silent_ms(now_ms);
        let problem = match live.step {
            // Nothing is left to run.
            LiveStep::RolledBack => None,
            _ if report_age_ms > LiveProgress::SILENCE_MS => {
                Some(format!("`meridian migrate start` has not reported for {} s", report_age_ms / 1000))
            }
            _ => live.progress.error.clone(),
        };
        Some(MigrationSummary {
            database: database.name.clone(),
            source: live.source.clone(),
            method: live.method.to_string(),
            step: live.step.to_string(),
            copied_keys,
            source_keys,
            lag_bytes,
            lag_ms,
            stale_keys,
            report_age_ms,
            problem,
        })
    }

    /// The migrations of all databases.
    pub fn all(map: &ClusterMap, now_ms: u64) -> Vec<MigrationSummary> {
        map.databases
            .exceptional()
            .filter_map(|(_, database)| MigrationSummary::of(database, now_ms))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::{LiveMethod, LiveMigration, ShardId, SlotMap};

    use super::*;

    #[test]
    fn a_silent_runner_is_a_problem_until_the_rollback_is_complete() {
        let problem = |step, now_ms| {
            let progress = LiveProgress { reported_ms: 1000, ..LiveProgress::default() };
            let live =
                LiveMigration { step, progress, ..LiveMigration::new("redis://old", LiveMethod::Psync) };
            let database = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
            MigrationSummary::of(&Database { live: Some(Box::new(live)), ..database }, now_ms)
                .unwrap()
                .problem
        };
        assert_eq!(problem(LiveStep::Following, 31_000), None);
        assert_eq!(
            problem(LiveStep::CutOver, 32_000).unwrap(),
            "`meridian migrate start` has not reported for 31 s"
        );
        assert_eq!(problem(LiveStep::RolledBack, 32_000), None);
    }
}
