//! Deletes the scheduled backups and segments that a cluster no longer needs, and keeps those that a restore is reading.
//!
//! A restore writes a marker and then checks the manifest. Pruning deletes the manifest and then checks the markers. So
//! either the restore fails before it has written anything, or its files stay.

mod retention;
mod window;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_rt::clock::wall_ms;
use meridian_topology::{ClusterMap, DatabaseId, RestorableRange};
use tokio::time::{sleep, timeout};

use crate::{
    BackupError, BackupState, BackupStore, ListedBackup, SavedDatabase, StoredBackup,
    manifest::MANIFEST_FILE, name::BackupName, point::base::Base, store::CLEANUP_TIMEOUT,
};
use retention::Candidate;
use window::Window;

/// A marker is the empty object `restoring.BACKUP.EXPIRY`, with its expiry in Unix milliseconds.
const MARKER_PREFIX: &str = "restoring.";
const MARKER_LIFETIME_MS: u64 = 3_600_000;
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
}

/// Deletes the backups and segments of the map's cluster that its schedule does not keep. With `dry_run`, only finds
/// them. Manual backups, and those that cannot be read, are never deleted.
///
/// # Errors
/// If the cluster has no schedule, or the store fails. A backup that is then partly deleted has no manifest.
#[meridian_rt::boxed(?Send)]
pub async fn prune(store: &BackupStore, map: &ClusterMap, dry_run: bool) -> Result<Pruned, BackupError> {
    let no_schedule =
        || BackupError::Invalid("no backups are scheduled, so there is nothing to prune".to_owned());
    let schedule = map.backups.schedule.as_ref().ok_or_else(no_schedule)?;
    let keep = schedule.keep;
    let mut names = store.names().await?;
    names.retain(|name| job_of(name, map).is_some());
    names.sort_by_key(|name| job_of(name, map));
    let listed = store.states(names).await;
    let mut bases = Base::all(&listed);
    bases.retain(|base| base.cluster() == map.cluster.to_string());
    // The segments of such a backup may be needed, and it does not say which they are.
    let has_unreadable = listed.iter().any(|one| matches!(one.state, BackupState::Unreadable(_)));
    let candidates: Vec<Candidate> =
        listed.into_iter().filter_map(|one| candidate(store, map, one)).collect();
    let existing = map.backups.databases.keys().copied().collect();
    let end_ms = candidates.iter().rfind(|backup| backup.is_complete).map_or(0, |backup| backup.time_ms);
    // An archive that was switched off expires like a dropped database.
    let length_ms = schedule.archive_ms.unwrap_or(keep.finest_span_ms());
    let window = Box::pin(Window::examine(store, map, &bases, (end_ms, length_ms))).await?;
    let (mut protected, stale_markers) = markers(store).await?;
    protected.extend(window.backups.iter().cloned());
    // `backup status` names these, until the outcome of a newer job is recorded.
    protected.extend(
        map.backups.databases.values().filter_map(|record| Some(record.tested.as_ref()?.name.clone())),
    );
    let mut pruned = Vec::new();
    for name in
        retention::expired(&candidates, keep, &existing).into_iter().filter(|name| !protected.contains(*name))
    {
        if !dry_run {
            store.delete(&[name, MANIFEST_FILE]).await?;
            if markers(store).await?.0.contains(name) {
                continue;
            }
            store.remove(name).await?;
        }
        pruned.push(name.to_owned());
    }
    for marker in stale_markers.iter().filter(|_| !dry_run) {
        store.delete(&[marker]).await?;
    }
    let segments = if has_unreadable { 0 } else { Box::pin(window.delete_segments(store, dry_run)).await? };
    Ok(Pruned { backups: pruned, segments, ranges: window.ranges })
}

/// `None` for a job that the map does not know. A cluster whose disks were rolled back uses numbers again, and the backups
/// from before must not pass for newer than its own.
fn job_of(name: &str, map: &ClusterMap) -> Option<u64> {
    BackupName::parse(name)?.job_of(map.cluster).filter(|job| *job <= map.backups.last_job)
}

/// `None` for a backup that must be left alone.
fn candidate(
    store: &BackupStore,
    map: &ClusterMap,
    ListedBackup { name, state }: ListedBackup,
) -> Option<Candidate> {
    let job = job_of(&name, map)?;
    let (manifest, is_complete) = match state {
        BackupState::Complete(manifest) => (manifest, true),
        BackupState::Damaged(manifest, _) => (manifest, false),
        BackupState::Incomplete => return Some(Candidate { name, job, ..Candidate::default() }),
        BackupState::Unreadable(reason) => {
            store.reporter.note(&format!("the backup {name} is not pruned, nor is the archive: {reason}"));
            return None;
        }
    };
    let time_ms = manifest.scheduled_ms.filter(|_| manifest.cluster == map.cluster.to_string())?;
    let copies = manifest
        .databases
        .iter()
        .map(|saved| Some((DatabaseId(saved.id?), is_complete && saved.test_ms.is_some())));
    Some(Candidate { name, job, time_ms, is_complete, copies: copies.collect::<Option<_>>()? })
}

/// The backups that restores are reading, and the markers that have expired.
async fn markers(store: &BackupStore) -> Result<(BTreeSet<String>, Vec<String>), BackupError> {
    let mut protected = BTreeSet::new();
    let mut stale = Vec::new();
    for marker in store.objects_in(&[]).await? {
        let parts = marker.strip_prefix(MARKER_PREFIX).and_then(|rest| rest.split_once('.'));
        match parts.and_then(|(backup, expiry)| Some((backup, expiry.parse::<u64>().ok()?))) {
            Some((backup, expires_ms)) if expires_ms > wall_ms() => drop(protected.insert(backup.to_owned())),
            Some(_) => stale.push(marker),
            None => {}
        }
    }
    Ok((protected, stale))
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
    if manifest.scheduled_ms.is_none() && !manifest.databases.iter().any(SavedDatabase::is_archived) {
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
            store.reporter.note(&format!("{marker} could not be deleted; it expires within an hour"));
        }
    }
    outcome
}

/// Writes a marker, and returns its name.
async fn mark(store: &BackupStore, backup: &str) -> Option<String> {
    let marker = format!("{MARKER_PREFIX}{backup}.{}", wall_ms() + MARKER_LIFETIME_MS);
    let reason = match timeout(CLEANUP_TIMEOUT, store.put(&[&marker], Vec::new())).await {
        Ok(Ok(())) => return Some(marker),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "timed out".to_owned(),
    };
    store.reporter.note(&format!("the backup is not protected from pruning while it is read: {reason}"));
    None
}
