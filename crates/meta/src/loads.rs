//! Aggregates the usage of databases on the meta leader, from the reports of all processes.

mod process;
mod published;
pub(crate) mod usage_page;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_proto::{
    admin::{HeldDatabase, ReportLoadRequest, ReportLoadResponse, ReportRequest},
    meta::{
        DatabaseHistory, DatabaseLoad, DatabaseSize, ProcessUsage, RecordUsage, ServedDatabases, UsagePeriod,
    },
};
use meridian_rt::clock::Instant;
use meridian_topology::{
    ClusterMap, Consumption, Database, DatabaseId, Limits, Money, Month, ShardId, ShardInfo,
};

use crate::{
    liveness::LIVENESS_TIMEOUT,
    scale::DatabaseFigures,
    state::{UsageByProcess, UsageCounters, UsageLedger, UserLastUse, hour_of},
};
use process::ReportedUsage;
use published::PublishedLoads;

/// A process that has not reported for this long is assumed to have exited.
const PROCESS_REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often usage counters are written to the meta log. A crash of all processes loses up to this much of them.
const USAGE_RECORD_INTERVAL: Duration = Duration::from_secs(10);
/// In the last seconds of a day they are written this often, so that they do not count against the next day's quota.
const DAY_END_RECORD_INTERVAL: Duration = Duration::from_millis(200);
const DAY_END_MS: u64 = 3000;
/// A node that has not led for this long drops its counters. They may be those of a process that the ledger has forgotten,
/// which would make them its baseline.
const COUNTERS_TTL: Duration = Duration::from_secs(24 * 3600);
/// How often the sizes of an idle cluster are charged.
const IDLE_RECORD_INTERVAL_MS: u64 = 5 * 60_000;

/// A report recomputes the loads of at most this many databases whose figures have changed, and of this many others in turn.
/// The turns pick up the changes that time alone brings.
const STALE_LOADS_MAX: usize = 5000;
const LOADS_IN_TURN: usize = 200;
const DAY_MS: u64 = 24 * meridian_topology::HOUR_MS;

/// The latest usage reports of all processes and shards. Kept in memory on the meta leader.
#[derive(Debug, Default)]
pub(crate) struct DatabaseLoads {
    processes: BTreeMap<u64, ReportedUsage>,
    /// The highest counters that any node has relayed. Those of an exited process stay until they are recorded.
    counters: UsageByProcess,
    /// When `counters` was last merged or recorded.
    counted_at: Option<Instant>,
    /// This month's cost of the databases that have a budget.
    month_costs: BTreeMap<DatabaseId, Money>,
    /// The record and the month from which the costs were computed.
    costs_from: Option<(u64, Month)>,
    /// Key counts and sizes, by database and shard.
    held: BTreeMap<(u32, u32), HeldDatabase>,
    holders: BTreeMap<u32, ShardHolder>,
    published: PublishedLoads,
    /// When each shard last reported as a leader with a lease.
    led_at: BTreeMap<u32, Instant>,
    recorded_at: Option<Instant>,
    uses_recorded_at: Option<Instant>,
    /// The map whose changes are in the following sets.
    followed: ClusterMap,
    /// The databases whose published load, or recorded size, may be out of date. Work per report is limited to these.
    stale_loads: BTreeSet<u32>,
    stale_sizes: BTreeSet<u32>,
    /// The databases that are left of the current turn.
    turn: Vec<DatabaseId>,
    /// When loads were last published, and on which day.
    published_at: Option<(Instant, u64)>,
    /// Last uses of users that are not yet in the replicated state.
    pub(crate) uses: UserLastUse,
}

/// The last source of a shard's sizes.
#[derive(Debug)]
struct ShardHolder {
    process: u64,
    /// The highest database with a size.
    highest: u32,
}

impl DatabaseLoads {
    /// Records the figures in a node's heartbeat.
    pub(crate) fn note(&mut self, report: &ReportRequest, now: Instant) {
        for (_, exited) in
            self.processes.extract_if(.., |_, process| now >= process.reported_at + PROCESS_REPORT_TIMEOUT)
        {
            self.stale_loads.extend(exited.databases());
        }
        self.led_at.extend(report.loads.iter().map(|load| (load.shard, now)));
    }

