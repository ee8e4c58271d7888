//! The runner's folder: its spools, and the credentials that must not be in the cluster map.
//!
//! The lock on the folder makes a process the only one that may change the source.

use std::{
    fmt,
    fs::{self, DirBuilder, File, TryLockError},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use meridian_cipher::{DataKey, MasterKeys, WrappedKey};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    SourceAccess, SpoolKey,
    error::{MigrateError, Result},
};

const LOCK: &str = "lock";
const STATE: &str = "migration.json";
const STREAMS: &str = "streams";
const WAY_BACK: &str = "way-back";

/// The contents of the file [`STATE`].
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct FolderState {
    /// Identifies the folder; the record of the migration names it.
    pub(crate) id: String,
    /// The cluster and the database.
    pub(crate) owner: String,
    pub(crate) source: SourceAccess,
    /// The password with which the source and the runner know each other on the way back.
    pub(crate) password: String,
    /// The source's `masterauth` from before the cutover.
    pub(crate) masterauth: Option<String>,
    /// The key of the spools, wrapped by a master key. `None` if they are not encrypted.
    #[serde(default)]
    pub(crate) spool_key: Option<Vec<u8>>,
}

impl FolderState {
    /// Gives a new folder a key for its spools.
    pub(crate) fn create_key(&mut self, masters: &MasterKeys) -> Result<()> {
        let wrapped = DataKey::generate().and_then(|key| key.wrap(masters, self.id.as_bytes()));
        self.spool_key = Some(wrapped.map_err(MigrateError::failed)?.0.to_vec());
        Ok(())
    }

    /// The key of the spools, if they are encrypted.
    pub(crate) fn open_key(&self, masters: Option<&MasterKeys>) -> Result<Option<SpoolKey>> {
        let Some(wrapped) = &self.spool_key else { return Ok(None) };
        let refused = |reason: &dyn fmt::Display| {
            MigrateError::invalid(format!("the folder of the migration is encrypted: {reason}"))
        };
        let masters = masters.ok_or_else(|| refused(&"give its key with --key-file"))?;
        let wrapped = WrappedKey(wrapped[..].try_into().map_err(|_| refused(&"its key is damaged"))?);
        Ok(Some(SpoolKey(wrapped.open(masters, self.id.as_bytes()).map_err(|error| refused(&error))?)))
    }
}

/// A folder that this process has locked.
#[derive(Debug)]
pub(crate) struct Folder {
    pub(crate) path: PathBuf,
    /// Only the runner has the key of the spools.
    pub(crate) key: Option<SpoolKey>,
    _lock: File,
}

impl Folder {
    /// Creates and locks the folder. `None` if another process holds the lock.
    pub(crate) fn lock(path: &Path) -> Result<Option<Folder>> {
        let failed = MigrateError::file(path);
        DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(&failed)?;
        for entry in fs::read_dir(path).map_err(&failed)? {
            let name = entry.map_err(&failed)?.file_name();
            let name = name.to_string_lossy();
            if ![LOCK, STATE, STREAMS, WAY_BACK, "lost+found"].contains(&name.trim_end_matches(".new")) {
                return Err(MigrateError::invalid(format!(
                    "{} has other files, such as {name}: give --dir an empty folder",
                    path.display()
                )));
            }
        }
        let lock = File::create(path.join(LOCK)).map_err(&failed)?;
        match lock.try_lock() {
            Ok(()) => {
                Ok(Some(Folder { path: path.canonicalize().map_err(&failed)?, key: None, _lock: lock }))
            }
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }

    /// The state in a folder, which need not be locked. `None` if it has none.
    pub(crate) fn state(path: &Path) -> Result<Option<FolderState>> {
        let path = path.join(STATE);
        read_json(&path).map_err(MigrateError::file(&path))
    }

    pub(crate) fn save(&self, state: &FolderState) -> Result<()> {
        let path = self.path.join(STATE);
        write_json(&path, state).map_err(MigrateError::file(&path))
    }

    /// The folder of one stream's spool.
    pub(crate) fn stream(&self, index: usize) -> PathBuf {
        self.path.join(STREAMS).join(index.to_string())
    }

    pub(crate) fn way_back(&self) -> PathBuf {
        self.path.join(WAY_BACK)
    }

    /// Deletes the spools of all streams.
    pub(crate) fn remove_streams(&self) -> Result<()> {
        remove_folder(&self.path.join(STREAMS))
    }

    /// Deletes the spools and the state.
    pub(crate) fn clear(&self) -> Result<()> {
        self.remove_streams()?;
        remove_folder(&self.way_back())?;
        let path = self.path.join(STATE);
        unless_missing(fs::remove_file(&path)).map_err(MigrateError::file(&path))
    }

    /// Deletes the contents, and the folder unless it is a mount point.
    pub(crate) fn remove(&self) -> Result<()> {
        self.clear()?;
        unless_missing(fs::remove_file(self.path.join(LOCK))).map_err(MigrateError::file(&self.path))?;
        // The empty folder holds no data, so it may stay.
        drop(fs::remove_dir(&self.path));
        Ok(())
    }
}

pub(crate) fn remove_folder(path: &Path) -> Result<()> {
    unless_missing(fs::remove_dir_all(path)).map_err(MigrateError::file(path))
}

pub(crate) fn unless_missing(outcome: io::Result<()>) -> io::Result<()> {
    outcome.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// `None` if there is no such file.
pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

/// Replaces a file atomically and durably. Only its owner can read it.
pub(crate) fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let new = path.with_added_extension("new");
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
    file.write_all(&serde_json::to_vec(value)?)?;
    file.sync_all()?;
    fs::rename(new, path)?;
    File::open(path.parent().unwrap_or(path))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_has_one_owner_and_never_foreign_files() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("shop");
        let folder = Folder::lock(&path).unwrap().unwrap();
        assert!(Folder::lock(&path).unwrap().is_none());
        assert!(matches!(Folder::lock(parent.path()), Err(MigrateError::Invalid(_))));
        folder.remove().unwrap();
        assert!(!path.exists());
    }
}
