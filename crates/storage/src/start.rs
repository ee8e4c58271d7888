//! Opens all storage of a node in two phases, so that a start that is refused changes nothing on disk.
//!
//! [`Inspection`] reads and verifies the directory through a disk that rejects changes. Only its result, [`Verified`],
//! can create, repair and clean up files, and it fails only if the disk does.

use std::{io, path::Path, sync::Arc};

use meridian_rt::disk::Disk;
use meridian_topology::Format;

use crate::{
    DataDir, Identity, Keyring, LOG_FOLDER, Log, LogOptions, OpenError, SNAPSHOTS_FOLDER, SPOOL_FOLDER,
    Snapshots, Spool,
    directory::{FoundDirectory, IDENTITY_FILE, read_identity},
    log::FoundLog,
    read_only::ReadOnlyDisk,
};

/// A test of a group's number.
pub type GroupFilter = Box<dyn Fn(u32) -> bool + Send>;

/// The configuration of a node's storage.
pub struct StorageOptions {
    /// The log's options. Their keys are replaced by those of the [`Inspection`].
    pub log: LogOptions,
    /// The size limit of the spool, in bytes.
    pub spool_bytes: u64,
    /// The groups that other nodes can rebuild, or that have left this node. A corrupt snapshot of any other group is an error.
    pub has_other_copies: GroupFilter,
    /// The groups whose spool files are kept.
    pub is_placed: GroupFilter,
}

/// A locked data directory whose identity and keys were read.
pub struct Inspection {
    disk: Arc<dyn Disk>,
    directory: FoundDirectory,
    keys: Keyring,
}

/// A locked data directory that has passed all checks. Dropping it leaves the directory as it was found.
pub struct Verified {
    inspection: Inspection,
    log: FoundLog,
    options: StorageOptions,
}

/// The open storage of a node; clones share it.
#[derive(Clone)]
pub struct Storage {
    /// The write-ahead log.
    pub log: Log,
    /// The snapshot files.
    pub snapshots: Snapshots,
    /// The archive's spool.
    pub spool: Spool,
}

impl Inspection {
    /// Locks the directory, which need not exist, and loads its data keys into `keys`. `newest` is the newest format
    /// that this version can read.
    ///
    /// # Errors
    /// If another process holds the directory, it has a newer format, its identity is corrupt, a key is missing, or
    /// the disk fails.
    pub fn begin(
        disk: Arc<dyn Disk>,
        path: &Path,
        newest: Format,
        keys: Keyring,
    ) -> Result<Inspection, OpenError> {
        let directory = FoundDirectory::read(&ReadOnlyDisk::of(&disk), path, newest)?;
        keys.unlock(Arc::clone(&disk), path).map_err(|error| keys.explain(error))?;
        Ok(Inspection { disk, directory, keys })
    }

    /// The owner of a directory that another process may hold, or `None` if it was never claimed.
    ///
    /// # Errors
    /// If it has a newer format, its identity is corrupt, or `keys` lack the master key of its data keys.
    pub fn peek(
        disk: &Arc<dyn Disk>,
        path: &Path,
        newest: Format,
        keys: &Keyring,
    ) -> Result<Option<Identity>, OpenError> {
        let found = read_identity(&ReadOnlyDisk::of(disk), &path.join(IDENTITY_FILE), newest)?;
        found.map(|(identity, _)| keys.check_masters(disk, path).map(|()| identity)).transpose()
    }

    /// The directory's owner, or `None` if it was never claimed.
    pub fn identity(&self) -> Option<Identity> {
        self.directory.identity
    }

    /// The format that the directory is marked with.
    pub fn format(&self) -> Format {
        self.directory.format
    }

    /// The disk, for reading the caller's own files. It rejects all changes.
    pub fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(ReadOnlyDisk::of(&self.disk))
    }

    /// Verifies the log, the snapshots and the spool.
    ///
    /// # Errors
    /// If acknowledged data is corrupt or missing, a file has another key, the directory has data but no identity, or
    /// the disk fails.
    pub fn verify(self, mut options: StorageOptions) -> Result<Verified, OpenError> {
        options.log.keys = self.keys.clone();
        let log = self.read_files(&options).map_err(|error| self.keys.explain(error))?;
        Ok(Verified { inspection: self, log, options })
    }

    fn read_files(&self, options: &StorageOptions) -> Result<FoundLog, OpenError> {
        let disk = ReadOnlyDisk::of(&self.disk);
        let path = &self.directory.path;
        let log = FoundLog::read(&disk, &path.join(LOG_FOLDER), &options.log)?;
        let has_snapshots =
            Snapshots::verify(&disk, &path.join(SNAPSHOTS_FOLDER), &self.keys, &options.has_other_copies)?;
        let spool = path.join(SPOOL_FOLDER);
        Spool::verify(&disk, &spool, &options.is_placed).map_err(OpenError::io(&spool))?;
        // The node would otherwise join as a new one, with the votes and entries of its former self.
        if self.identity().is_none() && (log.has_groups() || has_snapshots) {
            return Err(OpenError::NoIdentity { path: path.join(IDENTITY_FILE) });
        }
        Ok(log)
    }
}

impl Verified {
    /// Creates the missing files, repairs the copies of the keys, and deletes the remains of a crash. The log exists
    /// from here on, so a directory that is claimed later always has one.
    ///
    /// # Errors
    /// If the disk fails, which leaves the directory as a crash would; or if another process has just created it.
    pub fn open(self) -> Result<(DataDir, Storage), OpenError> {
        let Verified { inspection: Inspection { disk, directory, keys }, log, options } = self;
        let mut directory = directory.open(Arc::clone(&disk))?;
        // No older format is written, so the releases that know only those must refuse the directory.
        directory.raise_format(Format::PREVIOUS)?;
        if keys.has_master() {
            let unwritten = |error: io::Error| {
                io::Error::new(error.kind(), format!("the data keys cannot be written: {error}"))
            };
            keys.activate().map_err(unwritten).map_err(OpenError::io(directory.path()))?;
        }
        let log = log.open(Arc::clone(&disk), options.log)?;
        let snapshots = Snapshots::open_with(
            Arc::clone(&disk),
            &directory.snapshots(),
            keys.clone(),
            options.has_other_copies,
        )?;
        let folder = directory.path().join(SPOOL_FOLDER);
        let spool = Spool::open(disk, &folder, keys, options.spool_bytes, options.is_placed)
            .map_err(OpenError::io(&folder))?;
        Ok((directory, Storage { log, snapshots, spool }))
    }
}

#[cfg(test)]
mod tests;
