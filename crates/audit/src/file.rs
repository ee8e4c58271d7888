//! Appends to the audit log file, rotates it, and recovers it after a crash.
//!
//! A full file is renamed with the number of its last record as a suffix, and the chain continues in a new file. A
//! crash may leave incomplete records, which were never acknowledged. The next start truncates them, and logs the
//! truncation as a record. A file is also rotated when the master key changes, or encryption is switched on or off.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use meridian_cipher::{FileKey, KeyId, MasterKeys};
use meridian_rt::{
    clock::wall_micros,
    disk::{Disk, File, Lock},
};
use meridian_storage::Keyring;

use crate::{
    AuditLimits,
    chain::{BEGIN, ChainLink, LineKind},
    encryption, retention,
};

/// The maximum size of one write, unless a single record is longer. This bounds the incomplete tail that a crash can
/// leave.
pub(crate) const BATCH_BYTES: usize = 64 << 10;
/// An upper bound of the size of a record.
const RECORD_BYTES: usize = 64 << 10;
/// How much of a file's end is read at startup: the largest incomplete tail, and a complete record before it.
const TAIL_BYTES: u64 = ENCRYPTION_GROWTH * (BATCH_BYTES + 2 * RECORD_BYTES) as u64;
/// An upper bound of the factor by which encryption lengthens a record.
const ENCRYPTION_GROWTH: u64 = 2;
/// An upper bound of the size of a record that holds a key.
const KEY_RECORD_BYTES: usize = 512;

/// Why the audit log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum AuditOpenError {
    /// The disk failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// Another process holds the lock on the file.
    #[error("{}: in use by another process", path.display())]
    InUse {
        /// The file.
        path: PathBuf,
    },
    /// The file is not an audit log.
    #[error("{}: this is not an audit log", path.display())]
    Foreign {
        /// The file.
        path: PathBuf,
    },
    /// The file has damage that a crash cannot explain.
    #[error(
        "{}: the records after number {last} are damaged: look at them with `meridian audit verify`, and move the file away to \
         begin a new chain", path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The number of the last intact record.
        last: u64,
    },
}

/// The active file of the log, to which records are appended.
pub(crate) struct Current {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file: Box<dyn File>,
    lock: Option<Box<dyn Lock>>,
    length: u64,
    /// The file may have bytes beyond `length`, from a failed or torn write.
    is_dirty: bool,
    has_rotated: bool,
    last: ChainLink,
    /// The size limit in bytes. The file is rotated before a write would exceed it.
    limit: u64,
    keys: Keyring,
    /// The master key of the file's records; `None` if they are plain. It has no meaning while the file is empty.
    master: Option<KeyId>,
    /// The key that this process has recorded in the file.
    key: Option<FileKey>,
}

/// Encoded records, and the state of the chain after them.
struct Encoded {
    bytes: Vec<u8>,
    last: ChainLink,
    key: Option<FileKey>,
}

