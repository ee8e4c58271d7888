//! The marker that identifies a schedule's destination: the object `destination.ID`, whose id is in the cluster map.
//!
//! A path or a bucket's name does not say which storage is behind it. An empty mount point, another file system and an
//! emptied bucket all lack the marker, and a store that [expects](BackupStore::expecting) it writes nothing there.

use std::path::Path;

use meridian_topology::BackupSchedule;
use tokio::task::spawn_blocking;

use super::BackupStore;
use crate::BackupError;

const CONTENTS: &str = "meridian writes scheduled backups here only while this file exists.\n";

fn marker_name(id: u64) -> String {
    format!("destination.{id:016x}")
}

/// Why a folder is not the destination, if it is not. Blocks.
fn folder_fault(folder: &Path, marker: Option<u64>) -> Option<String> {
    let wanted = marker.map_or(folder.to_owned(), |id| folder.join(marker_name(id)));
    match (wanted.try_exists(), marker) {
        (Ok(true), _) => None,
        (Ok(false), Some(id)) => Some(lost(id)),
        (Ok(false), None) => Some("the folder is no longer there".to_owned()),
        (Err(error), _) => Some(error.to_string()),
    }
}

fn lost(id: u64) -> String {
    format!("its marker {} is missing: it is not mounted, was emptied, or is another one", marker_name(id))
}

impl BackupStore {
    /// Makes every write fail while the destination lacks the marker with this id.
    #[must_use]
    pub fn expecting(self, marker: Option<u64>) -> BackupStore {
        BackupStore { marker, ..self }
    }

    pub(crate) async fn write_marker(&self, id: u64) -> Result<(), BackupError> {
        self.put(&[&marker_name(id)], CONTENTS).await
    }

    pub(crate) async fn has_marker(&self, id: u64) -> Result<bool, BackupError> {
        Ok(self.get(&[&marker_name(id)]).await?.is_some())
    }

    /// Whether this is a schedule's destination, under its name or another one. Credentials that may not read leave only the name.
    pub(crate) async fn is_destination_of(&self, schedule: &BackupSchedule) -> bool {
        match schedule.marker {
            _ if self.name == schedule.destination.trim_end_matches('/') => true,
            Some(id) => self.has_marker(id).await.unwrap_or(false),
            None => false,
        }
    }

    /// Checks that the expected marker is there. Without one, only that a folder still exists: a write would create it.
    ///
    /// # Errors
    /// If it is not, or the store fails.
    pub(crate) async fn check_marker(&self) -> Result<(), BackupError> {
        let fault = match (self.folder.clone(), self.marker) {
            (Some(folder), marker) => spawn_blocking(move || folder_fault(&folder, marker)).await?,
            (None, Some(id)) => (!self.has_marker(id).await?).then(|| lost(id)),
            (None, None) => None,
        };
        fault.map_or(Ok(()), |reason| Err(self.error_at("", reason)))
    }

    /// As [`BackupStore::check_marker`], but blocks, and checks nothing in a bucket.
    pub(super) fn check_folder(&self) -> Result<(), BackupError> {
        let fault = self.folder.as_ref().and_then(|folder| folder_fault(folder, self.marker));
        fault.map_or(Ok(()), |reason| Err(self.error_at("", reason)))
    }
}
