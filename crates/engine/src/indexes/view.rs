//! Shows a database's documents to its indexes, outside the log.

use std::{borrow::Cow, sync::Arc};

use meridian_command::{
    search::{Datum, DocumentContents, DocumentCopy},
    wire::TransactionId,
};
use meridian_topology::{DatabaseId, Format, Slot, SlotRange};

use super::{DocumentPin, IndexedDatabase, Marks, PinKind, PinLost, Projection, Version};
use crate::{
    budget::{CommandLimits, Meter},
    keyspace::{Database, KeyLocation, Keyspace, Store, StoredKey},
};

/// Units of work to look up a key.
const LOOKUP: u64 = 30;
/// The units of work and the bytes that a key may take while the engine is held.
const FETCHED_MAX: (u64, usize) = (50_000, 512 << 10);

/// The outcome of [`DocumentView::fetch`].
#[derive(Debug)]
pub enum Fetched {
    /// `None` if the key is no document.
    Columns(Option<Vec<Datum>>),
    /// The key has changed, or is large. Its columns can be [fetched](Version::fetch) without the engine.
    Version(Version),
}

/// A position in the order of slots and hashes. It stays valid while keys come and go.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScanCursor {
    slot: Slot,
    hash: u32,
}

impl ScanCursor {
    pub(crate) fn place(self) -> KeyLocation {
        KeyLocation { slot: self.slot, hash: self.hash }
    }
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

    /// The units of work and the bytes of memory of a command.
    pub fn limits(&self) -> (u64, usize) {
        let limits = self.store.shared.limits(self.database);
        (limits.work, limits.memory)
    }

    fn keyspace(&self) -> Option<&'e Keyspace> {
        self.database?.keyspace(0)
    }

    pub fn keys(&self) -> usize {
        self.keyspace().map_or(0, Keyspace::keys)
    }

    fn stored(&self, key: &[u8]) -> Option<&'e StoredKey> {
        self.database?.stored(0, self.store.shared.placing.of(key), key)
    }

    /// Visits the keys from `from` on, until `visit` returns false. Returns the next position; `None` at the end.
    pub fn scan(&self, from: ScanCursor, mut visit: impl FnMut(&[u8]) -> bool) -> Option<ScanCursor> {
        let mut last = None;
        for keys in self.keyspace()?.slots_from(from.slot) {
            for record in keys.iter_from(if keys.slot == from.slot { from.hash } else { 0 }) {
                let here = ScanCursor { slot: keys.slot, hash: record.hash() };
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

    /// Copies a key for an index. If that takes long, it returns the version to [copy](Version::copy) without the engine.
    /// Also returns the units of work that this took.
    pub fn copy(&self, key: &[u8], projection: &Projection) -> (Result<DocumentCopy, Version>, u64) {
        let record = self.stored(key);
        let meter = meter(FETCHED_MAX.0, FETCHED_MAX.1);
        let copy = copy_of(key, record, projection, self.time_ms, &meter);
        if copy.contents == DocumentContents::TooLarge {
            (Err(Version::of(record)), FETCHED_MAX.0)
        } else {
            (Ok(copy), LOOKUP + meter.work())
        }
    }

    /// Pins this state of an index's documents. The pin is lost once the index has kept `bytes_max` of versions since.
    pub fn pin(&self, marks: &Arc<Marks>, kind: PinKind, bytes_max: usize) -> DocumentPin {
        DocumentPin::new(marks, self.store.shared.catalogs.entry, self.time_ms, kind, bytes_max)
    }

    /// Tells the pins of an index that a key has expired, wholly or in part. No entry need have changed it for that.
    pub fn note_expiry(&self, marks: &Marks, key: &[u8]) {
        marks.history.keep(key, self.store.shared.catalogs.entry + 1, || Version::of(self.stored(key)));
    }

    /// The pinned version of a key.
    ///
    /// # Errors
    /// If the pin is lost.
    pub fn version(&self, pin: &DocumentPin, key: &[u8]) -> Result<Version, PinLost> {
        Ok(pin.version(key)?.unwrap_or_else(|| Version::of(self.stored(key))))
    }

    /// Copies the pinned version of a key for a query. Also returns the units of work that this took.
    ///
    /// # Errors
    /// If the pin is lost.
    pub fn fetch(
        &self,
        pin: &DocumentPin,
        key: &[u8],
        projection: &Projection,
    ) -> Result<(Fetched, u64), PinLost> {
        if let Some(version) = pin.version(key)? {
            return Ok((Fetched::Version(version), LOOKUP));
        }
        let meter = meter(FETCHED_MAX.0, FETCHED_MAX.1);
        let record = self.stored(key);
        Ok(match record.and_then(|record| projection.copy(record, pin.time_ms, &meter)).transpose() {
            Ok(columns) => (Fetched::Columns(columns), LOOKUP + meter.work()),
            Err(_) => (Fetched::Version(Version::of(record)), FETCHED_MAX.0),
        })
    }

    /// Records an access to a key, for eviction.
    pub fn touch(&self, key: &[u8], now_ms: u64) {
        if let Some(record) = self.stored(key) {
            self.store.access_of(self.id).touch(record, now_ms);
        }
    }
}

pub(super) fn copy_of(
    key: &[u8],
    record: Option<&StoredKey>,
    projection: &Projection,
    at_ms: u64,
    meter: &Meter,
) -> DocumentCopy {
    let record = record.filter(|record| {
        record.expiry().is_none_or(|due_ms| due_ms > at_ms)
            && (record.part_due().is_none() || record.has_parts(at_ms))
    });
    let contents = match record.and_then(|record| projection.copy(record, at_ms, meter)) {
        None => DocumentContents::Absent,
        Some(copied) => copied.map_or(DocumentContents::TooLarge, DocumentContents::Fields),
    };
    let due_ms =
        record.and_then(|record| record.expiry().into_iter().chain(record.part_due_after(at_ms)).min());
    DocumentCopy { key: key.into(), due_ms, contents }
}

pub(super) fn meter(work: u64, memory: usize) -> Meter {
    Meter::new(Format::NEWEST, CommandLimits { work, memory, ..CommandLimits::NONE }, None)
}
