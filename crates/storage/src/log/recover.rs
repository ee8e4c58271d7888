//! Recovers a log: replays its segments in order and rebuilds the groups' in-memory state.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use meridian_rt::disk::{Disk, File};

use super::{
    LogPosition,
    group::{Groups, IndexEntry, Memory, RecordLocation},
    record::{self, BadHeader, RecordHeader, RecordKind, SEGMENT_HEADER_MAX, Stamp},
    scan::{self, ScannedRecord, SegmentEnd},
    segment::{Named, Segment, Segments, name, segment_path},
    usage::{Markers, SegmentUsage, Usage},
};
use crate::{
    Keyring, OpenError,
    keyring::KeyHeader,
    read_only::{ReadOnlyDisk, names},
};

/// The state recovered from disk.
pub(super) struct Recovered {
    pub(super) groups: Groups,
    pub(super) segments: Segments,
    pub(super) usage: Usage,
    /// Spare files, which can become segments.
    pub(super) spares: Vec<PathBuf>,
    /// The newest segment, and how it ends; `None` in a new log.
    pub(super) newest: Option<(Arc<Segment>, SegmentEnd)>,
    /// Whether an earlier start has left the notice of a [cut](super::cut).
    pub(super) was_cut: bool,
}

/// One group's state after the records replayed so far.
#[derive(Default)]
struct Replayed {
    markers: Markers,
    entries: BTreeMap<u64, IndexEntry>,
}

#[derive(Default)]
struct Replay {
    groups: BTreeMap<u32, Replayed>,
}

/// Reads the log in `directory`, which need not exist. The files of the segments reject writes.
pub(super) fn recover(disk: &ReadOnlyDisk, directory: &Path, keys: &Keyring) -> Result<Recovered, OpenError> {
    let mut generations = Vec::new();
    let mut spares = Vec::new();
    let mut was_cut = false;
    for file in names(disk, directory).map_err(OpenError::io(directory))? {
        match name(&file) {
            Named::Segment(generation) => generations.push(generation),
            Named::Spare => spares.push(directory.join(file)),
            Named::Head => {}
            Named::Cut => was_cut = true,
            Named::Other => tracing::info!(file, "ignoring a file that is not a log segment"),
        }
    }
    check_complete(directory, &generations)?;
    let mut replay = Replay::default();
    let segments = Segments::default();
    let mut usage = Usage::default();
    let mut newest = None;
    for &generation in &generations {
        let is_newest = generations.last() == Some(&generation);
        let segment = open_segment(disk, directory, keys, generation)?;
        if is_newest {
            // A killed process may have left unsynced writes, which the node relies on from now on, so sync them. The
            // page cache is then dropped: after a failed sync it still shows data that the disk lacks, and a second
            // sync would succeed.
            let durable = segment.file.sync().and_then(|()| segment.file.drop_cached());
            durable.map_err(OpenError::io(&segment.path))?;
        }
        let mut each = |record: ScannedRecord| replay.apply(generation, record);
        let end = scan::read_segment(&segment, is_newest, &mut each)?;
        usage.segments.insert(generation, SegmentUsage { used: end.offset, ..SegmentUsage::default() });
        segments.insert(segment.clone());
        newest = Some((segment, end));
    }
    let groups = Groups::default();
    for (id, replayed) in replay.groups {
        let (memory, markers) = replayed.into_memory(id, directory, &mut usage)?;
        usage.markers.insert(id, markers);
        *groups.get_or_create(id).memory.lock() = memory;
    }
    Ok(Recovered { groups, segments, usage, spares, newest, was_cut })
}

fn check_complete(directory: &Path, generations: &[u32]) -> Result<(), OpenError> {
    for pair in generations.windows(2) {
        if pair[1] != pair[0] + 1 {
            return Err(OpenError::Missing { path: segment_path(directory, pair[0] + 1) });
        }
    }
    Ok(())
}

