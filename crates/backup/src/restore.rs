//! Restores databases from a backup or to a point in time: first their settings, then their keys.
//!
//! A new, empty or rewound database is closed until it has all its keys. Any other gets its users last.

mod clock;
mod evictions;
mod memory;
mod plan;
mod settings;
mod source;
mod users;
mod write;

use std::time::Duration;

use meridian_admin::{AdminError, AdminStub, ClosedDatabase, NodeClient};
use meridian_proto::admin::RecordRestoreRequest;
use meridian_topology::{ClusterMap, DatabaseChange, DatabaseId, ExistingKeys};
use tokio_util::sync::CancellationToken;

use crate::{
    BackupCluster, BackupError, BackupEvent, BackupStore, ByteThrottle, RestorePoint, StoredBackup,
    error::interruptible, format_time, requested::record::JobRecord,
};
use clock::ClusterClock;
use evictions::EvictionCounters;
use plan::KeyCount;
pub(crate) use plan::has_lost_shard;
pub use plan::{RestoreOptions, RestoreTask};
pub use settings::RestoredSettings;
pub use source::KeySource;
pub use users::RestoredUsers;
use write::KeyWriter;
pub use write::RestoreCounts;

/// How long a node may take to write an audit record.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A restore of one backup into one cluster. Call [`Restore::plan`], then [`Restore::run`] for each task.
pub struct Restore<'r> {
    /// The store that holds the backup.
    pub store: &'r BackupStore,
    /// All databases of its manifest are restored.
    pub backup: &'r StoredBackup,
    /// The point in time to restore to. `backup` must be [its base](RestorePoint::base).
    pub point: Option<RestorePoint>,
    /// The cluster to restore into.
    pub cluster: &'r BackupCluster,
    /// The node whose audit log records the restore, and which tells the cluster time.
    pub audit_node: NodeClient,
    /// Limits the verification and the restore.
    pub throttle: ByteThrottle,
}

/// The outcome for one database.
#[derive(Clone, Debug)]
pub struct RestoredDatabase {
    /// Its name in the cluster.
    pub name: String,
    /// The restore has created it.
    pub created: bool,
    /// Its keys and function libraries.
    pub counts: RestoreCounts,
    /// The keys that it has lost to eviction while it was written, restored or not. `None` if their number is unknown.
    pub evicted: Option<u64>,
    /// Its users.
    pub users: RestoredUsers,
    /// Its settings.
    pub settings: RestoredSettings,
}

impl RestoredDatabase {
    /// Describes its evictions, unless there were certainly none.
    pub fn eviction_warning(&self) -> Option<String> {
        match self.evicted {
            Some(0) => None,
            Some(keys) => Some(format!("{keys} keys were evicted at a memory limit")),
            None => Some("a memory limit may have evicted keys, which could not be counted".to_owned()),
        }
    }
}

