//! Restores databases from a backup: first their settings, then their keys, and their users last.

mod plan;
mod users;
mod write;

use std::time::Duration;

use meridian_admin::{AdminStub, NodeClient};
use meridian_proto::admin::{RecordRestoreRequest, RecordRestoreResponse};
use meridian_topology::{DatabaseChange, Format, Limits, Placement, ReadLevel};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Response};

use crate::{
    BackupCluster, BackupError, BackupEvent, BackupStore, ByteThrottle, StoredBackup, error::interruptible,
    read::FileReader,
};
pub use plan::{RestoreOptions, RestoreTask};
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
    /// The cluster to restore into.
    pub cluster: &'r BackupCluster,
    /// The node whose audit log records the restore.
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
}

impl Restore<'_> {
    /// Restores one database, between two records in the audit log.
    ///
    /// # Errors
    /// [`BackupError::Admin`] if the first record is not written, and nothing was restored; otherwise
    /// [`BackupError::PartlyRestored`].
    pub async fn run(
        &mut self,
        task: &RestoreTask,
        stop: &CancellationToken,
    ) -> Result<RestoredDatabase, BackupError> {
        let (backup, database) = (self.backup.name.clone(), task.name.clone());
        let record = RecordRestoreRequest { backup, database, ..Default::default() };
        self.audit(record.clone()).await?;
        let restored = interruptible(stop, Box::pin(self.restore_database(task))).await;
        let error = restored.as_ref().err().map(ToString::to_string);
        if let Err(error) = self.audit(RecordRestoreRequest { ended: true, error, ..record }).await {
            self.store.reporter.note(&format!("the audit log lacks the end of the restore: {error}"));
        }
        restored.map_err(|cause| BackupError::PartlyRestored {
            database: task.name.clone(),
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
        let (store, cluster, backup) = (self.store, self.cluster, self.backup);
        let created = self.apply_settings(task).await?;
        let map = cluster.router.map();
        let (id, _) = map.database_named(name).ok_or(BackupError::DatabaseDropped)?;
        let mut writer = KeyWriter::new(&cluster.router, id);
        let reader =
            FileReader { store, backup: &backup.name, saved, in_pieces: map.format >= Format::BUDGETS };
        let read = reader.read(&mut self.throttle, async |items| {
            for item in items {
                writer.write(item).await?;
            }
            let keys = writer.counts.keys + writer.counts.expired;
            store.reporter.report(BackupEvent::Restored { database: name, keys, total: saved.keys });
            Ok(())
        });
        read.await?;
        writer.finish().await?;
        // Users come last, so that applications cannot log in before all their data is there.
        let users = users::restore(cluster, task, id).await?;
        Ok(RestoredDatabase { name: name.clone(), created, counts: writer.counts, users })
    }

    /// Creates the database if it is missing, and returns whether it was. An existing one gets the saved limits and read level
    /// only where its own are still the defaults, as those of `default` are in a new cluster.
    async fn apply_settings(&self, task: &RestoreTask) -> Result<bool, BackupError> {
        let (BackupCluster { router, admin }, name) = (self.cluster, &task.name);
        let (map, mut settings) = (router.map(), task.saved.settings.check()?);
        let existing = map.database_named(name).map(|(_, database)| database);
        if let Some(existing) = existing {
            if existing.slots.shards().into_iter().any(|shard| map.is_abandoned(shard)) {
                admin.change_database(DatabaseChange::AcceptLoss { name: name.clone() }).await?;
            }
            if existing.reads == ReadLevel::default() && settings.reads != existing.reads {
                let change = DatabaseChange::SetReads { name: name.clone(), reads: settings.reads };
                admin.change_database(change).await?;
            }
            if existing.limits == Limits::default() && settings.limits != existing.limits {
                let change = DatabaseChange::SetLimits { name: name.clone(), limits: settings.limits };
                admin.change_database(change).await?;
            }
        } else {
            let placement = &settings.placement;
            if let Err(reason) = placement.check_consistent().and_then(|()| map.check_placement(placement)) {
                self.store.reporter.note(&format!(
                    "{name}: {reason}. It is spread over all regions now; `meridian db alter {name} --home` changes that"
                ));
                settings.placement = Placement::default();
            }
            admin.change_database(settings.creation(name)).await?;
        }
        router.follows(admin.map().await?.epoch).await;
        Ok(existing.is_none())
    }
}
