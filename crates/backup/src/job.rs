//! Runs one job of the backup schedule: copies and tests every database, writes the manifest, tests the archive,
//! and prunes.
//!
//! A database that fails does not discard the others: the manifest names it as missing. The manifest follows the tests, so
//! it says which copies are good, and pruning needs nothing else.
//!
//! An *extra* job is due only because some databases have lost writes. It copies those alone.

mod unchanged;

use std::{collections::BTreeMap, time::Duration};

use futures_util::{StreamExt, stream};
use meridian_admin::AdminError;
use meridian_router::{ExportOptions, limits::POSITIONS_MAX};
use meridian_rt::{Backoff, Retry, clock::wall_ms};
use meridian_topology::{
    BackupJob, BackupOutcome, BackupResult, ClusterMap, DatabaseId, ListedDatabase, TestedBackup,
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{
    BackupCluster, BackupError, BackupStore, ByteThrottle, Manifest, Pruned, SavedDatabase, SavedShard,
    create::{DatabaseCopier, Snapshot, SnapshotSource},
    error::interruptible,
    manifest::{MANIFEST_FILE, timestamp},
    name::scheduled_name,
    point::compare::test_archives,
    prune::prune_after_job,
    restore_test::test_restore,
};
use unchanged::PreviousCopies;

/// A shard gives a copy up once it retains this many bytes for it, or a quarter of the database's size if that is more.
const RETAINED_BYTES_MAX: u64 = 256 << 20;
/// How often, and at which intervals, a copy is begun until its shards record the database's changes.
const RECORDING_ATTEMPTS: u32 = 12;
const RECORDING_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(250));
/// The copy of a database up to this size mostly waits for round trips. A job runs one more of them at the same time for each
/// [`DATABASES_PER_COPY_IN_FLIGHT`] that are due. Larger ones run alone, because a restore test holds its database in memory.
const SMALL_BYTES_MAX: u64 = 8 << 20;
const COPIES_IN_FLIGHT_MAX: usize = 16;
const DATABASES_PER_COPY_IN_FLIGHT: usize = 20;

/// Runs `job`, which `map` assigns, against the schedule's destination. An encrypting schedule needs a store with its
/// master key. Once `stop` is cancelled, the job removes its files, unless it is writing the manifest.
#[meridian_rt::boxed(?Send)]
pub async fn run_job(
    store: &BackupStore,
    cluster: &BackupCluster,
    map: &ClusterMap,
    job: BackupJob,
    stop: &CancellationToken,
) -> BackupOutcome {
    match cluster.admin.list_databases(None).await {
        Ok(databases) => JobRun { store, source: cluster, map, job, stop }.run(&databases).await,
        Err(error) => {
            BackupOutcome { job: job.number, error: Some(error.to_string()), ..BackupOutcome::default() }
        }
    }
}

/// The cluster as a job sees it.
#[async_trait::async_trait]
trait JobSource: SnapshotSource {
    async fn is_dropped(&self, listed: &ListedDatabase) -> bool;

    /// The positions that snapshots of these databases would have now. Shards and databases may be missing.
    async fn positions(&self, databases: &[DatabaseId]) -> BTreeMap<DatabaseId, Vec<SavedShard>>;
}

#[async_trait::async_trait]
impl JobSource for BackupCluster {
    async fn is_dropped(&self, listed: &ListedDatabase) -> bool {
        match self.admin.database(&listed.database.name).await {
            Ok(now) => now.id != listed.id,
            Err(AdminError::NotFound(_)) => true,
            Err(_) => self.router.map().databases.get(&listed.id).is_none_or(|database| database.dropped),
        }
    }

    async fn positions(&self, databases: &[DatabaseId]) -> BTreeMap<DatabaseId, Vec<SavedShard>> {
        let positions = self.router.export_positions(databases).await.into_iter();
        let map = self.router.map();
        let saved =
            positions.map(|(id, shards)| (id, shards.iter().map(SavedShard::from).collect::<Vec<_>>()));
        let is_open = |id: &DatabaseId| {
            map.databases.get(id).is_some_and(|known| !known.dropped && !known.fence.is_closed())
        };
        saved.filter(|(id, shards)| is_open(id) && is_recorded(&map, *id, shards)).collect()
    }
}

/// Whether a copy at these positions is a base for the archive, or needs to be none.
fn is_recorded(map: &ClusterMap, id: DatabaseId, shards: &[SavedShard]) -> bool {
    let is_archived = map.backups.databases.get(&id).is_some_and(|record| record.is_archived);
    !is_archived || shards.iter().all(|shard| shard.timeline != 0)
}

#[async_trait::async_trait]
impl SnapshotSource for BackupCluster {
    fn router(&self) -> Option<&meridian_router::Router> {
        Some(&self.router)
    }

