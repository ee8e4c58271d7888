//! Builds the runs of records that snapshots and exports consist of.

use std::collections::VecDeque;

use meridian_topology::Slot;

use super::{RECORDS, codec};
use crate::{keyspace::StoredKey, value::Frozen};

/// A record with a large value, as it was at the start of a walk.
#[derive(Debug)]
pub(crate) struct LargeRecord {
    pub(crate) database: u32,
    pub(crate) db_index: u8,
    pub(super) slot: Slot,
    pub(crate) key: Box<[u8]>,
    pub(crate) expiry: Option<u64>,
    pub(crate) value: Frozen,
}

/// The numbers of keys and bytes written.
pub(crate) struct Extent {
    pub(super) keys: u64,
    pub(super) bytes: u64,
}

/// Builds a run of one slot's records: `RECORDS | database u32 | db_index u8 | slot u16 | count u32 | records`.
pub(crate) struct SlotRecords<'a> {
    buffer: &'a mut Vec<u8>,
    start: usize,
    count_at: usize,
    count: u32,
    database: u32,
    db_index: u8,
    slot: Slot,
}

impl<'a> SlotRecords<'a> {
    /// Begins a run at the end of `buffer`.
    pub(crate) fn in_slot(
        buffer: &'a mut Vec<u8>,
        database: u32,
        db_index: u8,
        slot: Slot,
    ) -> SlotRecords<'a> {
        let start = buffer.len();
        buffer.push(RECORDS);
        buffer.extend_from_slice(&database.to_le_bytes());
        buffer.push(db_index);
        buffer.extend_from_slice(&slot.number().to_le_bytes());
        let count_at = buffer.len();
        buffer.extend_from_slice(&[0; 4]);
        SlotRecords { buffer, start, count_at, count: 0, database, db_index, slot }
    }

    /// The bytes of the whole buffer.
    pub(crate) fn buffer_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Adds records that are encoded already.
    pub(crate) fn push_encoded(&mut self, count: usize, records: &[u8]) {
        self.buffer.extend_from_slice(records);
        self.count += count as u32;
    }

    /// Adds a record whose value follows in pieces.
    pub(super) fn push_head(&mut self, kind: u8, key: &[u8], expiry: Option<u64>) {
        codec::encode_record_head(self.buffer, kind, key, expiry);
        self.count += 1;
    }

    /// Adds a record. With `large`, one that has a large value goes there instead.
    pub(super) fn push(&mut self, record: &StoredKey, large: Option<&mut VecDeque<LargeRecord>>) {
        if let Some(large) = large
            && let Some(value) = Frozen::of(record)
        {
            let SlotRecords { database, db_index, slot, .. } = *self;
            let key = record.key().into();
            let expiry = record.expiry();
            return large.push_back(LargeRecord { database, db_index, slot, key, expiry, value });
        }
        codec::encode_record(self.buffer, record);
        self.count += 1;
    }

    pub(crate) fn end(self) -> Extent {
        self.buffer[self.count_at..self.count_at + 4].copy_from_slice(&self.count.to_le_bytes());
        Extent { keys: u64::from(self.count), bytes: (self.buffer.len() - self.start) as u64 }
    }
}
