//! Aggregates the usage of databases on the meta leader, from the nodes' reports.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_proto::{
    admin::{HeldDatabase, ReportRequest},
    meta::{DatabaseLoad, ProcessUsage, ServedDatabases},
};
use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, DatabaseId, Limits, ShardId};

use crate::{
    overload::{OverloadCause, OverloadTracker, ShardLoadReport, choose_database_to_migrate},
    state::{UsageCounters, UsageLedger, UserLastUse},
};

/// A process that has not reported for this long is assumed to have exited.
const PROCESS_REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often usage counters are written to the meta log. A crash can lose up to this much of them.
const USAGE_RECORD_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest window over which rates are measured.
const RATE_WINDOW_MIN: Duration = Duration::from_millis(500);

/// The latest usage reports of all processes and shards. Kept in memory on the meta leader.
#[derive(Debug, Default)]
pub(crate) struct DatabaseLoads {
    processes: BTreeMap<u64, ReportedUsage>,
    /// Key counts and sizes, by database and shard.
    held: BTreeMap<(u32, u32), HeldDatabase>,
    recorded_at: Option<Instant>,
    uses_recorded_at: Option<Instant>,
    pub(crate) overload: OverloadTracker,
    /// Last uses of users that are not yet in the replicated state.
    pub(crate) uses: UserLastUse,
}

#[derive(Debug)]
struct ReportedUsage {
    reported_at: Instant,
    served: ServedDatabases,
    /// The time and the command counts, by database, of the last rate measurement.
    measured: (Instant, BTreeMap<u32, u64>),
    /// Commands per second, by database.
    rates: BTreeMap<u32, u64>,
}

fn commands(served: &ServedDatabases) -> BTreeMap<u32, u64> {
    let usages = served.usage.iter().flat_map(|usage| &usage.databases);
    usages.map(|usage| (usage.database, usage.commands)).collect()
}

impl DatabaseLoads {
    /// Records the usage in a node's report. Returns whether a shard has just become overloaded.
    pub(crate) fn note(&mut self, report: &ReportRequest, now: Instant) -> bool {
        self.processes.retain(|_, process| now < process.reported_at + PROCESS_REPORT_TIMEOUT);
        for served in &report.served {
            self.uses.add(served.uses.iter().cloned());
            let Some(number) = served.usage.as_ref().map(|usage| usage.process) else { continue };
            let counted = commands(served);
            let process = self.processes.entry(number).or_insert_with(|| ReportedUsage {
                reported_at: now,
                served: ServedDatabases::default(),
                measured: (now, counted.clone()),
                rates: BTreeMap::new(),
            });
            process.reported_at = now;
            process.served = served.clone();
            let (at, before) = &process.measured;
            let elapsed = now.saturating_duration_since(*at);
            if elapsed >= RATE_WINDOW_MIN {
                let rate = |(database, count): (&u32, &u64)| {
                    let more = count.saturating_sub(before.get(database).copied().unwrap_or(0));
                    (*database, (more as f64 / elapsed.as_secs_f64()) as u64)
                };
                process.rates = counted.iter().map(rate).collect();
                process.measured = (now, counted);
            }
        }
        for held in &report.held {
            self.held.insert((held.database, held.shard), *held);
        }
        let mut bytes: BTreeMap<u32, u64> = BTreeMap::new();
        for ((_, shard), held) in &self.held {
            *bytes.entry(*shard).or_default() += held.memory_bytes;
        }
        let mut is_news = false;
        for load in &report.loads {
            let strain = ShardLoadReport {
                busy_permille: load.busy_permille.into(),
                data_bytes: bytes.get(&load.shard).copied().unwrap_or_default(),
                node_bytes: report.memory_limit_bytes,
            };
            is_news |= self.overload.note(ShardId(load.shard), strain, now);
        }
        is_news
    }

    /// Chooses the database to migrate off an overloaded shard; `None` if no migration would help.
    pub(crate) fn choose_database_to_migrate(
        &self,
        map: &ClusterMap,
        shard: ShardId,
        excess: OverloadCause,
    ) -> Option<DatabaseId> {
        let databases = map
            .databases
            .iter()
            .filter(|(_, database)| !database.dropped && database.slots.shards() == [shard]);
        let part = |id: DatabaseId| match excess {
            OverloadCause::Work => {
                self.processes.values().filter_map(|process| process.rates.get(&id.0)).sum()
            }
            OverloadCause::Data => self.held.get(&(id.0, shard.0)).map_or(0, |held| held.memory_bytes),
        };
        choose_database_to_migrate(&databases.map(|(id, _)| (*id, part(*id))).collect())
    }

    /// The usage counters to write to the meta log now; empty until the next recording is due.
    pub(crate) fn due(&mut self, usage: &UsageLedger, now: Instant, now_ms: u64) -> Vec<ProcessUsage> {
        if self.recorded_at.is_some_and(|at| now < at + USAGE_RECORD_INTERVAL) {
            return Vec::new();
        }
        let due: Vec<ProcessUsage> =
            self.usages().into_iter().filter(|process| usage.is_due(process, now_ms)).collect();
        if !due.is_empty() {
            self.recorded_at = Some(now);
        }
        due
    }

