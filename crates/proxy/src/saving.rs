//! Writes the RDB file of SAVE and BGSAVE, and keeps the status that INFO reports.

use std::{
    fs::File,
    io::{self, Write},
    path::Path,
    sync::Arc,
};

use meridian_router::{RdbStream, Router};
use meridian_rt::{
    blocking::offload,
    clock::{Instant, wall_micros},
    disk::{Disk, RealDisk},
};
use meridian_topology::DatabaseId;
use parking_lot::Mutex;

/// The name of the file, as in Redis.
pub(crate) const FILE: &str = "dump.rdb";

/// The snapshot status that INFO reports.
#[derive(Clone, Debug)]
pub(crate) struct SaveStatus {
    /// When the running save started, if there is one.
    pub(crate) since: Option<Instant>,
    /// When the last save finished, or else when the process started, in Unix seconds.
    pub(crate) at_s: u64,
    /// Duration of the last successful save in seconds, if there was one.
    pub(crate) took_s: Option<u64>,
    pub(crate) failed: bool,
    pub(crate) count: u64,
}

/// Writes snapshot files, one at a time.
#[derive(Debug)]
pub(crate) struct SnapshotSaver(Mutex<SaveStatus>);

impl Default for SnapshotSaver {
    fn default() -> SnapshotSaver {
        let at_s = now_s();
        SnapshotSaver(Mutex::new(SaveStatus { since: None, at_s, took_s: None, failed: false, count: 0 }))
    }
}

impl SnapshotSaver {
    /// The current status.
    pub(crate) fn saved(&self) -> SaveStatus {
        self.0.lock().clone()
    }

    /// Starts a save. Returns `None` if one is already running.
    pub(crate) fn begin(self: &Arc<Self>) -> Option<SaveInProgress> {
        let mut saved = self.0.lock();
        if saved.since.is_some() {
            return None;
        }
        saved.since = Some(Instant::now());
        Some(SaveInProgress(Arc::clone(self)))
    }
}

/// A running save. Dropping it before it completes marks the save as failed.
#[derive(Debug)]
pub(crate) struct SaveInProgress(Arc<SnapshotSaver>);

impl SaveInProgress {
    /// Writes the default database to [`FILE`] in `directory`, replacing any existing file.
    pub(crate) async fn write(self, router: &Router, directory: &Path) -> Result<(), String> {
        let path = directory.join(FILE);
        let written = write_file(router, &path).await;
        match &written {
            Ok(keys) => {
                tracing::info!(keys, file = %path.display(), "snapshot file written");
                let mut saved = self.0.0.lock();
                let took = saved.since.take().map(|since| since.elapsed().as_secs());
                (saved.at_s, saved.took_s, saved.failed) = (now_s(), took, false);
                saved.count += 1;
            }
            Err(error) => tracing::error!(error, "no snapshot file was written"),
        }
        written.map(drop)
    }
}

impl Drop for SaveInProgress {
    fn drop(&mut self) {
        let mut saved = self.0.0.lock();
        if saved.since.take().is_some() {
            saved.failed = true;
        }
    }
}

/// Writes the default database to a file and returns the number of keys. The file is replaced atomically: readers see
/// the old one or the complete new one.
async fn write_file(router: &Router, path: &Path) -> Result<u64, String> {
    let partial = path.with_extension(format!("{}.partial", std::process::id()));
    let result = write_partial(router, &partial, path).await;
    if result.is_err() {
        // The temporary file may never have been created.
        let _ = offload(move || RealDisk.remove(&partial)).await;
    }
    result
}

async fn write_partial(router: &Router, partial: &Path, path: &Path) -> Result<u64, String> {
    let on_disk = |error: io::Error| format!("{}: {error}", path.display());
    let mut snapshot =
        RdbStream::begin(router, DatabaseId::DEFAULT).await.map_err(|error| error.to_string())?;
    let partial = partial.to_owned();
    let target = path.to_owned();
    let created = partial.clone();
    // Not `RealDisk::open`, which makes files private: backup jobs of other users read this one, so the umask decides.
    let mut file = offload(move || File::create(created)).await.map_err(on_disk)?;
    while let Some(piece) = snapshot.next().await.map_err(|error| error.to_string())? {
        file = offload(move || file.write_all(&piece).map(|()| file)).await.map_err(on_disk)?;
    }
    let finish = move || {
        file.sync_all()?;
        RealDisk.rename(&partial, &target)?;
        let folder = target.parent().filter(|parent| !parent.as_os_str().is_empty());
        RealDisk.sync_dir(folder.unwrap_or(Path::new(".")))
    };
    offload(finish).await.map_err(on_disk)?;
    Ok(snapshot.keys)
}

fn now_s() -> u64 {
    wall_micros() / 1_000_000
}
