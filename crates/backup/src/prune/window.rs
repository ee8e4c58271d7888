//! Chooses the backups and segments that the archive's window needs, and deletes the other segments.
//!
//! The window ends at the newest backup, not at the present, so nothing expires while jobs fail.
//!
//! Pruning announces a deletion in a `pruned` object and then checks the markers of restores. A restore writes its marker
//! and then checks the announcements. So either the restore fails before it has written anything, or its segments stay.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_topology::{ClusterMap, DatabaseId, RestorableRange};

use super::markers;
use crate::{
    ARCHIVE_FOLDER, ArchiveObject, BackupError, BackupStore, SavedShard,
    point::{
        base::Base,
        catalog::{Catalog, PRUNED_PREFIX, pruned_times},
        chain::{BreakKind, Chain, Cut},
    },
};

/// A base is kept in every period of this length, or of the window's if that is shorter. Without them, the first base and
/// all its segments would be needed for ever.
const BASE_PERIOD_MS: u64 = 86_400_000;
const DELETIONS_IN_FLIGHT: usize = 16;

/// The needs of the archive's window.
pub(super) struct Window {
    catalog: Catalog,
    start_ms: u64,
    period_ms: u64,
    /// No chain from a needed base begins before this time.
    horizon_ms: u64,
    /// The names of the backups that are needed as bases.
    pub(super) backups: BTreeSet<String>,
    /// For each database, its latest range without a gap.
    pub(super) ranges: BTreeMap<DatabaseId, RestorableRange>,
}

/// Whether two bases have their slots in the same logs. Otherwise a segment between them that has not come may never do
/// so: its shard may have been abandoned.
fn is_in_place(one: &Base, other: &Base) -> bool {
    let log = |saved: &SavedShard| (saved.shard, saved.timeline, saved.slot_version);
    one.saved().shards.iter().map(log).eq(other.saved().shards.iter().map(log))
}

impl Window {
    /// Examines the `length_ms` before `end_ms`. `bases` are the cluster's scheduled ones, in the order of their jobs.
    pub(super) async fn examine(
        store: &BackupStore,
        map: &ClusterMap,
        bases: &[Base],
        (end_ms, length_ms): (u64, u64),
    ) -> Result<Window, BackupError> {
        let start_ms = end_ms.saturating_sub(length_ms);
        let mut window = Window {
            catalog: Catalog::list(store, &map.cluster.to_string()).await?,
            start_ms,
            period_ms: length_ms.clamp(1, BASE_PERIOD_MS),
            horizon_ms: start_ms,
            backups: BTreeSet::new(),
            ranges: BTreeMap::new(),
        };
        let mut by_database: BTreeMap<DatabaseId, Vec<&Base>> = BTreeMap::new();
        bases.iter().for_each(|base| by_database.entry(DatabaseId(base.id)).or_default().push(base));
        for (id, bases) in by_database {
            let is_archived = map.backups.databases.get(&id).is_some_and(|record| record.is_archived);
            let range = Box::pin(window.add(store, &bases, is_archived)).await?;
            window.ranges.extend(range.filter(|_| is_archived).map(|range| (id, range)));
        }
        Ok(window)
    }

    fn need(&mut self, base: &Base) {
        self.backups.insert(base.backup.name.clone());
        self.horizon_ms = self.horizon_ms.min(base.earliest_ms());
    }

