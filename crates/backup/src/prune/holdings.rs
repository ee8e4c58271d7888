//! Finds out which backups and segments the destination holds.
//!
//! A survey lists them all, and saves the result. A job *recalls* that listing, so that its requests do not grow with
//! the window. It looks again at the window's new end, and at everything that would justify a deletion. A loss anywhere
//! else is found by the next survey.

use std::{collections::BTreeSet, time::Duration};

use meridian_topology::{ClusterMap, DatabaseId};

use super::{
    expired,
    inventory::Inventory,
    saved_listing::SavedListing,
    window::{Window, by_database},
};
use crate::{
    BackupError, BackupStore,
    point::{base::Base, catalog::Catalog},
};

/// A saved listing serves for two intervals and this long. An older one shows that no survey runs between the jobs.
const AGE_SLACK_MS: u64 = 600_000;

/// The scheduled backups and the archive of one cluster.
pub(crate) struct Holdings<'h> {
    pub(crate) inventory: Inventory<'h>,
    pub(crate) catalog: Catalog,
    /// The objects from this time on were listed just now; `None` if all were. In Unix milliseconds.
    pub(super) listed_since_ms: Option<u64>,
}

/// The parts of the destination that must be intact for a pruning to lose no restorable time.
struct Grounds {
    backups: BTreeSet<String>,
    /// The first and the last resolved time of segments.
    spans_ms: Vec<[u64; 2]>,
}

