//! Reads and atomically replaces small files, such as the data keys, the cached cluster map and the join token.
//!
//! A file holds a CRC-32 followed by the contents. It is written under a temporary name, synced and renamed, so after
//! a crash it holds either the old or the new contents.

use std::{io, path::Path};

use meridian_rt::disk::Disk;

/// Larger than any file that this module writes.
const FILE_BYTES_MAX: u64 = 64 << 20;
const CHECKSUM_BYTES: usize = 4;

/// Replaces the file `name` in `directory`.
///
/// # Errors
/// If the disk fails; the file holds the old or the new contents then.
pub fn write(disk: &dyn Disk, directory: &Path, name: &str, contents: &[u8]) -> io::Result<()> {
    replace(disk, directory, name, &[&crc32fast::hash(contents).to_le_bytes(), contents].concat())
}

/// Replaces a file atomically by exactly these bytes.
pub(crate) fn replace(disk: &dyn Disk, directory: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let next = directory.join(format!("{name}.next"));
    let file = disk.open(&next, true)?;
    file.set_len(0)?;
    file.write_at(bytes, 0)?;
    file.sync()?;
    drop(file);
    disk.rename(&next, &directory.join(name))?;
    disk.sync_dir(directory)
}

/// Durably deletes the file, and the remains of an interrupted write.
pub(crate) fn remove(disk: &dyn Disk, directory: &Path, name: &str) -> io::Result<()> {
    for name in [&format!("{name}.next"), name] {
        match disk.remove(&directory.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed?,
        }
    }
    disk.sync_dir(directory)
}

/// The contents of the file, or none if it was never written.
///
/// # Errors
/// If the disk fails or the file is damaged.
pub fn read(disk: &dyn Disk, directory: &Path, name: &str) -> io::Result<Option<Vec<u8>>> {
    let path = directory.join(name);
    let Some(bytes) = read_bytes(disk, &path, FILE_BYTES_MAX)? else { return Ok(None) };
    checked(&bytes).map(|contents| Some(contents.to_vec())).ok_or_else(|| damaged(&path))
}

/// The contents in the bytes of a file, if they match its checksum.
pub(crate) fn checked(bytes: &[u8]) -> Option<&[u8]> {
    let (checksum, contents) = bytes.split_first_chunk::<CHECKSUM_BYTES>()?;
    (u32::from_le_bytes(*checksum) == crc32fast::hash(contents)).then_some(contents)
}

pub(crate) fn damaged(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{} is damaged", path.display()))
}

/// All bytes of a file, or none if it does not exist. One above `bytes_max` is damaged.
pub(crate) fn read_bytes(disk: &dyn Disk, path: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    let file = match disk.open(path, false) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let damaged = || damaged(path);
    let length = file.len()?;
    if length > bytes_max {
        return Err(damaged());
    }
    let mut bytes = vec![0; usize::try_from(length).map_err(|_| damaged())?];
    let mut filled = 0;
    while filled < bytes.len() {
        match file.read_at(&mut bytes[filled..], filled as u64)? {
            0 => return Err(damaged()),
            count => filled += count,
        }
    }
    Ok(Some(bytes))
}

#[cfg(test)]
mod tests {
    use meridian_rt::disk::RealDisk;

    use super::*;

    #[test]
    fn a_read_returns_the_last_write() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        assert_eq!(read(&RealDisk, path, "map").unwrap(), None);
        for contents in [b"first, longer".as_slice(), b"second"] {
            write(&RealDisk, path, "map", contents).unwrap();
            assert_eq!(read(&RealDisk, path, "map").unwrap().unwrap(), contents);
        }
    }

    #[test]
    fn damage_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        write(&RealDisk, path, "map", b"contents").unwrap();
        let whole = std::fs::read(path.join("map")).unwrap();
        for cut in 0..whole.len() {
            std::fs::write(path.join("map"), &whole[..cut]).unwrap();
            assert_eq!(read(&RealDisk, path, "map").unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }
}
