//! Restores databases from a backup or to a point in time: first their settings, then their keys.
//!
//! A new, empty or rewound database is closed until it has all its keys. Any other gets its users last. The progress is in the
//! cluster map, so the same restore finishes the work of one that was interrupted.

mod claim;
mod clock;
mod footprint;
mod memory;
mod numbering;
mod plan;
mod resume;
mod settings;
mod source;
mod users;
mod write;

use std::time::Duration;

use meridian_admin::{AdminError, ClosedDatabase, NodeClient};
use meridian_proto::admin::RecordRestoreRequest;
use meridian_topology::{DatabaseId, DatabaseMode, ExistingKeys, Fence, RestoreStage};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::{
    BackupCluster, BackupError, BackupEvent, BackupStore, ByteThrottle, PointFinder, RestorePoint,
    StoredBackup, error::interruptible, format_time, requested::record::JobRecord,
};
use clock::ClusterClock;
use memory::{MemoryProbe, Reservation};
pub use memory::{NodeBytes, Reservations, admit_keys, write_credit};
pub(crate) use plan::has_lost_shard;
pub use plan::{RestoreOptions, RestoreTask};
pub use resume::{end_restore, outdated_run_ms, request_hash, restored_earlier};
pub use settings::RestoredSettings;
pub use source::KeySource;
pub use users::RestoredUsers;
use write::KeyWriter;
pub use write::RestoreCounts;

/// How long a node may take to write an audit record.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the keys of a restore that has failed may take to be deleted: the outage that has caused the failure may last.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);

/// A restore of one backup into one cluster. Call [`Restore::plan`], then [`Restore::run`] for each task.
pub struct Restore<'r> {
    /// The store that holds the backup.
    pub store: &'r BackupStore,
    /// All databases of its manifest are restored.
    pub backup: &'r StoredBackup,
    /// The point in time to restore to. `backup` must be [its base](RestorePoint::base).
    pub point: Option<RestorePoint>,
    /// Finds the last users of the databases, in `store`.
    pub finder: &'r PointFinder<'r>,
    /// The cluster to restore into.
    pub cluster: &'r BackupCluster,
    /// The node whose audit log records the restore, and which tells the cluster time.
    pub audit_node: NodeClient,
    /// Limits the verification and the restore.
    pub throttle: ByteThrottle,
    /// Shared with the other restores of the command.
    pub reservations: &'r Reservations,
}

/// The outcome for one database.
#[derive(Clone, Debug, Default)]
pub struct RestoredDatabase {
    /// Its name in the cluster.
    pub name: String,
    /// The restore has created it, in this run or an earlier one.
    pub created: bool,
    /// Its keys and function libraries.
    pub counts: RestoreCounts,
    /// Its users.
    pub users: RestoredUsers,
    /// Its settings.
    pub settings: RestoredSettings,
}

/// A database that is ready for its keys.
struct Claim {
    id: DatabaseId,
    /// `None` if it stays open.
    closed: Option<ClosedDatabase>,
    /// Whether it will have no keys but those of the restore.
    is_exclusive: bool,
    /// The writes carry its token.
    fence: Fence,
    clock: ClusterClock,
    _reservation: Reservation,
}

impl<'r> Restore<'r> {
    /// Restores one database, between two records in the audit log.
    ///
    /// # Errors
    /// [`BackupError::Admin`] if the first record is not written, [`BackupError::NotEmpty`] or [`BackupError::Overtaken`] if
    /// the database has changed since the checks, or [`BackupError::NothingRestored`] if the keys no longer fit, or a
    /// user or a setting is refused. Otherwise
    /// [`BackupError::PartlyRestored`].
    #[meridian_rt::boxed(?Send)]
    pub async fn run(
        &mut self,
        task: &RestoreTask,
        stop: &CancellationToken,
    ) -> Result<RestoredDatabase, BackupError> {
        self.run_for(task, stop, None).await
    }

