//! The file system interface, with a real and a simulated implementation.
//!
//! [`RealDisk`] uses the machine's file system. [`SimDisk`] is in memory and survives a crash of its host, after which
//! it holds only data that a real disk could hold after a power failure. It needs no running simulation, so unit tests
//! use it too.

mod real;
mod scratch;
mod sim;
mod slow;

use std::{io, path::Path, sync::Arc, time::Duration};

pub use real::RealDisk;
pub use sim::{DiskChange, DiskFault, Interceptor, SimDisk, SimDisks};
pub use slow::SlowDisk;

/// A file system. Production uses [`RealDisk`].
pub trait Disk: Send + Sync + 'static {
    /// Durably creates a directory and its missing parents. A new directory at `path` is accessible only to its owner.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Removes the group's and others' permissions from a directory, and returns whether it did. Does nothing if this
    /// process is not the owner, or if the directory is shared, meaning that it has entries besides `own`. A simulated
    /// disk has no permissions.
    fn make_private(&self, path: &Path, own: &[&str]) -> io::Result<bool> {
        let _ = (path, own);
        Ok(false)
    }
    /// Names of the files in a directory, sorted.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;
    /// Opens a file for reading and writing. With `create`, a missing file is created, accessible only to its owner.
    fn open(&self, path: &Path, create: bool) -> io::Result<Box<dyn File>>;
    /// Opens an existing file for sequential writes with frequent syncs. Reads are only guaranteed to see synced data.
    /// The rest of the block after the last write may be zeroed.
    fn open_sequential(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.open(path, false)
    }
    /// Renames a file, replacing any file at `to`. Durable after [`Disk::sync_dir`].
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file. Durable after [`Disk::sync_dir`].
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes creations, renames and removals in a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// The total and free space of the file system that holds a directory.
    fn space(&self, path: &Path) -> io::Result<Space>;
    /// Locks a file exclusively, creating it if needed. Fails with [`io::ErrorKind::WouldBlock`] if it is already
    /// locked.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>>;
    /// Opens a scratch file of `words` 64-bit words, zeroes it, and also returns its previous contents. `None` on a
    /// simulated disk.
    fn scratch(&self, path: &Path, words: usize) -> io::Result<Option<OpenedScratch>> {
        let _ = (path, words);
        Ok(None)
    }
    /// Whether the files exist only behind this trait, so that no library can open them by their paths.
    fn is_simulated(&self) -> bool {
        false
    }

    /// The artificial latency that callers add to each log sync, for simulations and drills. A simulated device has no
    /// latency of its own.
    fn sync_delay(&self) -> Duration {
        Duration::ZERO
    }
}

/// The capacity of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The total size in bytes.
    pub total: u64,
    /// The bytes that are available to this process.
    pub free: u64,
}

/// An open file.
#[expect(clippy::len_without_is_empty, reason = "no caller needs `is_empty`")]
pub trait File: Send + Sync {
    /// Reads from `offset` until the buffer is full or the file ends. Returns the number of bytes read.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Writes all of `bytes` at `offset`, growing the file if needed. Durable after [`File::sync`].
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Makes all writes durable (`fdatasync`).
    fn sync(&self) -> io::Result<()>;
    /// Drops the file's cached pages, so that reads see the device's contents. The page cache may still show writes
    /// whose sync failed as if they had succeeded. Call it after a [`File::sync`], because unsynced writes may be
    /// lost.
    fn drop_cached(&self) -> io::Result<()>;
    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Truncates the file, or extends it with zeroes.
    fn set_len(&self, length: u64) -> io::Result<()>;
}

/// A file of 64-bit words that survive a crash of the process, but not of the machine. Setting a word takes
/// nanoseconds.
pub trait Scratch: Send + Sync {
    /// Sets a word. Failures are ignored, because the file only serves diagnosis.
    fn set(&self, word: usize, value: u64);
}

/// A scratch file, and the words that it held before it was opened.
pub type OpenedScratch = (Arc<dyn Scratch>, Vec<u64>);

/// A held file lock. Dropping it releases the lock.
pub trait Lock: Send + Sync {}
