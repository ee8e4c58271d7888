//! Deletes the scheduled backups and segments that a cluster no longer needs, and keeps those that a restore is reading.
//!
//! A restore writes a marker and then checks the manifest. Pruning deletes the manifest and then checks the markers. So
//! either the restore fails before it has written anything, or its files stay.

mod holdings;
mod inventory;
mod ledger;
mod links;
mod retention;
mod saved_listing;
mod survey;
mod window;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_rt::{clock::wall_ms, random};
use meridian_topology::{ClusterMap, DatabaseId, RestorableRange};
use tokio::time::{sleep, timeout};

use crate::{
    BackupError, BackupState, BackupStore, ListedBackup, SavedDatabase, StoredBackup,
    manifest::MANIFEST_FILE, store::CLEANUP_TIMEOUT,
};
pub(crate) use holdings::Holdings;
use inventory::Inventory;
use ledger::Ledger;
pub use survey::{Surveyor, check_destination};
use window::Window;

/// A marker is the empty object `restoring.BACKUP.EXPIRY`, with its expiry in Unix milliseconds by the clock of the
/// restore's machine. Only earlier versions go by that expiry. This one counts from when a job has first seen the marker.
const MARKER_PREFIX: &str = "restoring.";
const MARKER_LIFETIME_MS: u64 = 3_600_000;
/// Keeps the names of several commands apart.
const MARKER_JITTER_MS: u64 = 600_000;
const MARKER_RENEWAL: Duration = Duration::from_secs(600);

/// The outcome of [`prune`].
#[derive(Debug, Default)]
pub struct Pruned {
    /// The names of the deleted backups, the oldest first.
    pub backups: Vec<String>,
    /// The number of deleted segments.
    pub segments: usize,
    /// For each archived database that has a base, the latest times without a gap that are left.
    pub ranges: BTreeMap<DatabaseId, RestorableRange>,
    /// The number of steps that have failed without stopping the others, and the first error.
    failures: Option<(usize, String)>,
}

impl Pruned {
    /// Why something is left that should have been deleted.
    pub fn error(&self) -> Option<String> {
        self.failures.as_ref().map(|(count, first)| match count {
            1 => first.clone(),
            _ => format!("{count} objects are left, such as {first}"),
        })
    }

    /// Whether a step has succeeded. Notes its error otherwise.
    fn succeeds(&mut self, step: Result<(), BackupError>) -> bool {
        let Err(error) = step else { return true };
        self.failures.get_or_insert_with(|| (0, error.to_string())).0 += 1;
        false
    }
}

/// Deletes the backups and segments of the map's cluster that its schedule does not keep. With `dry_run`, only finds
/// them. Manual backups, and those that cannot be read, are never deleted. Damage is reported as a note first.
///
/// # Errors
/// If the cluster has no schedule, or the destination cannot be examined. A failed deletion stops no other, and is
/// reported by [`Pruned::error`]. A backup that is partly deleted has no manifest.
#[meridian_rt::boxed(?Send)]
pub async fn prune(store: &BackupStore, map: &ClusterMap, dry_run: bool) -> Result<Pruned, BackupError> {
    Box::pin(run(store, map, dry_run, None)).await
}

/// As [`prune`], at the end of a job that has taken this long. Only a job writes the [`Ledger`].
pub(crate) async fn prune_after_job(
    store: &BackupStore,
    map: &ClusterMap,
    took: Duration,
) -> Result<Pruned, BackupError> {
    Box::pin(run(store, map, false, Some(took))).await
}

async fn run(
    store: &BackupStore,
    map: &ClusterMap,
    dry_run: bool,
    job_took: Option<Duration>,
) -> Result<Pruned, BackupError> {
    let mut holdings = match job_took {
        Some(took) => Box::pin(Holdings::recall(store, map, took, |_| true)).await?,
        None => Holdings::list(store, Inventory::list(store, map).await?).await?,
    };
    Box::pin(holdings.confirm(store)).await?;
    let Holdings { inventory, catalog, .. } = holdings;
    report_damage(store, &inventory.listed);
    let mut window = Window::examine(store, &catalog, &inventory).await?;
    let markers: Vec<String> = markers(store).await?.into_iter().map(|(marker, _)| marker).collect();
    let restores = Restores::new(&inventory, &markers);
    let mut pruned = Pruned { ranges: std::mem::take(&mut window.ranges), ..Pruned::default() };
    if let Some((took, (newest, _))) = job_took.zip(inventory.newest()) {
        let before = &inventory.ledger;
        let end_ms = inventory.end_ms.max(before.end_ms);
        let seen_ms =
            |marker: &String| before.markers.get(marker).copied().unwrap_or(end_ms + took.as_millis() as u64);
        let markers = markers.iter().map(|marker| (marker.clone(), seen_ms(marker))).collect();
        let ledger =
            Ledger { backup: newest.to_owned(), end_ms, markers, links: std::mem::take(&mut window.links) };
        pruned.succeeds(ledger.write(store, map.cluster).await);
    }
    let read = restores.backups(store).await?;
    for name in
        expired(&inventory).into_iter().filter(|name| !window.backups.contains(name) && !read.contains(name))
    {
        if !dry_run {
            let is_unlisted = pruned.succeeds(store.delete(&[&name, MANIFEST_FILE]).await);
            if !is_unlisted
                || restores.backups(store).await?.contains(&name)
                || !pruned.succeeds(store.remove(&name).await)
            {
                continue;
            }
        }
        pruned.backups.push(name);
    }
    if !dry_run {
        for marker in restores.stale.iter() {
            pruned.succeeds(store.delete(&[marker]).await);
        }
    }
    // The segments of an unreadable backup may be needed, and it does not say which they are.
    let deleted = match inventory.unreadable().first() {
        None => Box::pin(window.delete_segments(store, &restores, dry_run, &mut pruned)).await,
        Some(_) if catalog.objects.is_empty() => Ok(()),
        Some(name) => Err(store.error_at(
            name,
            "its manifest cannot be read, so no segment is deleted: repair or delete it".into(),
        )),
    };
    pruned.succeeds(deleted);
    Ok(pruned)
}

