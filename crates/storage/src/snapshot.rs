//! Stores snapshot files: the newest of each group, and those being built or received.
//!
//! A file gets its final name only when it is complete and durable. A superseded file is deleted when its last handle
//! is dropped, so a transfer to a follower can finish reading it.
//!
//! `0000000003-0000000000000012.snapshot` is the 12th snapshot of group 3. `….partial` is being received; it survives
//! a restart, and a transfer of the same snapshot resumes in it. `….tmp` is being built, and is deleted after a crash.
//! `….pending` belongs to a [checkpoint](crate::Spill). The store also holds the trees, so that they go with their snapshots.

mod format;
mod pending;
mod read;
mod rewrite;
mod write;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use meridian_rt::{
    disk::{Disk, File},
    random,
};
use parking_lot::Mutex;

use self::format::{SnapshotHeader, Trailer};
pub(crate) use self::rewrite::key_use;
pub use self::{read::SnapshotReader, write::SnapshotWriter};
use crate::{
    Keyring, OpenError, TREES_FOLDER,
    keyring::FileCipher,
    read_only::{ReadOnlyDisk, names},
    spill::GroupTrees,
    tree::TreeFolder,
};

/// A handle to a node's snapshot store; clones share it.
#[derive(Clone)]
pub struct Snapshots(Arc<Store>);

struct Store {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    keys: Keyring,
    temporaries: AtomicU64,
    state: Mutex<StoreState>,
    tree_folder: Arc<TreeFolder>,
    trees: Mutex<BTreeMap<u32, Arc<GroupTrees>>>,
}

/// Where the state in a snapshot comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// Built from the local replica. `newest` is the id of the group's newest snapshot at the time when the state was
    /// captured.
    Built { newest: Option<u128> },
    /// Received from another node.
    Received,
}

#[derive(Default)]
struct StoreState {
    latest: BTreeMap<u32, Numbered>,
    /// The path and the error of each group's newest snapshot, if that cannot be opened.
    damaged: BTreeMap<u32, (PathBuf, String)>,
    /// The partial files that currently have a writer.
    receiving: BTreeSet<PathBuf>,
}

struct Numbered {
    number: u64,
    file: SnapshotFile,
}

impl Snapshots {
    /// Opens plain snapshots in a directory, which is created if it is missing.
    ///
    /// # Errors
    /// If the disk fails, or a group's newest snapshot is incomplete or corrupt. The error names the file.
    pub fn open(disk: Arc<dyn Disk>, directory: &Path) -> Result<Snapshots, OpenError> {
        Snapshots::open_with(disk, directory, Keyring::default(), |_| false)
    }

    /// Opens the snapshots in a directory. If `has_other_copies` is true for a group, its corrupt snapshot is only
    /// [recorded](Snapshots::damage) instead of being an error.
    ///
    /// # Errors
    /// As [`Snapshots::open`].
    pub fn open_with(
        disk: Arc<dyn Disk>,
        directory: &Path,
        keys: Keyring,
        has_other_copies: impl Fn(u32) -> bool,
    ) -> Result<Snapshots, OpenError> {
        let (state, obsolete) = scan(&disk, directory, &keys, &has_other_copies)?;
        disk.create_dir_all(directory).map_err(OpenError::io(directory))?;
        for path in obsolete {
            disk.remove(&path).map_err(OpenError::io(&path))?;
        }
        // A killed process may have left an unsynced rename, which the node relies on from now on.
        disk.sync_dir(directory).map_err(OpenError::io(directory))?;
        let directory = directory.to_owned();
        let temporaries = AtomicU64::new(0);
        let tree_folder =
            TreeFolder::new(Arc::clone(&disk), directory.with_file_name(TREES_FOLDER), keys.clone());
        let state = Mutex::new(state);
        Ok(Snapshots(Arc::new(Store {
            disk,
            directory,
            keys,
            temporaries,
            state,
            tree_folder,
            trees: Mutex::default(),
        })))
    }

    pub(crate) fn tree_folder(&self) -> &Arc<TreeFolder> {
        &self.0.tree_folder
    }

    pub(crate) fn trees_of(&self, group: u32) -> Arc<GroupTrees> {
        Arc::clone(self.0.trees.lock().entry(group).or_default())
    }

    /// Fails if [`Snapshots::open_with`] would reject the files. Returns whether there is any snapshot.
    pub(crate) fn verify(
        disk: &ReadOnlyDisk,
        directory: &Path,
        keys: &Keyring,
        has_other_copies: &dyn Fn(u32) -> bool,
    ) -> Result<bool, OpenError> {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let (state, _) = scan(&disk, directory, keys, has_other_copies)?;
        Ok(!state.latest.is_empty() || !state.damaged.is_empty())
    }

    /// The newest snapshot of a group.
    pub fn latest(&self, group: u32) -> Option<SnapshotFile> {
        self.0.state.lock().latest.get(&group).map(|numbered| numbered.file.clone())
    }