    /// Adds the needs of one database, and returns its latest range.
    async fn add(
        &mut self,
        store: &BackupStore,
        bases: &[&Base],
        is_archived: bool,
    ) -> Result<Option<RestorableRange>, BackupError> {
        let mut bases =
            &bases[bases.iter().rposition(|base| base.start_ms() <= self.start_ms).unwrap_or(0)..];
        let chain = Chain::trace(store, &self.catalog, bases[0], Cut::at(self.start_ms)).await?;
        let may_grow =
            is_archived && chain.broken.as_ref().is_some_and(|broken| broken.kind == BreakKind::Pending);
        if bases[0].start_ms() <= self.start_ms && chain.ends_early().is_some() && !may_grow {
            bases = &bases[1..];
        }
        let (Some(first), Some(last)) = (bases.first(), bases.last()) else { return Ok(None) };
        self.need(first);
        // The range stops at the first link that waits for a segment.
        let mut from_ms = first.start_ms();
        let mut until_ms = None;
        for (previous, base) in bases.iter().zip(&bases[1..]) {
            let broken = Chain::trace(store, &self.catalog, previous, Cut::of(base)).await?.broken;
            let has_failed = base.saved().archive_error.is_some();
            let begins_period = previous.start_ms() / self.period_ms != base.start_ms() / self.period_ms;
            if broken.is_some() || has_failed || begins_period {
                self.need(base);
            }
            match broken {
                Some(broken)
                    if broken.kind == BreakKind::Pending && !has_failed && is_in_place(previous, base) =>
                {
                    until_ms.get_or_insert(broken.until_ms);
                }
                None if !has_failed => {}
                _ => (from_ms, until_ms) = (base.start_ms(), None),
            }
        }
        let tail = Chain::trace(store, &self.catalog, last, Cut::at(u64::MAX)).await?;
        let is_growing = tail.broken.as_ref().is_some_and(|broken| broken.kind == BreakKind::Pending);
        Ok(until_ms.or(tail.ends_early()).map(|until_ms| RestorableRange { from_ms, until_ms, is_growing }))
    }

    /// Deletes the segments that neither the window nor a running restore needs, and returns their number.
    pub(super) async fn delete_segments(
        &self,
        store: &BackupStore,
        dry_run: bool,
    ) -> Result<usize, BackupError> {
        let cluster = self.catalog.cluster.as_str();
        // A chain that begins at this time or later does not need the object.
        let unneeded_from = |name: &ArchiveObject| name.resolved_ms.saturating_add(2);
        let mut expired: Vec<ArchiveObject> = self.catalog.objects.iter().map(|object| object.name).collect();
        let horizon_ms = self.horizon_of_restores(store).await?;
        expired.retain(|name| unneeded_from(name) <= horizon_ms);
        let Some(pruned_ms) = expired.iter().map(unneeded_from).max().filter(|_| !dry_run) else {
            return Ok(expired.len());
        };
        store.put(&[ARCHIVE_FOLDER, cluster, &format!("{PRUNED_PREFIX}{pruned_ms}")], Vec::new()).await?;
        let horizon_ms = self.horizon_of_restores(store).await?;
        expired.retain(|name| unneeded_from(name) <= horizon_ms);
        let deletions = stream::iter(&expired).map(|name| async move {
            store.delete(&name.path(cluster).split('/').collect::<Vec<_>>()).await
        });
        deletions.buffer_unordered(DELETIONS_IN_FLIGHT).try_collect::<()>().await?;
        for earlier_ms in pruned_times(store, cluster).await?.range(..pruned_ms) {
            store.delete(&[ARCHIVE_FOLDER, cluster, &format!("{PRUNED_PREFIX}{earlier_ms}")]).await?;
        }
        Ok(expired.len())
    }

    /// The window's horizon, or the start of the earliest chain that a restore may be reading.
    async fn horizon_of_restores(&self, store: &BackupStore) -> Result<u64, BackupError> {
        let mut horizon_ms = self.horizon_ms;
        for name in markers(store).await?.0 {
            // Pruning may have deleted the manifest just as the restore began, and has then spared the files.
            let Some(manifest) =
                store.manifest(&name).await.map_err(|reason| store.error_at(&name, reason))?
            else {
                return Ok(0);
            };
            let bases = manifest.databases.iter().filter_map(|saved| Base::new(&name, &manifest, saved));
            let own = bases.filter(|base| base.cluster() == self.catalog.cluster);
            horizon_ms = own.map(|base| base.earliest_ms()).fold(horizon_ms, u64::min);
        }
        Ok(horizon_ms)
    }
}