impl Current {
    /// Opens and locks the log, truncates a torn tail, and continues the chain. The file is rotated before it exceeds
    /// `limit` bytes.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        path: &Path,
        limit: u64,
        keys: Keyring,
    ) -> Result<Current, AuditOpenError> {
        let failed = |source| AuditOpenError::Io { path: path.to_owned(), source };
        let folder = folder(path);
        disk.create_dir_all(folder).map_err(failed)?;
        let lock = disk.lock(path).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => AuditOpenError::InUse { path: path.to_owned() },
            _ => failed(error),
        })?;
        let file = disk.open(path, true).map_err(failed)?;
        disk.sync_dir(folder).map_err(failed)?;
        let length = file.len().map_err(failed)?;
        let before = last_of_full(&*disk, path).map_err(failed)?;
        let tail = tail(&*file, length).map_err(failed)?;
        let (last, whole) =
            follow(&tail, length, before).ok_or_else(|| AuditOpenError::Foreign { path: path.to_owned() })?;
        let cut = length - whole;
        // A crash leaves a partial last line, or zeroed holes in the last lines. A complete line that breaks the chain
        // was modified.
        let rest = &tail[tail.len() - usize::try_from(cut).unwrap_or(tail.len())..];
        let is_torn = !rest.contains(&b'\n') || rest.contains(&0);
        let master = master_of(&*file).map_err(failed)?;
        let growth = if master.is_some() || keys.has_master() { ENCRYPTION_GROWTH } else { 1 };
        if cut > growth * BATCH_BYTES as u64 || !is_torn {
            return Err(AuditOpenError::Damaged { path: path.to_owned(), last: last.number });
        }
        let mut current = Current {
            disk,
            path: path.to_owned(),
            file,
            lock: Some(lock),
            length: whole,
            is_dirty: cut > 0,
            has_rotated: false,
            last,
            limit,
            keys,
            master,
            key: None,
        };
        if cut > 0 {
            tracing::warn!(path = %path.display(), bytes = cut, "truncated a torn write at the end of the audit log");
            current.append(&[LineKind::Cut { cut_bytes: cut }]).map_err(failed)?;
        }
        // Records without the current master key get a rotated name now, under which the operator can remove them. A
        // full disk must not keep the process from starting, and the next append tries again.
        if current.length > 0
            && current.keys.wrapping().is_some_and(|masters| current.master != Some(masters.current()))
            && let Err(error) = current.append(&[])
        {
            tracing::warn!(path = %path.display(), %error, "the encrypted audit log cannot be begun yet");
        }
        Ok(current)
    }

    /// Appends records and syncs them.
    ///
    /// # Errors
    /// If the disk fails. None of the records then counts as written, and the next append truncates any partial write.
    pub(crate) fn append(&mut self, records: &[LineKind]) -> io::Result<()> {
        let masters = self.keys.wrapping();
        let master = masters.as_ref().map(|masters| masters.current());
        let mut encoded = self.encode(records, masters.as_deref())?;
        if self.length > 0 && (master != self.master || self.length + encoded.bytes.len() as u64 > self.limit)
        {
            self.begin_next()?;
            encoded = self.encode(records, masters.as_deref())?;
        }
        let Encoded { bytes, last, key } = encoded;
        if self.is_dirty {
            self.file.set_len(self.length)?;
        }
        self.is_dirty = true;
        self.file.write_at(&bytes, self.length)?;
        self.file.sync()?;
        self.is_dirty = false;
        self.length += bytes.len() as u64;
        (self.last, self.master, self.key) = (last, master, key);
        Ok(())
    }

    /// Whether the log was rotated since the last call.
    pub(crate) fn take_rotated(&mut self) -> bool {
        std::mem::take(&mut self.has_rotated)
    }

    /// Deletes the rotated files whose retention has ended, and records that. Failures are logged, and the next call tries
    /// again.
    pub(crate) fn prune(&mut self, limits: &AuditLimits) {
        // While the active file is empty, only the newest rotated one can continue the chain after a restart.
        if self.length == 0 {
            return;
        }
        let mut newest = None;
        if let Err(error) = retention::prune(&*self.disk, &self.path, limits, |last| newest = Some(last)) {
            tracing::warn!(path = %self.path.display(), %error, "old files of the audit log cannot be deleted");
        }
        if let Some(deleted_through) = newest
            && let Err(error) = self.append(&[LineKind::Deleted { deleted_through }])
        {
            tracing::warn!(deleted_through, %error, "old files of the audit log were deleted, which it cannot record");
        }
    }

    fn encode(&self, records: &[LineKind], masters: Option<&MasterKeys>) -> io::Result<Encoded> {
        let mut last = self.last.clone();
        let mut bytes = Vec::new();
        let key = match (masters, &self.key) {
            (None, _) => None,
            (Some(_), Some(key)) => Some(key.clone()),
            (Some(masters), None) => {
                let (key, record) = encryption::new_key(masters)?;
                last.append(wall_micros(), &record, None, &mut bytes)?;
                Some(key)
            }
        };
        records.iter().try_for_each(|what| last.append(wall_micros(), what, key.as_ref(), &mut bytes))?;
        Ok(Encoded { bytes, last, key })
    }

    /// Rotates the log: renames the active file, and continues in a new one.
    fn begin_next(&mut self) -> io::Result<()> {
        if self.is_dirty {
            self.file.set_len(self.length)?;
            self.file.sync()?;
            self.is_dirty = false;
        }
        let full = full(&self.path, self.last.number);
        self.disk.rename(&self.path, &full)?;
        self.lock = None;
        let begun = self.disk.lock(&self.path).and_then(|lock| {
            self.lock = Some(lock);
            let file = self.disk.open(&self.path, true)?;
            self.disk.sync_dir(folder(&self.path))?;
            Ok(file)
        });
        match begun {
            Ok(file) => (self.file, self.length, self.key, self.has_rotated) = (file, 0, None, true),
            Err(error) => {
                // Continues in the old file. If renaming it back fails too, the next start finds it under its rotated
                // name.
                let _ = self.disk.rename(&full, &self.path);
                self.lock = self.disk.lock(&self.path).ok();
                return Err(error);
            }
        }
        Ok(())
    }
}

