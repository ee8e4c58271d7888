//! Chooses the backups and segments that the archive's window needs, and deletes the other segments.
//!
//! The window ends at the newest backup, not at the present, so nothing expires while jobs fail. After a jump of
//! the time it ends earlier, until it has caught up (`inventory.rs`).
//!
//! Pruning announces a deletion in a `pruned` object and then checks the markers of restores. A restore writes its marker
//! and then checks the announcements. So either the restore fails before it has written anything, or its segments stay.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use meridian_topology::{DatabaseId, RestorableRange};
use tokio::time::Instant;

use super::{
    Pruned, Restores,
    inventory::Inventory,
    links::{Link, Listing},
    retention::Identity,
};
use crate::{
    ARCHIVE_FOLDER, ArchiveObject, BackupError, BackupStore, SavedShard,
    point::{
        base::Base,
        catalog::{Catalog, PRUNED_PREFIX, pruned_times},
        chain::{BreakKind, Chain, Cut},
        creation::Created,
        roster::SCAN_SLACK_MS,
    },
    store::REFUSAL_TIME_MAX,
};

/// A base is kept in every period of this length, or of the window's if that is shorter. Without them, the first base and
/// all its segments would be needed for ever.
const BASE_PERIOD_MS: u64 = 86_400_000;
const DELETIONS_IN_FLIGHT: usize = 16;

/// The needs of the archive's window.
pub(super) struct Window<'w> {
    catalog: &'w Catalog,
    listing: Listing,
    start_ms: u64,
    period_ms: u64,
    /// No chain from a needed base begins before this time.
    pub(super) horizon_ms: u64,
    /// The names of the backups that are needed as bases.
    pub(super) backups: BTreeSet<String>,
    /// For each database, its latest range without a gap.
    pub(super) ranges: BTreeMap<DatabaseId, RestorableRange>,
    /// For each database, the unbroken links between its bases.
    pub(super) links: BTreeMap<u32, Vec<Link>>,
}

fn identity(base: &Base) -> Identity {
    (base.id, base.saved().uid)
}

/// The bases of each database, in their order.
pub(super) fn by_database(bases: &[Base]) -> BTreeMap<Identity, Vec<&Base>> {
    let mut databases: BTreeMap<Identity, Vec<&Base>> = BTreeMap::new();
    for base in bases.iter() {
        databases.entry(identity(base)).or_default().push(base);
    }
    databases
}

/// Whether two bases have their slots in the same logs. Otherwise a segment between them that has not come may never do
/// so: its shard may have been abandoned.
fn is_in_place(one: &Base, other: &Base) -> bool {
    let log = |saved: &SavedShard| (saved.shard, saved.timeline, saved.slot_version);
    one.saved().shards.iter().map(log).eq(other.saved().shards.iter().map(log))
}