    /// The groups that have a snapshot, in order.
    pub fn groups(&self) -> Vec<u32> {
        let state = self.0.state.lock();
        state
            .latest
            .keys()
            .chain(state.damaged.keys())
            .copied()
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect()
    }

    /// The error message if a group's newest snapshot is corrupt and could not be opened, or its tree was found damaged.
    pub fn damage(&self, group: u32) -> Option<String> {
        let of_file = self.0.state.lock().damaged.get(&group).map(|(_, why)| why.clone());
        of_file.or_else(|| Some(self.trees_of(group).damage()?.to_string()))
    }

    /// Begins to build a snapshot of a group. `meta` is opaque metadata for the file's header. `newest` is the id of
    /// the group's newest snapshot at the time when the state to be written was captured.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn create(&self, group: u32, meta: Bytes, newest: Option<u128>) -> io::Result<SnapshotWriter> {
        self.build(SnapshotHeader { group, id: random::next_u128(), meta }, newest)
    }

    fn build(&self, header: SnapshotHeader, newest: Option<u128>) -> io::Result<SnapshotWriter> {
        let number = self.0.temporaries.fetch_add(1, Relaxed);
        let path = self.0.directory.join(format!("{:010}-{number:016}.tmp", header.group));
        SnapshotWriter::create(self.clone(), path, header, newest)
    }

    /// Begins or resumes receiving the snapshot `id` from another node. [`SnapshotWriter::bytes`] returns the offset
    /// to resume from.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] while another writer is receiving the same snapshot; or if the disk fails.
    pub fn receive(&self, group: u32, id: u128, meta: Bytes) -> io::Result<SnapshotWriter> {
        let path = self.0.directory.join(format!("{group:010}-{id:032x}.partial"));
        if !self.0.state.lock().receiving.insert(path.clone()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let writer = SnapshotWriter::resume(self.clone(), path.clone(), SnapshotHeader { group, id, meta });
        if writer.is_err() {
            self.0.state.lock().receiving.remove(&path);
        }
        writer
    }

    /// Deletes a group's snapshots and trees. A file that is being read is deleted when its last handle is dropped.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn remove_group(&self, group: u32) -> io::Result<()> {
        self.trees_of(group).remove(self.tree_folder(), group, || self.remove_files(group))
    }

    fn remove_files(&self, group: u32) -> io::Result<()> {
        self.pending(group)?.into_iter().try_for_each(pending::PendingFile::discard)?;
        let mut state = self.0.state.lock();
        if let Some(numbered) = state.latest.remove(&group) {
            numbered.file.supersede();
        }
        if let Some((path, _)) = state.damaged.get(&group) {
            self.0.disk.remove(path)?;
            state.damaged.remove(&group);
        }
        self.0.remove_partials(&state, group)?;
        drop(state);
        self.0.disk.sync_dir(&self.0.directory)
    }

    /// Gives a complete, durable file its final name, and supersedes the group's older snapshot.
    ///
    /// A locally built snapshot is discarded if another was installed meanwhile: that one was received, and a replica
    /// only receives snapshots that are ahead of its own state. Returns the group's newest snapshot in either case.
    fn install(&self, written: &Path, group: u32, origin: Origin) -> io::Result<SnapshotFile> {
        let mut state = self.0.state.lock();
        let newest = state.latest.get(&group).map(|latest| &latest.file);
        if let Origin::Built { newest: before } = origin
            && newest.map(SnapshotFile::id) != before
        {
            let newest = newest.ok_or_else(|| io::Error::other("the group was removed"))?;
            self.0.disk.remove(written)?;
            return Ok(newest.clone());
        }
        let number = state.latest.get(&group).map_or(1, |latest| latest.number + 1);
        let path = whole_path(&self.0.directory, group, number);
        self.0.disk.rename(written, &path)?;
        self.0.disk.sync_dir(&self.0.directory)?;
        let file = open_whole(&self.0.disk, &self.0.keys, path, group).map_err(|error| match error {
            OpenError::Io { source, .. } => source,
            other => io::Error::new(io::ErrorKind::InvalidData, other),
        })?;
        if let Some(older) = state.latest.insert(group, Numbered { number, file: file.clone() }) {
            older.file.supersede();
        }
        state.receiving.remove(written);
        self.0.remove_partials(&state, group)?;
        Ok(file)
    }

    fn stop_receiving(&self, path: &Path) {
        self.0.state.lock().receiving.remove(path);
    }
}

impl Store {
    /// Deletes a group's partial files that have no writer.
    fn remove_partials(&self, state: &StoreState, group: u32) -> io::Result<()> {
        for name in self.disk.list(&self.directory)? {
            let path = self.directory.join(&name);
            if matches!(parse_name(&name), Named::Partial(of) if of == group)
                && !state.receiving.contains(&path)
            {
                self.disk.remove(&path)?;
            }
        }
        Ok(())
    }
}

/// A handle to a complete snapshot. Clones share the file, which is not deleted while any of them exists.
#[derive(Clone)]
pub struct SnapshotFile(Arc<Opened>);