    /// Notes the databases that have changed since the last call, and forgets the removed ones.
    pub(crate) fn follow(&mut self, map: &ClusterMap) {
        if map.epoch == self.followed.epoch && map.databases == self.followed.databases {
            return;
        }
        let before = std::mem::replace(&mut self.followed, map.clone());
        let mut changed = map.databases.changed_since(&before.databases);
        let has_budget = |id: &DatabaseId| {
            self.month_costs.contains_key(id)
                || map.databases.get(id).is_some_and(|one| one.limits.budget > Money(0))
        };
        if map.prices != before.prices || changed.iter().any(has_budget) {
            self.costs_from = None;
        }
        let copies = |info: &ShardInfo| (info.replicas.len(), info.abandoned, info.leader_term == 0);
        let resized =
            map.shards.iter().filter(|(id, info)| before.shards.get(id).map(copies) != Some(copies(info)));
        changed.extend(resized.flat_map(|(shard, _)| map.databases.using(*shard)).map(|(id, _)| id));
        for DatabaseId(id) in changed {
            self.stale_loads.insert(id);
            self.stale_sizes.insert(id);
        }
        self.holders.retain(|shard, _| map.shards.contains_key(&ShardId(*shard)));
        self.led_at.retain(|shard, _| map.shards.contains_key(&ShardId(*shard)));
    }

    /// Recomputes the loads that may have changed.
    fn publish(&mut self, map: &ClusterMap, usage: &UsageLedger, (now, now_ms): (Instant, u64)) {
        self.follow(map);
        // In a gap, another meta leader may have recorded usage.
        let last = self.published_at.replace((now, now_ms / DAY_MS));
        if last.is_none_or(|(at, day)| now >= at + LIVENESS_TIMEOUT || day != now_ms / DAY_MS) {
            self.stale_loads.extend(map.databases.keys().map(|id| id.0));
        }
        if self.turn.is_empty() {
            self.turn = map.databases.keys().copied().collect();
        }
        let mut due = self.turn.split_off(self.turn.len().saturating_sub(LOADS_IN_TURN));
        due.extend(std::iter::from_fn(|| self.stale_loads.pop_first()).take(STALE_LOADS_MAX).map(DatabaseId));
        for id in due {
            let has_limits = map.databases.get(&id).is_some_and(|one| one.limits != Limits::default());
            let is_needed = has_limits || self.processes.values().any(|process| process.serves(id.0));
            match is_needed.then(|| self.of(map, usage, now_ms, id)).flatten() {
                Some(load) => self.published.publish(load, has_limits),
                None => self.published.withdraw(id.0),
            }
        }
    }

    /// Records a page of a process's changes, and answers with a page of the changed loads. `now_ms` is the cluster time.
    pub(crate) fn exchange(
        &mut self,
        request: &ReportLoadRequest,
        map: &ClusterMap,
        usage: &UsageLedger,
        (now, now_ms): (Instant, u64),
    ) -> Option<ReportLoadResponse> {
        let served = request.served.as_ref()?;
        let id = served.usage.as_ref()?.process;
        let process = self.processes.entry(id).or_insert_with(|| ReportedUsage::new(now));
        let (session, is_newest) = process.admit(request.session, request.sequence, now);
        if session != request.session || !is_newest {
            return Some(ReportLoadResponse {
                session,
                loads_version: request.loads_version,
                ..Default::default()
            });
        }
        request.relayed.iter().for_each(|usage| self.count(usage));
        self.note_served(served, request.is_last, now);
        self.note_held(&request.held, id, now);
        if request.is_last {
            self.publish(map, usage, (now, now_ms));
        }
        let is_served =
            |database: u32| self.processes.get(&id).is_some_and(|process| process.serves(database));
        Some(ReportLoadResponse { session, ..self.published.since(request.loads_version, is_served) })
    }

