//! Defines the errors of opening on-disk state. Every message is one line and names the file.

use std::{
    io,
    path::{Path, PathBuf},
};

use meridian_cipher::{KeyId, MasterKeys};

use crate::Identity;

/// The reason why a log, a snapshot store or a data directory cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The disk failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The file no longer holds the data that was written and acknowledged.
    #[error("{}: damaged at offset {offset}: {what}", path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The byte offset at which the corruption begins.
        offset: u64,
        /// A description of the corruption.
        what: String,
    },
    /// A log segment between two existing ones is missing.
    #[error("{}: missing, though later segments of the log exist", path.display())]
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// The first or last segment of the log is missing.
    #[error("{}: missing, so the log is incomplete", path.display())]
    Lost {
        /// The file.
        path: PathBuf,
    },
    /// The file that lists the log's segments is missing or damaged.
    #[error(
        "{}: missing or damaged, so the log may be incomplete. Put the file back, or replace the node. To start with the log \
         as it is, write the word `accept` into the file", path.display()
    )]
    NoHead {
        /// The file.
        path: PathBuf,
    },
    /// The directory has replicas, but no file that names their node.
    #[error("{}: missing, though the directory holds replicas. Put the file back, or empty the directory", path.display())]
    NoIdentity {
        /// The file.
        path: PathBuf,
    },
    /// A file cannot be read with the keys in `keys`, and its copy holds other ones.
    #[error("{0}. The files `keys` and `keys.copy` differ: if `keys` belongs to another node, move it away")]
    KeysDiffer(Box<OpenError>),
    /// A newer version of meridian wrote the file.
    #[error("{}: has format {found}, but this version reads at most format {known}", path.display())]
    NewerFormat {
        /// The file.
        path: PathBuf,
        /// The format found.
        found: u32,
        /// The newest format that this version reads.
        known: u32,
    },
    /// The file or directory is encrypted, and the process has no master key.
    #[error("{}: encrypted with the master key {needed}, but neither key_file nor key_command is set", path.display())]
    NoMasterKey {
        /// The file or directory.
        path: PathBuf,
        /// The master key that opens it.
        needed: KeyId,
    },
    /// The file or directory is encrypted with a master key that the process does not have.
    #[error("{}: encrypted with the master key {needed}, which is not among the given keys ({given})", path.display())]
    WrongMasterKey {
        /// The file or directory.
        path: PathBuf,
        /// The master key that opens it.
        needed: KeyId,
        /// The ids of the process's master keys.
        given: String,
    },
    /// The file's header names a data key that is not in the data directory.
    #[error("{}: encrypted with data key {number}, which is not in the file `keys`", path.display())]
    MissingDataKey {
        /// The file.
        path: PathBuf,
        /// The number of the data key.
        number: u32,
    },
    /// Another process holds the directory's lock.
    #[error("{}: in use by another process", path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The directory belongs to another node.
    #[error(
        "{}: belongs to node {} of cluster {:032x}, not to node {} of cluster {:032x}",
        path.display(), found.node, found.cluster, wanted.node, wanted.cluster
    )]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// The directory's actual owner.
        found: Identity,
        /// The expected owner.
        wanted: Identity,
    },
}

impl OpenError {
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> OpenError {
        move |source| OpenError::Io { path: path.to_owned(), source }
    }

    /// Returns `masters` if they include the key `needed`, with which `path` is encrypted.
    pub(crate) fn require_master<'m>(
        path: &Path,
        needed: KeyId,
        masters: Option<&'m MasterKeys>,
    ) -> Result<&'m MasterKeys, OpenError> {
        let masters = masters.ok_or_else(|| OpenError::NoMasterKey { path: path.to_owned(), needed })?;
        if masters.ids().any(|id| id == needed) {
            return Ok(masters);
        }
        let given = masters.ids().map(|id| id.to_string()).collect::<Vec<_>>().join(", ");
        Err(OpenError::WrongMasterKey { path: path.to_owned(), needed, given })
    }

    pub(crate) fn corrupt(path: &Path, offset: u64, what: impl Into<String>) -> OpenError {
        OpenError::Corrupt { path: path.to_owned(), offset, what: what.into() }
    }
}
