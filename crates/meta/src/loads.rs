//! Aggregates the usage of databases on the meta leader, from the nodes' reports.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_proto::{
    admin::{HeldDatabase, ReportRequest},
    meta::{
        DatabaseHistory, DatabaseLoad, DatabaseSize, ProcessUsage, RecordUsage, ServedDatabases, UsagePeriod,
    },
};
use meridian_rt::clock::Instant;
use meridian_topology::{
    ClusterMap, Consumption, Database, DatabaseId, Epoch, Feature, Limits, Money, Month, ShardId,
};

use crate::{
    liveness::LIVENESS_TIMEOUT,
    overload::{OverloadCause, OverloadTracker, ShardLoadReport, choose_database_to_move},
    state::{UsageByProcess, UsageLedger, UserLastUse, hour_of},
};

/// A process that has not reported for this long is assumed to have exited.
const PROCESS_REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often usage counters are written to the meta log. A crash of all processes loses up to this much of them.
const USAGE_RECORD_INTERVAL: Duration = Duration::from_secs(10);
/// How often the sizes of an idle cluster are charged.
const IDLE_RECORD_INTERVAL_MS: u64 = 5 * 60_000;
/// The shortest window over which rates are measured.
const RATE_WINDOW_MIN: Duration = Duration::from_millis(500);

/// The latest usage reports of all processes and shards. Kept in memory on the meta leader.
#[derive(Debug, Default)]
pub(crate) struct DatabaseLoads {
    processes: BTreeMap<u64, ReportedUsage>,
    /// The highest counters that any node has relayed. Those of an exited process stay until they are recorded.
    counters: UsageByProcess,
    /// This month's cost of the databases that have a budget.
    month_costs: BTreeMap<DatabaseId, Money>,
    /// The map, the record and the month from which the costs were computed.
    costs_from: Option<(Epoch, u64, Month)>,
    /// Key counts and sizes, by database and shard.
    held: BTreeMap<(u32, u32), HeldDatabase>,
    /// When each shard last reported as a leader with a lease.
    led_at: BTreeMap<u32, Instant>,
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
        let served = report.served.iter().filter_map(|served| served.usage.as_ref());
        served.chain(&report.relayed).for_each(|usage| self.count(usage));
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
        let led = report.held.iter().map(|held| held.shard).chain(report.loads.iter().map(|load| load.shard));
        self.led_at.extend(led.map(|shard| (shard, now)));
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

    /// Chooses the database to move off an overloaded shard; `None` if no slot move would help.
    pub(crate) fn choose_database_to_move(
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
        choose_database_to_move(&databases.map(|(id, _)| (*id, part(*id))).collect())
    }

    /// Merges the counters of a process. Several nodes may relay them, in any order.
    pub(crate) fn count(&mut self, process: &ProcessUsage) {
        let counters = self.counters.entry(process.process).or_default();
        for usage in &process.databases {
            let known = counters.entry(DatabaseId(usage.database)).or_default();
            *known = known.latest(usage.into());
        }
    }

    /// Makes the next record due at once.
    pub(crate) fn record_now(&mut self) {
        self.recorded_at = None;
    }

    /// The counters and sizes to write to the meta log now, if any. `at_ms` is the cluster time.
    pub(crate) fn due(
        &mut self,
        usage: &UsageLedger,
        map: &ClusterMap,
        now: Instant,
        at_ms: u64,
    ) -> Option<RecordUsage> {
        if self.recorded_at.is_some_and(|at| now < at + USAGE_RECORD_INTERVAL) {
            return None;
        }
        let mut processes = Vec::new();
        self.counters.retain(|process, counters| {
            counters.retain(|id, _| map.databases.contains_key(id) || usage.history().is_open(*id));
            let due = usage.due(*process, counters, at_ms);
            let stays = due.is_some() || self.processes.contains_key(process);
            processes.extend(due);
            stays
        });
        let has_history = map.format.has(Feature::UsageHistory);
        let sizes = map.databases.iter().filter(|(_, database)| has_history && !database.dropped);
        let sizes: Vec<DatabaseSize> = sizes
            .filter_map(|(id, database)| self.size(map, *id, database))
            .filter(|size| {
                usage.history().size(DatabaseId(size.database))
                    != Some((size.memory_bytes, size.storage_bytes))
            })
            .collect();
        let is_old = has_history && usage.history().at_ms().abs_diff(at_ms) >= IDLE_RECORD_INTERVAL_MS;
        (is_old || !processes.is_empty() || !sizes.is_empty()).then(|| {
            self.recorded_at = Some(now);
            RecordUsage { processes, uses: Vec::new(), at_ms, sizes }
        })
    }