    /// Records counters and connections of a process. `is_last`: it has reported all its changes.
    fn note_served(&mut self, served: &ServedDatabases, is_last: bool, now: Instant) {
        self.uses.add(served.uses.iter().cloned());
        let Some(usage) = &served.usage else { return };
        self.count(usage);
        let process = self.processes.entry(usage.process).or_insert_with(|| ReportedUsage::new(now));
        for (usage, connections) in usage.databases.iter().zip(&served.connections) {
            if !process.serves(usage.database) {
                self.published.repeat(usage.database);
            }
            process.note(usage, *connections);
        }
        self.stale_loads.extend(process.busy());
        process.end_page(is_last, now);
        self.stale_loads.extend(process.busy());
    }

    /// Records the sizes that a process has sent.
    fn note_held(&mut self, held: &[HeldDatabase], process: u64, now: Instant) {
        for one in held {
            self.held.insert((one.database, one.shard), *one);
            self.stale_loads.insert(one.database);
            self.stale_sizes.insert(one.database);
            let holder = self.holders.entry(one.shard).or_insert(ShardHolder { process, highest: 0 });
            holder.highest = one.database.max(holder.highest);
            // This may be a late page of the shard's previous leader. The other process then has to send its sizes again.
            let other = std::mem::replace(&mut holder.process, process);
            if other != process
                && let Some(other) = self.processes.get_mut(&other)
            {
                other.end_session();
            }
            self.led_at.insert(one.shard, now);
        }
    }

    /// The commands per second of a database, in all processes.
    fn rate(&self, id: DatabaseId) -> u64 {
        self.processes.values().map(|process| process.rate(id.0)).sum()
    }

    /// Merges the counters of a process. Several nodes may relay them, in any order.
    pub(crate) fn count(&mut self, process: &ProcessUsage) {
        self.drop_stale_counters(Instant::now());
        let counters = self.counters.entry(process.process).or_default();
        for usage in &process.databases {
            let known = counters.entry(DatabaseId(usage.database)).or_default();
            *known = known.latest(usage.into());
            self.stale_loads.insert(usage.database);
        }
    }

