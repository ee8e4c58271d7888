//! Keeps the change records of a node's replicas on disk until they are archived.
//!
//! A group appends payloads, each of which covers a range of log indexes, without a sync. [`Spool::sync`] makes them
//! durable and gives their files a final name. A start deletes all other files, because the replay of the log writes their
//! records again, so a torn file is never read.
//!
//! The spool may lose any range: when it exceeds its limit, when a write fails, or when a file is damaged. It never
//! returns a wrong payload, and its reader notices the loss from the indexes. All methods but the counters block on the
//! disk.

mod file;

use std::{
    collections::BTreeMap,
    io,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
};

use bytes::Bytes;
use meridian_rt::disk::Disk;
use parking_lot::Mutex;

use crate::{
    Keyring, PLAIN,
    read_only::{ReadOnlyDisk, names},
};
pub(crate) use file::key_use;
use file::{Chunks, Encoder, FileId};

/// A file takes no more payloads once it has this many bytes, or a quarter of the spool's limit.
const FILE_BYTES: u64 = 4 << 20;
/// The limit of the spool while the log is short of disk space.
const CRAMPED_BYTES: u64 = 32 << 20;
/// The name of a file while it is rewritten with another key.
const REWRITTEN: &str = "rewritten";

/// The spool of a node; clones share it.
#[derive(Clone, derive_more::Debug)]
#[debug("Spool({} bytes)", self.bytes())]
pub struct Spool(Arc<Shared>);

struct Shared {
    disk: Arc<dyn Disk>,
    folder: PathBuf,
    keys: Keyring,
    bytes_max: u64,
    is_cramped: AtomicBool,
    bytes: AtomicU64,
    dropped_bytes: AtomicU64,
    /// How many files [`Spool::sync`] has renamed, and how many of those names are durable. They differ while a sync runs,
    /// and after one has failed.
    renames: AtomicU64,
    durable_renames: AtomicU64,
    /// Held during reads, writes and renames, but not while [`Spool::sync`] waits for the disk.
    files: Mutex<Files>,
}

type Files = BTreeMap<FileId, SpoolFile>;

struct SpoolFile {
    /// The log index at which its last payload ends.
    last: u64,
    bytes: u64,
    /// The number of its data key.
    key: u32,
    is_synced: bool,
    /// Set while the file takes more payloads.
    encoder: Option<Encoder>,
}

fn of_group(group: u32) -> RangeInclusive<FileId> {
    FileId { group, timeline: 0, first: 0 }..=FileId { group, timeline: u64::MAX, first: u64::MAX }
}

fn ranges(files: &Files, group: u32, timeline: u64) -> impl Iterator<Item = RangeInclusive<u64>> {
    let own = files.range(of_group(group)).filter(move |(id, _)| id.timeline == timeline);
    own.map(|(id, file)| id.first..=file.last)
}

