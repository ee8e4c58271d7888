//! Implements the disk on the machine's file system, with positioned reads and writes, `fdatasync`, and `fsync` of
//! directories.

#[cfg(target_os = "linux")]
mod direct;

use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use super::{Disk, File, Lock, OpenedScratch, Space, scratch};

/// The modes of new directories and files. They hold user data, so only the owner has access.
const OWNERS_DIRECTORY: u32 = 0o700;
const OWNERS_FILE: u32 = 0o600;
/// The permission bits of the group and of others.
const OTHERS: u32 = 0o077;

/// The machine's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut missing: Vec<PathBuf> = Vec::new();
        let mut at = path;
        while !at.as_os_str().is_empty() && !at.exists() {
            missing.push(at.to_owned());
            match at.parent() {
                Some(parent) => at = parent,
                None => break,
            }
        }
        if let Some(parent) = path.parent()
            && missing.len() > 1
        {
            fs::create_dir_all(parent)?;
        }
        fs::DirBuilder::new().recursive(true).mode(OWNERS_DIRECTORY).create(path)?;
        for created in missing {
            let parent = created.parent().filter(|parent| !parent.as_os_str().is_empty());
            self.sync_dir(parent.unwrap_or(Path::new(".")))?;
        }
        Ok(())
    }

    fn make_private(&self, path: &Path, own: &[&str]) -> io::Result<bool> {
        let found = fs::metadata(path)?;
        if found.mode() & OTHERS == 0 || found.uid() != rustix::process::geteuid().as_raw() {
            return Ok(false);
        }
        for entry in fs::read_dir(path)? {
            let name = entry?.file_name();
            if !own.iter().any(|own| name == *own) {
                return Ok(false);
            }
        }
        fs::set_permissions(path, fs::Permissions::from_mode(found.mode() & 0o7777 & !OTHERS))?;
        Ok(true)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    fn open(&self, path: &Path, create: bool) -> io::Result<Box<dyn File>> {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).create(create).truncate(false).mode(OWNERS_FILE);
        Ok(Box::new(RealFile(options.open(path)?)))
    }

    #[cfg(target_os = "linux")]
    fn open_sequential(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let file = fs::OpenOptions::new().read(true).write(true).open(path)?;
        Ok(match direct::DirectFile::open(path, file)? {
            Ok(direct) => Box::new(direct),
            Err(file) => Box::new(RealFile(file)),
        })
    }

    fn scratch(&self, path: &Path, words: usize) -> io::Result<Option<OpenedScratch>> {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(OWNERS_FILE);
        scratch::open(options.open(path)?, words).map(Some)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        fs::File::open(path)?.sync_all()
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let found = rustix::fs::statvfs(path)?;
        Ok(Space { total: found.f_blocks * found.f_frsize, free: found.f_bavail * found.f_frsize })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        let mut options = fs::OpenOptions::new();
        let file = options.write(true).create(true).truncate(false).mode(OWNERS_FILE).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(RealLock { _file: file })),
            Err(fs::TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(fs::TryLockError::Error(error)) => Err(error),
        }
    }
}

struct RealFile(fs::File);

impl File for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.0.read_at(&mut buffer[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    #[cfg(target_os = "linux")]
    fn drop_cached(&self) -> io::Result<()> {
        rustix::fs::fadvise(&self.0, 0, None, rustix::fs::Advice::DontNeed)?;
        Ok(())
    }

    #[cfg(not(target_os = "linux"))]
    fn drop_cached(&self) -> io::Result<()> {
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.0.set_len(length)
    }
}

/// The lock lasts as long as the file is open.
struct RealLock {
    _file: fs::File,
}

impl Lock for RealLock {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_written_read_renamed_and_listed() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("a/b");
        RealDisk.create_dir_all(&root).unwrap();
        let file = RealDisk.open(&root.join("x"), true).unwrap();
        file.write_at(b"hello", 3).unwrap();
        file.sync().unwrap();
        let mut buffer = [9; 10];
        assert_eq!(file.read_at(&mut buffer, 1).unwrap(), 7);
        assert_eq!(&buffer[..7], b"\0\0hello");
        RealDisk.rename(&root.join("x"), &root.join("y")).unwrap();
        RealDisk.sync_dir(&root).unwrap();
        assert_eq!(RealDisk.list(&root).unwrap(), ["y"]);
        assert_eq!(RealDisk.open(&root.join("x"), false).err().unwrap().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn only_the_owner_may_read_what_is_new() {
        let directory = tempfile::tempdir().unwrap();
        let above = directory.path().join("a");
        let root = directory.path().join("a/b");
        RealDisk.create_dir_all(&root).unwrap();
        RealDisk.open(&root.join("x"), true).unwrap();
        RealDisk.lock(&root.join("lock")).unwrap();
        let others = |path: &Path| fs::metadata(path).unwrap().mode() & OTHERS;
        assert_eq!([root.join("x"), root.join("lock"), root.clone()].map(|path| others(&path)), [0; 3]);
        fs::set_permissions(&root, fs::Permissions::from_mode(0o2755)).unwrap();
        assert!(!RealDisk.make_private(&root, &["x"]).unwrap());
        assert!(RealDisk.make_private(&root, &["x", "lock"]).unwrap());
        assert_eq!(fs::metadata(&root).unwrap().mode() & 0o7777, 0o2700);
        assert!(!RealDisk.make_private(&root, &["x", "lock"]).unwrap());
        // Parent directories may be shared, so they get the default permissions.
        let usual = directory.path().join("usual");
        fs::create_dir(&usual).unwrap();
        assert_eq!(others(&above), others(&usual));
    }

    #[test]
    fn a_file_system_has_a_size_and_some_of_it_is_free() {
        let directory = tempfile::tempdir().unwrap();
        let space = RealDisk.space(directory.path()).unwrap();
        assert!(space.free > 0 && space.free <= space.total, "{space:?}");
        assert_eq!(RealDisk.space(&directory.path().join("x")).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn a_lock_is_exclusive_until_it_is_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("lock");
        let held = RealDisk.lock(&path).unwrap();
        assert_eq!(RealDisk.lock(&path).err().unwrap().kind(), io::ErrorKind::WouldBlock);
        drop(held);
        RealDisk.lock(&path).unwrap();
    }
}
