//! A view of a disk that rejects every change, for all that a start does before it may write.
//!
//! Syncs pass: they make the writes of an earlier process durable, and change no name and no content.

use std::{io, path::Path, sync::Arc};

use meridian_rt::disk::{Disk, File, Lock, Space};

/// A disk on which every change fails with [`io::ErrorKind::ReadOnlyFilesystem`], also through open files.
#[derive(Clone)]
pub(crate) struct ReadOnlyDisk(Arc<dyn Disk>);

impl ReadOnlyDisk {
    pub(crate) fn of(disk: &Arc<dyn Disk>) -> ReadOnlyDisk {
        ReadOnlyDisk(Arc::clone(disk))
    }
}

/// The sorted names of the files in a folder, which need not exist.
pub(crate) fn names(disk: &dyn Disk, folder: &Path) -> io::Result<Vec<String>> {
    match disk.list(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => names,
    }
}

fn rejected<T>() -> io::Result<T> {
    Err(io::Error::new(
        io::ErrorKind::ReadOnlyFilesystem,
        "a start may not write before its checks have passed",
    ))
}

impl Disk for ReadOnlyDisk {
    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        rejected()
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.0.list(path)
    }

    fn open(&self, path: &Path, create: bool) -> io::Result<Box<dyn File>> {
        if create {
            return rejected();
        }
        Ok(Box::new(ReadOnlyFile(self.0.open(path, false)?)))
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        rejected()
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        rejected()
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.0.sync_dir(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.0.space(path)
    }

    /// Fails with [`io::ErrorKind::NotFound`] instead of creating the file.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        self.0.open(path, false)?;
        self.0.lock(path)
    }
}

struct ReadOnlyFile(Box<dyn File>);

impl File for ReadOnlyFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(buffer, offset)
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        rejected()
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn drop_cached(&self) -> io::Result<()> {
        self.0.drop_cached()
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        rejected()
    }
}
