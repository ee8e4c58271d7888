//! Any bytes as the segments of a write-ahead log, with correct checksums. A log that opens must take new entries, and hold
//! the same after a crash. The layout is that of `crates/storage/src/log/record.rs`.

use std::{io, iter::once, path::Path, sync::mpsc};

use bytes::Bytes;
use meridian_rt::disk::SimDisk;
use meridian_storage::{GroupState, Log, LogEntry, LogOptions, LogPosition, OpenError, SyncCallback};

use crate::files::{self, put_crc, u32_at};

const DIRECTORY: &str = "/log";
/// Each occurrence in the input begins a segment.
const MAGIC: &[u8] = b"mrdn-log";
const SEGMENT_BYTES: usize = 4 << 10;
const SEGMENT_HEADER_BYTES: usize = 32;
const RECORD_HEADER_BYTES: usize = 40;
const ALIGNMENT: usize = 8;

pub(crate) fn run(bytes: &[u8]) {
    let disk = SimDisk::new(0);
    for mut segment in segments(bytes) {
        segment.resize(segment.len().max(SEGMENT_BYTES), 0);
        repair_checksums(&mut segment);
        let name = format!("{:010}.log", u32_at(&segment, 12).expect("the segment is padded"));
        files::write(&*disk.mount(), Path::new(DIRECTORY), &name, &segment);
    }
    let Ok(log) = open(&disk) else { return };
    if let Some(group) = log.groups().first().map(|id| log.group(*id)) {
        let state = group.state();
        let last = state.last.or(state.purged).unwrap_or(LogPosition { term: 1, index: 0 });
        wait(|done| group.append(vec![entry(last.index + 1, last.term)], done))
            .expect("the entry is the next");
    }
    let before = contents(&log);
    disk.crash();
    assert_eq!(contents(&open(&disk).expect("the log has opened before")), before);
}

fn segments(bytes: &[u8]) -> Vec<Vec<u8>> {
    let starts = (0..bytes.len()).filter(|start| bytes[*start..].starts_with(MAGIC));
    let bounds: Vec<usize> = starts.chain([bytes.len()]).collect();
    bounds.windows(2).map(|bounds| bytes[bounds[0]..bounds[1]].to_vec()).collect()
}

/// Gives a checksum to every record that has the segment's generation, so the input can still hold torn records.
///
/// Clears the highest bits of generations and indexes: both grow by one, and never get that far.
fn repair_checksums(segment: &mut [u8]) -> Option<()> {
    segment[15] &= 0x7f;
    put_crc(segment, 28, 0, once(0..28))?;
    let generation = u32_at(segment, 12)?;
    let salt = u32_at(segment, 16)?;
    let mut offset = SEGMENT_HEADER_BYTES;
    while offset + RECORD_HEADER_BYTES <= segment.len() {
        let payload = offset + RECORD_HEADER_BYTES;
        let end = payload + u32_at(segment, offset + 4)? as usize;
        if u32_at(segment, offset + 8)? == generation && end <= segment.len() {
            segment[payload - 1] &= 0x7f;
            put_crc(segment, offset, salt, [payload..end, offset + 4..payload])?;
            offset = end.next_multiple_of(ALIGNMENT);
        } else {
            offset += ALIGNMENT;
        }
    }
    Some(())
}

fn open(disk: &SimDisk) -> Result<Log, OpenError> {
    let options = LogOptions { segment_bytes: SEGMENT_BYTES as u64, cache_bytes: 0, ..LogOptions::default() };
    Log::open(disk.mount(), Path::new(DIRECTORY), options)
}

fn contents(log: &Log) -> Vec<(u32, GroupState, Vec<LogEntry>)> {
    let groups = log.groups().into_iter().map(|id| log.group(id)).map(|group| {
        let entries = group.entries(0..u64::MAX, usize::MAX).expect("recovered entries are readable");
        (group.id(), group.state(), entries)
    });
    groups.collect()
}

fn entry(index: u64, term: u64) -> LogEntry {
    LogEntry { index, term, kind: 1, data: Bytes::from_static(b"data") }
}

fn wait(start: impl FnOnce(SyncCallback)) -> io::Result<()> {
    let (sender, receiver) = mpsc::channel();
    start(Box::new(move |result| drop(sender.send(result))));
    receiver.recv().expect("every operation is answered")
}

/// Every kind of record in one segment, and a log of two segments.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    [6, 100].into_iter().map(|count| seed(count).expect("the disk works")).collect()
}

fn seed(entries: u64) -> io::Result<Vec<u8>> {
    let disk = SimDisk::new(0);
    let log = open(&disk).map_err(io::Error::other)?;
    let group = log.group(1);
    wait(|done| group.save_vote(Bytes::from_static(b"vote"), done))?;
    wait(|done| log.group(2).append(vec![entry(9, 5)], done))?;
    for first in (1..=entries).step_by(2) {
        wait(|done| group.append(vec![entry(first, 1), entry(first + 1, 1)], done))?;
    }
    group.save_committed(Bytes::from_static(b"committed"));
    wait(|done| group.truncate_after(Some(entries - 1), done))?;
    wait(|done| group.purge(LogPosition { term: 1, index: 2 }, done))?;
    wait(|done| log.remove_group(2, None, done))?;
    disk.crash();
    let mut segments = files::read_all(&*disk.mount(), Path::new(DIRECTORY), ".log");
    for segment in &mut segments {
        segment.truncate(segment.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
    }
    Ok(segments.concat())
}

#[cfg(test)]
mod tests {
    #[test]
    fn checksums_are_computed_as_the_writer_does() {
        for mut segment in super::seeds().iter().flat_map(|seed| super::segments(seed)) {
            segment.resize(segment.len().max(super::SEGMENT_BYTES), 0);
            let mut repaired = segment.clone();
            super::repair_checksums(&mut repaired);
            assert_eq!(repaired, segment);
        }
    }
}