struct Opened {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file: Box<dyn File>,
    header: SnapshotHeader,
    cipher: FileCipher,
    trailer: Trailer,
    /// The offsets of the first chunk and of the trailer.
    start: u64,
    end: u64,
    superseded: AtomicBool,
}

impl SnapshotFile {
    /// The group that the snapshot belongs to.
    pub fn group(&self) -> u32 {
        self.0.header.group
    }

    /// Identifies the snapshot on all nodes that receive it.
    pub fn id(&self) -> u128 {
        self.0.header.id
    }

    /// The metadata that the snapshot's creator stored in its header.
    pub fn meta(&self) -> &Bytes {
        &self.0.header.meta
    }

    /// The total size of the chunks, in bytes.
    pub fn bytes(&self) -> u64 {
        self.0.trailer.bytes
    }

    /// Returns a reader that yields the chunks as they were written, and verifies each checksum.
    pub fn reader(&self) -> SnapshotReader {
        SnapshotReader::new(self.clone())
    }

    /// Returns a reader that starts after the first `bytes` bytes of chunk data, to resume a transfer.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidInput`] if that is not a chunk boundary; or if the disk fails.
    pub fn reader_at(&self, bytes: u64) -> io::Result<SnapshotReader> {
        let mut reader = self.reader();
        reader.skip_to(bytes)?;
        Ok(reader)
    }

    fn supersede(&self) {
        self.0.superseded.store(true, Relaxed);
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        if self.superseded.load(Relaxed)
            && let Err(error) = self.disk.remove(&self.path)
        {
            tracing::info!(path = %self.path.display(), %error, "an old snapshot stays until the next start");
        }
    }
}

/// Opens the newest snapshot of each group. Also returns the paths of the older and the unfinished ones.
fn scan(
    disk: &Arc<dyn Disk>,
    directory: &Path,
    keys: &Keyring,
    has_other_copies: &dyn Fn(u32) -> bool,
) -> Result<(StoreState, Vec<PathBuf>), OpenError> {
    let mut newest: BTreeMap<u32, u64> = BTreeMap::new();
    let mut obsolete = Vec::new();
    for name in names(&**disk, directory).map_err(OpenError::io(directory))? {
        match parse_name(&name) {
            Named::Whole(group, number) => {
                if let Some(older) = newest.insert(group, number) {
                    obsolete.push(whole_path(directory, group, older));
                }
            }
            Named::Temporary => obsolete.push(directory.join(name)),
            Named::Partial(_) | Named::Pending(..) | Named::Other => {}
        }
    }
    let mut state = StoreState::default();
    for (group, number) in newest {
        let path = whole_path(directory, group, number);
        match open_whole(disk, keys, path.clone(), group) {
            Err(error @ OpenError::Corrupt { .. }) if has_other_copies(group) => {
                state.damaged.insert(group, (path, error.to_string()));
            }
            file => {
                state.latest.insert(group, Numbered { number, file: file? });
            }
        }
    }
    Ok((state, obsolete))
}

fn open_whole(
    disk: &Arc<dyn Disk>,
    keys: &Keyring,
    path: PathBuf,
    group: u32,
) -> Result<SnapshotFile, OpenError> {
    let file = disk.open(&path, false).map_err(OpenError::io(&path))?;
    let (header, cipher, start) = SnapshotHeader::read(&path, &*file, keys)?;
    if header.group != group {
        return Err(OpenError::corrupt(&path, 0, format!("the snapshot of group {}", header.group)));
    }
    let (trailer, end) = Trailer::read(&path, &*file, cipher.key())?;
    let superseded = AtomicBool::new(false);
    let opened = Opened { disk: disk.clone(), path, file, header, cipher, trailer, start, end, superseded };
    Ok(SnapshotFile(Arc::new(opened)))
}

enum Named {
    Whole(u32, u64),
    Partial(u32),
    /// With its own id, and that of the snapshot which it replaces.
    Pending(u32, (u128, Option<u128>)),
    Temporary,
    Other,
}

fn whole_path(directory: &Path, group: u32, number: u64) -> PathBuf {
    directory.join(format!("{group:010}-{number:016}.snapshot"))
}

fn parse_name(name: &str) -> Named {
    let parts = name.split_once('.').and_then(|(stem, kind)| {
        let (group, rest) = stem.split_once('-')?;
        Some((group.parse().ok()?, rest, kind))
    });
    match parts {
        Some((group, number, "snapshot")) => {
            number.parse().map_or(Named::Other, |number| Named::Whole(group, number))
        }
        Some((group, _, "partial")) => Named::Partial(group),
        Some((group, ids, "pending")) => {
            pending::parse_ids(ids).map_or(Named::Other, |ids| Named::Pending(group, ids))
        }
        Some((_, _, "tmp")) => Named::Temporary,
        _ => Named::Other,
    }
}

#[cfg(test)]
mod tests;