    async fn snapshot(&self, listed: &ListedDatabase, label: &str) -> Result<Snapshot, BackupError> {
        // Waiting for a shard that is down, once for each of its databases, would delay the others by hours.
        let shards = listed.database.slots.shards();
        if shards.iter().any(|shard| self.router.leader(*shard).is_none())
            && let Some(shard) =
                self.admin.shards_down().await?.into_iter().find(|down| shards.contains(down))
        {
            return Err(BackupError::Shard(format!("shard {shard} is down")));
        }
        // The data may exceed the memory.
        let share = (listed.estimated_size().memory_bytes / 4).min(meridian_rt::machine::memory_bytes() / 6);
        let retained_bytes_max = RETAINED_BYTES_MAX.max(share);
        let options = ExportOptions { only: None, retained_bytes_max };
        // A shard begins to record a moment after the map asks for it, and an earlier copy would be no base.
        let mut retry = Retry::times(RECORDING_BACKOFF, RECORDING_ATTEMPTS - 1);
        loop {
            let snapshot = Snapshot::begin(&self.router, listed, label, options).await?;
            if is_recorded(&self.router.map(), listed.id, &snapshot.shards) {
                return Ok(snapshot);
            }
            drop(snapshot);
            if retry.wait().await.is_err() {
                return Err(BackupError::Shard(
                    "its shards do not record changes for the archive yet".to_owned(),
                ));
            }
        }
    }
}

struct JobRun<'j> {
    store: &'j BackupStore,
    source: &'j dyn JobSource,
    map: &'j ClusterMap,
    job: BackupJob,
    stop: &'j CancellationToken,
}

