//! An ordered tree of rows on disk, for the keys of one spilled replica: open, commit, merge, drop spaces, and take a view.
//!
//! `0000000003-00c0ffee00c0ffee.tree` is the header of a tree of group 3. It names the data key, which the tree keeps for life.
//! The rows are beside it under the same name: in a folder of [`lsm`], or on a simulated disk in a file of [`simulated`].

mod codec;
mod disguise;
mod lsm;
mod scratch;
mod simulated;
mod view;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use meridian_rt::{disk::Disk, random};
use meridian_topology::{RowChange, RowKey, Rows};

pub(crate) use self::view::{Health, View};
use self::{codec::RowCodec, lsm::LsmTree, simulated::SimulatedTree};
pub use self::{lsm::BLOCK_CACHE_BYTES, scratch::ScratchTree};
use crate::{
    Keyring, durable,
    keyring::{KeyHeader, KeyUse, PLAIN},
    read_only::names,
};

const HEADER_ENDING: &str = ".tree";
const MAGIC: &[u8; 8] = b"MRDTREE1";

/// A key and a value as they are stored.
type StoredRow = (Vec<u8>, Vec<u8>);
/// Stored keys in ascending order, each with its value, or with `None` to delete it.
type Run<'r> = &'r mut dyn Iterator<Item = (Vec<u8>, Option<Vec<u8>>)>;

/// A sorted map of bytes on disk. After an error it must be opened again, and may show the change that has failed.
trait Backend: Send {
    /// Adds a run atomically and durably.
    fn commit(&mut self, run: Run<'_>) -> io::Result<()>;

    /// Does one step of merging. Returns false if none is due.
    fn merge(&mut self) -> io::Result<bool>;

    /// Deletes the files for whose first and last key `is_dead` holds.
    fn drop_files(&mut self, is_dead: &dyn Fn(&[u8], &[u8]) -> bool) -> io::Result<()>;

    fn view(&self) -> Arc<dyn StoredRows>;

    /// The size of its files.
    fn bytes(&self) -> u64;
}

/// One state of a [`Backend`]. It stays readable when its files are deleted.
trait StoredRows: Send + Sync {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// The rows from `first` on whose keys begin with its first `shared` bytes.
    fn range(&self, first: Vec<u8>, shared: usize) -> Box<dyn Iterator<Item = io::Result<StoredRow>>>;
}

/// The folder of a node's trees, and what they share.
pub(crate) struct TreeFolder {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    keys: Keyring,
    shared: lsm::Shared,
}

impl TreeFolder {
    /// Touches no file.
    pub(crate) fn new(disk: Arc<dyn Disk>, path: PathBuf, keys: Keyring) -> Arc<TreeFolder> {
        Arc::new(TreeFolder { disk, path, keys, shared: lsm::Shared::default() })
    }

    /// The names of a group's trees, also of those that are only partly created or deleted.
    pub(crate) fn trees_of(&self, group: u32) -> io::Result<Vec<String>> {
        let prefix = format!("{group:010}-");
        let files = names(&*self.disk, &self.path)?;
        let trees = files.iter().filter_map(|name| name.strip_suffix(HEADER_ENDING));
        Ok(trees.filter(|name| name.starts_with(&prefix)).map(str::to_owned).collect())
    }

    /// Deletes the headers of a group that a crash has left under their temporary names. They have no rows yet.
    pub(crate) fn remove_unfinished(&self, group: u32) -> io::Result<()> {
        let prefix = format!("{group:010}-");
        let ending = format!("{HEADER_ENDING}.next");
        let files = names(&*self.disk, &self.path)?;
        let mut unfinished = files.iter().filter(|name| name.starts_with(&prefix) && name.ends_with(&ending));
        unfinished.try_for_each(|name| self.disk.remove(&self.path.join(name)))
    }

