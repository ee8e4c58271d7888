//! Numbers the changes of the databases' loads, so that a process fetches only those since its last report.

use std::collections::BTreeMap;

use meridian_proto::{admin::ReportLoadResponse, meta::DatabaseLoad};

/// The most loads in a response.
const PAGE_LOADS: usize = 2000;

/// The loads that processes need.
#[derive(Debug, Default)]
pub(super) struct PublishedLoads {
    /// By the version of their last change. Each change of a database has its own.
    loads: BTreeMap<u64, Published>,
    /// The versions, by database.
    versions: BTreeMap<u32, u64>,
    version: u64,
}

#[derive(Debug, PartialEq)]
struct Published {
    load: DatabaseLoad,
    /// All processes need the load of such a database before its first client logs in.
    has_limits: bool,
}

impl PublishedLoads {
    /// Publishes a load, unless it is unchanged.
    pub(super) fn publish(&mut self, load: DatabaseLoad, has_limits: bool) {
        // The age would change every time, and no process reads it.
        let new = Published { load: DatabaseLoad { size_age_ms: 0, ..load }, has_limits };
        if self.versions.get(&load.database).and_then(|version| self.loads.get(version)) != Some(&new) {
            self.withdraw(load.database);
            self.add(new);
        }
    }

    fn add(&mut self, published: Published) {
        self.version += 1;
        self.versions.insert(published.load.database, self.version);
        self.loads.insert(self.version, published);
    }

    fn take(&mut self, database: u32) -> Option<Published> {
        self.loads.remove(&self.versions.remove(&database)?)
    }

    pub(super) fn withdraw(&mut self, database: u32) {
        self.take(database);
    }

    /// Makes the load of a database count as changed, for a process that has only now begun to serve it.
    pub(super) fn repeat(&mut self, database: u32) {
        self.take(database).into_iter().for_each(|published| self.add(published));
    }

    /// The oldest changes after `version`, of the databases that have limits or for which `is_served` holds.
    pub(super) fn since(&self, version: u64, is_served: impl Fn(u32) -> bool) -> ReportLoadResponse {
        let newer = self.loads.range(version.saturating_add(1)..);
        let mut changed = newer.filter(|(_, one)| one.has_limits || is_served(one.load.database));
        let loads = changed.by_ref().take(PAGE_LOADS).map(|(_, one)| one.load).collect();
        let next = changed.next().map(|(version, _)| *version);
        ReportLoadResponse {
            session: 0,
            loads,
            loads_version: next.map_or(self.version, |next| next - 1),
            has_more: next.is_some(),
        }
    }
}
