//! Remembers that a start has cut off the end of the log.
//!
//! An unreadable last batch is usually a torn write, but it may have been acknowledged and damaged afterwards. Only other
//! replicas can tell. Opening the log overwrites the evidence, so it first creates the empty file `cut`, which stays until the
//! log's user has stored the doubt in its own records.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use meridian_rt::disk::Disk;

pub(super) const FILE: &str = "cut";

/// The notice that a log may lack its last appends, truncations and purges. It lacks no vote that was reported as durable.
#[derive(Clone)]
pub struct Cut {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
}

impl Cut {
    /// Creates the file durably.
    pub(super) fn record(disk: Arc<dyn Disk>, directory: &Path) -> io::Result<Cut> {
        disk.open(&directory.join(FILE), true)?.sync()?;
        disk.sync_dir(directory)?;
        Ok(Cut { disk, directory: directory.to_owned() })
    }

    /// Keeps later starts from repeating the notice.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn dismiss(&self) -> io::Result<()> {
        self.disk.remove(&self.directory.join(FILE))?;
        self.disk.sync_dir(&self.directory)
    }
}
