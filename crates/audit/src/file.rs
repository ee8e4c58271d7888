//! The file that is written, and those that were full before it.
//!
//! A full file is renamed: its name gets the number of its last record. The new one goes on with the chain. What a crash has
//! left of records that nobody was told of is cut off at the next start, and the next record says so.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use meridian_rt::{
    clock::wall_micros,
    disk::{Disk, File, Lock},
};

use crate::chain::{BEGIN, LineKind, Link};

/// Bytes that are written at once, at most, but for a single longer record. So a crash leaves no more than that incomplete.
pub(crate) const BATCH_BYTES: usize = 64 << 10;
/// No record is longer.
const RECORD_BYTES: usize = 64 << 10;
/// What is read at the end of a file: all that may be incomplete, and a record before it.
const TAIL_BYTES: u64 = (BATCH_BYTES + 2 * RECORD_BYTES) as u64;

/// Why there is no audit log.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The disk failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// Another process writes it.
    #[error("{}: in use by another process", path.display())]
    InUse {
        /// The file.
        path: PathBuf,
    },
    /// It is no audit log.
    #[error("{}: this is no audit log", path.display())]
    Foreign {
        /// The file.
        path: PathBuf,
    },
    /// More is wrong than a crash leaves behind.
    #[error(
        "{}: the records after number {last} are damaged: look at them with `meridian audit verify`, and move the file away to \
         begin a new chain", path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The last record that is whole.
        last: u64,
    },
}

/// The file that is written.
pub(crate) struct Current {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file: Box<dyn File>,
    lock: Option<Box<dyn Lock>>,
    length: u64,
    /// It may have more than that: a write has failed.
    is_dirty: bool,
    last: Link,
    /// A file that would be longer is renamed first.
    limit: u64,
}

impl Current {
    /// Opens the log for this process alone, and goes on with its chain. A file that would have more than `limit` bytes is
    /// renamed first.
    pub(crate) fn open(disk: Arc<dyn Disk>, path: &Path, limit: u64) -> Result<Current, OpenError> {
        let failed = |source| OpenError::Io { path: path.to_owned(), source };
        let folder = folder(path);
        disk.create_dir_all(folder).map_err(failed)?;
        let lock = disk.lock(path).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => OpenError::InUse { path: path.to_owned() },
            _ => failed(error),
        })?;
        let file = disk.open(path, true).map_err(failed)?;
        disk.sync_dir(folder).map_err(failed)?;
        let length = file.len().map_err(failed)?;
        let before = last_of_full(&*disk, path).map_err(failed)?;
        let tail = tail(&*file, length).map_err(failed)?;
        let (last, whole) =
            follow(&tail, length, before).ok_or_else(|| OpenError::Foreign { path: path.to_owned() })?;
        let cut = length - whole;
        // A crash leaves a part of the last line, or holes in the last lines. What is whole and does not fit was changed.
        let rest = &tail[tail.len() - usize::try_from(cut).unwrap_or(tail.len())..];
        let is_torn = !rest.contains(&b'\n') || rest.contains(&0);
        if cut > BATCH_BYTES as u64 || !is_torn {
            return Err(OpenError::Damaged { path: path.to_owned(), last: last.number });
        }
        let mut current = Current {
            disk,
            path: path.to_owned(),
            file,
            lock: Some(lock),
            length: whole,
            is_dirty: cut > 0,
            last,
            limit,
        };
        if cut > 0 {
            tracing::warn!(path = %path.display(), bytes = cut, "the audit log was cut at its torn end");
            current.append(&[LineKind::Cut { cut_bytes: cut }]).map_err(failed)?;
        }
        Ok(current)
    }

    /// Writes records to the disk.
    ///
    /// # Errors
    /// If it takes them not. The log is as it was then.
    pub(crate) fn append(&mut self, records: &[LineKind]) -> io::Result<()> {
        let (mut last, mut bytes) = (self.last.clone(), Vec::new());
        records.iter().for_each(|what| last.append(wall_micros(), what, &mut bytes));
        if self.length > 0 && self.length + bytes.len() as u64 > self.limit {
            self.begin_next()?;
        }
        if self.is_dirty {
            self.file.set_len(self.length)?;
        }
        self.is_dirty = true;
        self.file.write_at(&bytes, self.length)?;
        self.file.sync()?;
        self.is_dirty = false;
        self.length += bytes.len() as u64;
        self.last = last;
        Ok(())
    }

    /// Gives the file the name of a full one, and goes on in a new one.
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
            Ok(file) => (self.file, self.length) = (file, 0),
            Err(error) => {
                // This goes on in the old file. If that has no name either, the next start finds it by the full one.
                let _ = self.disk.rename(&full, &self.path);
                self.lock = self.disk.lock(&self.path).ok();
                return Err(error);
            }
        }
        Ok(())
    }
}

/// The directory that a file is in.
fn folder(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The name of a full file, by its last record. Names sort as the files follow each other.
fn full(path: &Path, last: u64) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{last:012}"));
    PathBuf::from(name)
}

/// The last record of the full files; what the first one follows if there are none.
fn last_of_full(disk: &dyn Disk, path: &Path) -> io::Result<Link> {
    let prefix = format!("{}.", path.file_name().unwrap_or_default().to_string_lossy());
    let number = |name: &String| name.strip_prefix(&prefix)?.parse::<u64>().ok();
    let Some(last) = disk.list(folder(path))?.iter().filter_map(number).max() else {
        return Ok(Link::default());
    };
    let file = disk.open(&full(path, last), false)?;
    let tail = tail(&*file, file.len()?)?;
    let line = tail.strip_suffix(b"\n").and_then(|lines| lines.rsplit(|byte| *byte == b'\n').next());
    let link = line.and_then(Link::read).filter(|link| link.number == last);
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

/// The last record of a file that follows the one before it, and where its line ends. `tail` is the end of the file, `before`
/// the last record of the file before it. `None` if the file is something else.
fn follow(tail: &[u8], length: u64, before: Link) -> Option<(Link, u64)> {
    let begin = length - tail.len() as u64;
    let line = |at: usize| Some(&tail[at..at + tail[at..].iter().position(|byte| *byte == b'\n')?]);
    // In the middle of a file the first line is not whole, and what the next one follows is not known.
    let first = if begin == 0 { 0 } else { line(0)?.len() + 1 };
    let (mut last, mut at) = match line(first).and_then(Link::read) {
        // Nor is it if the files before this one were taken away.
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
