//! Maintains the file `head`, which records the segments that the log must have and the length of the newest.
//!
//! Without it, a log that has lost its first or last segment, or the end of one, looks like a log that never had that
//! data. It is overwritten in place, so writing it succeeds on a full disk. It holds its record twice, so a torn write
//! leaves one of them intact. Format 5 wrote and reads only the first.

use std::{io, path::Path};

use meridian_rt::disk::Disk;

use super::{recover::Recovered, segment::segment_path};
use crate::OpenError;

pub(super) const FILE: &str = "head";
const BYTES: usize = 36;
/// An operator replaces the contents by this word to start once with the log as it is.
const ACCEPT: &[u8] = b"accept";

/// The segments that the log is known to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    /// The generations of the oldest segment that is needed, and of the newest.
    pub(super) oldest: u32,
    pub(super) newest: u32,
    /// Lower bounds, in bytes, on the newest segment's file length and on the end of its records.
    pub(super) length: u64,
    pub(super) used: u64,
}

impl Head {
    /// Overwrites the file. Unless `is_durable`, it is not synced, and a power failure may restore an earlier version.
    pub(super) fn write(self, disk: &dyn Disk, directory: &Path, is_durable: bool) -> io::Result<()> {
        let numbers = [self.oldest.into(), self.newest.into(), self.length, self.used];
        let mut bytes = numbers.map(u64::to_le_bytes).as_flattened().to_vec();
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        // Several unsynced writes could tear both records.
        if is_durable {
            bytes.extend_from_within(..);
        }
        let file = disk.open(&directory.join(FILE), true)?;
        file.write_at(&bytes, 0)?;
        if is_durable { file.sync() } else { Ok(()) }
    }

    fn decode(bytes: &[u8; BYTES]) -> Option<Head> {
        let (numbers, sum) = bytes.split_at(BYTES - 4);
        let is_whole = sum == crc32fast::hash(numbers).to_le_bytes();
        let number = |at: usize| u64::from_le_bytes(numbers.as_chunks().0[at]);
        let oldest = number(0) as u32;
        let newest = number(1) as u32;
        is_whole.then(|| Head { oldest, newest, length: number(2), used: number(3) })
    }
}

/// The contents of the file; empty if it is missing.
fn read(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = match disk.open(path, false) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        opened => opened?,
    };
    let mut bytes = [0; 2 * BYTES];
    let filled = file.read_at(&mut bytes, 0)?;
    Ok(bytes[..filled].to_vec())
}

/// Fails if the file `head` is missing or damaged, or if the recovered log lacks segments or records that it lists.
pub(super) fn check(disk: &dyn Disk, directory: &Path, found: &Recovered) -> Result<(), OpenError> {
    let path = directory.join(FILE);
    let bytes = read(disk, &path).map_err(OpenError::io(&path))?;
    if bytes.trim_ascii() == ACCEPT {
        tracing::warn!(path = %path.display(), "the log is accepted as it is: acknowledged writes may be missing");
        return Ok(());
    }
    let head =
        bytes.as_chunks::<BYTES>().0.iter().find_map(Head::decode).ok_or(OpenError::NoHead { path })?;
    let lost = |generation| OpenError::Lost { path: segment_path(directory, generation) };
    let Some((segment, end)) = &found.newest else { return Err(lost(head.newest)) };
    if segment.stamp.generation < head.newest {
        return Err(lost(head.newest));
    }
    if found.segments.get(head.oldest).is_none() {
        return Err(lost(head.oldest));
    }
    if segment.stamp.generation > head.newest {
        return Ok(());
    }
    let length = segment.file.len().map_err(OpenError::io(&segment.path))?;
    if length < head.length {
        return Err(OpenError::corrupt(
            &segment.path,
            length,
            format!("truncated: it had {} bytes", head.length),
        ));
    }
    if end.offset < head.used {
        return Err(OpenError::corrupt(
            &segment.path,
            end.offset,
            format!("it had {} bytes of records", head.used),
        ));
    }
    Ok(())
}