    /// Deletes a tree. Its header goes last, so that no rows are left without one.
    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        if self.disk.is_simulated() {
            SimulatedTree::remove(&*self.disk, &self.path, name)?;
        } else {
            LsmTree::remove(&self.path.join(name))?;
            self.disk.sync_dir(&self.path)?;
        }
        durable::remove(&*self.disk, &self.path, &format!("{name}{HEADER_ENDING}"))
    }

    fn open(&self, name: &str, is_new: bool) -> io::Result<Box<dyn Backend>> {
        Ok(if self.disk.is_simulated() {
            Box::new(SimulatedTree::open(Arc::clone(&self.disk), &self.path, name, is_new)?)
        } else {
            Box::new(LsmTree::open(&self.path.join(name), &self.shared, is_new)?)
        })
    }
}

/// The data key that the header file at `path` names; `None` if the tree is plain.
fn read_header(disk: &dyn Disk, path: &Path) -> io::Result<Option<KeyHeader>> {
    let bytes = durable::read_bytes(disk, path, 1 << 10)?.ok_or(io::ErrorKind::NotFound)?;
    let key = durable::checked(&bytes).and_then(|contents| contents.strip_prefix(MAGIC));
    key.map(KeyHeader::decode).ok_or_else(|| durable::damaged(path))
}

/// The data key of a tree, if `path` is its header.
pub(crate) fn key_use(disk: &dyn Disk, path: &Path) -> io::Result<Option<KeyUse>> {
    if !path.to_string_lossy().ends_with(HEADER_ENDING) {
        return Ok(None);
    }
    let number = match read_header(disk, path) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => PLAIN,
        header => header?.map_or(PLAIN, |key| key.number),
    };
    Ok(Some(KeyUse { path: path.to_owned(), number, is_needed: true }))
}

/// A tree's own row, which its last checkpoint has written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// The id of the snapshot file that belongs to the rows.
    pub(crate) snapshot: u128,
    /// An estimate of the bytes of spaces that no longer exist.
    pub(crate) dead_bytes: u64,
}

impl Stamp {
    pub(crate) fn row(self) -> RowChange {
        (RowKey::default(), Some([&self.snapshot.to_le_bytes()[..], &self.dead_bytes.to_le_bytes()].concat()))
    }

    fn decode(value: &[u8]) -> Option<Stamp> {
        let (snapshot, rest) = value.split_first_chunk()?;
        Some(Stamp {
            snapshot: u128::from_le_bytes(*snapshot),
            dead_bytes: u64::from_le_bytes(rest.try_into().ok()?),
        })
    }
}

/// An open tree. A tree must be open only once at a time.
pub(crate) struct Tree {
    folder: Arc<TreeFolder>,
    pub(crate) name: String,
    codec: Arc<RowCodec>,
    health: Health,
    /// `None` after an error, until it is opened again.
    backend: Option<Box<dyn Backend>>,
    /// The view of the last commit, if one was taken. Merges replace its files.
    view: Option<Arc<View>>,
}

impl Tree {
    /// Creates an empty tree with the current data key.
    pub(crate) fn create(folder: &Arc<TreeFolder>, group: u32, health: Health) -> io::Result<Tree> {
        let name = format!("{group:010}-{:016x}", random::next_u64());
        let cipher = folder.keys.for_new_file(codec::ROWS_PURPOSE)?;
        let mut header = MAGIC.to_vec();
        if let Some(key) = cipher.header() {
            key.encode(&mut header);
        }
        folder.disk.create_dir_all(&folder.path)?;
        durable::write(&*folder.disk, &folder.path, &format!("{name}{HEADER_ENDING}"), &header)?;
        drop(folder.open(&name, true)?);
        folder.disk.sync_dir(&folder.path)?;
        Tree::open(folder, name, health)
    }