    /// The size of a database with all its copies; `None` until the leaders of all its shards have reported.
    fn size(&self, map: &ClusterMap, id: DatabaseId, database: &Database) -> Option<DatabaseSize> {
        let mut size = DatabaseSize { database: id.0, ..DatabaseSize::default() };
        for shard in database.slots.shards().into_iter().filter(|shard| !map.is_abandoned(*shard)) {
            let held = self.held.get(&(id.0, shard.0))?;
            let copies = map.shards.get(&shard)?.replicas.len() as u64;
            size.memory_bytes += held.memory_bytes * copies;
            size.storage_bytes += held.storage_bytes * copies;
        }
        Some(size)
    }

    /// Recomputes this month's costs if the history, the prices or the budgets may have changed.
    pub(crate) fn update_costs(&mut self, usage: &UsageLedger, map: &ClusterMap, month: Month) {
        let from = Some((map.epoch, usage.history().at_ms(), month));
        if std::mem::replace(&mut self.costs_from, from) != from {
            let budgeted = map.databases.iter().filter(|(_, database)| database.limits.budget > Money(0));
            let cost = |id: &DatabaseId| {
                Some((*id, map.prices.as_ref()?.cost(&usage.history().of_month(*id, month))))
            };
            self.month_costs = budgeted.filter_map(|(id, _)| cost(id)).collect();
        }
    }

    /// The usage history of a month up to `now_ms`, including the databases and counts that are not recorded yet.
    pub(crate) fn history(
        &self,
        usage: &UsageLedger,
        map: &ClusterMap,
        (month, period_hours): (Month, u32),
        name: Option<&str>,
        now_ms: u64,
    ) -> Vec<DatabaseHistory> {
        let listed = usage.history().list(month, period_hours, name).into_iter();
        let mut listed: BTreeMap<u32, DatabaseHistory> = listed.map(|one| (one.database, one)).collect();
        let is_current = month == Month::at(now_ms);
        for (id, database) in map.databases.iter().filter(|(_, one)| name.is_none_or(|name| name == one.name))
        {
            if is_current {
                let new =
                    || DatabaseHistory { database: id.0, since_ms: now_ms, ..DatabaseHistory::default() };
                listed.entry(id.0).or_insert_with(new);
            }
            listed.entry(id.0).and_modify(|one| {
                (one.name, one.project) = (database.name.clone(), database.limits.project.clone());
                one.dropped_ms = one.dropped_ms.or(database.dropped.then_some(now_ms));
            });
        }
        let hour = hour_of(now_ms);
        let hour = hour.checked_rem(period_hours).map_or(month.first_hour(), |within| hour - within);
        for one in listed.values_mut().filter(|_| is_current) {
            let mut used = Consumption::from(usage.unrecorded(DatabaseId(one.database), &self.counters));
            used += one.periods.pop_if(|last| last.hour == hour).as_ref().map(Into::into).unwrap_or_default();
            one.periods.extend((used != Consumption::default()).then(|| UsagePeriod::of(hour, used)));
        }
        listed.into_values().filter(|one| one.dropped_ms.is_none() || !one.periods.is_empty()).collect()
    }

    /// Whether it is time to record the last uses of tokens. If so, restarts the interval.
    pub(crate) fn are_uses_due(&mut self, now: Instant) -> bool {
        let is_due = self.uses_recorded_at.is_none_or(|at| now >= at + USAGE_RECORD_INTERVAL);
        if is_due {
            self.uses_recorded_at = Some(now);
        }
        is_due
    }

    /// Dropped databases whose data all of their shards have freed.
    pub(crate) fn gone(&mut self, map: &ClusterMap) -> BTreeSet<DatabaseId> {
        self.held.retain(|(database, _), _| map.databases.contains_key(&DatabaseId(*database)));
        self.led_at.retain(|shard, _| map.shards.contains_key(&ShardId(*shard)));
        let is_gone = |id: DatabaseId, shard: u32| {
            map.is_abandoned(ShardId(shard)) || self.held.get(&(id.0, shard)).is_some_and(|held| held.gone)
        };
        // A moving database is freed on the shard where it ends up, so wait for the slot move.
        let dropped =
            map.databases.iter().filter(|(_, database)| database.dropped && database.moving.is_none());
        let gone = dropped
            .filter(|(id, database)| database.slots.shards().into_iter().all(|shard| is_gone(**id, shard.0)));
        gone.map(|(id, _)| *id).collect()
    }

