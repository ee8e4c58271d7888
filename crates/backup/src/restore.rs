//! Restores databases from a backup or to a point in time: first their settings, then their keys.
//!
//! A new or rewound database is closed until it has all its keys. Any other gets its users last.

mod clock;
mod plan;
mod settings;
mod source;
mod users;
mod write;

use std::time::Duration;

use meridian_admin::{AdminStub, NodeClient};
use meridian_proto::admin::{RecordRestoreRequest, RecordRestoreResponse};
use meridian_topology::Feature;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Response};

use crate::{
    BackupCluster, BackupError, BackupEvent, BackupStore, ByteThrottle, RestorePoint, StoredBackup,
    error::interruptible, format_time,
};
use clock::ClusterClock;
pub use plan::{ExistingKeys, RestoreOptions, RestoreTask};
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
    pub audit_node: &'r NodeClient,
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
    /// Its users.
    pub users: RestoredUsers,
    /// Its settings.
    pub settings: RestoredSettings,
}

impl Restore<'_> {
    /// Restores one database, between two records in the audit log.
    ///
    /// # Errors
    /// [`BackupError::Admin`] if the first record is not written, and nothing was restored; otherwise
    /// [`BackupError::PartlyRestored`].
    #[meridian_rt::boxed(?Send)]
    pub async fn run(
        &mut self,
        task: &RestoreTask,
        stop: &CancellationToken,
    ) -> Result<RestoredDatabase, BackupError> {
        let time = self.point.as_ref().map(|point| format!(" to {}", format_time(point.time_ms())));
        let backup = self.backup.name.clone() + &time.unwrap_or_default();
        let database = task.name.clone();
        let record = RecordRestoreRequest { backup, database, ..Default::default() };
        self.audit(record.clone()).await?;
        let restored = interruptible(stop, Box::pin(self.restore_database(task))).await;
        let error = restored.as_ref().err().map(ToString::to_string);
        if let Err(error) = self.audit(RecordRestoreRequest { ended: true, error, ..record }).await {
            self.store.reporter.note(&format!("the audit log lacks the end of the restore: {error}"));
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

    async fn audit(&self, record: RecordRestoreRequest) -> Result<(), meridian_admin::AdminError> {
        let call = |mut stub: AdminStub| async move {
            match stub.record_restore(record).await {
                // Earlier versions do not audit restores.
                Err(status) if status.code() == Code::Unimplemented => {
                    Ok(Response::new(RecordRestoreResponse {}))
                }
                response => response,
            }
        };
        self.audit_node.call(AUDIT_TIMEOUT, call).await.map(drop)
    }

    async fn restore_database(&mut self, task: &RestoreTask) -> Result<RestoredDatabase, BackupError> {
        let RestoreTask { saved, name, .. } = task;
        let store = self.store;
        let cluster = self.cluster;
        let backup = self.backup;
        let clock =
            ClusterClock::read(self.audit_node, cluster.router.map().cluster, &store.reporter).await?;
        let mut settings = RestoredSettings::default();
        let created = self.apply_settings(task, &mut settings).await?;
        let map = cluster.router.map();
        let (id, _) = map.database_named(name).ok_or(BackupError::DatabaseDropped)?;
        let mut writer = KeyWriter::new(&cluster.router, id, task.existing != ExistingKeys::Keep, clock);
        let mut closed = None;
        if task.closes {
            let fence = cluster.admin.close_database(name).await?;
            if fence.id != id {
                return Err(BackupError::DatabaseDropped);
            }
            // A repeated restore finds the database, and would withhold its users.
            let users = users::restore(cluster, task, id).await?;
            writer.token = Some(fence.token);
            if task.empties().is_some() {
                writer.empty().await?;
            }
            closed = Some((fence, users));
        }
        let total = saved.keys;
        let mut source = KeySource {
            store,
            backup: &backup.name,
            saved,
            point: self.point.as_mut(),
            pattern: task.pattern.as_deref(),
            throttle: &mut self.throttle,
        };
        let read = source.read(map.format.has(Feature::ChunkedValues), async |items| {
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
        let users = match closed {
            Some((fence, users)) => cluster.admin.open_database(&fence).await.map(|()| users)?,
            // Users come last, so that applications cannot log in before all their data is there.
            None => users::restore(cluster, task, id).await?,
        };
        Ok(RestoredDatabase { name: name.clone(), created, counts: writer.counts, users, settings })
    }
}
