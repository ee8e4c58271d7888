//! Saves keys that are about to be removed or replaced to RDB files, so that an administrator can recover them.
//!
//! An encrypted node encrypts them too, for `meridian key decrypt`.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use meridian_cipher::MasterKeys;
use meridian_command::REDIS_VERSION;
use meridian_command::rdb::RdbWriter;
use meridian_engine::{RUN_SLOTS, SlotMoveOrder};
use meridian_rt::{Backoff, Retry, blocking, disk::Disk};
use meridian_storage::{Envelope, Keyring};
use meridian_topology::{DatabaseId, Slot, have_slot};
use tonic::Status;

use super::Checker;
use crate::{
    Shard,
    shard::{ShardState, consistency::DatabaseRuns, export::ReplicaExport},
};

/// The name of the folder, inside the data directory.
pub(crate) const SALVAGE_FOLDER: &str = "salvage";
/// A file is abandoned if it would leave less free space for the log than this, or than a quarter of the disk if that
/// is smaller.
const FREE_BYTES_MIN: u64 = 256 << 20;
/// The backoff and the timeout of a sweep's wait for prepared transactions.
const COMMIT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
const COMMIT_TIMEOUT: Duration = Duration::from_secs(15);

/// A node's folder of salvage files.
#[derive(Clone)]
pub(crate) struct SalvageFolder {
    disk: Arc<dyn Disk>,
    folder: PathBuf,
    keys: Keyring,
}

impl SalvageFolder {
    pub(crate) fn new(disk: Arc<dyn Disk>, data: &Path, keys: Keyring) -> SalvageFolder {
        SalvageFolder { disk, folder: data.join(SALVAGE_FOLDER), keys }
    }

    /// The paths of the completely written files.
    pub(super) fn files(&self) -> Vec<String> {
        // The folder usually does not exist.
        let names = self.disk.list(&self.folder).unwrap_or_default().into_iter();
        names
            .filter(|name| name.ends_with(".rdb") || name.ends_with(".rdb.enc"))
            .map(|name| self.folder.join(name).display().to_string())
            .collect()
    }

    /// Writes a replica's keys in these slot runs, one file per database. Returns the paths.
    pub(super) async fn save_runs(
        &self,
        shard: &Arc<Shard>,
        runs: &DatabaseRuns,
    ) -> Result<Vec<String>, Status> {
        let mut databases: BTreeMap<DatabaseId, BTreeSet<Slot>> = BTreeMap::new();
        for (database, first) in runs {
            databases
                .entry(*database)
                .or_default()
                .extend((*first..first.saturating_add(RUN_SLOTS)).filter_map(Slot::new));
        }
        let mut files = Vec::new();
        for (database, slots) in databases {
            files.push(self.save(shard.state(), "differing", database, slots).await?.0);
        }
        Ok(files)
    }

    /// Writes the keys of a database in these slots, durably. Returns the path and the number of keys.
    pub(crate) async fn save(
        &self,
        state: &Arc<ShardState>,
        kind: &str,
        database: DatabaseId,
        slots: BTreeSet<Slot>,
    ) -> Result<(String, u64), Status> {
        let now_ms = state.now_ms();
        let masters = self.keys.wrapping();
        let extension = if masters.is_some() { "rdb.enc" } else { "rdb" };
        let path = self
            .folder
            .join(format!("{kind}-shard-{}-database-{database}-{now_ms}.{extension}", state.shard));
        let export = ReplicaExport::begin(Arc::clone(state), database, slots)
            .map_err(|error| Status::aborted(error.to_string()))?;
        let this = self.clone();
        let name = path.display().to_string();
        let written = blocking::offload(move || {
            let partial = path.with_extension("partial");
            let keys = this.write(&partial, masters.as_deref(), export, now_ms / 1000).inspect_err(|_| {
                if let Err(error) = this.disk.remove(&partial) {
                    tracing::debug!(%error, "failed to remove a partial salvage file");
                }
            })?;
            this.disk.rename(&partial, &path)?;
            this.disk.sync_dir(&this.folder).map(|()| keys)
        });
        let keys = written.await.map_err(|error| Status::failed_precondition(format!("{name}: {error}")))?;
        Ok((name, keys))
    }

    fn write(
        &self,
        path: &Path,
        masters: Option<&MasterKeys>,
        mut export: ReplicaExport,
        now_s: u64,
    ) -> io::Result<u64> {
        self.disk.create_dir_all(&self.folder)?;
        let file = self.disk.open(path, true)?;
        let mut rdb = RdbWriter::new(export.rdb_version().into());
        let mut offset = 0;
        let mut keys = 0;
        let mut store = |bytes: &[u8]| {
            let space = self.disk.space(&self.folder)?;
            if space.free < FREE_BYTES_MIN.min(space.total / 4) + bytes.len() as u64 {
                return Err(io::ErrorKind::StorageFull.into());
            }
            file.write_at(bytes, offset).map(|()| offset += bytes.len() as u64)
        };
        let mut sealed = Vec::new();
        let mut envelope = masters.map(|masters| Envelope::begin(masters, &mut sealed)).transpose()?;
        let mut append = |bytes: &[u8]| match &mut envelope {
            None => store(bytes),
            Some(envelope) => {
                envelope.add(bytes, &mut sealed).and_then(|()| store(&sealed)).map(|()| sealed.clear())
            }
        };
        append(&rdb.begin(now_s, REDIS_VERSION, &[]))?;
        while let Some((items, count)) = export.next().map_err(io::Error::other)? {
            rdb.add(&items);
            append(&items)?;
            keys += count;
        }
        append(&rdb.end())?;
        if let Some(envelope) = envelope {
            envelope.end(&mut sealed)?;
            store(&sealed)?;
        }
        file.sync().map(|()| keys)
    }
}

impl Checker {
    /// Exports the stray keys of a shard that this node leads (keys in slots that it no longer owns), then removes
    /// them.
    pub(super) async fn sweep(&self, shard: &Arc<Shard>) -> Result<(), Status> {
        let map = self.current_map.map();
        for (database, runs) in shard.strays(&map) {
            let id = shard.id();
            // A transaction from before a recovery may still commit into these slots. A later one cannot.
            let mut retry = Retry::within(COMMIT_BACKOFF, COMMIT_TIMEOUT);
            let begun_ms = shard.now_ms();
            while shard.may_commit_from(database, begun_ms) {
                retry.wait().await.map_err(|_| Status::unavailable("stray keys wait for a transaction"))?;
            }
            let name = map.databases.get(&database).map(|database| database.name.as_str());
            let slots = Slot::all().filter(|slot| have_slot(&runs, *slot)).collect();
            let (file, keys) = self.salvage.save(shard.state(), "stray", database, slots).await.inspect_err(|status| {
                tracing::warn!(shard = %id, database = name, reason = status.message(), "stray keys are kept because they cannot be exported");
            })?;
            tracing::warn!(
                shard = %id, database = name, keys, file,
                "stray keys are exported and removed: their slots belong to another shard"
            );
            shard
                .order(database, SlotMoveOrder::Sweep { runs })
                .await
                .map_err(|error| Status::unavailable(error.to_string()))?;
        }
        if shard.free_moved().await { Ok(()) } else { Err(Status::unavailable("stray keys are left")) }
    }
}
