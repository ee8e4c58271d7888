//! Opens a node's data directory, which one process holds at a time and which belongs permanently to one node of one
//! cluster.
//!
//! The file `lock` is held while the process lives. The file `identity` names the cluster, the node and the
//! directory's format. It is created when the node joins, and is text so that an operator can read it. `keys`, `log/`,
//! `snapshots/` and `spool/` belong to the other modules.

use std::{
    io,
    num::NonZeroU32,
    path::{Path, PathBuf},
    sync::Arc,
};

use meridian_rt::disk::{Disk, Lock};
use meridian_topology::Format;

use crate::{OpenError, read_only::ReadOnlyDisk};

/// The folder of the log, inside the data directory.
pub const LOG_FOLDER: &str = "log";
/// The folder of the snapshots, inside the data directory.
pub const SNAPSHOTS_FOLDER: &str = "snapshots";
/// The folder of the archive's spool, inside the data directory.
pub const SPOOL_FOLDER: &str = "spool";
/// The folder of the trees of spilled replicas, inside the data directory.
pub const TREES_FOLDER: &str = "trees";

pub(crate) const IDENTITY_FILE: &str = "identity";
const LOCK_FILE: &str = "lock";

const TITLE: &str = "meridian data directory, format ";
/// The maximum size of an identity file, in bytes.
const IDENTITY_BYTES: usize = 512;

/// The entries that a process may create in its data directory, and the one that a file system creates at its root.
const OWN_ENTRIES: [&str; 19] = [
    "applying",
    LOCK_FILE,
    IDENTITY_FILE,
    "identity.tmp",
    "keys",
    "keys.next",
    "keys.copy",
    "keys.copy.next",
    LOG_FOLDER,
    SNAPSHOTS_FOLDER,
    SPOOL_FOLDER,
    TREES_FOLDER,
    "salvage",
    "map",
    "map.next",
    "token",
    "token.next",
    "audit.log",
    "lost+found",
];

/// Restricts a data directory to its owner, because earlier versions created it readable by others. A directory that
/// also holds unrelated files is left unchanged, and only files written from now on are private.
pub fn make_private(disk: &dyn Disk, path: &Path) {
    match disk.make_private(path, &OWN_ENTRIES) {
        Ok(true) => {
            tracing::info!(path = %path.display(), "only the owner can read this directory from now on")
        }
        Ok(false) => {}
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "others may be able to read this directory")
        }
    }
}

/// The node and cluster that own a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's id.
    pub cluster: u128,
    /// The node's id in the cluster.
    pub node: u64,
}

/// An open data directory; dropping it lets another process open it.
pub struct DataDir {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    identity: Option<Identity>,
    /// The directory's format. Versions that do not support it must refuse to open the directory.
    format: Format,
    _lock: Box<dyn Lock>,
}

/// A data directory as a start has found it.
pub(crate) struct FoundDirectory {
    pub(crate) path: PathBuf,
    pub(crate) identity: Option<Identity>,
    pub(crate) format: Format,
    /// `None` if the file `lock` is missing, so that no process holds the directory.
    lock: Option<Box<dyn Lock>>,
}

impl FoundDirectory {
    /// Locks the directory if it has a lock file, and reads its identity.
    pub(crate) fn read(
        disk: &ReadOnlyDisk,
        path: &Path,
        newest: Format,
    ) -> Result<FoundDirectory, OpenError> {
        let lock = match take_lock(disk, path) {
            Err(OpenError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => None,
            lock => Some(lock?),
        };
        let (identity, format) = match read_identity(disk, &path.join(IDENTITY_FILE), newest)? {
            Some((identity, format)) => (Some(identity), format),
            None => (None, Format::FIRST),
        };
        Ok(FoundDirectory { path: path.to_owned(), identity, format, lock })
    }

    /// Creates the directory and its lock file if they are missing, and restricts it to its owner.
    pub(crate) fn open(self, disk: Arc<dyn Disk>) -> Result<DataDir, OpenError> {
        let FoundDirectory { path, identity, format, lock } = self;
        let lock = match lock {
            Some(lock) => lock,
            // Another process has come since the directory was read, and may have changed it.
            None if disk.open(&path.join(LOCK_FILE), false).is_ok() => return Err(OpenError::InUse { path }),
            None => {
                disk.create_dir_all(&path).map_err(OpenError::io(&path))?;
                take_lock(&*disk, &path)?
            }
        };
        make_private(&*disk, &path);
        Ok(DataDir { disk, path, identity, format, _lock: lock })
    }
}

fn take_lock(disk: &dyn Disk, directory: &Path) -> Result<Box<dyn Lock>, OpenError> {
    let path = directory.join(LOCK_FILE);
    disk.lock(&path).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => OpenError::InUse { path: directory.to_owned() },
        _ => OpenError::io(&path)(error),
    })
}

