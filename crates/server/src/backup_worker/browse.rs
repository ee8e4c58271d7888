//! Lists the backups and the archived flushes at a destination, for the management API.

use std::sync::Arc;

use futures_util::FutureExt;
use meridian_admin::stored::BROWSE_TIMEOUT;
use meridian_backup::{BackupState, BackupStore, DatabaseEvent, ListedBackup, SavedDatabase, list_events};
use meridian_node::BackupBrowser;
use meridian_proto::admin::{
    BrowseBackupsRequest, BrowseBackupsResponse, StoredBackup, StoredCopy, StoredFlush,
};
use tokio::{sync::Semaphore, time::timeout};

use super::{JobError, PROBE_RETRY_TIMEOUT, Priority, on_own_thread, reporter};

/// The most listings that run at once. One that hangs keeps its permit, so a dead mount costs no more threads than these.
const LISTINGS_MAX: usize = 2;
/// The most backups or flushes in a response.
const LISTED_MAX: usize = 1000;

pub(super) fn browser() -> BackupBrowser {
    let permits = Arc::new(Semaphore::new(LISTINGS_MAX));
    Box::new(move |destination, request| {
        let permits = Arc::clone(&permits);
        let late = format!("{destination} does not answer in time");
        let listed = async move {
            let permit = permits.acquire_owned().await;
            let work = async move || {
                let _permit = permit;
                list(&destination, &request).await
            };
            on_own_thread(Priority::Usual, work).await
        };
        async move { timeout(BROWSE_TIMEOUT, listed).await.map_err(|_| late)? }.boxed()
    })
}

async fn list(destination: &str, request: &BrowseBackupsRequest) -> Result<BrowseBackupsResponse, JobError> {
    let store = BackupStore::open(destination, PROBE_RETRY_TIMEOUT, reporter())?;
    let database = request.database.as_deref();
    let mut response = BrowseBackupsResponse { destination: destination.to_owned(), ..Default::default() };
    match request.flushes_since_ms {
        Some(since_ms) => {
            response.flushes =
                list_events(&store, database, since_ms).await?.into_iter().map(flush).collect();
            response.flushes.sort_by_key(|flush| std::cmp::Reverse(flush.time_ms));
            response.flushes.truncate(LISTED_MAX);
        }
        None => {
            let is_wanted = |backup: &StoredBackup| database.is_none() || !backup.databases.is_empty();
            let listed = store.list().await?.into_iter().rev().map(|listed| backup(listed, database));
            response.backups = listed.filter(is_wanted).take(LISTED_MAX).collect();
        }
    }
    Ok(response)
}

fn backup(ListedBackup { name, state }: ListedBackup, database: Option<&str>) -> StoredBackup {
    let (state, error, manifest) = match state {
        BackupState::Complete(manifest) => (manifest.state_name(), None, Some(manifest)),
        BackupState::Damaged(manifest, damage) => ("damaged", Some(damage.to_string()), Some(manifest)),
        BackupState::Unreadable(reason) => ("unreadable", Some(reason), None),
        BackupState::Incomplete => ("incomplete", None, None),
    };
    let copies = manifest.iter().flat_map(|manifest| &manifest.databases);
    StoredBackup {
        name,
        state: state.to_owned(),
        error,
        scheduled: manifest.as_ref().is_some_and(|manifest| manifest.scheduled_ms.is_some()),
        databases: copies.filter(|saved| database.is_none_or(|name| name == saved.name)).map(copy).collect(),
        begun: manifest.map(|manifest| manifest.begun),
    }
}

fn copy(saved: &SavedDatabase) -> StoredCopy {
    StoredCopy {
        name: saved.name.clone(),
        taken: saved.taken.clone(),
        keys: saved.keys,
        bytes: saved.bytes,
        encrypted: saved.encryption.is_some(),
        tested: saved.test_ms.is_some(),
    }
}

fn flush(event: DatabaseEvent) -> StoredFlush {
    let (kind, db_indexes) = event.words();
    StoredFlush {
        id: event.id().to_string(),
        time_ms: event.time_ms,
        kind: kind.to_owned(),
        numbered_databases: db_indexes.into_iter().map(u32::from).collect(),
        keys: event.keys,
        database: event.database,
    }
}