fn open_segment(
    disk: &dyn Disk,
    directory: &Path,
    keys: &Keyring,
    generation: u32,
) -> Result<Arc<Segment>, OpenError> {
    let path = segment_path(directory, generation);
    let file = disk.open(&path, false).map_err(OpenError::io(&path))?;
    let (stamp, key) = read_header(&path, &*file)?;
    if stamp.generation != generation {
        let what = format!("generation {} in the header does not match the file name", stamp.generation);
        return Err(OpenError::corrupt(&path, 0, what));
    }
    let cipher = keys.for_file(&path, key, record::KEY_PURPOSE)?;
    Ok(Arc::new(Segment { path, stamp, cipher, file }))
}

fn read_header(path: &Path, file: &dyn File) -> Result<(Stamp, Option<KeyHeader>), OpenError> {
    let mut bytes = [0; SEGMENT_HEADER_MAX];
    let filled = file.read_at(&mut bytes, 0).map_err(OpenError::io(path))?;
    record::decode_segment_header(&bytes[..filled]).map_err(|bad| match bad {
        BadHeader::Damaged => OpenError::corrupt(path, 0, "invalid log segment header"),
        BadHeader::NewerFormat(found) => {
            OpenError::NewerFormat { path: path.to_owned(), found, known: record::ENCRYPTED_FORMAT }
        }
    })
}

impl Replay {
    fn apply(&mut self, generation: u32, record: ScannedRecord) {
        let ScannedRecord { header, offset, payload } = record;
        if header.kind == RecordKind::Seal {
            return;
        }
        if header.kind == RecordKind::Remove {
            self.groups.remove(&header.group);
            return;
        }
        let group = self.groups.entry(header.group).or_default();
        match header.kind {
            RecordKind::Entry => {
                group.entry(&header, RecordLocation::At { generation, offset: offset as u32 })
            }
            RecordKind::Vote => group.markers.vote = Some((Bytes::from(payload), generation)),
            RecordKind::Committed => group.markers.committed = Some((Bytes::from(payload), generation)),
            RecordKind::Truncate if header.entry_kind == 1 => group.entries.clear(),
            RecordKind::Truncate => drop(group.entries.split_off(&header.index.saturating_add(1))),
            RecordKind::Purge => {
                group.purge(LogPosition { term: header.term, index: header.index }, generation)
            }
            RecordKind::Remove | RecordKind::Seal => {}
        }
    }
}

impl Replayed {
    fn entry(&mut self, header: &RecordHeader, place: RecordLocation) {
        if self.markers.purged.is_some_and(|(purged, _)| header.index <= purged.index) {
            return;
        }
        if !header.moved {
            self.entries.split_off(&header.index);
        }
        let slot = IndexEntry {
            term: header.term,
            place,
            payload: None,
            length: header.length,
            kind: header.entry_kind,
        };
        self.entries.insert(header.index, slot);
    }

    fn purge(&mut self, upto: LogPosition, generation: u32) {
        if self.markers.purged.is_none_or(|(purged, _)| purged.index <= upto.index) {
            self.markers.purged = Some((upto, generation));
            self.entries = self.entries.split_off(&upto.index.saturating_add(1));
        }
    }

    fn into_memory(
        self,
        id: u32,
        directory: &Path,
        usage: &mut Usage,
    ) -> Result<(Memory, Markers), OpenError> {
        let Replayed { markers, entries } = self;
        let purged = markers.purged.map(|(purged, _)| purged);
        let mut memory = Memory {
            vote: markers.vote.as_ref().map(|(vote, _)| vote.clone()),
            committed: markers.committed.as_ref().map(|(committed, _)| committed.clone()),
            purged,
            ..Memory::default()
        };
        let expected = purged.map(|purged| purged.index.saturating_add(1));
        memory.first = expected.or(entries.keys().next().copied()).unwrap_or(0);
        for (index, slot) in entries {
            if index != memory.end() {
                let what = format!("entry {} of group {id} is missing", memory.end());
                return Err(OpenError::corrupt(directory, 0, what));
            }
            if let RecordLocation::At { generation, .. } = slot.place {
                usage.add(generation, id, slot.bytes());
            }
            memory.bytes += slot.bytes();
            memory.slots.push_back(slot);
        }
        Ok((memory, markers))
    }
}
