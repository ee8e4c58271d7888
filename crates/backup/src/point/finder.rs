//! Finds restore points from one listing of a destination, and warns of those that may not have the wanted data.

use std::sync::Arc;

use tokio::sync::Mutex;

use super::{
    PointInTime, REPLAY_MEMORY_BYTES, RestorePoint, base::Base, catalog::Catalog, chain::Chain, search,
};
use crate::{
    BackupError, BackupState, BackupStore, ListedBackup, SavedDatabase, SavedShard, divergence::CheckHistory,
    format_time,
};

/// A shard's time may be this far ahead of the cluster time without a warning.
const CLOCK_AHEAD_MS_MAX: u64 = 100;
/// The cluster time may be this far from the wall clocks without a warning.
const WALL_OFFSET_MS_MAX: u64 = 500;

/// Finds the points of many databases, and reads each listing and each segment's index only once. It does not see later
/// uploads.
pub struct PointFinder<'s> {
    pub(super) store: &'s BackupStore,
    listed: Vec<ListedBackup>,
    catalogs: Mutex<Vec<Arc<Catalog>>>,
}

impl<'s> PointFinder<'s> {
    /// `listed` are the [backups of the store](BackupStore::list).
    pub fn new(store: &'s BackupStore, listed: Vec<ListedBackup>) -> PointFinder<'s> {
        PointFinder { store, listed, catalogs: Mutex::default() }
    }

    /// The backups that it was created with.
    pub fn listed(&self) -> &[ListedBackup] {
        &self.listed
    }

    /// As [`RestorePoint::find`].
    ///
    /// # Errors
    /// As [`RestorePoint::find`].
    #[meridian_rt::boxed(?Send)]
    pub async fn find(
        &self,
        database: &str,
        point: PointInTime,
        backup: Option<&str>,
    ) -> Result<RestorePoint, BackupError> {
        let reporter = &self.store.reporter;
        let copies = all_copies(self.store, &self.listed, Some(database))?;
        let (catalog, chain) = Box::pin(search::find(self, &copies, point, backup)).await?;
        let same = copies.iter().filter(|copy| copy.has_database_of(&chain.base));
        let mut later = same.skip_while(|base| base.backup.name != chain.base.backup.name).skip(1).peekable();
        if let Some(next) = later.peek()
            && let Some(error) = &next.saved().archive_error
        {
            reporter.note(&format!(
                "warning: the test of the archive between this backup and {} has failed: {error}",
                next.backup.name
            ));
        }
        for warning in warnings(&self.listed, &chain, point) {
            reporter.note(&format!("warning: {warning}"));
        }
        let newest = later.last().unwrap_or(&chain.base).clone();
        Ok(RestorePoint { catalog, chain, newest, memory_bytes_max: REPLAY_MEMORY_BYTES, whole: None })
    }

    /// The archive of a cluster, which is listed when it is first needed.
    pub(super) async fn catalog(&self, cluster: &str) -> Result<Arc<Catalog>, BackupError> {
        let mut catalogs = self.catalogs.lock().await;
        if let Some(known) = catalogs.iter().find(|catalog| catalog.cluster == cluster) {
            return Ok(Arc::clone(known));
        }
        let catalog = Arc::new(Catalog::list(self.store, cluster).await?);
        catalogs.push(Arc::clone(&catalog));
        Ok(catalog)
    }
}

/// The good copies of the databases that have had this name, or of all, the oldest first. At least one is a base.
pub(super) fn all_copies(
    store: &BackupStore,
    listed: &[ListedBackup],
    database: Option<&str>,
) -> Result<Vec<Base>, BackupError> {
    let mut copies = Base::copies(listed, database);
    if !copies.iter().any(|copy| copy.saved().is_archived()) {
        let of = database.map(|name| format!(" of a database \"{name}\"")).unwrap_or_default();
        let reason = format!(
            "there is no archive{of}. It begins with the first backup after `meridian backup schedule --archive`"
        );
        return Err(store.error_at("", reason));
    }
    copies.sort_by_cached_key(Base::order);
    Ok(copies)
}

/// All copies of a base's database, good or not, each with the name of its backup.
fn copies_of<'l>(
    listed: &'l [ListedBackup],
    base: &Base,
) -> impl DoubleEndedIterator<Item = (&'l str, &'l SavedDatabase)> {
    listed.iter().filter_map(|backup| match &backup.state {
        BackupState::Complete(manifest) | BackupState::Damaged(manifest, _)
            if manifest.cluster == base.cluster() =>
        {
            let is_same = |saved: &&SavedDatabase| saved.id == Some(base.id) && base.has_uid(saved.uid);
            Some((backup.name.as_str(), manifest.databases.iter().find(is_same)?))
        }
        _ => None,
    })
}

/// The name of a backup whose copy of the chain's database is newer than the chain's end.
fn newer_backup<'l>(listed: &'l [ListedBackup], chain: &Chain) -> Option<&'l str> {
    let is_newer = |shard: &SavedShard| shard.time_ms > chain.cut.time_ms.saturating_add(1);
    copies_of(listed, &chain.base).rfind(|(_, saved)| saved.shards.iter().any(is_newer)).map(|(name, _)| name)
}

/// The reasons why a chain may not give the data that was asked for.
fn warnings(listed: &[ListedBackup], chain: &Chain, point: PointInTime) -> Vec<String> {
    let mut warnings = Vec::new();
    if chain.clock_ahead_ms > CLOCK_AHEAD_MS_MAX {
        warnings.push(format!(
            "a shard's time was {} ms ahead, so its changes count as that much later",
            chain.clock_ahead_ms
        ));
    }
    let checks = CheckHistory::of(copies_of(listed, &chain.base).map(|(_, saved)| saved));
    warnings.extend(checks.warning(chain.base.saved(), Some(chain.cut.time_ms)));
    let offset_ms = chain.wall_offset_ms;
    match point {
        PointInTime::At(time_ms) if offset_ms.unsigned_abs() > WALL_OFFSET_MS_MAX => warnings.push(format!(
            "the cluster time was {} ms {} the nodes' clocks, and the archive has the cluster time. If {} was read from a \
             clock, restore to {} instead",
            offset_ms.unsigned_abs(),
            if offset_ms > 0 { "ahead of" } else { "behind" },
            format_time(time_ms),
            format_time(time_ms.saturating_add_signed(offset_ms))
        )),
        PointInTime::Latest => warnings.extend(newer_backup(listed, chain).map(|name| {
            format!("the backup {name} has a newer copy, which is not used: it is not good, or another backup was named")
        })),
        PointInTime::At(_) | PointInTime::Before(_) => {}
    }
    warnings
}