impl<'w> Window<'w> {
    /// Examines the window of all databases.
    pub(super) async fn examine(
        store: &BackupStore,
        catalog: &'w Catalog,
        inventory: &Inventory<'_>,
    ) -> Result<Window<'w>, BackupError> {
        let length_ms = inventory.length_ms();
        let start_ms = inventory.start_ms();
        let mut window = Window {
            catalog,
            listing: Listing::new(catalog),
            start_ms,
            period_ms: length_ms.clamp(1, BASE_PERIOD_MS),
            horizon_ms: start_ms,
            backups: BTreeSet::new(),
            ranges: BTreeMap::new(),
            links: BTreeMap::new(),
        };
        let bases = Base::all(&inventory.listed);
        let diverged = inventory.diverged();
        bases.iter().filter(|base| diverged.contains(&base.id)).for_each(|base| window.need(base));
        let by_database = by_database(&bases);
        let archived = inventory.archived();
        // A damaged base and its segments stay for as long as an intact one would: its file may be put back.
        for damaged in inventory.damaged_bases() {
            let replaces = |base: &&Base| (damaged.start_ms()..=start_ms).contains(&base.start_ms());
            let is_replaced =
                by_database.get(&identity(&damaged)).is_some_and(|bases| bases.iter().any(replaces));
            let is_recent = damaged.start_ms().saturating_add(inventory.schedule.every_ms) > start_ms;
            if !is_replaced && (is_recent || archived.contains(&identity(&damaged))) {
                window.need(&damaged);
            }
        }
        let map = inventory.map;
        for created in map.backups.databases.keys().filter_map(|id| Created::in_map(map, *id)) {
            if !by_database.contains_key(&(created.id, created.uid)) {
                Box::pin(window.add_created(store, created)).await?;
            }
        }
        for ((id, uid), bases) in by_database {
            let known = inventory.ledger.links.get(&id).map_or(&[][..], Vec::as_slice);
            let range = Box::pin(window.add(store, &bases, known, archived.contains(&(id, uid)))).await?;
            window.ranges.extend(range.map(|range| (DatabaseId(id), range)));
        }
        Ok(window)
    }

    fn is_known(&self, known: &[Link], from: &Base, to: &Base) -> bool {
        from.earliest_ms() >= self.catalog.pruned_ms && self.listing.connects(known, from, to)
    }

    fn need(&mut self, base: &Base) {
        self.backups.insert(base.backup.name.clone());
        self.horizon_ms = self.horizon_ms.min(base.earliest_ms());
    }

    /// Adds the needs and the range of a database that has no backup yet.
    async fn add_created(&mut self, store: &BackupStore, created: Created<'_>) -> Result<(), BackupError> {
        let Some(base) = created.base(store, self.catalog).await? else { return Ok(()) };
        // Its position may lie before the segment that has the time of its creation.
        self.horizon_ms = self.horizon_ms.min(base.earliest_ms().saturating_sub(SCAN_SLACK_MS));
        let range = self.range_from(store, &base, base.start_ms(), None).await?;
        self.ranges.extend(range.map(|range| (DatabaseId(created.id), range)));
        Ok(())
    }

    /// Adds the needs of one database, and returns its latest range if it is archived. Reads no index of the `known` links.
    async fn add(
        &mut self,
        store: &BackupStore,
        bases: &[&Base],
        known: &[Link],
        is_archived: bool,
    ) -> Result<Option<RestorableRange>, BackupError> {
        let mut bases =
            &bases[bases.iter().rposition(|base| base.start_ms() <= self.start_ms).unwrap_or(0)..];
        if bases[0].start_ms() <= self.start_ms
            && !bases.get(1).is_some_and(|next| self.is_known(known, bases[0], next))
        {
            let chain = Chain::trace(store, self.catalog, bases[0], Cut::at(self.start_ms)).await?;
            let may_grow =
                is_archived && chain.broken.as_ref().is_some_and(|broken| broken.kind == BreakKind::Pending);
            if chain.ends_early().is_some() && !may_grow {
                bases = &bases[1..];
            }
        }
        let (Some(first), Some(last)) = (bases.first(), bases.last()) else { return Ok(None) };
        self.need(first);
        // The range stops at the first link that waits for a segment.
        let mut from_ms = first.start_ms();
        let mut until_ms = None;
        for (previous, base) in bases.iter().zip(&bases[1..]) {
            let chain = if self.is_known(known, previous, base) {
                None
            } else {
                Some(Chain::trace(store, self.catalog, previous, Cut::of(base)).await?)
            };
            let broken = chain.as_ref().and_then(|chain| chain.broken.as_ref());
            if broken.is_none() {
                self.links.entry(base.id).or_default().push(self.listing.link(previous, base));
            }
            let has_failed = base.saved().archive_error.is_some();
            let begins_period = previous.start_ms() / self.period_ms != base.start_ms() / self.period_ms;
            if broken.is_some() || has_failed || begins_period {
                self.need(base);
            }
            match broken {
                Some(broken)
                    if broken.kind == BreakKind::Pending && !has_failed && is_in_place(previous, base) =>
                {
                    until_ms = until_ms.or(chain.as_ref().and_then(Chain::last_restorable_ms));
                }
                None if !has_failed => {}
                _ => (from_ms, until_ms) = (base.start_ms(), None),
            }
        }
        if !is_archived {
            return Ok(None);
        }
        self.range_from(store, last, from_ms, until_ms).await
    }

    /// The range that goes on from the `last` base to the end of the archive, unless it has ended at `until_ms`.
    async fn range_from(
        &self,
        store: &BackupStore,
        last: &Base,
        from_ms: u64,
        until_ms: Option<u64>,
    ) -> Result<Option<RestorableRange>, BackupError> {
        let tail = Chain::trace(store, self.catalog, last, Cut::at(u64::MAX)).await?;
        let is_growing = tail.broken.as_ref().is_some_and(|broken| broken.kind == BreakKind::Pending);
        Ok(until_ms.or(tail.last_restorable_ms()).map(|until_ms| RestorableRange {
            from_ms,
            until_ms,
            is_growing,
        }))
    }

    /// Deletes the segments that neither the window nor a running restore needs, and adds the outcome to `pruned`.
    ///
    /// # Errors
    /// If the store fails. A segment that it refuses to delete is only noted.
    pub(super) async fn delete_segments(
        &self,
        store: &BackupStore,
        restores: &Restores,
        dry_run: bool,
        pruned: &mut Pruned,
    ) -> Result<(), BackupError> {
        let cluster = self.catalog.cluster.as_str();
        // A chain that begins at this time or later does not need the object.
        let unneeded_from = |name: &ArchiveObject| name.latest_ms().saturating_add(1);
        let mut expired: Vec<ArchiveObject> = self.catalog.objects.iter().map(|object| object.name).collect();
        let horizon_ms = self.horizon_of_restores(store, restores).await?;
        expired.retain(|name| unneeded_from(name) <= horizon_ms);
        if dry_run {
            pruned.segments = expired.len();
            return Ok(());
        }
        let Some(pruned_ms) = expired.iter().map(unneeded_from).max() else {
            pruned.segments = expired.len();
            return Ok(());
        };
        store.put(&[ARCHIVE_FOLDER, cluster, &format!("{PRUNED_PREFIX}{pruned_ms}")], Vec::new()).await?;
        let horizon_ms = self.horizon_of_restores(store, restores).await?;
        expired.retain(|name| unneeded_from(name) <= horizon_ms);
        let deletions = stream::iter(&expired).map(|name| async move {
            let begun = Instant::now();
            (store.delete(&name.path(cluster).split('/').collect::<Vec<_>>()).await, begun.elapsed())
        });
        let mut deletions = deletions.buffer_unordered(DELETIONS_IN_FLIGHT);
        while let Some((deleted, took)) = deletions.next().await {
            match deleted {
                Err(error) if took >= REFUSAL_TIME_MAX => return Err(error),
                deleted => pruned.segments += usize::from(pruned.succeeds(deleted)),
            }
        }
        for earlier_ms in pruned_times(store, cluster).await?.range(..pruned_ms) {
            pruned.succeeds(
                store.delete(&[ARCHIVE_FOLDER, cluster, &format!("{PRUNED_PREFIX}{earlier_ms}")]).await,
            );
        }
        Ok(())
    }

    /// The window's horizon, or the start of the earliest chain that a restore may be reading.
    async fn horizon_of_restores(
        &self,
        store: &BackupStore,
        restores: &Restores,
    ) -> Result<u64, BackupError> {
        let mut horizon_ms = self.horizon_ms;
        for name in restores.backups(store).await? {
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
