//! Damages the files of a stopped node, as a bad disk does.

use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
};

use meridian_rt::disk::Disk;
use meridian_storage::{LOG_FOLDER, SNAPSHOTS_FOLDER, SPOOL_FOLDER, TREES_FOLDER};

use crate::node::DATA;

/// The sizes in the log's format: of a segment's header and a record's tag, plain and encrypted, and of a record's header.
const PLAIN: (usize, usize) = (32, 0);
const ENCRYPTED: (usize, usize) = (72, 16);
const RECORD_HEADER: usize = 40;

/// What a disk does to a node's files. A number chooses the bit that flips.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// A bit of any file.
    Anywhere(u64),
    /// A bit of the log's last batch.
    LastBatch(u64),
    /// A bit of the fields by which that batch's first record is recognised: length, generation and batch number.
    LastHeader(u64),
    /// That batch reads as zeroes, like the clean end of the log.
    Erased,
}

/// The bytes that were damaged, as they were before.
#[derive(Debug)]
pub(crate) struct Original {
    pub(crate) path: PathBuf,
    pub(crate) offset: usize,
    bytes: Vec<u8>,
}

impl Original {
    /// Puts the file back, as an operator does if the node refuses to start.
    pub(crate) fn restore(&self, disk: &dyn Disk) -> io::Result<()> {
        self.overwrite(disk, &self.bytes)
    }

    fn overwrite(&self, disk: &dyn Disk, bytes: &[u8]) -> io::Result<()> {
        let file = disk.open(&self.path, false)?;
        file.write_at(bytes, self.offset as u64)?;
        file.sync()
    }
}

impl Damage {
    /// Returns `None` if the node has no such place.
    pub(crate) fn inflict(self, disk: &dyn Disk) -> io::Result<Option<Original>> {
        let mut files = files(disk)?;
        let file = match self {
            Damage::Anywhere(number) if !files.is_empty() => {
                Some(files.swap_remove((number >> 40) as usize % files.len()))
            }
            _ => files.into_iter().rfind(|(path, _)| {
                path.parent().is_some_and(|folder| folder.ends_with(LOG_FOLDER))
                    && path.extension().is_some_and(|ending| ending == "log")
            }),
        };
        let Some((path, content)) = file else { return Ok(None) };
        let (range, number) = match self {
            // Preallocated files are mostly zeroes.
            Damage::Anywhere(number) => (
                0..content.iter().rposition(|byte| *byte != 0).map_or(content.len(), |last| last + 1),
                Some(number),
            ),
            Damage::LastBatch(number) => (last_batch(&content), Some(number)),
            Damage::LastHeader(number) => {
                let batch = last_batch(&content);
                (batch.start + 4..batch.end.min(batch.start + 16), Some(number))
            }
            Damage::Erased => (last_batch(&content), None),
        };
        if range.is_empty() {
            return Ok(None);
        }
        let offset = range.start + number.map_or(0, |number| (number >> 3) as usize % range.len());
        let damaged =
            number.map_or_else(|| vec![0; range.len()], |number| vec![content[offset] ^ (1 << (number % 8))]);
        let original = Original { path, offset, bytes: content[offset..offset + damaged.len()].to_vec() };
        original.overwrite(disk, &damaged)?;
        Ok(Some(original))
    }
}

/// The node's files that are not empty, those of each folder in the order of their names.
fn files(disk: &dyn Disk) -> io::Result<Vec<(PathBuf, Vec<u8>)>> {
    let mut found = Vec::new();
    for folder in
        ["", LOG_FOLDER, SNAPSHOTS_FOLDER, SPOOL_FOLDER, TREES_FOLDER].map(|name| Path::new(DATA).join(name))
    {
        // A folder is created when it is first needed.
        for path in disk.list(&folder).unwrap_or_default().into_iter().map(|name| folder.join(name)) {
            let file = disk.open(&path, false)?;
            let mut content = vec![0; file.len()? as usize];
            file.read_at(&mut content, 0)?;
            found.extend((!content.is_empty()).then_some((path, content)));
        }
    }
    Ok(found)
}

/// The place of the records with a segment's last batch number.
fn last_batch(segment: &[u8]) -> Range<usize> {
    let word = |at: usize| Some(u32::from_le_bytes(*segment.get(at..)?.first_chunk()?) as usize);
    let (first, tag) = if word(8) == Some(1) { PLAIN } else { ENCRYPTED };
    let mut batch = first..first;
    while let Some(length) = word(batch.end + 4)
        && word(batch.end + 8) == word(12)
    {
        if word(batch.end + 12) != word(batch.start + 12) {
            batch.start = batch.end;
        }
        batch.end = (batch.end + RECORD_HEADER + length + tag).next_multiple_of(8).min(segment.len());
    }
    batch
}
