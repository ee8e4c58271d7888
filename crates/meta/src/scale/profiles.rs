//! Keeps the profiles of databases with an automatic spread, in the meta leader's memory.

use std::{collections::BTreeMap, time::Duration};

use meridian_proto::admin::{ReportRequest, ShardProfile, SplitObjection};
use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, DatabaseId, ShardId};

use super::{Periods, history::REPORT_TTL};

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
            });
            known.note_profile(ShardId(shard), profile, periods, now);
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

    /// `None` unless the reports are current.
    pub(super) fn of(&self, id: DatabaseId, now: Instant) -> Option<&DatabaseProfile> {
        self.0.get(&id).filter(|known| now <= known.watched.1 + REPORT_TTL)
    }
}

impl DatabaseProfile {
    fn note_profile(&mut self, shard: ShardId, profile: &ShardProfile, periods: Periods, now: Instant) {
        let gap = now.saturating_duration_since(self.watched.1);
        let mut watched = Duration::from_millis(profile.watched_ms);
        if gap <= REPORT_TTL {
            watched = watched.max(self.watched.0.saturating_add(gap));
        }
        self.watched = (watched, now);
        let until = now + periods.hazard().saturating_sub(Duration::from_millis(profile.hazard_age_ms));
        if let Some(hazard) = &profile.hazard
            && self.hazard.as_ref().is_none_or(|(_, known)| *known < until)
        {
            self.hazard = Some((hazard.clone(), until));
        }
        self.shards.insert(shard, (profile.clone(), now));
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
}
