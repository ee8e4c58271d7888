//! Scans a segment batch by batch, and determines where its valid data ends.
//!
//! A batch is atomic. One that was not synced was never acknowledged, so the part that survived a crash is discarded.
//! But if a later batch follows the damage, the damaged batch had been synced, and the disk has lost acknowledged
//! data. Damage to the last batch looks like a torn write here, see [`super::head`] and [`super::cut`].

use std::{io, path::Path};

use meridian_rt::disk::File;

use super::{
    record::{
        ALIGNMENT, RECORD_HEADER, RecordHeader, RecordKind, Stamp, claimed_length, decode, has_checksum,
        record_bytes, with_origin,
    },
    segment::Segment,
};
use crate::OpenError;

const WINDOW_BYTES: usize = 1 << 20;
/// Runs of zeroes are skipped in steps of this many bytes.
const SKIP_BYTES: usize = 4 << 10;

/// Reads a file through a buffer.
struct Window<'a> {
    file: &'a dyn File,
    length: u64,
    start: u64,
    buffer: Vec<u8>,
}

impl<'a> Window<'a> {
    fn new(file: &'a dyn File) -> io::Result<Window<'a>> {
        Ok(Window { file, length: file.len()?, start: 0, buffer: Vec::new() })
    }

    /// Returns `wanted` bytes from `offset` on, or fewer if the file ends first.
    fn at(&mut self, offset: u64, wanted: usize) -> io::Result<&[u8]> {
        let left = usize::try_from(self.length.saturating_sub(offset)).unwrap_or(usize::MAX);
        let wanted = wanted.min(left);
        if wanted == 0 {
            return Ok(&[]);
        }
        let has = (self.start + self.buffer.len() as u64).saturating_sub(offset);
        if offset < self.start || has < wanted as u64 {
            self.buffer.resize(wanted.max(WINDOW_BYTES.min(left)), 0);
            let filled = self.file.read_at(&mut self.buffer, offset)?;
            self.buffer.truncate(filled);
            self.start = offset;
        }
        let from = (offset - self.start) as usize;
        Ok(&self.buffer[from..self.buffer.len().min(from + wanted)])
    }

    fn record(&mut self, offset: u64, stamp: Stamp) -> io::Result<Option<(RecordHeader, &[u8])>> {
        let header = self.at(offset, RECORD_HEADER)?;
        if header.len() < RECORD_HEADER {
            return Ok(None);
        }
        let Some(length) = claimed_length(header, stamp) else { return Ok(None) };
        // The read is bounded by the file's length, regardless of the length that the header claims.
        let bytes = self.at(offset, RECORD_HEADER + length)?;
        Ok(decode(bytes, stamp))
    }

    /// The size in bytes of the unreadable record of `batch` at `offset`, or 0 if none starts there.
    ///
    /// Stale bytes of a recycled file must not pass for one, and no flipped bit may hide one. So either the header has the
    /// right generation and batch, or the checksum matches once it is given them.
    fn torn_bytes(&mut self, offset: u64, stamp: Stamp, batch: u32) -> io::Result<u64> {
        let left = self.length.saturating_sub(offset);
        let Ok(found) = <[u8; RECORD_HEADER]>::try_from(self.at(offset, RECORD_HEADER)?) else {
            return Ok(0);
        };
        let mended = with_origin(found, stamp, batch);
        let length = claimed_length(&mended, stamp);
        let is_record = match length {
            _ if mended == found => true,
            Some(length) if record_bytes(length) <= left => {
                has_checksum(&mended, self.at(offset + RECORD_HEADER as u64, length)?, stamp)
            }
            _ => false,
        };
        Ok(if is_record { record_bytes(length.unwrap_or(0)).min(left) } else { 0 })
    }
}

/// A record of a complete batch.
pub(super) struct ScannedRecord {
    pub(super) header: RecordHeader,
    pub(super) offset: u64,
    /// Empty for entries, which stay on disk.
    pub(super) payload: Vec<u8>,
}

/// The end of a segment's valid data.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SegmentEnd {
    /// The end offset of the last complete batch.
    pub(super) offset: u64,
    /// The number of that batch.
    pub(super) batch: u32,
    /// Whether the writer closed the segment with a seal record.
    pub(super) sealed: bool,
    /// The offset of the first unreadable record: equal to `offset`, or within the torn batch.
    pub(super) unreadable: u64,
    /// Whether valid records of the torn batch remain after `offset`.
    pub(super) remains: bool,
    /// The bytes of the torn batch that are present in the file.
    pub(super) cut_bytes: u64,
}

