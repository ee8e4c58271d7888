//! The disk: files that are written, synced and renamed, and a simulated one that loses what was not synced.
//!
//! [`RealDisk`] is the machine's. [`SimDisk`] lives in memory, outlives a crash of its host, and then holds only what
//! a real disk may hold after a power cut; it needs no simulation around it, so unit tests use it too.

mod real;
mod scratch;
mod sim;
mod slow;

use std::{io, path::Path, sync::Arc, time::Duration};

pub use real::RealDisk;
pub use sim::{SimDisk, SimDisks};
pub use slow::SlowDisk;

/// A directory tree. Production has [`RealDisk`].
pub trait Disk: Send + Sync + 'static {
    /// Creates a directory and those above it, durably. Only its owner may look into a new one.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Takes the rights to a directory from everybody but its owner, and returns whether anybody had some. Nothing happens if
    /// this process is not the owner, or if the directory holds anything else than `own`: then others use it too.
    /// A simulated disk has no rights.
    fn make_private(&self, path: &Path, own: &[&str]) -> io::Result<bool> {
        let _ = (path, own);
        Ok(false)
    }
    /// Names of the files in a directory, sorted.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;
    /// Opens a file to read and write; `create` makes it if it is missing, for its owner alone.
    fn open(&self, path: &Path, create: bool) -> io::Result<Box<dyn File>>;
    /// Opens a file that is there to write it from front to back, with a sync after every few writes. Reads see what
    /// was synced; what follows the last write in the same block may become zeroes.
    fn open_sequential(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.open(path, false)
    }
    /// Renames a file, replacing what had the name. Durable after [`Disk::sync_dir`].
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file. Durable after [`Disk::sync_dir`].
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes creations, renames and removals in a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// How large the file system is that holds a directory, and how much of it is free.
    fn space(&self, path: &Path) -> io::Result<Space>;
    /// Takes a file for this process alone, creating it if needed; [`io::ErrorKind::WouldBlock`] if another has it.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>>;
    /// Opens a file of so many words and zeroes it; returns the words that it held, too. A simulated disk has no such file.
    fn scratch(&self, path: &Path, words: usize) -> io::Result<Option<OpenedScratch>> {
        let _ = (path, words);
        Ok(None)
    }
    /// How long a sync of a log takes besides what the device takes by itself: a simulated one takes nothing.
    fn sync_delay(&self) -> Duration {
        Duration::ZERO
    }
}

/// Bytes of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// All of them.
    pub total: u64,
    /// Those that this process may still take.
    pub free: u64,
}

/// An open file.
#[expect(clippy::len_without_is_empty, reason = "nobody asks a file whether it is empty")]
pub trait File: Send + Sync {
    /// Reads as much as there is, at most the buffer, from `offset`.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Writes all of `bytes` at `offset`, growing the file if needed. Durable after [`File::sync`].
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Makes all writes durable (`fdatasync`).
    fn sync(&self) -> io::Result<()>;
    /// Lets reads see what the device holds. Memory may still show writes whose sync has failed, as if they had succeeded.
    /// Called after a [`File::sync`]: what was not synced may be lost.
    fn drop_cached(&self) -> io::Result<()>;
    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Cuts or extends with zeroes.
    fn set_len(&self, length: u64) -> io::Result<()>;
}

/// A file of words that outlive a crash of the process, but not of the machine. Setting one takes nanoseconds.
pub trait Scratch: Send + Sync {
    /// Sets a word. A failure goes unnoticed: the file is for diagnosis alone.
    fn set(&self, word: usize, value: u64);
}

/// A scratch file, and the words that it held.
pub type OpenedScratch = (Arc<dyn Scratch>, Vec<u64>);

/// A held lock; dropping it lets others take it.
pub trait Lock: Send + Sync {}
