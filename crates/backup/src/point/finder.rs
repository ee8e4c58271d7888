//! Finds restore points from one listing of a destination, and warns of those that may not have the wanted data.

use std::{collections::BTreeMap, sync::Arc};

use meridian_transfer::replay_memory_bytes;
use tokio::sync::Mutex;

use super::{
    PointInTime, RestorePoint,
    base::Base,
    catalog::Catalog,
    chain::{Chain, Cut},
    roster::{Roster, SCAN_SLACK_MS},
    search,
};
use crate::{
    BackupError, BackupState, BackupStore, ListedBackup, SavedDatabase, SavedShard, divergence::CheckHistory,
    format_time, name::creation_time_ms,
};

/// A shard's time may be this far ahead of the cluster time without a warning.
const CLOCK_AHEAD_MS_MAX: u64 = 100;
/// The cluster time may be this far from the wall clocks without a warning.
const WALL_OFFSET_MS_MAX: u64 = 500;

/// Finds the points of many databases, and reads each listing and each segment's index only once. It does not see later
/// uploads.
pub struct PointFinder<'s> {
    pub(crate) store: &'s BackupStore,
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

    /// Whether a schedule has archived changes here, for any cluster or the one whose id begins with `cluster`. Otherwise the
    /// newest copies are the newest data.
    pub fn has_archive(&self, cluster: Option<&str>) -> bool {
        self.listed.iter().filter_map(|backup| backup.state.manifest()).any(|manifest| {
            manifest.scheduled_ms.is_some()
                && manifest.cluster.starts_with(cluster.unwrap_or_default())
                && manifest.databases.iter().any(SavedDatabase::is_archived)
        })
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
        let mut copies = Base::copies(&self.listed, Some(database));
        let mut found = Box::pin(self.search(database, &mut copies, point, backup)).await;
        // Only the archive knows a database without a backup, and asking it takes a request for each segment.
        let may_be_newer = match &found {
            Ok((_, chain)) => chain.dropped_ms.is_some(),
            Err(error) => matches!(
                error,
                BackupError::Invalid(_) | BackupError::Unrestorable { .. } | BackupError::NoArchive { .. }
            ),
        };
        let named_ms = backup.and_then(creation_time_ms);
        if named_ms.is_some() || may_be_newer && backup.is_none() {
            let created =
                Box::pin(self.creations(database, &copies, named_ms.map_or(point, PointInTime::At))).await?;
            if !created.is_empty() {
                copies.extend(created);
                found = Box::pin(self.search(database, &mut copies, point, backup)).await;
            }
        }
        let (catalog, chain) = found?;
        let same = copies.iter().filter(|copy| copy.has_database_of(&chain.base));
        if let Some(next) = same.skip_while(|base| base.backup.name != chain.base.backup.name).nth(1)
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
        Ok(RestorePoint { catalog, chain, memory_bytes_max: replay_memory_bytes(), whole: None })
    }

    /// Searches among the good `copies` of a name, which it sorts, the oldest first.
    async fn search(
        &self,
        database: &str,
        copies: &mut [Base],
        point: PointInTime,
        backup: Option<&str>,
    ) -> Result<(Arc<Catalog>, Chain), BackupError> {
        if !copies.iter().any(|copy| copy.saved().is_archived()) {
            return Err(self.store.no_archive(Some(database)));
        }
        copies.sort_by_cached_key(Base::order);
        search::find(self, copies, point, backup).await
    }

    /// The ids of the clusters that have an archive, each with the time of its newest base.
    pub(super) fn archived_clusters(&self) -> BTreeMap<&str, u64> {
        let mut clusters = BTreeMap::new();
        for manifest in self.listed.iter().filter_map(|backup| backup.state.manifest()) {
            let archived = manifest.databases.iter().filter(|saved| saved.is_archived());
            if let Some(time_ms) = archived.map(SavedDatabase::log_time_ms).max() {
                let newest_ms: &mut u64 = clusters.entry(manifest.cluster.as_str()).or_default();
                *newest_ms = time_ms.max(*newest_ms);
            }
        }
        clusters
    }

    /// The databases of a name that one archive has around a point, between the nearest of the name's `copies`.
    pub(super) async fn sightings(
        &self,
        catalog: &Catalog,
        database: &str,
        copies: &[Base],
        point: PointInTime,
    ) -> Result<Roster, BackupError> {
        let time_ms = match point {
            PointInTime::At(time_ms) => time_ms,
            PointInTime::Latest => u64::MAX,
            PointInTime::Before(event) => event.segment_end_ms(catalog).unwrap_or(0),
        };
        let starts_ms = copies.iter().filter(|copy| copy.cluster() == catalog.cluster).map(Base::start_ms);
        let first_ms = starts_ms.clone().filter(|start_ms| *start_ms <= time_ms).max().unwrap_or(0);
        let last_ms = starts_ms.filter(|start_ms| *start_ms > time_ms).min().unwrap_or(u64::MAX);
        let backed_up_ms = self.archived_clusters().get(catalog.cluster.as_str()).copied().unwrap_or(0);
        // Since the last backup, several databases may have had the name.
        let is_enough = |roster: &Roster, next_ms: u64| {
            let mut creations = roster.named(database).filter_map(|(_, one)| one.creation.as_ref());
            next_ms < backed_up_ms && creations.any(|one| !one.is_closed && one.time_ms <= time_ms)
        };
        Roster::scan(self.store, catalog, first_ms..=last_ms.saturating_add(SCAN_SLACK_MS), is_enough).await
    }

    /// The creations of databases with this name that may lead to a point. A database that a restore has created and never
    /// opened has had no data, and must not keep that restore from being repeated.
    async fn creations(
        &self,
        database: &str,
        copies: &[Base],
        point: PointInTime,
    ) -> Result<Vec<Base>, BackupError> {
        let mut bases = Vec::new();
        for cluster in self.archived_clusters().into_keys() {
            let catalog = self.catalog(cluster).await?;
            let roster = self.sightings(&catalog, database, copies, point).await?;
            for (id, sighting) in roster.named(database) {
                let Some(creation) = sighting.creation.as_ref().filter(|creation| creation.is_archived)
                else {
                    continue;
                };
                let Some(base) = sighting.creation_base(self.store, &catalog, id).await? else { continue };
                let is_opened = |chain: Chain| chain.fences.iter().any(|fence| !fence.is_closed);
                if !creation.is_closed
                    || is_opened(Chain::trace(self.store, &catalog, &base, Cut::at(u64::MAX)).await?)
                {
                    bases.push(base);
                }
            }
        }
        Ok(bases)
    }

    /// The archive of a cluster, which is listed when it is first needed.
    pub(crate) async fn catalog(&self, cluster: &str) -> Result<Arc<Catalog>, BackupError> {
        let mut catalogs = self.catalogs.lock().await;
        if let Some(known) = catalogs.iter().find(|catalog| catalog.cluster == cluster) {
            return Ok(Arc::clone(known));
        }
        let catalog = Arc::new(Catalog::list(self.store, cluster).await?);
        catalogs.push(Arc::clone(&catalog));
        Ok(catalog)
    }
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
