//! Looks at the destination between jobs, so that the cluster map says what it holds and not what was sent there.
//!
//! A *check* reads the marker. A *survey* examines the window as pruning does. It lists the whole destination, so it is
//! spaced by its cost, and three *witnesses* stand in for it meanwhile: the newest manifest, one of its data keys, and the
//! oldest segment that is needed. It saves its listing for the next job.

use std::time::Duration;

use meridian_topology::{Backups, ClusterMap, DestinationCheck, DestinationSurvey, RestorableRange};
use tokio::time::Instant;

use super::{Holdings, inventory::Inventory, window::Window};
use crate::{BackupError, BackupStore, keys::KEYS_FOLDER, manifest::MANIFEST_FILE, point::catalog::Catalog};

/// The pause after a survey, for each of its listings.
const FOLDER_PAUSE: Duration = Duration::from_secs(5);
const BUCKET_PAUSE: Duration = Duration::from_secs(60);
/// S3 lists this many objects per request.
const PAGE_OBJECTS: usize = 1000;
/// The pause is also at least this many times the duration of the survey.
const REST_FACTOR: u32 = 20;

/// Checks the schedule's marker, which `store` expects. A schedule of an earlier version has none: it gets `new_marker`
/// if the destination has one of the last good backups, or there are none.
///
/// # Errors
/// If the destination is not the schedule's, or the store fails.
#[meridian_rt::boxed(?Send)]
pub async fn check_destination(
    store: &BackupStore,
    backups: &Backups,
    new_marker: u64,
) -> Result<DestinationCheck, BackupError> {
    let unscheduled = || BackupError::Invalid("no backups are scheduled".to_owned());
    let schedule = backups.schedule.as_ref().ok_or_else(unscheduled)?;
    store.check_marker().await?;
    if schedule.marker.is_none() {
        let names = store.names().await?;
        let mut good = backups.databases.values().filter_map(|record| record.tested.as_ref()).peekable();
        if good.peek().is_some() && !good.any(|tested| names.contains(&tested.name)) {
            let reason =
                "it has none of the last good backups: it is not mounted, was emptied, or is another one";
            return Err(store.error_at("", reason.to_owned()));
        }
        store.write_marker(new_marker).await?;
    }
    let marker = Some(schedule.marker.unwrap_or(new_marker));
    Ok(DestinationCheck { destination: schedule.destination.clone(), marker, error: None })
}

/// Surveys one destination again and again.
#[derive(Debug, Default)]
pub struct Surveyor {
    /// Keeps the indexes that were read, until the next job of the schedule: the one that is due at this time.
    catalog: Option<(u64, Catalog)>,
    /// The job that the last survey has followed, and when the next is due.
    last: Option<(u64, Instant)>,
    /// The latest report of lost writes before the last survey. They may have broken the archive of a database that had
    /// just left the shard.
    loss_ms: u64,
    /// Paths below the destination.
    witnesses: Vec<String>,
    unreadable: Vec<String>,
}

/// Whether `backup status` shows the same for both. It extends a growing range by itself.
fn is_alike(one: Option<RestorableRange>, other: Option<RestorableRange>) -> bool {
    let shown = |range: RestorableRange| (range.from_ms, (!range.is_growing).then_some(range.until_ms));
    one.map(shown) == other.map(shown)
}

impl Surveyor {
    /// Surveys the destination if that is due, and returns how it differs from the map. Call it a few times a minute.
    ///
    /// # Errors
    /// If the destination lacks its marker, or the store fails.
    #[meridian_rt::boxed(?Send)]
    pub async fn step(
        &mut self,
        store: &BackupStore,
        map: &ClusterMap,
    ) -> Result<Option<DestinationSurvey>, BackupError> {
        let backups = &map.backups;
        let loss_ms = map.shards.values().map(|shard| shard.durability.reported_ms).max().unwrap_or(0);
        if std::mem::replace(&mut self.loss_ms, loss_ms) != loss_ms {
            self.last = None;
        }
        if !backups.is_between_jobs()
            || backups.destination_error.is_some()
            || !self.is_due(store, backups).await?
        {
            return Ok(None);
        }
        let begun = Instant::now();
        let inventory = Inventory::list(store, map).await?;
        // A request may have failed only once.
        let unreadable = inventory.unreadable();
        if std::mem::replace(&mut self.unreadable, unreadable.clone()) != unreadable {
            self.last = None;
            return Ok(None);
        }
        let catalog = match self.catalog.take().filter(|(next_ms, _)| *next_ms == backups.next_ms) {
            Some((_, mut catalog)) => catalog.refresh(store).await.map(|()| catalog)?,
            None => Catalog::list(store, &map.cluster.to_string()).await?,
        };
        let Window { ranges, horizon_ms, .. } = Window::examine(store, &catalog, &inventory).await?;
        // A file system that was unmounted meanwhile has lost nothing.
        store.check_marker().await?;
        let holdings = Holdings { inventory, catalog, listed_since_ms: None };
        holdings.save(store).await;
        let Holdings { inventory, catalog, .. } = holdings;
        let mut survey = DestinationSurvey {
            job: backups.last_job,
            lost: inventory.losses(),
            ..DestinationSurvey::default()
        };
        // A job is due for those that have lost writes. To report their gap would make it copy all databases.
        for (id, record) in backups.databases.iter().filter(|(_, record)| !record.has_lost_writes()) {
            let range = ranges.get(id).copied();
            survey.ranges.extend((!is_alike(range, record.restorable)).then_some((*id, range)));
        }
        let listings = inventory.listed.len() + catalog.objects.len() / PAGE_OBJECTS + 3;
        let pause = if store.is_folder() { FOLDER_PAUSE } else { BUCKET_PAUSE } * listings as u32;
        self.last = Some((backups.last_job, Instant::now() + pause.max(begun.elapsed() * REST_FACTOR)));
        self.witnesses = witnesses(&inventory, &catalog, horizon_ms);
        self.catalog = Some((backups.next_ms, catalog));
        Ok((!survey.ranges.is_empty() || !survey.lost.is_empty()).then_some(survey))
    }

    async fn is_due(&self, store: &BackupStore, backups: &Backups) -> Result<bool, BackupError> {
        if self.last.is_none_or(|(job, due)| job != backups.last_job || due <= Instant::now()) {
            return Ok(true);
        }
        for path in &self.witnesses {
            if !store.exists(path).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn witnesses(inventory: &Inventory<'_>, catalog: &Catalog, horizon_ms: u64) -> Vec<String> {
    let manifest = inventory.newest().map(|(name, _)| format!("{name}/{MANIFEST_FILE}"));
    let key = inventory.listed.iter().rev().find_map(|one| one.state.intact()).and_then(|manifest| {
        Some(format!("{KEYS_FOLDER}/{}", manifest.databases.first()?.encryption.as_ref()?.key))
    });
    let needed =
        catalog.objects.iter().map(|object| object.name).filter(|name| name.resolved_ms >= horizon_ms);
    let segment = needed.min_by_key(|name| name.resolved_ms).map(|name| name.path(&catalog.cluster));
    [manifest, key, segment].into_iter().flatten().collect()
}