fn unless_missing(outcome: io::Result<()>) -> io::Result<()> {
    outcome.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Returns the synced files of the wanted groups, and the paths of all other files.
fn scan(
    disk: &dyn Disk,
    folder: &Path,
    is_wanted: &dyn Fn(u32) -> bool,
) -> io::Result<(Files, Vec<PathBuf>)> {
    let mut files = Files::new();
    let mut obsolete = Vec::new();
    for name in names(disk, folder)? {
        let path = folder.join(&name);
        match FileId::parse_synced(&name).filter(|(id, _)| is_wanted(id.group) && !files.contains_key(id)) {
            Some((id, last)) => {
                let bytes = disk.open(&path, false)?.len()?;
                let key = key_use(disk, &path)?.map_or(PLAIN, |used| used.number);
                files.insert(id, SpoolFile { last, bytes, key, is_synced: true, encoder: None });
            }
            None => obsolete.push(path),
        }
    }
    Ok((files, obsolete))
}

impl Spool {
    /// Opens a spool of at most `bytes_max`, with the synced files of the groups that are `wanted`, and deletes all
    /// others. The folder is created by the first append.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn open(
        disk: Arc<dyn Disk>,
        folder: &Path,
        keys: Keyring,
        bytes_max: u64,
        is_wanted: impl Fn(u32) -> bool,
    ) -> io::Result<Spool> {
        let (files, obsolete) = scan(&*disk, folder, &is_wanted)?;
        obsolete.iter().try_for_each(|path| disk.remove(path))?;
        Ok(Spool(Arc::new(Shared {
            disk,
            folder: folder.to_owned(),
            keys,
            bytes_max,
            is_cramped: AtomicBool::new(false),
            bytes: AtomicU64::new(files.values().map(|file| file.bytes).sum()),
            renames: AtomicU64::new(0),
            durable_renames: AtomicU64::new(0),
            dropped_bytes: AtomicU64::new(0),
            files: Mutex::new(files),
        })))
    }

    /// Fails if [`Spool::open`] could not read the files.
    pub(crate) fn verify(
        disk: &ReadOnlyDisk,
        folder: &Path,
        is_wanted: &dyn Fn(u32) -> bool,
    ) -> io::Result<()> {
        scan(disk, folder, is_wanted).map(drop)
    }

    /// The size of all files.
    pub fn bytes(&self) -> u64 {
        self.0.bytes.load(Relaxed)
    }

    /// The bytes that were deleted to keep the limit, since the spool was opened.
    pub fn dropped_bytes(&self) -> u64 {
        self.0.dropped_bytes.load(Relaxed)
    }

    /// Lowers the limit while the disk is short of space. Returns whether [`Spool::shrink`] has work to do.
    pub fn set_cramped(&self, is_cramped: bool) -> bool {
        self.0.is_cramped.store(is_cramped, Relaxed);
        self.bytes() > self.limit()
    }

    fn limit(&self) -> u64 {
        if self.0.is_cramped.load(Relaxed) { self.0.bytes_max.min(CRAMPED_BYTES) } else { self.0.bytes_max }
    }

    fn path(&self, id: FileId, file: &SpoolFile) -> PathBuf {
        self.0.folder.join(id.name(file.is_synced.then_some(file.last)))
    }

    /// Appends the payload for these log indexes, unless the group has come as far already. It may overlap the one before.
    ///
    /// # Errors
    /// If the disk fails or is full. The payload may then be lost.
    pub fn append(
        &self,
        group: u32,
        timeline: u64,
        indexes: RangeInclusive<u64>,
        payload: Vec<u8>,
    ) -> io::Result<()> {
        let (first, last) = indexes.into_inner();
        let files = &mut *self.0.files.lock();
        let mut id = FileId { group, timeline, first };
        let mut open = None;
        if let Some((newest, file)) = files.range_mut(of_group(group)).next_back() {
            if (newest.timeline, file.last) >= (timeline, last) {
                return Ok(());
            }
            let continues = (newest.timeline, file.last + 1) == (timeline, first)
                && file.key == self.0.keys.current()
                && file.bytes < FILE_BYTES.min(self.0.bytes_max / 4);
            let encoder = file.encoder.take();
            open = if continues { encoder.map(|encoder| (encoder, file.bytes)) } else { None };
            if open.is_some() {
                id = *newest;
            } else if newest.timeline == timeline {
                // Keeps the files in order if the payload begins in an earlier one.
                id.first = first.max(file.last + 1);
            }
        }
        self.write(files, id, open, last, payload)
    }

    /// Adds the payload for earlier log indexes as a file of its own, unless the group has the first of them. It may overlap
    /// later payloads. Returns false if the group has then lost a file to the limit.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub fn insert(
        &self,
        group: u32,
        timeline: u64,
        indexes: RangeInclusive<u64>,
        payload: Vec<u8>,
    ) -> io::Result<bool> {
        let (first, last) = indexes.into_inner();
        let files = &mut *self.0.files.lock();
        if ranges(files, group, timeline).any(|held| held.contains(&first)) {
            return Ok(true);
        }
        let count = files.range(of_group(group)).count();
        self.write(files, FileId { group, timeline, first }, None, last, payload)?;
        Ok(files.range(of_group(group)).count() > count)
    }

    /// The log indexes of each of a group's files, ordered by the first.
    pub fn ranges(&self, group: u32, timeline: u64) -> Vec<RangeInclusive<u64>> {
        ranges(&self.0.files.lock(), group, timeline).collect()
    }

    /// Writes a payload to a new file, or with the encoder and at the offset of an `open` one.
    fn write(
        &self,
        files: &mut Files,
        id: FileId,
        open: Option<(Encoder, u64)>,
        last: u64,
        payload: Vec<u8>,
    ) -> io::Result<()> {
        let (mut encoder, offset) = match open {
            Some(open) => open,
            None => {
                self.0.disk.create_dir_all(&self.0.folder)?;
                (Encoder::new(&self.0.keys, id)?, 0)
            }
        };
        let bytes = encoder.next(last, payload)?;
        let path = self.0.folder.join(id.name(None));
        if let Err(error) =
            self.0.disk.open(&path, offset == 0).and_then(|file| file.write_at(&bytes, offset))
        {
            if offset == 0 {
                unless_missing(self.0.disk.remove(&path))?;
            }
            return Err(error);
        }
        self.0.bytes.fetch_add(bytes.len() as u64, Relaxed);
        let bytes = offset + bytes.len() as u64;
        let key = encoder.cipher.number();
        files.insert(id, SpoolFile { last, bytes, key, is_synced: false, encoder: Some(encoder) });
        self.keep_limit(files)
    }

    /// Deletes the oldest files of the largest groups until the spool is within its limit.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn shrink(&self) -> io::Result<()> {
        self.keep_limit(&mut self.0.files.lock())
    }

    fn keep_limit(&self, files: &mut Files) -> io::Result<()> {
        while self.bytes() > self.limit() {
            let mut groups: BTreeMap<u32, (u64, FileId)> = BTreeMap::new();
            for (id, file) in files.iter() {
                groups.entry(id.group).or_insert((0, *id)).0 += file.bytes;
            }
            let Some((_, oldest)) = groups.into_values().max() else { break };
            self.0.dropped_bytes.fetch_add(files[&oldest].bytes, Relaxed);
            self.delete(files, oldest)?;
        }
        Ok(())
    }

    fn delete(&self, files: &mut Files, id: FileId) -> io::Result<()> {
        let Some(file) = files.remove(&id) else { return Ok(()) };
        self.0.bytes.fetch_sub(file.bytes, Relaxed);
        unless_missing(self.0.disk.remove(&self.path(id, &file)))
    }

    /// Makes a group's payloads durable.
    ///
    /// # Errors
    /// If the disk fails. A start may then not find them.
    pub fn sync(&self, group: u32) -> io::Result<()> {
        let mut unsynced = Vec::new();
        for (id, file) in self.0.files.lock().range_mut(of_group(group)).filter(|(_, file)| !file.is_synced) {
            file.encoder = None;
            unsynced.push((*id, file.last));
        }
        for (id, last) in &unsynced {
            let path = self.0.folder.join(id.name(None));
            // The file may be trimmed or dropped meanwhile.
            unless_missing(self.0.disk.open(&path, false).and_then(|file| file.sync()))?;
            let mut files = self.0.files.lock();
            if let Some(file) = files.get_mut(id).filter(|file| file.last == *last && !file.is_synced) {
                self.0.disk.rename(&path, &self.0.folder.join(id.name(Some(*last))))?;
                file.is_synced = true;
                self.0.renames.fetch_add(1, SeqCst);
            }
        }
        let renames = self.0.renames.load(SeqCst);
        if self.0.durable_renames.load(SeqCst) < renames {
            self.0.disk.sync_dir(&self.0.folder)?;
            self.0.durable_renames.fetch_max(renames, SeqCst);
        }
        Ok(())
    }

    /// The next few payloads that end at `index` or later, in order. Empty if there are none. A file that is damaged or
    /// unreadable is deleted and skipped.
    ///
    /// # Errors
    /// If the disk fails, or a file cannot be opened for now.
    pub fn read(&self, group: u32, timeline: u64, index: u64) -> io::Result<Vec<Bytes>> {
        let files = &mut *self.0.files.lock();
        loop {
            let mut own = files.range(of_group(group));
            let Some((&id, _)) = own.find(|(id, file)| id.timeline == timeline && file.last >= index) else {
                return Ok(Vec::new());
            };
            if let Some(chunks) = self.load(files, id)? {
                return Ok(chunks
                    .into_iter()
                    .filter(|(last, _)| *last >= index)
                    .map(|(_, payload)| payload)
                    .collect());
            }
        }
    }

    /// Reads a file. Deletes it and returns `None` if its contents are lost.
    fn load(&self, files: &mut Files, id: FileId) -> io::Result<Option<Chunks>> {
        let path = self.path(id, &files[&id]);
        let last = files[&id].last;
        let mut bytes = vec![0; files[&id].bytes as usize];
        let filled = match self.0.disk.open(&path, false) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            file => file?.read_at(&mut bytes, 0).ok(),
        };
        let chunks = filled
            .and_then(|filled| file::decode(&self.0.keys, id, last, Bytes::from(bytes).slice(..filled)));
        if chunks.is_none() {
            tracing::warn!(path = %path.display(), "a file of the archive's spool is damaged or unreadable");
            self.delete(files, id)?;
        }
        Ok(chunks)
    }

    /// Deletes a group's files that belong to earlier timelines, or end at `index` or before.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn trim(&self, group: u32, timeline: u64, index: u64) -> io::Result<()> {
        let files = &mut *self.0.files.lock();
        let done =
            files.range(of_group(group)).filter(|(id, file)| (id.timeline, file.last) <= (timeline, index));
        let done: Vec<FileId> = done.map(|(id, _)| *id).collect();
        done.into_iter().try_for_each(|id| self.delete(files, id))
    }

    /// Durably deletes all files of a group.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn remove_group(&self, group: u32) -> io::Result<()> {
        self.trim(group, u64::MAX, u64::MAX)?;
        unless_missing(self.0.disk.sync_dir(&self.0.folder))
    }

    /// Replaces the files that have another data key than the current one by copies with that key.
    ///
    /// # Errors
    /// If the disk fails or is full. It is safe to retry.
    pub fn rewrite_older(&self) -> io::Result<()> {
        loop {
            let files = &mut *self.0.files.lock();
            let Some((&id, _)) = files.iter().find(|(_, file)| file.key != self.0.keys.current()) else {
                return Ok(());
            };
            let Some(chunks) = self.load(files, id)? else { continue };
            let mut encoder = Encoder::new(&self.0.keys, id)?;
            let mut bytes = Vec::new();
            for (last, payload) in chunks {
                bytes.extend(encoder.next(last, payload.to_vec())?);
            }
            let copy = self.0.folder.join(REWRITTEN);
            let file = files.get_mut(&id).expect("it was just read");
            let written = self.0.disk.open(&copy, true).and_then(|copy| {
                copy.set_len(0)?;
                copy.write_at(&bytes, 0)?;
                copy.sync()
            });
            if let Err(error) = written.and_then(|()| self.0.disk.rename(&copy, &self.path(id, file))) {
                return unless_missing(self.0.disk.remove(&copy)).and(Err(error));
            }
            self.0.bytes.fetch_add(bytes.len() as u64, Relaxed);
            self.0.bytes.fetch_sub(file.bytes, Relaxed);
            (file.bytes, file.key, file.encoder) = (bytes.len() as u64, encoder.cipher.number(), None);
        }
    }
}

#[cfg(test)]
mod tests;
