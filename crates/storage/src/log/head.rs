//! Maintains the file `head`, which records the segments that the log must have and the length of the newest.
//!
//! Without it, a log that has lost its first or last segment, or the end of one, looks like a log that never had that
//! data. Other replicas would detect such a loss, but a node without any has only this file. It is overwritten in
//! place, so writing it succeeds on a full disk. A file torn by a crash is ignored.

use std::{io, path::Path};

use meridian_rt::disk::Disk;

use super::{recover::Recovered, segment::segment_path};
use crate::OpenError;

pub(super) const FILE: &str = "head";
const BYTES: usize = 36;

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
        let file = disk.open(&directory.join(FILE), true)?;
        file.write_at(&bytes, 0)?;
        if is_durable { file.sync() } else { Ok(()) }
    }

    fn read(disk: &dyn Disk, directory: &Path) -> io::Result<Option<Head>> {
        let file = match disk.open(&directory.join(FILE), false) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let mut bytes = [0; BYTES];
        let filled = file.read_at(&mut bytes, 0)?;
        let (numbers, sum) = bytes.split_at(BYTES - 4);
        let is_whole = filled == BYTES && sum == crc32fast::hash(numbers).to_le_bytes();
        let number = |at: usize| u64::from_le_bytes(numbers.as_chunks().0[at]);
        let oldest = number(0) as u32;
        let newest = number(1) as u32;
        Ok(is_whole.then(|| Head { oldest, newest, length: number(2), used: number(3) }))
    }
}

/// Fails if the recovered log lacks segments or records that the file `head` lists, or has no segment at all.
pub(super) fn check(disk: &dyn Disk, directory: &Path, found: &Recovered) -> Result<(), OpenError> {
    let head = Head::read(disk, directory).map_err(OpenError::io(directory))?;
    let lost = |generation| OpenError::Lost { path: segment_path(directory, generation) };
    let Some((segment, end)) = &found.newest else { return Err(lost(head.map_or(1, |head| head.newest))) };
    let Some(head) = head else { return Ok(()) };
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