impl<'h> Holdings<'h> {
    /// Lists the whole archive.
    pub(super) async fn list(
        store: &BackupStore,
        inventory: Inventory<'h>,
    ) -> Result<Holdings<'h>, BackupError> {
        let catalog = Catalog::list(store, &inventory.map.cluster.to_string()).await?;
        Ok(Holdings { inventory, catalog, listed_since_ms: None })
    }

    /// Takes the saved listing, and brings it up to date from the last two bases of the databases that `is_wanted` selects.
    /// Without a recent one, it lists everything and saves that. `took` is the duration of the job so far.
    ///
    /// # Errors
    /// As [`Inventory::take`].
    pub(crate) async fn recall(
        store: &BackupStore,
        map: &'h ClusterMap,
        took: Duration,
        is_wanted: impl Fn(DatabaseId) -> bool,
    ) -> Result<Holdings<'h>, BackupError> {
        let mut saved = SavedListing::read(store, map.cluster).await;
        let manifests = saved.as_mut().map(|saved| std::mem::take(&mut saved.manifests));
        let mut inventory = Inventory::take(store, map, took, manifests.unwrap_or_default()).await?;
        let age_ms_max = 2 * inventory.schedule.every_ms + AGE_SLACK_MS;
        let Some(saved) = saved.filter(|saved| saved.time_ms.abs_diff(inventory.newest_ms()) <= age_ms_max)
        else {
            inventory.read_again(store, |_| true).await;
            let holdings = Holdings::list(store, inventory).await?;
            holdings.save(store).await;
            return Ok(holdings);
        };
        let mut archived = inventory.archived();
        archived.retain(|(id, _)| is_wanted(DatabaseId(*id)));
        let since_ms = loop {
            let all = Base::all(&inventory.listed);
            let mut databases = by_database(&all);
            databases.retain(|identity, _| archived.contains(identity));
            let newest = || databases.values().flat_map(|bases| bases.iter().rev().take(2));
            let names: BTreeSet<&str> = newest().map(|base| base.backup.name.as_str()).collect();
            if !inventory.read_again(store, |name| names.contains(name)).await {
                let created = map
                    .backups
                    .databases
                    .values()
                    .filter_map(|record| Some(record.creation.as_ref()?.time_ms));
                break newest()
                    .map(|base| base.earliest_ms())
                    .chain(created)
                    .min()
                    .map_or(u64::MAX, |ms| ms.saturating_sub(1));
            }
        };
        let mut catalog = Catalog::new(&map.cluster.to_string(), saved.objects());
        catalog.refresh_since(store, since_ms).await?;
        Ok(Holdings { inventory, catalog, listed_since_ms: Some(since_ms) })
    }

    /// Saves a whole listing for the next jobs. A failure is only noted: they then make their own.
    pub(super) async fn save(&self, store: &BackupStore) {
        let Holdings { inventory, catalog, .. } = self;
        if store.is_folder() || catalog.objects.is_empty() && inventory.schedule.archive_ms.is_none() {
            return;
        }
        let listing = SavedListing::new(inventory.newest_ms(), &inventory.listed, &catalog.objects);
        if let Err(error) = listing.write(store, inventory.map.cluster).await {
            store.reporter.note(&format!("the listing is not saved for the next backup: {error}"));
        }
    }

    /// Looks again at the recalled parts that the next pruning relies on. If one is lost, that pruning relies on others.
    ///
    /// # Errors
    /// If the store fails.
    pub(super) async fn confirm(&mut self, store: &BackupStore) -> Result<(), BackupError> {
        let Some(since_ms) = self.listed_since_ms else { return Ok(()) };
        let old_end_ms = self.inventory.start_ms().max(self.catalog.pruned_ms);
        self.catalog.refresh_span(store, [0, old_end_ms]).await?;
        let mut listed = vec![[0, old_end_ms], [since_ms, u64::MAX]];
        loop {
            let Grounds { backups, spans_ms } = self.grounds(store).await?;
            let mut is_new = self.inventory.read_again(store, |name| backups.contains(name)).await;
            for span_ms in spans_ms {
                if !listed.iter().any(|[first_ms, last_ms]| *first_ms <= span_ms[0] && span_ms[1] <= *last_ms)
                {
                    self.catalog.refresh_span(store, span_ms).await?;
                    listed.push(span_ms);
                    is_new = true;
                }
            }
            if !is_new {
                return Ok(());
            }
        }
    }

    /// The backups that retention keeps, those that would be deleted, the first base of each database, and the chain
    /// that takes the place of each base that would be deleted.
    async fn grounds(&self, store: &BackupStore) -> Result<Grounds, BackupError> {
        let inventory = &self.inventory;
        let window = Window::examine(store, &self.catalog, inventory).await?;
        let (kept, deleted): (BTreeSet<String>, BTreeSet<String>) =
            expired(inventory).into_iter().partition(|name| window.backups.contains(name));
        let names = inventory.listed.iter().map(|one| &one.name);
        let mut backups: BTreeSet<String> = names.filter(|name| !kept.contains(*name)).cloned().collect();
        let mut spans_ms = BTreeSet::new();
        let all = Base::all(&inventory.listed);
        let existing = inventory.existing();
        for (identity, bases) in by_database(&all) {
            let first = bases.iter().rposition(|base| base.start_ms() <= inventory.start_ms());
            if first.is_some() || existing.contains(&identity) {
                backups.insert(bases[first.unwrap_or(0)].backup.name.clone());
            }
            let mut previous: Option<&Base> = None;
            for base in &bases[first.unwrap_or(0)..] {
                if !deleted.contains(&base.backup.name) {
                    previous = Some(base);
                } else if let Some(previous) = previous {
                    backups.insert(previous.backup.name.clone());
                    spans_ms.insert([previous.earliest_ms().saturating_sub(1), base.start_ms()]);
                }
            }
        }
        Ok(Grounds { backups, spans_ms: merged(spans_ms) })
    }
}

/// Joins the spans that overlap, such as those of the databases of one backup.
fn merged(spans_ms: BTreeSet<[u64; 2]>) -> Vec<[u64; 2]> {
    let mut merged: Vec<[u64; 2]> = Vec::new();
    for [first_ms, last_ms] in spans_ms {
        match merged.last_mut() {
            Some([_, end_ms]) if first_ms <= *end_ms => *end_ms = last_ms.max(*end_ms),
            _ => merged.push([first_ms, last_ms]),
        }
    }
    merged
}
