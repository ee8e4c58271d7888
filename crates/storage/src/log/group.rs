//! Holds a group's in-memory state: the location of each entry, the vote, and the commit and purge positions.
//!
//! Memory is ahead of the disk: it already reflects the operations that are still in the writer's queue. Each change
//! is applied and queued under the group's lock, so the queue has the same order as the changes in memory.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::{Arc, atomic::AtomicU64},
};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use super::{
    LogEntry, LogPosition,
    record::{Stamp, record_bytes},
};

/// The location of an entry's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordLocation {
    /// Not yet written; holds the sequence number of the append.
    Queued(u64),
    /// In a segment.
    At { generation: u32, offset: u32 },
}

/// An entry in the index.
pub(super) struct IndexEntry {
    pub(super) term: u64,
    pub(super) place: RecordLocation,
    /// The payload, kept until it is written and then until the cache evicts it.
    pub(super) payload: Option<Bytes>,
    pub(super) length: u32,
    pub(super) kind: u8,
}

impl IndexEntry {
    pub(super) fn bytes(&self) -> u64 {
        record_bytes(self.length as usize)
    }
}

/// The bytes of records that are no longer live, as pairs of segment generation and byte count.
pub(super) type Freed = Vec<(u32, u64)>;

/// A group's state.
#[derive(Default)]
pub(super) struct Memory {
    pub(super) vote: Option<Bytes>,
    pub(super) committed: Option<Bytes>,
    pub(super) purged: Option<LogPosition>,
    /// Index of the first slot.
    pub(super) first: u64,
    pub(super) slots: VecDeque<IndexEntry>,
    /// Bytes of the records of all slots.
    pub(super) bytes: u64,
    /// The number of appends so far, which is also the sequence number of the last one.
    pub(super) appends: u64,
}

impl Memory {
    /// Whether the group has no state at all, which is the same as not existing.
    pub(super) fn is_empty(&self) -> bool {
        let marked = self.vote.is_some() || self.committed.is_some() || self.purged.is_some();
        !marked && self.slots.is_empty()
    }

    pub(super) fn last(&self) -> Option<LogPosition> {
        let last = self.slots.back().map(|slot| LogPosition { term: slot.term, index: self.end() - 1 });
        last.or(self.purged)
    }