    /// As [`Restore::run`]. For a `job`, the result is recorded before the database is opened.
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
        let restored = Box::pin(self.restore_database(task, stop, job)).await;
        let error = restored.as_ref().err().map(ToString::to_string);
        if let Err(error) = self.audit(RecordRestoreRequest { ended: true, error, ..record }).await {
            self.store.reporter.note(&format!("the audit log lacks the end of the restore: {error}"));
        }
        let remedy = match task.stage {
            Some(_) => "the database may answer LOADING until its restore is repeated",
            None => "the database may be partly restored until its restore is repeated",
        };
        restored.map_err(|cause| match cause {
            BackupError::NotEmpty { .. }
            | BackupError::Overtaken { .. }
            | BackupError::NothingRestored(_) => cause,
            cause => {
                BackupError::PartlyRestored { database: task.name.clone(), cause: Box::new(cause), remedy }
            }
        })
    }

    async fn audit(&self, record: RecordRestoreRequest) -> Result<(), AdminError> {
        self.audit_node.call(AUDIT_TIMEOUT, record).await.map(drop)
    }

    fn probe(&self) -> MemoryProbe<'r> {
        MemoryProbe { cluster: self.cluster, reservations: self.reservations, reporter: &self.store.reporter }
    }

    async fn restore_database(
        &mut self,
        task: &RestoreTask,
        stop: &CancellationToken,
        job: Option<&JobRecord>,
    ) -> Result<RestoredDatabase, BackupError> {
        let mut restored = RestoredDatabase { name: task.name.clone(), ..RestoredDatabase::default() };
        let claim = interruptible(stop, Box::pin(self.claim(task, &mut restored, job))).await?;
        let mut writer = KeyWriter::new(&self.cluster.router, claim.id, task, claim.fence, claim.clock);
        let mut has_begun = false;
        let filled = interruptible(stop, async {
            if task.flushes() {
                writer.empty(task.options.existing == ExistingKeys::Rewind || restored.created).await?;
            }
            has_begun = true;
            Box::pin(self.fill(task, claim.id, &mut writer)).await
        });
        if let Err(error) = filled.await {
            writer.abandon();
            // A half copy serves nobody, and its memory may be the reason of the failure.
            let discard = async {
                if has_begun && claim.is_exclusive {
                    writer.empty(false).await
                } else {
                    writer.discard_staged().await
                }
            };
            if !matches!(timeout(DISCARD_TIMEOUT, Box::pin(discard)).await, Ok(Ok(()))) {
                self.store.reporter.note(&format!(
                    "{} may hold a part of its keys until its restore is repeated",
                    task.name
                ));
            }
            return Err(error);
        }
        restored.counts = writer.counts;
        interruptible(stop, Box::pin(self.release(task, &claim, &mut restored, job))).await.map(|()| restored)
    }

    /// Reserves the memory for a database, and makes it ready for its keys.
    async fn claim(
        &self,
        task: &RestoreTask,
        restored: &mut RestoredDatabase,
        job: Option<&JobRecord>,
    ) -> Result<Claim, BackupError> {
        let router = &self.cluster.router;
        let map = router.map();
        let clock = ClusterClock::read(&self.audit_node, map.cluster).await?;
        let refused = |error| BackupError::NothingRestored(Box::new(error));
        let (id, closed, reservation) = match task.target.and_then(|id| Some((id, map.databases.get(&id)?))) {
            // Its nodes are known only once its lost shards are replaced.
            Some((id, database)) if has_lost_shard(&map, database) => {
                let closed = Box::pin(self.take_over(task, id)).await?;
                (id, closed, self.probe().reserve(id, task.demand()).await?)
            }
            Some((id, _)) => {
                let reservation = self.probe().reserve(id, task.demand()).await.map_err(refused)?;
                (id, Box::pin(self.take_over(task, id)).await?, reservation)
            }
            None => {
                let closed = Box::pin(self.create_closed(task, restored)).await?;
                match self.probe().reserve(closed.id, task.demand()).await {
                    Ok(reservation) => (closed.id, Some(closed), reservation),
                    Err(error) => {
                        return Err(self
                            .drop_unused(&closed)
                            .await
                            .map_or_else(|other| other, |()| refused(error)));
                    }
                }
            }
        };
        restored.created = router.map().databases.get(&id).is_some_and(|database| database.never_opened);
        let prepared = match &closed {
            Some(closed) => Box::pin(self.prepare(task, closed.clone(), restored, job)).await.map(Some),
            None => self.apply_settings(task, id, &mut restored.settings).await.map(|()| None),
        };
        let (closed, is_exclusive, fence) = match prepared {
            Ok(Some((closed, is_exclusive))) => {
                let fence = Fence::new(DatabaseMode::Loading, closed.token);
                (Some(closed), is_exclusive, fence)
            }
            Ok(None) => (None, false, Box::pin(self.claim_open(task, id)).await?),
            Err(error @ BackupError::Incomplete { .. }) => {
                if let Some(closed) = &closed {
                    self.give_back(task, closed).await?;
                }
                return Err(refused(error));
            }
            Err(error) => return Err(error),
        };
        Ok(Claim { id, closed, is_exclusive, fence, clock, _reservation: reservation })
    }

    /// Writes all keys, libraries and indexes.
    async fn fill(
        &mut self,
        task: &RestoreTask,
        id: DatabaseId,
        writer: &mut KeyWriter<'_>,
    ) -> Result<(), BackupError> {
        let reporter = &self.store.reporter;
        let database = task.name.as_str();
        let total = task.saved.keys;
        let mut guard = self.probe().guard(id, database);
        reporter.report(BackupEvent::Restored { database, keys: 0, total });
        let mut source = self.source(task);
        let read = source.read(true, async |items| {
            // Batches in flight would time out during the pause.
            if items.is_empty() {
                writer.finish().await?;
            }
            for item in items {
                let weight = footprint::weight(&item);
                if !guard.spend(weight) {
                    writer.finish().await?;
                    Box::pin(guard.renew(weight)).await?;
                }
                writer.write(item).await?;
            }
            let RestoreCounts { keys, expired, kept, earlier, .. } = writer.counts;
            let keys = keys + expired + kept + earlier;
            reporter.report(BackupEvent::Restored { database, keys, total });
            Ok(())
        });
        read.await?;
        writer.finish().await?;
        writer.restore_catalog().await
    }

    /// Hands a database that has all its keys to its clients.
    async fn release(
        &self,
        task: &RestoreTask,
        claim: &Claim,
        restored: &mut RestoredDatabase,
        job: Option<&JobRecord>,
    ) -> Result<(), BackupError> {
        let map = self.cluster.router.map();
        if let Some(database) =
            map.databases.get(&claim.id).filter(|one| one.never_opened && one.memory_limit() > 0)
        {
            let warning = self.probe().read(Some(claim.id)).await.quota_warning(claim.id, database);
            for warning in warning.into_iter() {
                self.store.reporter.note(&warning);
            }
        }
        if claim.closed.is_none() {
            // Users come last, so that applications cannot log in before all their data is there.
            restored.users = users::restore(self.cluster, task, claim.id).await?;
        }
        if let Some(job) = job {
            job.commit_restored(restored, task.saved.bytes).await?;
        }
        match &claim.closed {
            Some(closed) => Ok(self
                .cluster
                .admin
                .open_database(closed, Some(task.mark(&map, RestoreStage::Done)))
                .await?),
            None => self.release_open(task, claim.id, claim.fence.token).await,
        }
    }
}