impl Restore<'_> {
    /// Restores one database, between two records in the audit log.
    ///
    /// # Errors
    /// [`BackupError::Admin`] if the first record is not written, or [`BackupError::NotEmpty`] or
    /// [`BackupError::Overtaken`] if the database has changed since the checks: nothing was restored then. Otherwise
    /// [`BackupError::PartlyRestored`].
    #[meridian_rt::boxed(?Send)]
    pub async fn run(
        &mut self,
        task: &RestoreTask,
        stop: &CancellationToken,
    ) -> Result<RestoredDatabase, BackupError> {
        self.run_for(task, stop, None).await
    }

    /// As [`Restore::run`]. For a `job`, all writes carry a fencing token, and the result is recorded before the database
    /// is opened.
    pub(crate) async fn run_for(
        &mut self,
        task: &RestoreTask,
        stop: &CancellationToken,
        job: Option<&JobRecord>,
    ) -> Result<RestoredDatabase, BackupError> {
        let time = self.point.as_ref().map(|point| format!(" to {}", format_time(point.time_ms())));
        let backup = self.backup.name.clone() + &time.unwrap_or_default();
        let database = task.name.clone();
        let record = RecordRestoreRequest { backup, database, ..Default::default() };
        self.audit(record.clone()).await?;
        let restored = interruptible(stop, Box::pin(self.restore_database(task, job))).await;
        let error = restored.as_ref().err().map(ToString::to_string);
        if let Err(error) = self.audit(RecordRestoreRequest { ended: true, error, ..record }).await {
            self.store.reporter.note(&format!("the audit log lacks the end of the restore: {error}"));
        }
        if matches!(restored, Err(BackupError::NotEmpty { .. } | BackupError::Overtaken { .. })) {
            return restored;
        }
        let state = match task.closes {
            true => "the database may answer LOADING until its restore is finished",
            false => "the database may be partly restored",
        };
        restored.map_err(|cause| BackupError::PartlyRestored {
            database: task.name.clone(),
            remedy: match &cause {
                BackupError::Key { reason, .. } if reason.starts_with("OOM") => {
                    format!("raise its memory limit first; {state}")
                }
                _ => state.to_owned(),
            },
            cause: Box::new(cause),
        })
    }

    async fn audit(&self, record: RecordRestoreRequest) -> Result<(), AdminError> {
        let call = |mut stub: AdminStub| async move { stub.record_restore(record).await };
        self.audit_node.call(AUDIT_TIMEOUT, call).await.map(drop)
    }

    /// Closes a database that exists, if the task asks for that, and replaces its lost shards. Opens it again if it has to
    /// be empty, and a client has written to it since the checks.
    async fn take_over(
        &self,
        task: &RestoreTask,
        id: DatabaseId,
        job: Option<&JobRecord>,
    ) -> Result<Option<ClosedDatabase>, BackupError> {
        let BackupCluster { admin, router, .. } = self.cluster;
        let name = &task.name;
        let is_lost =
            |map: &ClusterMap| map.databases.get(&id).is_some_and(|found| has_lost_shard(map, found));
        let map = admin.map().await?;
        task.check_target(&map)?;
        let mut fence = None;
        if task.counts_keys || task.closes && is_lost(&map) {
            // The keys of another restore must not pass for a client's, and clients must not find new shards open.
            let seen = if task.counts_keys { task.token } else { map.databases[&id].fence.token };
            task.count.set(KeyCount::Begun);
            fence = Some(admin.close_in_map(id, seen).await.map_err(|error| match error {
                AdminError::Conflict => BackupError::Overtaken { database: name.clone() },
                error => error.into(),
            })?);
        }
        let was_lost = is_lost(&*admin.map().await?);
        if was_lost {
            admin.change_database(DatabaseChange::AcceptLoss { name: name.clone() }).await?;
            router.follows(admin.map().await?.epoch).await;
        }
        let Some(fence) = fence else {
            return if task.closes { self.close(task, id).await.map(Some) } else { Ok(None) };
        };
        admin.await_fence(name, id, fence).await.map_err(|error| match error {
            AdminError::Invalid(_) => BackupError::Overtaken { database: name.clone() },
            error => error.into(),
        })?;
        router.follows(admin.map().await?.epoch).await;
        let closed = ClosedDatabase { name: name.clone(), id, token: fence.token };
        if task.counts_keys
            && !was_lost
            && let keys @ 1.. = write::count_closed(router, &closed).await?
        {
            if let Some(job) = job {
                job.commit(|report| report.finish = None).await?;
            }
            admin.open_database(&closed).await?;
            return Err(BackupError::NotEmpty { database: name.clone(), keys });
        }
        task.count.set(KeyCount::Done);
        Ok(Some(closed))
    }

    async fn close(&self, task: &RestoreTask, id: DatabaseId) -> Result<ClosedDatabase, BackupError> {
        let closed = self.cluster.admin.close_database(&task.name).await?;
        if closed.id == id { Ok(closed) } else { Err(BackupError::DatabaseDropped) }
    }

    /// Makes a closed database ready for its keys.
    async fn prepare(
        &self,
        task: &RestoreTask,
        id: DatabaseId,
        writer: &mut KeyWriter<'_>,
        job: Option<&JobRecord>,
    ) -> Result<RestoredUsers, BackupError> {
        // A repeated restore finds the database, and would withhold its users.
        let users = users::restore(self.cluster, task, id).await?;
        task.has_users.set(true);
        if let Some(job) = job {
            let commit = job.commit(|report| {
                if let Some(finish) = &mut report.finish {
                    finish.users = false;
                    if task.counts_keys {
                        finish.existing = ExistingKeys::Replace;
                    }
                }
            });
            commit.await?;
        }
        if task.empties().is_some() {
            writer.empty().await?;
        }
        Ok(users)
    }

    /// The keys that a database has evicted since the reading `before`, if that is known. Warns of limits that it has reached.
    async fn count_evictions(
        &self,
        name: &str,
        id: DatabaseId,
        before: Option<EvictionCounters>,
    ) -> Option<u64> {
        let after = EvictionCounters::read(&self.cluster.router, id).await?;
        after.warnings(name).iter().for_each(|warning| self.store.reporter.note(warning));
        after.since(&before?)
    }

    async fn restore_database(
        &mut self,
        task: &RestoreTask,
        job: Option<&JobRecord>,
    ) -> Result<RestoredDatabase, BackupError> {
        let RestoreTask { saved, name, .. } = task;
        let store = self.store;
        let cluster = self.cluster;
        let backup = self.backup;
        let clock = ClusterClock::read(&self.audit_node, cluster.router.map().cluster).await?;
        let fence = match task.target {
            Some(id) => Box::pin(self.take_over(task, id, job)).await?,
            None => None,
        };
        let mut settings = RestoredSettings::default();
        let created = self.apply_settings(task, &mut settings).await?;
        let map = cluster.router.map();
        let (id, _) = map.database_named(name).ok_or(BackupError::DatabaseDropped)?;
        let mut writer = KeyWriter::new(&cluster.router, id, task, clock);
        let mut closed = None;
        if task.closes {
            let fence = match fence {
                Some(fence) => fence,
                None => Box::pin(self.close(task, id)).await?,
            };
            writer.token = Some(fence.token);
            closed = Some((fence, Box::pin(self.prepare(task, id, &mut writer, job)).await?));
        } else if job.is_some() {
            writer.token = Some(cluster.admin.claim_database(name).await?);
        }
        let counters_before = Box::pin(EvictionCounters::read(&cluster.router, id)).await;
        let total = saved.keys;
        store.reporter.report(BackupEvent::Restored { database: name, keys: 0, total });
        let mut source = KeySource {
            store,
            backup: &backup.name,
            saved,
            point: self.point.as_mut(),
            pattern: task.pattern.as_deref(),
            throttle: &mut self.throttle,
        };
        let read = source.read(true, async |items| {
            // Batches in flight would time out during the pause.
            if items.is_empty() {
                writer.finish().await?;
            }
            for item in items {
                writer.write(item).await?;
            }
            let keys = writer.counts.keys + writer.counts.expired + writer.counts.kept;
            store.reporter.report(BackupEvent::Restored { database: name, keys, total });
            Ok(())
        });
        read.await?;
        writer.finish().await?;
        writer.restore_catalog().await?;
        let evicted = Box::pin(self.count_evictions(name, id, counters_before)).await;
        let (fence, users) = match closed {
            Some((fence, users)) => (Some(fence), users),
            // Users come last, so that applications cannot log in before all their data is there.
            None => (None, users::restore(cluster, task, id).await?),
        };
        let restored =
            RestoredDatabase { name: name.clone(), created, counts: writer.counts, evicted, users, settings };
        if let Some(job) = job {
            job.commit_restored(&restored, saved.bytes).await?;
        }
        if let Some(fence) = fence {
            cluster.admin.open_database(&fence).await?;
        }
        Ok(restored)
    }
}