    /// The index after the last slot.
    pub(super) fn end(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    pub(super) fn slot(&self, index: u64) -> Option<&IndexEntry> {
        self.slots.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    fn slot_mut(&mut self, index: u64) -> Option<&mut IndexEntry> {
        self.slots.get_mut(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    /// Whether entries that start at `index` may be appended.
    pub(super) fn accepts(&self, index: u64) -> bool {
        match (self.slots.is_empty(), self.purged) {
            (false, _) => index == self.end(),
            (true, Some(purged)) => index == purged.index.saturating_add(1),
            (true, None) => true,
        }
    }

    /// Adds entries with consecutive indexes. Returns the append's sequence number, as in [`RecordLocation::Queued`].
    pub(super) fn append(&mut self, entries: &[LogEntry]) -> u64 {
        self.appends += 1;
        if self.slots.is_empty() {
            self.first = entries.first().map_or(self.first, |entry| entry.index);
        }
        for entry in entries {
            let slot = IndexEntry {
                term: entry.term,
                place: RecordLocation::Queued(self.appends),
                payload: Some(entry.data.clone()),
                length: entry.data.len() as u32,
                kind: entry.kind,
            };
            self.bytes += slot.bytes();
            self.slots.push_back(slot);
        }
        self.appends
    }

    /// Records where the entries of an append were written. Returns the bytes of those that are still live.
    pub(super) fn place(&mut self, append: u64, entries: &[LogEntry], stamp: Stamp, start: u64) -> u64 {
        let generation = stamp.generation;
        let mut offset = start;
        let mut live = 0;
        for entry in entries {
            let bytes = record_bytes(entry.data.len());
            if let Some(slot) =
                self.slot_mut(entry.index).filter(|slot| slot.place == RecordLocation::Queued(append))
            {
                slot.place = RecordLocation::At { generation, offset: offset as u32 };
                live += bytes;
            }
            offset += bytes + stamp.tag_bytes() as u64;
        }
        live
    }

    /// Records that an entry was rewritten at `to`. Returns false if the entry is no longer at `from`.
    pub(super) fn relocate(&mut self, index: u64, from: RecordLocation, to: RecordLocation) -> bool {
        match self.slot_mut(index) {
            Some(slot) if slot.place == from => {
                slot.place = to;
                true
            }
            _ => false,
        }
    }

    /// Drops the payloads of written entries.
    pub(super) fn forget_payloads(&mut self, range: Range<u64>) {
        for index in range.start.max(self.first)..range.end.min(self.end()) {
            if let Some(slot) = self.slot_mut(index)
                && matches!(slot.place, RecordLocation::At { .. })
            {
                slot.payload = None;
            }
        }
    }

    pub(super) fn truncate_after(&mut self, index: Option<u64>) -> Freed {
        let keep = index.map_or(0, |index| index.saturating_add(1).saturating_sub(self.first));
        let keep = usize::try_from(keep).unwrap_or(usize::MAX).min(self.slots.len());
        let dropped = self.slots.split_off(keep);
        self.freed(dropped)
    }

    pub(super) fn purge(&mut self, upto: LogPosition) -> Freed {
        if self.purged.is_some_and(|purged| purged.index >= upto.index) {
            return Vec::new();
        }
        self.purged = Some(upto);
        let count = upto.index.saturating_add(1).saturating_sub(self.first);
        let count = usize::try_from(count).unwrap_or(usize::MAX).min(self.slots.len());
        let kept = self.slots.split_off(count);
        let dropped = std::mem::replace(&mut self.slots, kept);
        self.first = upto.index.saturating_add(1).max(self.first);
        self.freed(dropped)
    }

    pub(super) fn remove(&mut self) -> Freed {
        let appends = self.appends;
        let dropped = std::mem::take(&mut self.slots);
        let freed = self.freed(dropped);
        *self = Memory { appends, ..Memory::default() };
        freed
    }

    fn freed(&mut self, dropped: VecDeque<IndexEntry>) -> Freed {
        let mut freed: BTreeMap<u32, u64> = BTreeMap::new();
        for slot in dropped {
            self.bytes -= slot.bytes();
            // Unwritten entries are not yet counted in any segment's usage.
            if let RecordLocation::At { generation, .. } = slot.place {
                *freed.entry(generation).or_default() += slot.bytes();
            }
        }
        freed.into_iter().collect()
    }
}

/// A group's state, shared between its handles and the writer.
pub(super) struct SharedGroup {
    pub(super) id: u32,
    pub(super) memory: Mutex<Memory>,
    /// See [`GroupLog::bypass_cache_before`](super::GroupLog::bypass_cache_before).
    pub(super) first_cached: AtomicU64,
}

/// All groups of a log.
#[derive(Clone, Default)]
pub(super) struct Groups(Arc<RwLock<BTreeMap<u32, Arc<SharedGroup>>>>);

impl Groups {
    pub(super) fn get(&self, id: u32) -> Option<Arc<SharedGroup>> {
        self.0.read().get(&id).cloned()
    }

    pub(super) fn get_or_create(&self, id: u32) -> Arc<SharedGroup> {
        if let Some(cell) = self.get(id) {
            return cell;
        }
        let new = || Arc::new(SharedGroup { id, memory: Mutex::default(), first_cached: 0.into() });
        self.0.write().entry(id).or_insert_with(new).clone()
    }

    pub(super) fn all(&self) -> Vec<Arc<SharedGroup>> {
        self.0.read().values().cloned().collect()
    }
}