    fn drop_stale_counters(&mut self, now: Instant) {
        if self.counted_at.replace(now).is_some_and(|at| now >= at + COUNTERS_TTL) {
            self.counters.clear();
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
        let is_day_ending = at_ms % DAY_MS >= DAY_MS - DAY_END_MS;
        let interval = if is_day_ending { DAY_END_RECORD_INTERVAL } else { USAGE_RECORD_INTERVAL };
        if self.recorded_at.is_some_and(|at| now < at + interval) {
            return None;
        }
        self.drop_stale_counters(now);
        let mut processes = Vec::new();
        self.counters.retain(|process, counters| {
            counters.retain(|id, now| {
                (map.databases.contains_key(id) || usage.history().is_open(*id))
                    && usage.increase(*process, *id, *now) != UsageCounters::default()
            });
            let due = usage.due(*process, counters, at_ms);
            let stays = due.is_some() || self.processes.contains_key(process);
            processes.extend(due);
            stays
        });
        self.follow(map);
        let stale = std::mem::take(&mut self.stale_sizes);
        for id in stale.iter().filter(|id| !map.databases.contains_key(&DatabaseId(**id))) {
            self.held.extract_if((*id, 0)..=(*id, u32::MAX), |_, _| true).for_each(drop);
            self.processes.values_mut().for_each(|process| process.forget(*id));
        }
        let sizes = stale.into_iter().map(DatabaseId).filter_map(|id| {
            let size = self.size(map, id, map.databases.get(&id).filter(|database| !database.dropped)?)?;
            (usage.history().size(id) != Some((size.memory_bytes, size.storage_bytes))).then_some(size)
        });
        let sizes: Vec<DatabaseSize> = sizes.collect();
        // The record may fail.
        self.stale_sizes = sizes.iter().map(|size| size.database).collect();
        let is_old = usage.history().at_ms().abs_diff(at_ms) >= IDLE_RECORD_INTERVAL_MS;
        (is_old || !processes.is_empty() || !sizes.is_empty()).then(|| {
            self.recorded_at = Some(now);
            RecordUsage { processes, at_ms, sizes, ..RecordUsage::default() }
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
        self.follow(map);
        let from = Some((usage.history().at_ms(), month));
        if std::mem::replace(&mut self.costs_from, from) != from {
            let budgeted = map.databases.iter().filter(|(_, database)| database.limits.budget > Money(0));
            let cost = |id: &DatabaseId| {
                Some((*id, map.prices.as_ref()?.cost(&usage.history().of_month(*id, month))))
            };
            let before =
                std::mem::replace(&mut self.month_costs, budgeted.filter_map(|(id, _)| cost(id)).collect());
            let changed = before
                .keys()
                .chain(self.month_costs.keys())
                .filter(|id| before.get(id) != self.month_costs.get(id));
            self.stale_loads.extend(changed.map(|id| id.0));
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
        if is_current {
            for one in listed.values_mut() {
                let mut used = Consumption::from(usage.unrecorded(DatabaseId(one.database), &self.counters));
                used +=
                    one.periods.pop_if(|last| last.hour == hour).as_ref().map(Into::into).unwrap_or_default();
                one.periods.extend((used != Consumption::default()).then(|| UsagePeriod::of(hour, used)));
            }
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
    pub(crate) fn gone(&self, map: &ClusterMap) -> BTreeSet<DatabaseId> {
        let is_gone = |id: DatabaseId, shard: u32| {
            map.is_abandoned(ShardId(shard)) || self.held.get(&(id.0, shard)).is_some_and(|held| held.gone)
        };
        // A moving database is freed on the shard where it ends up, so wait for the slot move.
        let dropped =
            map.databases.exceptional().filter(|(_, database)| database.dropped && database.moving.is_none());
        let gone = dropped
            .filter(|(id, database)| database.slots.shards().into_iter().all(|shard| is_gone(*id, shard.0)));
        gone.map(|(id, _)| id).collect()
    }

    /// The age of the oldest part of a database's size: zero while all its shards report, and `None` if a part is missing.
    fn size_age(&self, map: &ClusterMap, id: DatabaseId, now: Instant) -> Option<Duration> {
        let database = map.databases.get(&id)?;
        let mut oldest = Duration::ZERO;
        let is_current = |holder: &ShardHolder| {
            self.processes.get(&holder.process).is_some_and(|process| process.is_current(now))
        };
        for shard in database.slots.shards() {
            let info = map.shards.get(&shard).filter(|info| !info.abandoned)?;
            let age = self.led_at.get(&shard.0).map(|at| now.saturating_duration_since(*at));
            let is_reporting = age.is_some_and(|age| age < LIVENESS_TIMEOUT);
            if self.held.contains_key(&(id.0, shard.0)) {
                oldest = oldest.max(if is_reporting { Duration::ZERO } else { age? });
                continue;
            }
            // A new database is empty until the next report of its shard. A lower one is in a page that has yet to arrive.
            let is_new = info.leader_term == 0
                || is_reporting
                    && self
                        .holders
                        .get(&shard.0)
                        .is_some_and(|holder| holder.highest < id.0 && is_current(holder));
            if !is_new || database.version > 1 {
                return None;
            }
        }
        Some(oldest)
    }

    /// The usage of a database; `None` if it is not in the map.
    pub(crate) fn of(
        &self,
        map: &ClusterMap,
        usage: &UsageLedger,
        now_ms: u64,
        id: DatabaseId,
    ) -> Option<DatabaseLoad> {
        let database = map.databases.get(&id)?;
        // Ignore stale figures from shards that the database has left.
        let held = self.held.range((id.0, 0)..=(id.0, u32::MAX)).map(|(_, held)| held);
        let held = held.filter(|held| database.has_slots_on(ShardId(held.shard)));
        let age = self.size_age(map, id, Instant::now());
        Some(DatabaseLoad {
            lacks_size: age.is_none(),
            size_age_ms: age.map_or(0, |age| age.as_millis() as u64),
            day: now_ms / DAY_MS,
            database: id.0,
            connections: self.processes.values().map(|process| process.connections(id.0)).sum(),
            total: Some(usage.total(id, &self.counters).of(id)),
            today: Some(usage.today(id, &self.counters, now_ms).of(id)),
            month_cost: self.month_costs.get(&id).map_or(0, |cost| cost.0),
            rate: self.rate(id),
            memory_bytes: held.clone().map(|held| held.memory_bytes).sum(),
            keys: held.clone().map(|held| held.keys).sum(),
            cold_bytes: held.clone().map(|held| held.cold_bytes).sum(),
            disk_reads: held.clone().map(|held| held.disk_reads).sum(),
            storage_bytes: held.map(|held| held.storage_bytes).sum(),
        })
    }
}

impl DatabaseFigures for DatabaseLoads {
    fn memory_bytes(&self, database: DatabaseId, shard: ShardId) -> Option<u64> {
        self.held.get(&(database.0, shard.0)).map(|held| held.memory_bytes)
    }

    fn is_active(&self, database: DatabaseId) -> bool {
        self.rate(database) > 0
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::meta::DatabaseUsage;

    use super::*;

    fn report(loads: &mut DatabaseLoads, process: u64, commands: u64, now: Instant) {
        let usage = DatabaseUsage { database: 0, commands, ..DatabaseUsage::default() };
        let usage = Some(ProcessUsage { process, databases: vec![usage] });
        loads.note(&ReportRequest::default(), now);
        loads.note_served(&ServedDatabases { uses: Vec::new(), usage, connections: vec![3] }, true, now);
    }

    /// A map with the databases 1 to `count` on shard 1. All have a limit.
    fn map_of(count: u32) -> ClusterMap {
        let limits = Limits { connections: 9, ..Limits::default() };
        let one =
            Database { limits, ..Database::new("a", meridian_topology::SlotMap::spread(&[ShardId(1)])) };
        let databases = (1..=count).map(|id| (DatabaseId(id), one.clone().into())).collect();
        let shard = ShardInfo { leader_term: 1, ..Default::default() };
        let format = meridian_topology::Format::NEWEST;
        ClusterMap { format, databases, shards: [(ShardId(1), shard)].into(), ..ClusterMap::default() }
    }

    fn served(databases: &[(u32, u64)]) -> ServedDatabases {
        let usage = |(database, commands): &(u32, u64)| DatabaseUsage {
            database: *database,
            commands: *commands,
            ..Default::default()
        };
        let usage = Some(ProcessUsage { process: 1, databases: databases.iter().map(usage).collect() });
        ServedDatabases {
            usage,
            connections: databases.iter().map(|(_, commands)| *commands).collect(),
            uses: Vec::new(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_changed_loads_are_sent_and_a_late_page_changes_nothing() {
        let map = map_of(2500);
        let mut loads = DatabaseLoads::default();
        let mut last = ReportLoadResponse::default();
        let mut exchange = |sequence, databases: &[(u32, u64)]| {
            let ReportLoadResponse { session, loads_version, .. } = last;
            let served = Some(served(databases));
            let request = ReportLoadRequest {
                session,
                sequence,
                loads_version,
                served,
                is_last: true,
                ..Default::default()
            };
            last = loads.exchange(&request, &map, &UsageLedger::default(), (Instant::now(), 0)).unwrap();
            (last.loads.len(), last.has_more, last.loads.last().map_or(0, |load| load.connections))
        };
        assert_eq!(exchange(1, &[(7, 1)]), (0, false, 0), "it only begins the session");
        assert_eq!([exchange(2, &[(7, 1)]), exchange(3, &[])], [(2000, true, 0), (500, false, 0)]);
        assert_eq!(exchange(4, &[]), (0, false, 0));
        assert_eq!(exchange(6, &[(7, 3)]), (1, false, 3));
        assert_eq!([exchange(5, &[(7, 2)]), exchange(7, &[])], [(0, false, 0); 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_size_in_a_later_page_is_unknown_and_not_zero() {
        let mut loads = DatabaseLoads::default();
        let request = ReportLoadRequest {
            served: Some(served(&[])),
            held: vec![HeldDatabase { database: 2, shard: 1, ..HeldDatabase::default() }],
            is_last: true,
            ..Default::default()
        };
        let mut session = 0;
        for sequence in [1, 2] {
            let request = ReportLoadRequest { session, sequence, ..request.clone() };
            let answer = loads.exchange(&request, &map_of(3), &UsageLedger::default(), (Instant::now(), 0));
            session = answer.unwrap().session;
        }
        let listed =
            [1, 2, 3].map(|id| loads.of(&map_of(3), &UsageLedger::default(), 0, DatabaseId(id)).unwrap());
        assert_eq!(listed.iter().map(|load| load.lacks_size).collect::<Vec<_>>(), [true, false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn sizes_that_another_process_has_overwritten_are_reported_again() {
        let map = map_of(1);
        let mut loads = DatabaseLoads::default();
        let mut sequence = 0;
        let mut exchange = |loads: &mut DatabaseLoads, process, session| {
            sequence += 1;
            let mut served = served(&[(1, 0)]);
            served.usage.as_mut().unwrap().process = process;
            let held = vec![HeldDatabase { database: 1, shard: 1, ..HeldDatabase::default() }];
            let request = ReportLoadRequest {
                session,
                sequence,
                served: Some(served),
                held,
                is_last: true,
                ..Default::default()
            };
            loads.exchange(&request, &map, &UsageLedger::default(), (Instant::now(), 0)).unwrap().session
        };
        let [first, second] = [1, 2].map(|process| exchange(&mut loads, process, 0));
        assert_eq!(exchange(&mut loads, 1, first), first);
        exchange(&mut loads, 2, second);
        assert_ne!(exchange(&mut loads, 1, first), first, "its sizes were overwritten");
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
        report(&mut loads, 1, 100, start);
        // A report may be repeated.
        report(&mut loads, 1, 100, start);
        report(&mut loads, 2, 50, start);
        report(&mut loads, 1, 1100, start + Duration::from_secs(1));
        let load = loads.of(&map, &usage, 0, DatabaseId::DEFAULT).unwrap();
        assert_eq!((load.connections, load.rate), (6, 1000));
        assert_eq!(load.total.map(|total| total.commands), Some(1150));
        let due = |loads: &mut DatabaseLoads, seconds| {
            loads
                .due(&usage, &map, start + Duration::from_secs(seconds), 0)
                .map(|record| record.processes.len())
        };
        assert_eq!(due(&mut loads, 1), Some(2));
        assert_eq!(due(&mut loads, 2), None, "just written down");
        report(&mut loads, 1, 1100, start + PROCESS_REPORT_TIMEOUT);
        assert_eq!(loads.of(&map, &usage, 0, DatabaseId::DEFAULT).unwrap().connections, 3);
        assert_eq!(due(&mut loads, 11), Some(2), "the counts of an exited process wait for their record");
    }

    #[test]
    fn counters_are_recorded_before_midnight_and_not_after_a_day_without_leadership() {
        let shop = Database::new("shop", meridian_topology::SlotMap::spread(&[ShardId(1)]));
        let map = ClusterMap { databases: [(DatabaseId(1), shop.into())].into(), ..ClusterMap::default() };
        let mut loads = DatabaseLoads::default();
        let used = UsageCounters { commands: 5, ..UsageCounters::default() };
        loads.count(&ProcessUsage { process: 1, databases: vec![used.of(DatabaseId(1))] });
        let start = Instant::now();
        let mut is_due = |seconds, at_ms| {
            loads.due(&UsageLedger::default(), &map, start + Duration::from_secs(seconds), at_ms).is_some()
        };
        assert_eq!(
            [is_due(0, DAY_MS - 6000), is_due(1, DAY_MS - 5000), is_due(5, DAY_MS - 1000)],
            [true, false, true]
        );
        let later = start + Duration::from_secs(5) + COUNTERS_TTL;
        assert_eq!(
            loads.due(&UsageLedger::default(), &map, later, 2 * DAY_MS).unwrap_or_default().processes,
            []
        );
    }
}