impl DataDir {
    /// Opens and locks a data directory, and creates it if it is missing. `newest` is the newest format that this
    /// version can read.
    ///
    /// # Errors
    /// If another process holds the lock, the directory has a newer format, its identity file is corrupt, or the disk
    /// fails.
    pub fn open(disk: Arc<dyn Disk>, path: &Path, newest: Format) -> Result<DataDir, OpenError> {
        FoundDirectory::read(&ReadOnlyDisk::of(&disk), path, newest)?.open(disk)
    }

    /// The directory's owner, or `None` if it was never claimed.
    pub fn identity(&self) -> Option<Identity> {
        self.identity
    }

    /// Durably and permanently assigns the directory to a node. Idempotent.
    ///
    /// # Errors
    /// If the directory belongs to another node, or the disk fails.
    pub fn claim(&mut self, wanted: Identity) -> Result<(), OpenError> {
        match self.identity {
            Some(found) if found == wanted => Ok(()),
            Some(found) => Err(OpenError::Foreign { path: self.path.clone(), found, wanted }),
            None => {
                self.write_identity(wanted, self.format)?;
                self.identity = Some(wanted);
                Ok(())
            }
        }
    }

    /// Durably raises the directory's format, so that versions without support for it refuse the directory. Returns
    /// false and does nothing if the directory already has this format or a newer one. An unclaimed directory gets
    /// the format when it is claimed.
    ///
    /// # Errors
    /// If the disk fails. The directory then keeps its earlier format.
    pub fn raise_format(&mut self, format: Format) -> Result<bool, OpenError> {
        if self.format.includes(format) {
            return Ok(false);
        }
        if let Some(identity) = self.identity {
            self.write_identity(identity, format)?;
        }
        self.format = format;
        Ok(true)
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The directory of the write-ahead log.
    pub fn log(&self) -> PathBuf {
        self.path.join(LOG_FOLDER)
    }

    /// The directory of the snapshots.
    pub fn snapshots(&self) -> PathBuf {
        self.path.join(SNAPSHOTS_FOLDER)
    }

    fn write_identity(&self, identity: Identity, format: Format) -> Result<(), OpenError> {
        let path = self.path.join(IDENTITY_FILE);
        let write = || {
            let temporary = self.path.join("identity.tmp");
            let file = self.disk.open(&temporary, true)?;
            file.set_len(0)?;
            file.write_at(encode(identity, format).as_bytes(), 0)?;
            file.sync()?;
            self.disk.rename(&temporary, &path)?;
            self.disk.sync_dir(&self.path)
        };
        write().map_err(OpenError::io(&path))
    }
}

fn encode(identity: Identity, format: Format) -> String {
    let text = format!("{TITLE}{format}\ncluster {:032x}\nnode {}\n", identity.cluster, identity.node);
    let crc = crc32fast::hash(text.as_bytes());
    format!("{text}checksum {crc:08x}\n")
}

pub(crate) fn read_identity(
    disk: &dyn Disk,
    path: &Path,
    newest: Format,
) -> Result<Option<(Identity, Format)>, OpenError> {
    let file = match disk.open(path, false) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(OpenError::io(path)(error)),
    };
    let mut bytes = [0; IDENTITY_BYTES];
    let length = file.read_at(&mut bytes, 0).map_err(OpenError::io(path))?;
    let text = std::str::from_utf8(&bytes[..length]).unwrap_or_default();
    let title = text.lines().next().and_then(|line| line.strip_prefix(TITLE));
    let format = match title.and_then(|format| format.parse::<NonZeroU32>().ok()).map(NonZeroU32::get) {
        Some(found) if newest.includes(found.into()) => Format::from(found),
        Some(found) => {
            return Err(OpenError::NewerFormat { path: path.to_owned(), found, known: newest.number() });
        }
        None => return Err(OpenError::corrupt(path, 0, "not a valid identity file of a data directory")),
    };
    match decode(text) {
        Some(identity) if encode(identity, format) == text => Ok(Some((identity, format))),
        _ => Err(OpenError::corrupt(path, 0, "the checksum does not match")),
    }
}

