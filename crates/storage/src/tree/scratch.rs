//! A temporary tree for work that exceeds its memory, such as a replay.
//!
//! It is encrypted with a key that only its process knows, so what a crash leaves is unreadable. A later one deletes that.

use std::{
    fs::{self, File, TryLockError},
    io,
    path::Path,
    sync::Arc,
};

use meridian_rt::disk::{Disk, RealDisk};
use meridian_topology::{RowChange, Rows};
use tempfile::TempDir;

use super::{Health, Tree, TreeFolder};
use crate::Keyring;

const PREFIX: &str = "meridian-scratch-";
/// Locked for as long as its tree is in use.
const LOCK_FILE: &str = "lock";
/// A tree leaves a tenth of its disk free, or this much if that is less. A node's replicas may be on the same disk.
const FREE_BYTES_MIN: u64 = 4 << 30;

/// A tree that is deleted when this is dropped.
#[derive(derive_more::Debug)]
#[debug("ScratchTree({})", folder.path().display())]
pub struct ScratchTree {
    tree: parking_lot::Mutex<Tree>,
    folder: TempDir,
    _lock: File,
}

impl ScratchTree {
    /// Creates an empty tree in a new folder within `parent`.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn create(parent: &Path) -> io::Result<ScratchTree> {
        fs::create_dir_all(parent)?;
        ScratchTree::sweep(parent);
        let folder = tempfile::Builder::new().prefix(PREFIX).tempdir_in(parent)?;
        // The file gets its name once it is locked, so that no sweep can take it for a leftover.
        let lock = tempfile::NamedTempFile::new_in(&folder)?;
        lock.as_file().lock()?;
        let lock = lock.persist(folder.path().join(LOCK_FILE))?;
        let keys = Keyring::ephemeral().map_err(io::Error::other)?;
        let trees = TreeFolder::new(Arc::new(RealDisk), folder.path().to_owned(), keys);
        Ok(ScratchTree { tree: Tree::create(&trees, 0, Health::default())?.into(), folder, _lock: lock })
    }

    /// Deletes the trees in `parent` whose processes have died.
    pub fn sweep(parent: &Path) {
        let entries = parent.read_dir().into_iter().flatten().flatten();
        for entry in entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX)) {
            // That of another user cannot be opened.
            let Ok(lock) = File::open(entry.path().join(LOCK_FILE)) else { continue };
            let removed = match lock.try_lock() {
                Ok(()) => fs::remove_dir_all(entry.path()),
                Err(TryLockError::WouldBlock) => Ok(()),
                Err(TryLockError::Error(error)) => Err(error),
            };
            if let Err(error) = removed {
                tracing::warn!(path = %entry.path().display(), %error, "a temporary tree cannot be deleted");
            }
        }
    }

    /// Changes rows, merges what is due, and returns the new view.
    ///
    /// # Errors
    /// If the disk is nearly full, or fails. The tree must then be dropped.
    pub fn commit(&mut self, rows: Vec<RowChange>) -> io::Result<Arc<dyn Rows>> {
        let space = RealDisk.space(self.folder.path())?;
        if space.free < FREE_BYTES_MIN.min(space.total / 10) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let tree = self.tree.get_mut();
        tree.commit(rows)?;
        while tree.merge()? {}
        Ok(tree.view()?)
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::RowKey;

    use super::*;

    #[test]
    fn a_tree_shows_no_value_on_disk_and_only_a_leftover_is_swept() {
        let parent = tempfile::tempdir().unwrap();
        let folders = || parent.path().read_dir().unwrap().count();
        let leftover = parent.path().join(format!("{PREFIX}dead"));
        fs::create_dir(&leftover).unwrap();
        File::create(leftover.join(LOCK_FILE)).unwrap();
        let mut tree = ScratchTree::create(parent.path()).unwrap();
        let other = ScratchTree::create(parent.path()).unwrap();
        assert!(!leftover.exists() && folders() == 2);

        let key = RowKey { space: 1, ..RowKey::default() };
        let rows = tree.commit(vec![(key, Some(b"a secret value".to_vec()))]).unwrap();
        assert_eq!(rows.get(&key).unwrap().unwrap(), b"a secret value");
        let mut paths = vec![tree.folder.path().to_owned()];
        while let Some(path) = paths.pop() {
            match path.read_dir() {
                Ok(entries) => paths.extend(entries.map(|entry| entry.unwrap().path())),
                Err(_) => assert!(!fs::read(&path).unwrap().windows(6).any(|part| part == b"secret")),
            }
        }
        drop((tree, other));
        assert_eq!(folders(), 0);
    }
}
