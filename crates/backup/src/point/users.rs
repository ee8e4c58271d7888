//! Finds the last users that a destination has of a database. A restore takes those, whatever the age of its keys, so that it
//! revives no credential that was revoked in between.

use super::PointFinder;
use crate::{ArchiveChange, BackupError, Manifest, SavedDatabase, SavedUser, StoredBackup, parse_time};

/// The users of a database.
#[derive(Debug)]
pub(crate) struct LastUsers {
    pub(crate) users: Vec<SavedUser>,
    /// They lack no change up to this Unix time in milliseconds. `u64::MAX` if the database was dropped with them.
    pub(crate) known_ms: u64,
}

/// One database of one backup.
struct ListedCopy<'c> {
    backup: &'c str,
    manifest: &'c Manifest,
    saved: &'c SavedDatabase,
}

/// A backup may lack the uid, even if the database has one.
fn may_be_same(uid: u64, other: u64) -> bool {
    uid == other || uid == 0 || other == 0
}

impl PointFinder<'_> {
    /// The users of the database that `saved` is a copy of, from its newest copy or the archive after that. Gaps in the archive
    /// do not matter, and a damaged segment is reported as a note.
    ///
    /// # Errors
    /// If the store fails, or the master key is missing.
    pub(crate) async fn last_users(
        &self,
        backup: &StoredBackup,
        saved: &SavedDatabase,
    ) -> Result<LastUsers, BackupError> {
        let ListedCopy { backup: name, manifest, saved: newest } = self.newest_copy(backup, saved);
        let begun_ms = manifest.scheduled_ms.or_else(|| parse_time(&manifest.begun).ok());
        let mut known_ms = newest.log_time_ms().max(begun_ms.unwrap_or(0));
        if let Some(users) = self.archived_users(&manifest.cluster, newest, &mut known_ms).await? {
            return Ok(LastUsers { users, known_ms });
        }
        Ok(LastUsers { users: self.store.users(name, newest).await?, known_ms })
    }

    /// The newest copy of the same database, good or not.
    fn newest_copy<'c>(&'c self, backup: &'c StoredBackup, saved: &'c SavedDatabase) -> ListedCopy<'c> {
        let is_same = |other: &&SavedDatabase| {
            saved.id.is_some()
                && (other.id, &other.name) == (saved.id, &saved.name)
                && may_be_same(saved.uid, other.uid)
        };
        let copies = self.listed().iter().filter_map(|listed| {
            let manifest = listed.state.manifest().filter(|one| one.cluster == backup.manifest.cluster)?;
            Some(ListedCopy {
                backup: &listed.name,
                manifest,
                saved: manifest.databases.iter().find(is_same)?,
            })
        });
        copies.fold(ListedCopy { backup: &backup.name, manifest: &backup.manifest, saved }, |newest, copy| {
            if copy.saved.log_time_ms() >= newest.saved.log_time_ms() { copy } else { newest }
        })
    }

    /// The users in the last description after a copy, if there is one. Raises `known_ms` by what the archive shows.
    async fn archived_users(
        &self,
        cluster: &str,
        copy: &SavedDatabase,
        known_ms: &mut u64,
    ) -> Result<Option<Vec<SavedUser>>, BackupError> {
        let Some(id) = copy.id else { return Ok(None) };
        let store = self.store;
        let catalog = self.catalog(cluster).await?;
        let mut segments = catalog.segments_since(copy.log_time_ms().saturating_add(1));
        segments.reverse();
        let warn = |reason: &str| {
            store.reporter.note(&format!("warning: {} may lack a change of its users: {reason}", copy.name));
        };
        for (at, segment) in segments.iter().enumerate() {
            let examined = catalog.examine(store, segment, &segments[at..]).await?;
            let Ok(summary) = examined.inspect_err(|reason| warn(reason)) else { continue };
            let is_own = |(name, uid): &(Option<String>, u64)| {
                name.as_ref().is_none_or(|name| *name == copy.name) && may_be_same(*uid, copy.uid)
            };
            if summary.described.get(&id).is_some_and(is_own) {
                match store.description_in(cluster, segment, id).await {
                    Ok(described) => {
                        // A drop may have no description, and the last changes of users may then be missing.
                        let is_last =
                            summary.events_of(id).iter().any(|event| event.change == ArchiveChange::Dropped);
                        *known_ms = if is_last { u64::MAX } else { segment.name.resolved_ms.max(*known_ms) };
                        return Ok(described.map(|described| described.users));
                    }
                    Err(error @ BackupError::Segment { .. }) => warn(&error.to_string()),
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(None)
    }
}