fn decode(text: &str) -> Option<Identity> {
    let mut lines = text.lines().skip(1);
    let cluster = u128::from_str_radix(lines.next()?.strip_prefix("cluster ")?, 16).ok()?;
    let node = lines.next()?.strip_prefix("node ")?.parse().ok()?;
    Some(Identity { cluster, node })
}

#[cfg(test)]
mod tests {
    use meridian_rt::disk::{RealDisk, SimDisk};

    use super::*;

    const MINE: Identity = Identity { cluster: 0xabc, node: 3 };

    fn open(disk: &SimDisk, newest: u32) -> Result<DataDir, OpenError> {
        DataDir::open(disk.mount(), Path::new("/data"), newest.into())
    }

    #[test]
    fn a_directory_is_one_nodes_for_ever() {
        let disk = SimDisk::new(5);
        let mut directory = open(&disk, 1).unwrap();
        assert_eq!(directory.identity(), None);
        directory.claim(MINE).unwrap();
        disk.crash();
        let mut directory = open(&disk, 1).unwrap();
        assert_eq!(directory.identity(), Some(MINE));
        directory.claim(MINE).unwrap();
        let error = directory.claim(Identity { cluster: 0xabd, node: 3 }).unwrap_err().to_string();
        assert!(error.starts_with("/data: ") && error.contains("0abd") && !error.contains('\n'), "{error}");
    }

    #[test]
    fn two_processes_never_share_a_directory() {
        let directory = tempfile::tempdir().unwrap();
        let open = || DataDir::open(Arc::new(RealDisk), &directory.path().join("x"), Format::FIRST);
        let held = open().unwrap();
        assert!(matches!(open(), Err(OpenError::InUse { .. })));
        drop(held);
        open().unwrap();
    }

    #[test]
    fn a_damaged_identity_and_a_newer_format_are_refused() {
        let disk = SimDisk::new(5);
        open(&disk, 1).unwrap().claim(MINE).unwrap();
        let path = Path::new("/data/identity");
        let good = encode(MINE, Format::FIRST);
        for at in 0..good.len() {
            let mut bytes = good.clone().into_bytes();
            bytes[at] ^= 1;
            disk.mount().open(path, false).unwrap().write_at(&bytes, 0).unwrap();
            assert!(open(&disk, 1).is_err(), "byte {at}");
        }
        disk.mount().open(path, false).unwrap().write_at(good.as_bytes(), 0).unwrap();
        open(&disk, 1).unwrap();
    }

    #[test]
    fn a_directory_of_a_newer_format_is_refused() {
        let disk = SimDisk::new(5);
        let mut directory = open(&disk, 2).unwrap();
        directory.claim(MINE).unwrap();
        drop(directory);
        let mut directory = open(&disk, 1).unwrap();
        assert!(directory.raise_format(Format::from(2)).unwrap());
        drop(directory);
        disk.crash();
        assert!(matches!(open(&disk, 1), Err(OpenError::NewerFormat { found: 2, known: 1, .. })));
        let mut directory = open(&disk, 2).unwrap();
        assert_eq!(directory.identity(), Some(MINE));
        // The format is never lowered.
        assert!(!directory.raise_format(Format::FIRST).unwrap());
        drop(directory);
        assert!(open(&disk, 1).is_err());
    }
}
