//! Makes a shard record the databases that the cluster map asks for, and reports how far its archive has come.

use std::sync::{Arc, atomic::Ordering};

use meridian_command::EngineCommand;
use meridian_engine::{ArchiveOrder, ArchiveScope};
use meridian_proto::admin::{ClosedArchive, ShardArchive};
use meridian_raft::ProposeError;
use meridian_rt::clock::{Instant, wall_ms};
use meridian_topology::{ClusterMap, DatabaseId, ShardId};

use super::{
    Shard, Shards,
    proposer::own_entry,
    spooler::{SpoolProgress, Spooler},
};

/// The last attempt to archive, if it has failed.
#[derive(Debug)]
pub(super) struct UploadFailure {
    error: String,
    at: Instant,
}

/// The scope that the map asks for. A dropped database is still recorded while it `may_change`.
fn wanted_scope(map: &ClusterMap, shard: ShardId, may_change: impl Fn(DatabaseId) -> bool) -> ArchiveScope {
    let mut scope = ArchiveScope { generation: map.backups.archive_generation, ..ArchiveScope::default() };
    if scope.generation != 0 {
        let dropped = map
            .databases
            .exceptional()
            .filter(|(_, one)| one.dropped && one.uses().any(|used| used == shard));
        scope.dropped.extend(dropped.map(|(id, _)| id).filter(|id| !may_change(*id)));
        scope.unrecorded.extend(map.databases.unarchived().chain(scope.dropped.iter().copied()));
    }
    scope
}

impl Shard {
    pub(crate) fn spooler(&self) -> Option<&Arc<Spooler>> {
        self.state.spooler()
    }

    pub(crate) fn spool_progress(&self) -> SpoolProgress {
        self.spooler().map(|spooler| spooler.progress()).unwrap_or_default()
    }

    /// Notes whether [`Shard::awaits_archive`] can apply under this map.
    pub(super) fn expect_archive(&self, map: &ClusterMap) {
        let is_new = map.backups.archive_generation != 0
            && self.spooler().is_some_and(|spooler| spooler.progress().state.timeline == 0)
            && self.state.with_engine(|engine| engine.archive().newest_database == DatabaseId::DEFAULT);
        self.is_new_to_archive.store(is_new, Ordering::Relaxed);
    }

    /// Whether a database's first write must wait, because this new shard would not record it yet.
    #[inline]
    pub(super) fn awaits_archive(&self, database: DatabaseId) -> bool {
        self.is_new_to_archive.load(Ordering::Relaxed)
            && database != DatabaseId::DEFAULT
            && self.spool_progress().state.timeline == 0
    }

    /// Proposes the scope that the map asks for. Returns `true` if the shard has it, or another node is responsible.
    pub(crate) async fn configure_archive(&self, map: &ClusterMap) -> bool {
        let state = self.spool_progress().state;
        let scope =
            wanted_scope(map, self.id, |id| self.state.with_engine(|engine| engine.has_prepared_writes(id)));
        if scope == state.scope || map.epoch.0 < state.epoch {
            return true;
        }
        if !self.group.can_propose() {
            return !self.group.leadership().borrow().ready;
        }
        // The shard ignores the order if a dropped database has prepared a write meanwhile.
        let order = if map.backups.continues(state.scope.generation) {
            ArchiveOrder::HandOver { epoch: map.epoch.0, scope: scope.clone() }
        } else {
            ArchiveOrder::Configure { epoch: map.epoch.0, scope: scope.clone() }
        };
        self.order_archive(&order).await.is_ok() && self.spool_progress().state.scope == scope
    }

    pub(crate) async fn order_archive(&self, order: &ArchiveOrder) -> Result<(), ProposeError> {
        self.propose_own(EngineCommand::Archive, &order.encode()).await
    }

    /// Commits an empty entry, so that no later entry has an earlier time than now.
    pub(crate) async fn resolve_time(&self) -> Result<(), ProposeError> {
        self.state.clock().node().known_in_time().await;
        self.commit(own_entry(self.format.get(), &self.state).finish()).await.map(drop)
    }

    /// How far the shard's time is ahead of the cluster time, in milliseconds.
    pub(crate) fn clock_ahead_ms(&self) -> u64 {
        self.state.clock().ahead_ms()
    }

    /// How far the cluster time is ahead of the wall clocks of most nodes, in milliseconds. It follows a corrected clock
    /// only slowly.
    pub(crate) fn wall_offset_ms(&self) -> i64 {
        let clock = self.state.clock().node();
        let own_error_ms = clock.standing().borrow().offset_ms.unwrap_or(0);
        clock.now_ms().wrapping_sub(wall_ms()).cast_signed().saturating_add(own_error_ms)
    }

    /// Whether the archive has a dropped database's history to its end, or there is no archive.
    pub(super) fn has_archived_drop(&self, map: &ClusterMap, database: DatabaseId) -> bool {
        let state = self.spool_progress().state;
        map.backups.archive_generation == 0
            || state.scope.dropped.contains(&database) && state.archived >= state.scope_index
    }

    /// Sets why the last upload has failed. Returns whether the one before had failed.
    pub(crate) fn set_archive_error(&self, error: Option<String>) -> bool {
        let failure = error.map(|error| UploadFailure { error, at: Instant::now() });
        std::mem::replace(&mut *self.archive_error.lock(), failure).is_some()
    }

    /// Whether the last attempt to archive has failed, and not before `since`.
    pub(crate) fn has_archive_error_since(&self, since: Instant) -> bool {
        self.archive_error.lock().as_ref().is_some_and(|failure| failure.at >= since)
    }
}

impl Shards {
    /// The archive's state in the shards that this node leads.
    pub fn archives(&self) -> Vec<ShardArchive> {
        let led = self.all().into_iter().filter(|shard| shard.group.can_read());
        let archives = led.filter_map(|shard| {
            let progress = shard.spool_progress();
            let closed = progress.last_open_ms.iter();
            let closed = closed.map(|(id, time_ms)| ClosedArchive { database: id.0, last_open_ms: *time_ms });
            progress.state.is_on().then(|| ShardArchive {
                shard: shard.id.0,
                lag_ms: progress.lag_ms(shard.now_ms()),
                resolved_ms: progress.state.archived_ms.saturating_sub(1),
                error: shard.archive_error.lock().as_ref().map(|failure| failure.error.clone()),
                closed: closed.collect(),
            })
        });
        archives.collect()
    }
}