    /// The age of the oldest part of a database's size: zero while all its shards report, and `None` if a part is missing.
    fn size_age(&self, map: &ClusterMap, id: DatabaseId, now: Instant) -> Option<Duration> {
        let database = map.databases.get(&id)?;
        let mut oldest = Duration::ZERO;
        for shard in database.slots.shards() {
            let info = map.shards.get(&shard).filter(|info| !info.abandoned)?;
            let age = self.led_at.get(&shard.0).map(|at| now.saturating_duration_since(*at));
            let is_reporting = age.is_some_and(|age| age < LIVENESS_TIMEOUT);
            if self.held.contains_key(&(id.0, shard.0)) {
                oldest = oldest.max(if is_reporting { Duration::ZERO } else { age? });
                continue;
            }
            // A new database is empty until the next report of its shard.
            let is_new =
                info.leader_term == 0 || is_reporting && self.held.keys().any(|(_, other)| *other == shard.0);
            if !is_new || database.version > 1 {
                return None;
            }
        }
        Some(oldest)
    }

    /// The usage of each database. With `served`, only of these databases and of those that have limits.
    pub(crate) fn of(
        &self,
        map: &ClusterMap,
        usage: &UsageLedger,
        now_ms: u64,
        served: Option<&BTreeSet<u32>>,
    ) -> Vec<DatabaseLoad> {
        let mut connections: BTreeMap<u32, u64> = BTreeMap::new();
        for ServedDatabases { usage, connections: open, .. } in self.processes.values().map(|one| &one.served)
        {
            for (usage, open) in usage.iter().flat_map(|usage| &usage.databases).zip(open) {
                *connections.entry(usage.database).or_default() += open;
            }
        }
        let databases = map.databases.iter().filter(|(id, database)| {
            served.is_none_or(|served| served.contains(&id.0) || database.limits != Limits::default())
        });
        let load = |id: DatabaseId| {
            // Ignore stale figures from shards that the database has left.
            let shards = map.databases.get(&id).map(|database| database.slots.shards()).unwrap_or_default();
            let held = self.held.range((id.0, 0)..=(id.0, u32::MAX));
            let held = || {
                held.clone().filter(|((_, shard), _)| shards.contains(&ShardId(*shard))).map(|(_, held)| held)
            };
            let age = self.size_age(map, id, Instant::now());
            DatabaseLoad {
                lacks_size: age.is_none(),
                size_age_ms: age.map_or(0, |age| age.as_millis() as u64),
                database: id.0,
                connections: connections.get(&id.0).copied().unwrap_or_default(),
                total: Some(usage.total(id, &self.counters).of(id)),
                today: Some(usage.today(id, &self.counters, now_ms).of(id)),
                month_cost: self.month_costs.get(&id).map_or(0, |cost| cost.0),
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
                Database::new("default", meridian_topology::SlotMap::spread(&[ShardId(1)])).into(),
            )]
            .into(),
            ..ClusterMap::default()
        };
        let mut loads = DatabaseLoads::default();
        let usage = UsageLedger::default();
        let start = Instant::now();
        loads.note(&report(1, 100), start);
        // Two nodes may report the same process.
        loads.note(&report(1, 100), start);
        loads.note(&report(2, 50), start);
        loads.note(&report(1, 1100), start + Duration::from_secs(1));
        let load = loads.of(&map, &usage, 0, None)[0];
        assert_eq!((load.connections, load.rate), (6, 1000));
        assert_eq!(load.total.map(|total| total.commands), Some(1150));
        assert!(loads.of(&map, &usage, 0, Some(&BTreeSet::new())).is_empty(), "it has no limits");
        let due = |loads: &mut DatabaseLoads, seconds| {
            loads
                .due(&usage, &map, start + Duration::from_secs(seconds), 0)
                .map(|record| record.processes.len())
        };
        assert_eq!(due(&mut loads, 1), Some(2));
        assert_eq!(due(&mut loads, 2), None, "just written down");
        loads.note(&report(1, 1100), start + PROCESS_REPORT_TIMEOUT);
        assert_eq!(loads.of(&map, &usage, 0, None)[0].connections, 3);
        assert_eq!(due(&mut loads, 11), Some(2), "the counts of an exited process wait for their record");
    }
}
