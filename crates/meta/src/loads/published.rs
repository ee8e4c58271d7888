//! Numbers the changes of the databases' loads, so that a process fetches only those since its last report.

use std::collections::BTreeMap;

use meridian_proto::{admin::ReportLoadResponse, meta::DatabaseLoad};
use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, DatabaseId, Limits};

/// The most loads in a response.
const PAGE_LOADS: usize = 2000;
/// After a refresh, the next waits this many times as long as it took, so that many databases cannot occupy the meta leader.
const REST_FACTOR: u32 = 9;

/// The loads as of the last refresh.
#[derive(Debug, Default)]
pub(super) struct PublishedLoads {
    loads: BTreeMap<u32, Published>,
    /// The version of the last change. Each change of a database has its own.
    version: u64,
    rests_until: Option<Instant>,
}

#[derive(Debug)]
struct Published {
    load: DatabaseLoad,
    /// All processes need the load of such a database before its first client logs in.
    has_limits: bool,
    version: u64,
}

impl PublishedLoads {
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.rests_until.is_none_or(|until| now >= until)
    }

    /// Publishes the `loads` whose computation has `begun` then, and withdraws all others.
    pub(super) fn replace(&mut self, loads: Vec<DatabaseLoad>, map: &ClusterMap, begun: Instant) {
        let before = std::mem::take(&mut self.loads);
        let published = loads.into_iter().map(|load| {
            // The age would change at every refresh, and no process reads it.
            let load = DatabaseLoad { size_age_ms: 0, ..load };
            let has_limits = map
                .databases
                .get(&DatabaseId(load.database))
                .is_some_and(|one| one.limits != Limits::default());
            let same =
                before.get(&load.database).filter(|old| old.load == load && old.has_limits == has_limits);
            self.version += u64::from(same.is_none());
            (
                load.database,
                Published { load, has_limits, version: same.map_or(self.version, |old| old.version) },
            )
        });
        self.loads = published.collect();
        self.rests_until = Some(begun + begun.elapsed() * (REST_FACTOR + 1));
    }

    /// Makes the load of a database count as changed, for a process that has only now begun to serve it.
    pub(super) fn repeat(&mut self, database: u32) {
        if let Some(published) = self.loads.get_mut(&database) {
            self.version += 1;
            published.version = self.version;
        }
    }

    /// The oldest changes after `version`, of the databases that have limits or for which `is_served` holds.
    pub(super) fn since(&self, version: u64, is_served: impl Fn(u32) -> bool) -> ReportLoadResponse {
        let newer = self.loads.values().filter(|one| one.version > version);
        let mut changed: Vec<&Published> =
            newer.filter(|one| one.has_limits || is_served(one.load.database)).collect();
        changed.sort_unstable_by_key(|one| one.version);
        let has_more = changed.len() > PAGE_LOADS;
        changed.truncate(PAGE_LOADS);
        let loads_version = changed.last().filter(|_| has_more).map_or(self.version, |last| last.version);
        ReportLoadResponse {
            session: 0,
            loads: changed.iter().map(|one| one.load).collect(),
            loads_version,
            has_more,
        }
    }
}
