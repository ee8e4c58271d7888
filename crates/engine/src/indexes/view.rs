//! Shows a database's documents to its indexes, outside the log.

use std::{borrow::Cow, sync::Arc};

use meridian_command::{
    ReplyError,
    search::{DOCUMENT_BYTES_MAX, Datum, DocumentContents, DocumentCopy},
    wire::TransactionId,
};
use meridian_topology::{DatabaseId, Format, Slot, SlotRange};

use super::{IndexedDatabase, Projection};
use crate::{
    budget::{Allowance, CommandLimits, Meter},
    keyspace::{Database, Keyspace, Record, Store},
};

/// The limit of the work to evaluate all paths of one document for an index.
const DOCUMENT_WORK_MAX: u64 = 5_000_000;
/// Units of work to look up a key.
const LOOKUP: u64 = 30;

/// A position in the order of slots and hashes. It stays valid while keys come and go.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScanCursor {
    slot: Slot,
    hash: u32,
}

/// Numbered database 0 of a database, as the last entry has left it. It includes the keys of hidden slots.
#[derive(Debug)]
pub struct DocumentView<'e> {
    store: &'e Store,
    id: u32,
    database: Option<&'e Database>,
    /// The time of the last entry, in Unix milliseconds.
    pub time_ms: u64,
}

impl<'e> DocumentView<'e> {
    pub(crate) fn new(store: &'e Store, DatabaseId(id): DatabaseId, time_ms: u64) -> DocumentView<'e> {
        DocumentView { store, id, database: store.databases.get(&id), time_ms }
    }

    /// The catalog, unless it is empty.
    pub fn indexed(&self) -> Option<&'e Arc<IndexedDatabase>> {
        self.store.shared.catalogs.of(self.id)
    }

    /// Whether a fence keeps clients from reading.
    pub fn is_closed(&self) -> bool {
        self.database.is_some_and(|database| database.fence.is_closed())
    }

    /// The slots whose keys are here, but are served by another shard.
    pub fn hidden(&self) -> Cow<'e, [SlotRange]> {
        self.database.map(|database| database.invisible_slots(0, Format::NEWEST)).unwrap_or_default()
    }

    /// The transactions with an exclusive lock. Their clients may have their replies already, or other shards may have
    /// released the keys that they have read.
    pub fn possible_writers(&self) -> impl Iterator<Item = TransactionId> {
        let prepared =
            self.store.shared.transactions.of(self.id).into_iter().flat_map(|locks| locks.prepared());
        prepared.filter(|one| one.point.writes || one.locks.has_exclusive()).map(|one| one.head.id)
    }

    /// The units of work and the bytes of memory that a query may use.
    pub fn limits(&self, allowance: Allowance) -> (u64, usize) {
        let limits = self.store.shared.limits(self.database).within(allowance);
        (limits.work, limits.memory)
    }

    fn keyspace(&self) -> Option<&'e Keyspace> {
        self.database?.keyspace(0)
    }

    pub fn keys(&self) -> usize {
        self.keyspace().map_or(0, Keyspace::keys)
    }

    fn stored(&self, key: &[u8]) -> Option<&'e Record> {
        self.database?.stored(0, self.store.shared.placing.of(key), key)
    }

    /// Visits the keys from `from` on, until `visit` returns false. Returns the next position; `None` at the end.
    pub fn scan(&self, from: ScanCursor, mut visit: impl FnMut(&'e [u8]) -> bool) -> Option<ScanCursor> {
        let mut last = None;
        for (slot, table) in self.keyspace()?.tables_from(from.slot) {
            for (hash, record) in table.iter_from(if slot == from.slot { from.hash } else { 0 }) {
                let here = ScanCursor { slot, hash };
                // A cursor cannot point between two keys with one hash.
                if last.is_some_and(|last| last != here) {
                    return Some(here);
                }
                if !visit(record.key()) {
                    last = Some(here);
                }
            }
        }
        None
    }

    /// Copies a key for an index. Also returns the units of work that this took.
    pub fn copy(&self, key: &[u8], projection: &Projection) -> (DocumentCopy, u64) {
        let at_ms = self.time_ms;
        let record = self.stored(key).filter(|record| {
            record.expiry().is_none_or(|due_ms| due_ms > at_ms)
                && (record.part_due().is_none() || record.has_parts(at_ms))
        });
        let meter = meter(DOCUMENT_WORK_MAX, DOCUMENT_BYTES_MAX);
        let contents = match record.and_then(|record| projection.copy(record, at_ms, &meter)) {
            None => DocumentContents::Absent,
            Some(copied) => copied.map_or(DocumentContents::TooLarge, DocumentContents::Fields),
        };
        let due_ms =
            record.and_then(|record| record.expiry().into_iter().chain(record.part_due_after(at_ms)).min());
        (DocumentCopy { key: key.into(), due_ms, contents }, LOOKUP + meter.work())
    }

    /// Copies a key for a query, as of the earlier time `at_ms`, since when it has not changed. Also returns the units of
    /// work that this took. `None` if it is no document.
    ///
    /// # Errors
    /// If that takes more than the given units of work or bytes.
    pub fn fetch(
        &self,
        key: &[u8],
        projection: &Projection,
        at_ms: u64,
        (work, bytes): (u64, usize),
    ) -> Result<Option<(Vec<Datum>, u64)>, ReplyError> {
        let meter = meter(work, bytes);
        let copied =
            self.stored(key).and_then(|record| projection.copy(record, at_ms, &meter)).transpose()?;
        Ok(copied.map(|values| (values, LOOKUP + meter.work())))
    }

    /// Records an access to a key, for eviction.
    pub fn touch(&self, key: &[u8], now_ms: u64) {
        if let Some(record) = self.stored(key) {
            self.store.access_of(self.id).touch(record, now_ms);
        }
    }
}

pub(super) fn meter(work: u64, memory: usize) -> Meter {
    Meter::new(Format::NEWEST, CommandLimits { work, memory, ..CommandLimits::NONE }, None)
}
