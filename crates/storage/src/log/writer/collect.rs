//! Garbage-collects old segments that hold little live data, by rewriting their live records at the head of the log.
//!
//! The entries of a lagging group, or the last vote of an idle one, would otherwise pin a segment and all later ones
//! forever. Each batch rewrites a limited amount, so that no append waits long. After a change of the data
//! key, the same steps empty the older segments however much they hold.
//!
//! A rewritten record is correct at any position: it was live when it was collected, so any record that undoes it is
//! queued later and written after it. The old segment is released only when the rewritten records are durable, and all
//! its other records have been undone by records that are durable too.

use std::{io, sync::atomic::Ordering::Relaxed};

use bytes::Bytes;

use super::{LogWriter, Op};
use crate::log::{
    NOBODY,
    group::{RecordLocation, SharedGroup},
    read::{self, PendingRead},
    record::{RecordHeader, RecordKind, record_bytes},
    usage::Markers,
};

/// The approximate limit on the bytes rewritten with one batch.
const STEP_BYTES: u64 = 1 << 20;
/// The oldest segment is collected when at most 1/`WORTH_PARTS` of its bytes are live.
const WORTH_PARTS: u64 = 8;
/// The oldest segment is also collected when the log exceeds twice its live bytes by more than this many segments.
const SLACK_SEGMENTS: u64 = 4;

/// A live record that is being rewritten.
pub(super) struct Moved {
    pub(super) header: RecordHeader,
    pub(super) payload: Bytes,
    /// The old location of an entry; `None` for a vote, commit or purge record.
    from: Option<RecordLocation>,
    /// The record's new offset in the active segment.
    pub(super) offset: u64,
}

impl Moved {
    pub(super) fn bytes(&self) -> u64 {
        record_bytes(self.payload.len())
    }

    fn marker(header: RecordHeader, payload: Bytes) -> Moved {
        Moved { header: RecordHeader { moved: true, ..header }, payload, from: None, offset: 0 }
    }
}

impl LogWriter {
    /// Selects the records to rewrite with the next batch, usually none.
    pub(super) fn collect(&self) -> io::Result<Vec<Moved>> {
        let Some((generation, usage)) = self.usage.oldest() else { return Ok(Vec::new()) };
        let live = usage.live_bytes;
        let slack = 2 * self.usage.live_bytes() + SLACK_SEGMENTS * self.options.segment_bytes;
        if live * WORTH_PARTS > usage.used && self.usage.used_bytes() <= slack && !self.is_reencrypting() {
            return Ok(Vec::new());
        }
        let mut moved = Vec::new();
        let mut bytes = 0;
        for (&group, &live) in &usage.live {
            if bytes >= STEP_BYTES {
                return Ok(moved);
            }
            if let Some(cell) = self.groups.get(group) {
                let budget = live.min(STEP_BYTES - bytes);
                bytes += self.collect_entries(&cell, generation, budget, &mut moved)?;
            }
        }
        for (&group, markers) in &self.usage.markers {
            if markers.is_in(generation) {
                collect_markers(group, markers, generation, &mut moved);
            }
        }
        Ok(moved)
    }

    /// Whether this batch is a step of a re-encryption. Other batches do not pay for it.
    fn is_reencrypting(&self) -> bool {
        let keys = &self.options.keys;
        keys.has_master()
            && self.flight.ops.iter().any(|op| matches!(op, Op::Remove { group: NOBODY, .. }))
            && self.segments.use_other_key(keys.current())
    }

    fn collect_entries(
        &self,
        cell: &SharedGroup,
        generation: u32,
        budget: u64,
        moved: &mut Vec<Moved>,
    ) -> io::Result<u64> {
        let mut wanted = Vec::new();
        let mut bytes = 0;
        {
            let memory = cell.memory.lock();
            let here = |place: RecordLocation| matches!(place, RecordLocation::At { generation: at, .. } if at == generation);
            for (index, slot) in (memory.first..).zip(&memory.slots).filter(|(_, slot)| here(slot.place)) {
                if bytes >= budget {
                    break;
                }
                bytes += slot.bytes();
                wanted.push(PendingRead::of(index, slot));
            }
        }
        read::load(cell.id, &self.segments, &mut wanted).map_err(|failed| failed.error)?;
        for wanted in wanted {
            let mut header = RecordHeader::new(RecordKind::Entry, cell.id, wanted.term, wanted.index);
            header.entry_kind = wanted.kind;
            header.moved = true;
            let payload = wanted.payload.expect("written entries were loaded");
            moved.push(Moved { header, payload, from: Some(wanted.place), offset: 0 });
        }
        Ok(bytes)
    }

    /// Updates the locations of the rewritten records after they have become durable.
    pub(super) fn account_moved(&mut self) {
        let generation = self.active.generation();
        for moved in self.flight.moved.drain(..) {
            let group = moved.header.group;
            let bytes = moved.bytes();
            self.counters.moved_bytes.fetch_add(bytes, Relaxed);
            match moved.from {
                Some(from @ RecordLocation::At { generation: old, .. }) => {
                    let to = RecordLocation::At { generation, offset: moved.offset as u32 };
                    let Some(cell) = self.groups.get(group) else { continue };
                    // If the entry was removed meanwhile, the operation that removed it frees its bytes in the old
                    // segment.
                    if cell.memory.lock().relocate(moved.header.index, from, to) {
                        self.usage.free(group, &vec![(old, bytes)]);
                        self.usage.add(generation, group, bytes);
                    }
                }
                _ => {
                    let markers = self.usage.markers.entry(group).or_default();
                    match moved.header.kind {
                        RecordKind::Vote => markers.vote = Some((moved.payload, generation)),
                        RecordKind::Committed => markers.committed = Some((moved.payload, generation)),
                        _ => {
                            if let Some((_, at)) = &mut markers.purged {
                                *at = generation;
                            }
                        }
                    }
                }
            }
        }
    }
}

fn collect_markers(group: u32, markers: &Markers, generation: u32, moved: &mut Vec<Moved>) {
    let in_segment = |marker: &Option<(Bytes, u32)>| match marker {
        Some((payload, at)) if *at == generation => Some(payload.clone()),
        _ => None,
    };
    if let Some(vote) = in_segment(&markers.vote) {
        moved.push(Moved::marker(RecordHeader::new(RecordKind::Vote, group, 0, 0), vote));
    }
    if let Some(committed) = in_segment(&markers.committed) {
        moved.push(Moved::marker(RecordHeader::new(RecordKind::Committed, group, 0, 0), committed));
    }
    if let Some((upto, at)) = markers.purged
        && at == generation
    {
        moved.push(Moved::marker(
            RecordHeader::new(RecordKind::Purge, group, upto.term, upto.index),
            Bytes::new(),
        ));
    }
}