/// The files of the log at `path` that are not empty, oldest first, each with its master key if it is encrypted.
pub(crate) fn files(disk: &dyn Disk, path: &Path) -> io::Result<Vec<(PathBuf, Option<KeyId>)>> {
    let mut files = Vec::new();
    for path in rotated(disk, path)?.into_iter().map(|last| full(path, last)).chain([path.to_owned()]) {
        let file = match disk.open(&path, false) {
            // It was rotated or archived meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            file => file?,
        };
        if file.len()? > 0 {
            files.push((path, master_of(&*file)?));
        }
    }
    Ok(files)
}

fn master_of(file: &dyn File) -> io::Result<Option<KeyId>> {
    let mut start = [0; KEY_RECORD_BYTES];
    let filled = file.read_at(&mut start, 0)?;
    Ok(start[..filled].split(|byte| *byte == b'\n').next().and_then(encryption::master_of))
}

/// The numbers in the names of the rotated files.
pub(crate) fn rotated(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u64>> {
    let prefix = format!("{}.", path.file_name().unwrap_or_default().to_string_lossy());
    // An operator's copy may have a date in its name.
    let number = |name: &String| {
        let digits = name.strip_prefix(&prefix)?;
        digits.parse().ok().filter(|last: &u64| format!("{last:012}") == digits)
    };
    Ok(disk.list(folder(path))?.iter().filter_map(number).collect())
}

/// The directory that contains a file.
fn folder(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The name of a rotated file, from the number of its last record. These names sort in chain order.
pub(crate) fn full(path: &Path, last: u64) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{last:012}"));
    PathBuf::from(name)
}

/// The last record of the newest rotated file, or the start of the chain if there is no such file.
fn last_of_full(disk: &dyn Disk, path: &Path) -> io::Result<ChainLink> {
    let Some(last) = rotated(disk, path)?.into_iter().max() else {
        return Ok(ChainLink::default());
    };
    let file = disk.open(&full(path, last), false)?;
    let tail = tail(&*file, file.len()?)?;
    let line = tail.strip_suffix(b"\n").and_then(|lines| lines.rsplit(|byte| *byte == b'\n').next());
    let link = line.and_then(ChainLink::read).filter(|link| link.number == last);
    link.ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the end of the file before it, {last:012}, is damaged"),
        )
    })
}

fn tail(file: &dyn File, length: u64) -> io::Result<Vec<u8>> {
    let begin = length.saturating_sub(TAIL_BYTES);
    let mut bytes = vec![0; usize::try_from(length - begin).unwrap_or(usize::MAX)];
    let read = file.read_at(&mut bytes, begin)?;
    bytes.truncate(read);
    Ok(bytes)
}

/// Finds the last record of a file that continues the chain, and the offset at which its line ends. `tail` is the end
/// of the file, and `before` is the last record of the previous file. `None` if the file is not an audit log.
fn follow(tail: &[u8], length: u64, before: ChainLink) -> Option<(ChainLink, u64)> {
    let begin = length - tail.len() as u64;
    let line = |at: usize| Some(&tail[at..at + tail[at..].iter().position(|byte| *byte == b'\n')?]);
    // A tail that starts in the middle of the file begins with a partial line, so the next record's predecessor is
    // unknown.
    let first = if begin == 0 { 0 } else { line(0)?.len() + 1 };
    let (mut last, mut at) = match line(first).and_then(ChainLink::read) {
        // The predecessor is also unknown if the earlier files were removed.
        Some(link) if begin > 0 || link.number != before.number + 1 => (link, first + line(first)?.len() + 1),
        None if begin > 0 => return None,
        _ => {
            // A crash may have left zeroes.
            let is_ours = tail.starts_with(BEGIN) || BEGIN.starts_with(tail) || tail[0] == 0;
            (is_ours.then_some(before)?, 0)
        }
    };
    while let Some(line) = line(at) {
        let Some(next) = last.next(line) else { break };
        (last, at) = (next, at + line.len() + 1);
    }
    Some((last, begin + at as u64))
}
