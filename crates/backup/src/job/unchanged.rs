//! Skips the databases that have not changed since their last good backup.
//!
//! The job neither exports nor restores such a database. It copies the previous file inside the destination, with the
//! shards' present positions. Every backup therefore stays whole by itself, and is a base for the archive.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use meridian_rt::clock::wall_ms;
use meridian_topology::{ClusterMap, DatabaseId, ListedDatabase, TestedBackup};

use super::JobSource;
use crate::{
    BackupError, BackupStore, SavedDatabase, SavedShard, create::DatabaseCopier, error::interruptible,
    manifest::timestamp,
};

/// How many files are copied at the same time.
const FILES_IN_FLIGHT: usize = 16;

/// The last good copy of each database, with the name of its backup.
#[derive(Default)]
pub(super) struct PreviousCopies(BTreeMap<DatabaseId, (String, SavedDatabase)>);

impl PreviousCopies {
    /// Reads the manifests that the map names for these databases. One that cannot be read has no copies.
    pub(super) async fn read(
        store: &BackupStore,
        map: &ClusterMap,
        databases: &[&ListedDatabase],
    ) -> PreviousCopies {
        let last_good = |id: DatabaseId| Some(&map.backups.databases.get(&id)?.tested.as_ref()?.name);
        let names: BTreeSet<&String> = databases.iter().filter_map(|listed| last_good(listed.id)).collect();
        let mut copies = PreviousCopies::default();
        for name in names {
            let unread =
                |reason: &String| store.reporter.note(&format!("no file of {name} is used again: {reason}"));
            let Ok(Some(manifest)) = store.manifest(name).await.inspect_err(unread) else { continue };
            for saved in manifest.databases {
                let id = saved.id.map(DatabaseId).filter(|id| last_good(*id) == Some(name));
                copies.0.extend(id.map(|id| (id, (name.clone(), saved))));
            }
        }
        copies
    }

    /// Reuses the files of those of the databases that have not changed. Any other database must be exported, like one whose
    /// file cannot be copied.
    pub(super) async fn reuse(
        &mut self,
        copier: &DatabaseCopier<'_>,
        source: &dyn JobSource,
        databases: &[&ListedDatabase],
    ) -> BTreeMap<DatabaseId, (SavedDatabase, TestedBackup)> {
        let mut copies: BTreeMap<_, _> =
            databases.iter().filter_map(|listed| self.0.remove_entry(&listed.id)).collect();
        copies.retain(|_, (_, saved)| {
            saved.test_ms.is_some()
                && !saved.shards.is_empty()
                && saved.shards.iter().all(|shard| shard.revision != 0)
        });
        let ids: Vec<DatabaseId> = copies.keys().copied().collect();
        let taken_ms = wall_ms();
        let positions = async {
            copier.store.check_marker().await?;
            Ok::<_, BackupError>(source.positions(&ids).await)
        };
        // The copies of these databases meet the same error, and report it.
        let mut positions = if ids.is_empty() {
            BTreeMap::new()
        } else {
            interruptible(copier.stop, positions).await.unwrap_or_default()
        };
        let unchanged = databases.iter().filter_map(|listed| {
            let ((from, previous), shards) = copies.remove(&listed.id).zip(positions.remove(&listed.id))?;
            has_data_of(&shards, &previous.shards).then_some(async move {
                let note = |error: &BackupError| {
                    copier
                        .store
                        .reporter
                        .note(&format!("{} is unchanged, but is copied again: {error}", previous.name));
                };
                let saved = reuse_file(copier, listed, &from, &previous).await.inspect_err(note).ok()??;
                let tested = TestedBackup {
                    name: copier.backup.to_owned(),
                    taken_ms,
                    test_ms: previous.test_ms?,
                    archive_error: None,
                };
                Some((listed.id, (SavedDatabase { taken: timestamp(taken_ms), shards, ..saved }, tested)))
            })
        });
        let reused: Vec<_> = stream::iter(unchanged).buffer_unordered(FILES_IN_FLIGHT).collect().await;
        reused.into_iter().flatten().collect()
    }
}

/// Whether the shards hold the same data at both positions, and have not diverged since.
fn has_data_of(now: &[SavedShard], before: &[SavedShard]) -> bool {
    let is_same = |(now, before): (&SavedShard, &SavedShard)| {
        (now.shard, now.revision, now.slot_version, &now.slots)
            == (before.shard, before.revision, before.slot_version, &before.slots)
            && !now.diverged
    };
    now.len() == before.len() && now.iter().zip(before).all(is_same)
}

/// The new entry, without its time and positions. `None` if the file would have another name or key.
async fn reuse_file(
    copier: &DatabaseCopier<'_>,
    listed: &ListedDatabase,
    from: &str,
    previous: &SavedDatabase,
) -> Result<Option<SavedDatabase>, BackupError> {
    let (mut saved, _) = copier.describe(listed).await?;
    let key = |saved: &SavedDatabase| saved.encryption.as_ref().map(|encryption| encryption.key.clone());
    if (saved.uid, &saved.file, key(&saved)) != (previous.uid, &previous.file, key(previous)) {
        return Ok(None);
    }
    let copy = copier.store.duplicate(previous, from, copier.backup);
    copier.store.write_unless_stopped(copier.stop, copy).await?;
    copier.add_config(listed.id, &mut saved).await?;
    let SavedDatabase { keys, bytes, test_ms, .. } = *previous;
    Ok(Some(SavedDatabase {
        keys,
        bytes,
        test_ms,
        sha256: previous.sha256.clone(),
        unchanged: true,
        ..saved
    }))
}