impl JobRun<'_> {
    async fn run(&self, databases: &[ListedDatabase]) -> BackupOutcome {
        let begun = Instant::now();
        let only = self.map.backups.only_due();
        let mut outcome =
            BackupOutcome { job: self.job.number, is_extra: only.is_some(), ..BackupOutcome::default() };
        let is_due = |listed: &&ListedDatabase| only.as_ref().is_none_or(|only| only.contains(&listed.id));
        let (due, others): (Vec<_>, Vec<_>) = databases.iter().partition(is_due);
        let manifest = Manifest {
            scheduled_ms: Some(self.job.begun_ms),
            extra: outcome.is_extra,
            missing: others.iter().map(|listed| listed.database.name.clone()).collect(),
            ..Manifest::begin(self.map.cluster.to_string())
        };
        match Box::pin(self.back_up(&due, manifest)).await {
            Ok(results) => outcome.databases = results,
            Err(error) => outcome.error = Some(error.to_string()),
        }
        if outcome.databases.values().all(|result| matches!(result, BackupResult::CopyFailed(_))) {
            return outcome;
        }
        let name = scheduled_name(self.map.cluster, self.job);
        let test = Box::pin(test_archives(self.store, self.map, &name, &mut outcome.databases));
        // Without the test's result in the manifest, pruning could take a backup for dispensable that is not.
        let pruned = match interruptible(self.stop, test).await {
            Ok(()) => self.prune(begun.elapsed()).await.map_err(|error| format!("pruning: {error}")),
            Err(error) => Err(format!("the test of the archive: {error}")),
        };
        match pruned {
            Ok(pruned) => {
                outcome.error = pruned.error().map(|error| format!("pruning: {error}"));
                outcome.ranges = pruned.ranges;
            }
            Err(error) => outcome.error = Some(error),
        }
        outcome
    }

    async fn prune(&self, took: Duration) -> Result<Pruned, BackupError> {
        let pruned = interruptible(self.stop, prune_after_job(self.store, self.map, took)).await?;
        let reporter = &self.store.reporter;
        pruned.backups.iter().for_each(|name| reporter.note(&format!("pruned the backup {name}")));
        if pruned.segments > 0 {
            reporter.note(&format!("pruned {} segments of the archive", pruned.segments));
        }
        Ok(pruned)
    }

    /// Makes the backup, unless no database can be copied.
    async fn back_up(
        &self,
        due: &[&ListedDatabase],
        mut manifest: Manifest,
    ) -> Result<BTreeMap<DatabaseId, BackupResult>, BackupError> {
        let JobRun { store, source, map, job, stop } = *self;
        let name = scheduled_name(map.cluster, job);
        let mut copier = DatabaseCopier { store, source, backup: &name, keys: None, stop };
        copier.begin(&mut manifest, self.check_key()?).await?;
        store.create_private_folder(&name)?;
        let mut results = BTreeMap::new();
        let previous = async { Ok::<_, BackupError>(Box::pin(PreviousCopies::read(store, map, due)).await) };
        let mut previous = interruptible(stop, previous).await.unwrap_or_default();
        let in_flight = due.len().div_ceil(DATABASES_PER_COPY_IN_FLIGHT).clamp(1, COPIES_IN_FLIGHT_MAX);
        let is_small = |listed: &&ListedDatabase| {
            listed.size.value().is_some_and(|size| size.memory_bytes <= SMALL_BYTES_MAX)
        };
        for page in due.chunks(POSITIONS_MAX) {
            let mut unchanged = Box::pin(previous.reuse(&copier, source, page)).await;
            for run in page.chunk_by(|one, next| is_small(one) && is_small(next)) {
                let copies = run.iter().map(|listed| {
                    let copier = &copier;
                    let reused = unchanged.remove(&listed.id);
                    Box::pin(async move {
                        match reused {
                            Some((saved, tested)) => Some((Some(saved), BackupResult::Tested(tested))),
                            None if stop.is_cancelled() => None,
                            None => self.copy_and_test(copier, listed).await,
                        }
                    })
                });
                // Every copy that has begun ends by itself, so that it can abort its upload.
                let copied: Vec<_> = stream::iter(copies).buffered(in_flight).collect().await;
                if stop.is_cancelled() {
                    return Err(store.discard(&name, BackupError::Interrupted).await);
                }
                for (listed, (saved, result)) in
                    run.iter().zip(copied).filter_map(|(listed, one)| Some((listed, one?)))
                {
                    manifest.missing.extend(saved.is_none().then(|| listed.database.name.clone()));
                    manifest.databases.extend(saved);
                    results.insert(listed.id, result);
                }
            }
        }
        if manifest.databases.is_empty() {
            if let Err(error) = interruptible(stop, store.remove(&name)).await {
                store.reporter.note(&format!("the empty backup could not be removed: {error}"));
            }
            return Ok(results);
        }
        manifest.ended = timestamp(wall_ms());
        // The files stay after an error: the manifest may have been written, and only its answer lost.
        let written = store.complete(&name, &manifest).await;
        match store.manifest(&name).await {
            Ok(Some(read)) if read == manifest => Ok(results),
            Ok(_) => {
                written.and(Err(store.error_at(&name, format!("{MANIFEST_FILE} is not as it was written"))))
            }
            Err(reason) => written.and(Err(store.error_at(&name, reason))),
        }
    }

    /// Whether the backup is to be encrypted. A node with another key would make backups that pass their test, displace
    /// the older ones, and cannot be opened with the operator's key.
    fn check_key(&self) -> Result<bool, BackupError> {
        let Some(key) = self.map.backups.schedule.as_ref().and_then(|schedule| schedule.key.as_ref()) else {
            return Ok(false);
        };
        if self.store.has_master(key) {
            return Ok(true);
        }
        let node = self.job.node;
        Err(BackupError::Invalid(format!(
            "the backup_key_file of node {node} lacks the schedule's backup key {key}"
        )))
    }

    /// The manifest's entry for a database, unless it is missing, and its result. `None` if it was dropped meanwhile.
    async fn copy_and_test(
        &self,
        copier: &DatabaseCopier<'_>,
        listed: &ListedDatabase,
    ) -> Option<(Option<SavedDatabase>, BackupResult)> {
        // The upload of a file would create a folder that is no longer there.
        let copied = match interruptible(self.stop, self.store.check_marker()).await {
            Ok(()) => copier.copy(listed, &listed.database.name, &mut ByteThrottle::new(0)).await,
            Err(error) => Err(error),
        };
        // Its shards may have freed its keys before the snapshot, which would then displace its last good copy.
        if self.source.is_dropped(listed).await {
            return None;
        }
        let (mut saved, taken_ms) = match copied {
            Ok(copied) => copied,
            Err(error) => return Some((None, BackupResult::CopyFailed(error.to_string()))),
        };
        if let Some(flaw) = saved.flaw() {
            return Some((Some(saved), BackupResult::TestFailed(flaw.to_owned())));
        }
        let stopwatch = self.store.pace.stopwatch();
        let test = Box::pin(test_restore(self.store, copier.backup, &saved));
        let result = match interruptible(self.stop, test).await {
            Ok(()) => {
                let test_ms =
                    *saved.test_ms.insert(u64::try_from(stopwatch().as_millis()).unwrap_or(u64::MAX));
                BackupResult::Tested(TestedBackup {
                    name: copier.backup.to_owned(),
                    taken_ms,
                    test_ms,
                    archive_error: None,
                })
            }
            Err(error) => BackupResult::TestFailed(error.to_string()),
        };
        Some((Some(saved), result))
    }
}

#[cfg(test)]
pub(crate) mod tests;