/// Reads a segment and calls `each` for every record of a complete batch.
pub(super) fn read_segment(
    segment: &Segment,
    newest: bool,
    mut each: impl FnMut(ScannedRecord),
) -> Result<SegmentEnd, OpenError> {
    let path = &*segment.path;
    let stamp = segment.stamp;
    let mut window = Window::new(&*segment.file).map_err(OpenError::io(path))?;
    let mut offset = stamp.header_bytes();
    let mut end = SegmentEnd { offset, batch: 0, sealed: false, unreadable: 0, remains: false, cut_bytes: 0 };
    let mut batch: Vec<ScannedRecord> = Vec::new();
    while !end.sealed {
        let Some((header, payload)) = window.record(offset, stamp).map_err(OpenError::io(path))? else {
            break;
        };
        if header.batch != end.batch + 1 || header.first != batch.is_empty() {
            break;
        }
        let keep = header.kind != RecordKind::Entry;
        // Entries are authenticated when they are read, but the first record proves the segment's key.
        let is_opened = keep || offset == stamp.header_bytes();
        let mut payload = if is_opened { payload.to_vec() } else { Vec::new() };
        // The checksum matches, so this is no torn write.
        if is_opened && !header.open(segment.cipher.key(), offset, &mut payload) {
            return Err(OpenError::corrupt(path, offset, "the record was changed, or has another key"));
        }
        payload.truncate(if keep { header.length as usize } else { 0 });
        batch.push(ScannedRecord { header, offset, payload });
        offset += stamp.record_bytes(header.length as usize);
        if header.last {
            end.sealed = header.kind == RecordKind::Seal;
            end.offset = offset;
            end.batch = header.batch;
            batch.drain(..).for_each(&mut each);
        }
    }
    end.unreadable = offset;
    if end.sealed {
        return Ok(end);
    }
    if !newest {
        return Err(OpenError::corrupt(path, offset, "invalid record in a segment that is not the newest"));
    }
    let remains_end = judge_tail(path, &mut window, stamp, offset, end.batch + 1)?;
    end.remains = remains_end > offset || !batch.is_empty();
    let torn_end = offset + window.torn_bytes(offset, stamp, end.batch + 1).map_err(OpenError::io(path))?;
    end.cut_bytes = remains_end.max(torn_end) - end.offset;
    Ok(end)
}

/// Searches for valid records after the offset `unreadable`. Records of batch `cut` are remains of a torn write. A
/// record of a later batch proves that `cut` was synced, and is reported as corruption. Returns the end of the last
/// record of `cut`, or `unreadable` if there is none.
fn judge_tail(
    path: &Path,
    window: &mut Window<'_>,
    stamp: Stamp,
    unreadable: u64,
    cut: u32,
) -> Result<u64, OpenError> {
    let mut remains_end = unreadable;
    let mut offset = unreadable;
    while offset < window.length {
        let skip = window.at(offset, SKIP_BYTES).map_err(OpenError::io(path))?;
        if skip.iter().all(|byte| *byte == 0) {
            // A header may start with zeroes, so the skip stops one header length short of the end of the zeroed
            // range.
            let skipped = skip.len().saturating_sub(RECORD_HEADER).max(ALIGNMENT);
            offset += skipped as u64;
            continue;
        }
        let until = (offset + skip.len() as u64).min(window.length);
        while offset < until {
            let found = window.record(offset, stamp).map_err(OpenError::io(path))?;
            match found.map(|(header, _)| header) {
                Some(header) if header.batch > cut => {
                    let what = format!("unreadable, though batch {} was written after it", header.batch);
                    return Err(OpenError::corrupt(path, unreadable, what));
                }
                Some(header) => {
                    offset += stamp.record_bytes(header.length as usize);
                    if header.batch == cut {
                        remains_end = offset;
                    }
                }
                None => offset += ALIGNMENT as u64,
            }
        }
    }
    Ok(remains_end)
}
