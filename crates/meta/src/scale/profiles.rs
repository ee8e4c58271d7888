//! Keeps the profiles and the clients' latencies of databases with an automatic spread, in the meta leader's memory.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use meridian_proto::{
    activity::DatabaseSample,
    admin::{ReportRequest, ShardProfile, SplitObjection},
};
use meridian_rt::clock::Instant;
use meridian_topology::{ClientLatency, ClusterMap, DatabaseId, ShardId};

use super::{Periods, history::REPORT_TTL};

/// Percentiles of fewer commands are noise.
const COMMANDS_MIN: u64 = 1000;
/// Commands may fail in fewer steps because of a single failover.
const FAILING_STEPS_MIN: usize = 3;

/// The reports about all such databases.
#[derive(Debug, Default)]
pub(super) struct Profiles(BTreeMap<DatabaseId, DatabaseProfile>);

/// The reports about one. The leaders of its shards repeat their hazards, so the failover of either side alone loses none.
#[derive(Debug)]
pub(super) struct DatabaseProfile {
    shards: BTreeMap<ShardId, (ShardProfile, Instant)>,
    /// For how long its commands had been watched at the time of the last profile.
    watched: (Duration, Instant),
    /// With the time until which it counts.
    hazard: Option<(SplitObjection, Instant)>,
    /// The samples of the proxies per step since the last slot move, for one [measurement](Periods::measurement).
    clients: VecDeque<(Instant, DatabaseSample)>,
}

impl Profiles {
    pub(super) fn note(&mut self, report: &ReportRequest, periods: Periods, now: Instant) {
        for (shard, profile) in
            report.loads.iter().filter_map(|load| Some((load.shard, load.profile.as_ref()?)))
        {
            let known = self.0.entry(DatabaseId(profile.database)).or_insert_with(|| DatabaseProfile {
                shards: BTreeMap::new(),
                watched: (Duration::ZERO, now),
                hazard: None,
                clients: VecDeque::new(),
            });
            known.note_profile(ShardId(shard), profile, periods, now);
        }
        for sample in &report.clients {
            let Some(known) = self.0.get_mut(&DatabaseId(sample.database)) else { continue };
            known.clients.back_mut().into_iter().for_each(|(_, sum)| sum.add(sample));
            if sample.weak_reads > 0 {
                known.hazard = Some((weak_reads(), now + periods.hazard()));
            }
        }
    }

    /// Forgets the databases that have no automatic spread, and the shards that they have left.
    pub(super) fn follow(&mut self, map: &ClusterMap) {
        self.0.retain(|id, known| {
            let Some(database) = map.databases.get(id) else { return false };
            known.shards.retain(|shard, _| database.has_slots_on(*shard));
            database.limits.auto_spread.is_some()
        });
    }

    /// Discards the latencies of a database whose slots have moved.
    pub(super) fn restart(&mut self, id: DatabaseId) {
        self.0.entry(id).and_modify(|known| known.clients.clear());
    }

    /// Discards all latencies. Those of an outage say nothing about a split.
    pub(super) fn restart_all(&mut self) {
        self.0.values_mut().for_each(|known| known.clients.clear());
    }

    /// `None` unless the reports are current.
    pub(super) fn of(&self, id: DatabaseId, now: Instant) -> Option<&DatabaseProfile> {
        self.0.get(&id).filter(|known| now <= known.watched.1 + REPORT_TTL)
    }
}

/// The objection to splitting a database that has reads below `linearizable`.
pub(super) fn weak_reads() -> SplitObjection {
    super::splits::objection(
        "weak_reads",
        "its reads below `linearizable` could show a part of a transaction",
    )
}

impl DatabaseProfile {
    fn note_profile(&mut self, shard: ShardId, profile: &ShardProfile, periods: Periods, now: Instant) {
        let gap = now.saturating_duration_since(self.watched.1);
        let mut watched = Duration::from_millis(profile.watched_ms);
        if gap <= REPORT_TTL {
            watched = watched.max(self.watched.0.saturating_add(gap));
        } else {
            self.clients.clear();
        }
        self.watched = (watched, now);
        let until = now + periods.hazard().saturating_sub(Duration::from_millis(profile.hazard_age_ms));
        if let Some(hazard) = &profile.hazard
            && self.hazard.as_ref().is_none_or(|(_, known)| *known < until)
        {
            self.hazard = Some((hazard.clone(), until));
        }
        self.shards.insert(shard, (profile.clone(), now));
        while self.clients.get(1).is_some_and(|(second, _)| *second + periods.measurement() <= now) {
            self.clients.pop_front();
        }
        if self.clients.back().is_none_or(|(begun, _)| now >= *begun + periods.step()) {
            self.clients.push_back((now, DatabaseSample::default()));
        }
    }

    /// The profile of a shard, if it is current and for this slot version.
    pub(super) fn shard(&self, shard: ShardId, version: u64, now: Instant) -> Option<&ShardProfile> {
        let (profile, at) = self.shards.get(&shard)?;
        (now <= *at + REPORT_TTL && profile.version == version).then_some(profile)
    }

    pub(super) fn watched(&self) -> Duration {
        self.watched.0
    }

    pub(super) fn hazard(&self, now: Instant) -> Option<&SplitObjection> {
        self.hazard.as_ref().filter(|(_, until)| now < *until).map(|(hazard, _)| hazard)
    }

    /// Whether commands have kept failing while others waited for locks.
    pub(super) fn has_lock_timeouts(&self) -> bool {
        let has_waits = |step: &DatabaseSample| step.lock_waits > 0 || step.transaction_retries > 0;
        self.clients.iter().filter(|(_, step)| step.unavailable > 0 && has_waits(step)).count()
            >= FAILING_STEPS_MIN
    }

    /// The service in the last `period`; `None` unless the reports cover it.
    pub(super) fn latency(&self, period: Duration, now: Instant) -> Option<ClientLatency> {
        let first = self.clients.iter().rposition(|(begun, _)| *begun + period <= now)?;
        let mut sum = DatabaseSample::default();
        self.clients.range(first..).for_each(|(_, step)| sum.add(step));
        let seconds = now.saturating_duration_since(self.clients[first].0).as_secs_f64();
        let micros = |share| {
            sum.latency_ms(share).filter(|_| sum.commands >= COMMANDS_MIN).map_or(0, |ms| (ms * 1e3) as u32)
        };
        Some(ClientLatency {
            commands_per_second: (sum.commands as f64 / seconds) as u64,
            median_micros: micros(0.5),
            p99_micros: micros(0.99),
        })
    }
}