    /// # Errors
    /// [`io::ErrorKind::InvalidData`] if the tree is damaged or incomplete; or if the disk fails.
    pub(crate) fn open(folder: &Arc<TreeFolder>, name: String, health: Health) -> io::Result<Tree> {
        let path = folder.path.join(format!("{name}{HEADER_ENDING}"));
        let codec = Arc::new(RowCodec::new(&folder.keys, &path, read_header(&*folder.disk, &path)?)?);
        let backend = Some(folder.open(&name, false)?);
        Ok(Tree { folder: Arc::clone(folder), name, codec, health, backend, view: None })
    }

    /// Whether its data key is the one for new files.
    pub(crate) fn has_current_key(&self) -> bool {
        self.codec.key_number() == self.folder.keys.current()
    }

    /// Runs `work` on the backend. An error closes that, because a failed change may have reached the disk, and leaves files.
    fn with_backend<R>(&mut self, work: impl FnOnce(&mut dyn Backend) -> io::Result<R>) -> io::Result<R> {
        let backend = self.backend.take().map_or_else(|| self.folder.open(&self.name, false), Ok);
        let outcome = backend.and_then(|mut backend| {
            let outcome = work(&mut *backend)?;
            self.backend = Some(backend);
            Ok(outcome)
        });
        outcome.inspect_err(|error| {
            if error.kind() == io::ErrorKind::InvalidData {
                self.health.report(error);
            }
        })
    }

    /// Changes rows atomically and durably. No key may appear twice.
    ///
    /// # Errors
    /// If the disk is full or fails. The rows may have been changed all the same.
    pub(crate) fn commit(&mut self, rows: Vec<RowChange>) -> io::Result<()> {
        self.view = None;
        let mut run = self.codec.encode(rows)?;
        self.with_backend(|backend| backend.commit(&mut run))
    }

    /// The rows as of the last commit.
    pub(crate) fn view(&mut self) -> io::Result<Arc<View>> {
        if let Some(view) = &self.view {
            return Ok(Arc::clone(view));
        }
        let stored = self.with_backend(|backend| Ok(backend.view()))?;
        let view = Arc::new(View::new(stored, Arc::clone(&self.codec), self.health.clone()));
        Ok(Arc::clone(self.view.insert(view)))
    }

    /// `None` before its first checkpoint.
    pub(crate) fn stamp(&mut self) -> io::Result<Option<Stamp>> {
        let value = self.view()?.get(&RowKey::default())?;
        let damaged = || durable::damaged(&self.folder.path.join(&self.name));
        value.map(|value| Stamp::decode(&value).ok_or_else(damaged)).transpose()
    }

    /// Does one step of merging. Returns false if none is due.
    pub(crate) fn merge(&mut self) -> io::Result<bool> {
        let has_merged = self.with_backend(|backend| backend.merge())?;
        if has_merged {
            self.refresh_view()?;
        }
        Ok(has_merged)
    }

    /// Deletes the files that hold only rows of other spaces than `live`. Those spaces must never be read again.
    pub(crate) fn drop_other_spaces(&mut self, live: &BTreeMap<u64, u64>) -> io::Result<()> {
        let is_dead = |first: &[u8], last: &[u8]| {
            let [first, last] = [first, last].map(codec::space_of);
            first != 0 && live.range(first..=last).next().is_none()
        };
        self.with_backend(|backend| backend.drop_files(&is_dead))?;
        self.refresh_view()
    }

    /// Lets the view of the last commit release the files that have been replaced.
    fn refresh_view(&mut self) -> io::Result<()> {
        let stored = self.with_backend(|backend| Ok(backend.view()))?;
        if let Some(view) = &self.view {
            view.replace(stored);
        }
        Ok(())
    }

    /// The size of its files. After an error, this opens the tree again, which deletes the files that the error has left.
    pub(crate) fn bytes(&mut self) -> io::Result<u64> {
        self.with_backend(|backend| Ok(backend.bytes()))
    }

    /// The bytes that its disk has free.
    pub(crate) fn free_bytes(&self) -> io::Result<u64> {
        Ok(self.folder.disk.space(&self.folder.path)?.free)
    }
}

#[cfg(test)]
mod tests;