    /// Whether it is time to record the last uses of tokens. If so, restarts the interval.
    pub(crate) fn are_uses_due(&mut self, now: Instant) -> bool {
        let is_due = self.uses_recorded_at.is_none_or(|at| now >= at + USAGE_RECORD_INTERVAL);
        if is_due {
            self.uses_recorded_at = Some(now);
        }
        is_due
    }

    fn usages(&self) -> Vec<ProcessUsage> {
        self.processes.values().filter_map(|process| process.served.usage.clone()).collect()
    }

    /// Dropped databases whose data all of their shards have freed.
    pub(crate) fn gone(&mut self, map: &ClusterMap) -> BTreeSet<DatabaseId> {
        self.held.retain(|(database, _), _| map.databases.contains_key(&DatabaseId(*database)));
        let is_gone = |id: DatabaseId, shard: u32| {
            map.is_abandoned(ShardId(shard)) || self.held.get(&(id.0, shard)).is_some_and(|held| held.gone)
        };
        // A migrating database is freed on the shard where it ends up, so wait for the migration.
        let dropped =
            map.databases.iter().filter(|(_, database)| database.dropped && database.moving.is_none());
        let gone = dropped
            .filter(|(id, database)| database.slots.shards().into_iter().all(|shard| is_gone(**id, shard.0)));
        gone.map(|(id, _)| *id).collect()
    }

    /// The usage of each database; with `limited`, only of those that have limits.
    pub(crate) fn of(
        &self,
        map: &ClusterMap,
        usage: &UsageLedger,
        now_ms: u64,
        limited: bool,
    ) -> Vec<DatabaseLoad> {
        let usages = self.usages();
        let databases =
            map.databases.iter().filter(|(_, database)| !limited || database.limits != Limits::default());
        let load = |id: DatabaseId| {
            // Ignore stale figures from shards that the database has left.
            let shards = map.databases.get(&id).map(|database| database.slots.shards()).unwrap_or_default();
            let held = self.held.range((id.0, 0)..=(id.0, u32::MAX));
            let held = || {
                held.clone().filter(|((_, shard), _)| shards.contains(&ShardId(*shard))).map(|(_, held)| held)
            };
            let connections = self.processes.values().map(|process| {
                let databases = process.served.usage.iter().flat_map(|usage| &usage.databases);
                let mut served = databases.zip(&process.served.connections);
                served.find(|(usage, _)| usage.database == id.0).map_or(0, |(_, connections)| *connections)
            });
            DatabaseLoad {
                database: id.0,
                connections: connections.sum(),
                total: Some(UsageCounters::of(usage.total(id, &usages), id)),
                today: Some(UsageCounters::of(usage.today(id, &usages, now_ms), id)),
                rate: self.processes.values().filter_map(|process| process.rates.get(&id.0)).sum(),
                memory_bytes: held().map(|held| held.memory_bytes).sum(),
                keys: held().map(|held| held.keys).sum(),
                storage_bytes: held().map(|held| held.storage_bytes).sum(),
            }
        };
        databases.map(|(id, _)| load(*id)).collect()
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::meta::DatabaseUsage;

    use super::*;

    fn report(process: u64, commands: u64) -> ReportRequest {
        let usage = DatabaseUsage { database: 0, commands, ..DatabaseUsage::default() };
        let usage = Some(ProcessUsage { process, databases: vec![usage] });
        ReportRequest {
            served: vec![ServedDatabases { uses: Vec::new(), usage, connections: vec![3] }],
            ..ReportRequest::default()
        }
    }

    #[test]
    fn processes_are_added_up_and_rates_measured_over_time() {
        let map = ClusterMap {
            databases: [(
                DatabaseId::DEFAULT,
                meridian_topology::Database::new(
                    "default",
                    meridian_topology::SlotMap::spread(&[ShardId(1)]),
                )
                .into(),
            )]
            .into(),
            ..ClusterMap::default()
        };
        let (mut loads, usage, start) = (DatabaseLoads::default(), UsageLedger::default(), Instant::now());
        loads.note(&report(1, 100), start);
        // Two nodes may report the same process.
        loads.note(&report(1, 100), start);
        loads.note(&report(2, 50), start);
        loads.note(&report(1, 1100), start + Duration::from_secs(1));
        let load = loads.of(&map, &usage, 0, false)[0];
        assert_eq!((load.connections, load.rate), (6, 1000));
        assert_eq!(load.total.map(|total| total.commands), Some(1150));
        assert!(loads.of(&map, &usage, 0, true).is_empty(), "it has no limits");
        assert_eq!(loads.due(&usage, start + Duration::from_secs(1), 0).len(), 2);
        assert!(loads.due(&usage, start + Duration::from_secs(2), 0).is_empty(), "just written down");
        loads.note(&report(1, 1100), start + PROCESS_REPORT_TIMEOUT);
        assert_eq!(loads.of(&map, &usage, 0, false)[0].connections, 3);
    }
}
