//! Reads entries from the cache or from the segments, and coalesces reads of neighbouring records.

use std::{io, ops::Range, sync::Arc};

use bytes::Bytes;

use super::{
    LogEntry,
    group::{IndexEntry, Memory, RecordLocation, SharedGroup},
    record::{self, RECORD_HEADER, RecordKind},
    segment::Segments,
};

/// The maximum size of a coalesced read within one segment, in bytes.
const SPAN_BYTES: u64 = 1 << 20;
/// The maximum gap between two records of a coalesced read, in bytes.
const GAP_BYTES: u64 = 16 << 10;

/// An entry whose payload may have to be read.
pub(super) struct PendingRead {
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) kind: u8,
    pub(super) length: u32,
    pub(super) place: RecordLocation,
    pub(super) payload: Option<Bytes>,
}

impl PendingRead {
    pub(super) fn of(index: u64, slot: &IndexEntry) -> PendingRead {
        PendingRead {
            index,
            term: slot.term,
            kind: slot.kind,
            length: slot.length,
            place: slot.place,
            payload: slot.payload.clone(),
        }
    }

    fn position(&self) -> Option<(u32, u64)> {
        match self.place {
            RecordLocation::At { generation, offset } if self.payload.is_none() => {
                Some((generation, u64::from(offset)))
            }
            _ => None,
        }
    }

    /// The end of the payload, without the tag that may follow it.
    fn end(&self) -> u64 {
        self.position().map_or(0, |(_, offset)| offset + (RECORD_HEADER + self.length as usize) as u64)
    }
}

fn wanted(memory: &Memory, range: &Range<u64>, max_bytes: usize) -> Vec<PendingRead> {
    let mut found = Vec::new();
    let mut bytes = 0_usize;
    for index in range.start.max(memory.first)..range.end.min(memory.end()) {
        let Some(slot) = memory.slot(index) else { break };
        bytes = bytes.saturating_add(slot.length as usize);
        if bytes > max_bytes && !found.is_empty() {
            break;
        }
        found.push(PendingRead::of(index, slot));
    }
    found
}

/// Reads the entries in `range`, as many as `max_bytes` allow, at least one.
pub(super) fn entries(
    cell: &Arc<SharedGroup>,
    segments: &Segments,
    range: &Range<u64>,
    max_bytes: usize,
) -> io::Result<Vec<LogEntry>> {
    let mut before: Option<(u64, RecordLocation)> = None;
    loop {
        let mut found = wanted(&cell.memory.lock(), range, max_bytes);
        let Err(failed) = load(cell.id, segments, &mut found) else {
            return Ok(found.into_iter().map(into_entry).collect());
        };
        // The writer may have moved the entry and recycled its segment meanwhile, so retry unless the same location
        // failed twice.
        let at = (failed.index, failed.place);
        if before == Some(at) {
            return Err(failed.error);
        }
        before = Some(at);
    }
}

fn into_entry(wanted: PendingRead) -> LogEntry {
    let data = wanted.payload.expect("queued entries keep their payload, others were loaded");
    LogEntry { index: wanted.index, term: wanted.term, kind: wanted.kind, data }
}

/// A failure to read an entry from its indexed location.
pub(super) struct Failed {
    index: u64,
    place: RecordLocation,
    pub(super) error: io::Error,
}

/// Reads the missing payloads from disk.
pub(super) fn load(group: u32, segments: &Segments, wanted: &mut [PendingRead]) -> Result<(), Failed> {
    let mut rest = wanted;
    loop {
        let Some(start) = rest.iter().position(|wanted| wanted.position().is_some()) else { return Ok(()) };
        rest = &mut rest[start..];
        let count = run(rest);
        let (now, later) = rest.split_at_mut(count);
        load_run(group, segments, now)?;
        rest = later;
    }
}

/// The number of leading entries that are close enough on disk for one read.
fn run(wanted: &[PendingRead]) -> usize {
    let Some((generation, start)) = wanted[0].position() else { return 1 };
    let mut end = wanted[0].end();
    let mut count = 1;
    for next in &wanted[1..] {
        let close = next.position().is_some_and(|(other, offset)| {
            let near = offset >= end && offset - end <= GAP_BYTES && next.end() - start <= SPAN_BYTES;
            other == generation && near
        });
        if !close {
            break;
        }
        end = next.end();
        count += 1;
    }
    count
}

fn load_run(group: u32, segments: &Segments, run: &mut [PendingRead]) -> Result<(), Failed> {
    let Some((generation, start)) = run[0].position() else { return Ok(()) };
    let fail = |wanted: &PendingRead, error| Failed { index: wanted.index, place: wanted.place, error };
    let Some(segment) = segments.get(generation) else {
        let error = io::Error::other(format!("segment {generation} of the log is gone"));
        return Err(fail(&run[0], error));
    };
    // The lengths are those of records that were verified when they were written or recovered.
    let span = run[run.len() - 1].end() + segment.stamp.tag_bytes() as u64 - start;
    let mut buffer = vec![0; span as usize];
    let filled = segment.file.read_at(&mut buffer, start).map_err(|error| fail(&run[0], error))?;
    buffer.truncate(filled);
    for wanted in &*run {
        let Some((_, offset)) = wanted.position() else { continue };
        let bytes = buffer.get_mut((offset - start) as usize..).unwrap_or_default();
        let decoded = record::decode(bytes, segment.stamp).map(|(header, stored)| (header, stored.len()));
        let same = decoded.is_some_and(|(header, stored)| {
            let found = (header.kind, header.group, header.index, header.term, header.length);
            found == (RecordKind::Entry, group, wanted.index, wanted.term, wanted.length)
                && header.open(segment.cipher.key(), offset, &mut bytes[RECORD_HEADER..][..stored])
        });
        if !same {
            let text = format!("{}: damaged at offset {offset}: not the entry", segment.path.display());
            return Err(fail(wanted, io::Error::new(io::ErrorKind::InvalidData, text)));
        }
    }
    let buffer = Bytes::from(buffer);
    for wanted in run {
        let Some((_, offset)) = wanted.position() else { continue };
        let from = (offset - start) as usize + RECORD_HEADER;
        wanted.payload = Some(buffer.slice(from..from + wanted.length as usize));
    }
    Ok(())
}