fn report_damage(store: &BackupStore, listed: &[ListedBackup]) {
    for ListedBackup { name, state } in listed {
        match state {
            BackupState::Damaged(_, damage) => {
                store.reporter.note(&format!("warning: the backup {name} is damaged: {damage}"))
            }
            BackupState::Unreadable(reason) => {
                store
                    .reporter
                    .note(&format!("the backup {name} is not pruned, nor is the archive: {reason}"));
            }
            BackupState::Complete(_) | BackupState::Incomplete => {}
        }
    }
}

/// The names of the backups that retention does not keep, the oldest first.
fn expired(inventory: &Inventory<'_>) -> Vec<String> {
    let records = &inventory.map.backups.databases;
    let existing = inventory.existing();
    // A damaged copy takes no older one's place, and expires no earlier than if it were intact.
    let [mut expired, if_intact] = [true, false].map(|sees_damage| {
        let candidates = inventory.candidates(sees_damage);
        let expired = retention::expired(&candidates, inventory.schedule.keep, &existing, inventory.end_ms);
        expired.into_iter().map(str::to_owned).collect::<Vec<_>>()
    });
    let mut protected = inventory.backups_of(&inventory.diverged());
    // `backup status` names these, until the outcome of a newer job is recorded.
    protected.extend(records.values().filter_map(|record| Some(record.tested.as_ref()?.name.clone())));
    expired.retain(|name| if_intact.contains(name) && !protected.contains(name));
    expired
}

/// The markers of restores, each with the name of its backup.
async fn markers(store: &BackupStore) -> Result<Vec<(String, String)>, BackupError> {
    let parse = |marker: String| {
        let (backup, expiry) = marker.strip_prefix(MARKER_PREFIX)?.split_once('.')?;
        let backup = expiry.parse::<u64>().is_ok().then(|| backup.to_owned())?;
        Some((marker, backup))
    };
    Ok(store.objects_in(&[]).await?.into_iter().filter_map(parse).collect())
}

/// Tells the markers of running restores from those that a killed one has left. A restore keeps writing new ones.
struct Restores {
    stale: BTreeSet<String>,
}

impl Restores {
    fn new(inventory: &Inventory<'_>, markers: &[String]) -> Restores {
        let is_stale = |marker: &&String| {
            let seen_ms = inventory.ledger.markers.get(*marker);
            seen_ms.is_some_and(|seen_ms| inventory.end_ms.saturating_sub(*seen_ms) > MARKER_LIFETIME_MS)
        };
        Restores { stale: markers.iter().filter(is_stale).cloned().collect() }
    }

    /// The names of the backups that are being read now.
    async fn backups(&self, store: &BackupStore) -> Result<BTreeSet<String>, BackupError> {
        let markers = markers(store).await?.into_iter();
        Ok(markers.filter(|(marker, _)| !self.stale.contains(marker)).map(|(_, backup)| backup).collect())
    }
}

/// Runs `work` while a marker keeps pruning away from a backup and the segments after it. Without the permission to write there, `work`
/// runs unprotected, after a note.
///
/// # Errors
/// If the backup was pruned before it could be marked. `work` has not begun then.
pub async fn while_protected<T>(
    store: &BackupStore,
    backup: &StoredBackup,
    work: impl Future<Output = T>,
) -> Result<T, BackupError> {
    let manifest = &backup.manifest;
    let is_base = |saved: &SavedDatabase| saved.is_archived() && saved.creation.is_none();
    if manifest.scheduled_ms.is_none() && !manifest.databases.iter().any(is_base) {
        return Ok(work.await);
    }
    let mut written = Vec::from_iter(mark(store, &backup.name).await);
    let renew = async {
        loop {
            sleep(MARKER_RENEWAL).await;
            written.extend(mark(store, &backup.name).await);
        }
    };
    let outcome = tokio::select! {
        outcome = async { store.find(Some(&backup.name)).await?; Ok(work.await) } => outcome,
        never = renew => never,
    };
    for marker in &written {
        if !matches!(timeout(CLEANUP_TIMEOUT, store.delete(&[marker])).await, Ok(Ok(()))) {
            store.reporter.note(&format!("{marker} could not be deleted; pruning removes it later"));
        }
    }
    outcome
}

/// Writes a marker, and returns its name.
async fn mark(store: &BackupStore, backup: &str) -> Option<String> {
    // Restores that share a name would delete each other's marker, and earlier versions accept no further part in it.
    let wanted_ms = wall_ms() + MARKER_LIFETIME_MS + random::next_u64() % MARKER_JITTER_MS;
    let expiry_ms = {
        let mut last_ms = store.last_marker_ms.lock();
        *last_ms = wanted_ms.max(*last_ms + 1);
        *last_ms
    };
    let marker = format!("{MARKER_PREFIX}{backup}.{expiry_ms}");
    let reason = match timeout(CLEANUP_TIMEOUT, store.put(&[&marker], Vec::new())).await {
        Ok(Ok(())) => return Some(marker),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "timed out".to_owned(),
    };
    store.reporter.note(&format!("the backup is not protected from pruning while it is read: {reason}"));
    None
}
