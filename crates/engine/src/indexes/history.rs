//! Keeps the earlier versions of an index's documents for as long as queries need them.
//!
//! A query *pins* the state after an entry. Before a later entry changes a document, apply copies it here, so the query reads
//! one state while the engine goes on. Without a pin, nothing is copied.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use meridian_command::{
    ReplyError,
    search::{DOCUMENT_BYTES_MAX, Datum, DocumentCopy},
};

use super::{Marks, Projection, view};
use crate::{
    keyspace::StoredKey,
    local::Local,
    value::{Hash, json::Document},
};

/// The limit of the work to evaluate all paths of one document for an index.
const DOCUMENT_WORK_MAX: u64 = 5_000_000;
/// The memory of a version besides its value.
const VERSION_BYTES: usize = 256;

/// A copy of a key, which needs no lock.
#[derive(Clone, Debug)]
pub struct Version {
    /// `None` if it is neither a hash nor a JSON document.
    record: Option<Arc<StoredKey>>,
    bytes: usize,
}

impl Version {
    #[expect(
        clippy::disallowed_methods,
        reason = "its size decides only when a query on this replica starts again"
    )]
    pub(super) fn of(record: Option<&StoredKey>) -> Version {
        let record = record.filter(|record| record.is::<Hash>() || record.is::<Document>());
        let bytes = record.map_or(0, |record| record.heap_size().bytes(Local::unobservable()));
        Version { record: record.map(|record| Arc::new(record.duplicate())), bytes }
    }

    /// Its approximate size in memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Copies it for an index, at a Unix time in milliseconds.
    pub fn copy(&self, key: &[u8], projection: &Projection, at_ms: u64) -> DocumentCopy {
        view::copy_of(
            key,
            self.record.as_deref(),
            projection,
            at_ms,
            &view::meter(DOCUMENT_WORK_MAX, DOCUMENT_BYTES_MAX),
        )
    }

    /// Copies columns for a query, at a Unix time in milliseconds. `None` if it is no document.
    ///
    /// # Errors
    /// If that takes more than the given units of work or bytes, as it would for a command.
    pub fn fetch(
        &self,
        projection: &Projection,
        at_ms: u64,
        (work, bytes): (u64, usize),
    ) -> Result<Option<Vec<Datum>>, ReplyError> {
        let meter = view::meter(work, bytes);
        self.record.as_ref().and_then(|record| projection.copy(record, at_ms, &meter)).transpose()
    }
}

/// The versions that a pin keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PinKind {
    /// Those of its own state.
    State,
    /// Also those of all later states.
    Changes,
}

/// The state of a pin is no longer known: its versions have exceeded their limit, or all keys were replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PinLost;

#[derive(Debug)]
struct Reader {
    entry: u64,
    kind: PinKind,
    /// It is lost once [`Log::kept_bytes`] exceeds this.
    kept_bytes_max: usize,
}

#[derive(Debug, Default)]
struct Log {
    /// By their numbers, which grow like their entries.
    readers: BTreeMap<u64, Reader>,
    last_number: u64,
    /// The readers of the kind [`PinKind::Changes`].
    watchers: usize,
    /// Each key's states before some entries, in the order of those.
    versions: BTreeMap<Arc<[u8]>, VecDeque<(u64, Version)>>,
    /// The entries and keys of all versions, the oldest first.
    order: VecDeque<(u64, Arc<[u8]>)>,
    /// The size of all versions so far.
    kept_bytes: usize,
    /// No reader has a lower [`Reader::kept_bytes_max`].
    kept_bytes_max: usize,
}

impl Log {
    fn retain_readers(&mut self, stays: impl Fn(&Reader) -> bool) {
        self.readers.retain(|_, reader| stays(reader));
        self.watchers = self.readers.values().filter(|reader| reader.kind == PinKind::Changes).count();
        self.kept_bytes_max =
            self.readers.values().map(|reader| reader.kept_bytes_max).min().unwrap_or(usize::MAX);
    }

    /// Removes the versions that no reader needs.
    fn trim(&mut self) -> Vec<Version> {
        let oldest = self.readers.values().next().map_or(u64::MAX, |reader| reader.entry);
        let mut unneeded = Vec::new();
        while let Some((_, key)) = self.order.pop_front_if(|(entry, _)| *entry <= oldest)
            && let Some(versions) = self.versions.get_mut(&key)
        {
            unneeded.extend(versions.pop_front().map(|(_, version)| version));
            if versions.is_empty() {
                self.versions.remove(&key);
            }
        }
        if self.order.is_empty() {
            self.order.shrink_to_fit();
        }
        unneeded
    }
}

/// The pins of one index on this replica, and their versions.
#[derive(Debug, Default)]
pub(super) struct History(Mutex<Log>);

impl History {
    fn lock(&self) -> MutexGuard<'_, Log> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the state of a key before `entry`, if a pin needs it.
    pub(super) fn keep(&self, key: &[u8], entry: u64, version: impl FnOnce() -> Version) {
        let mut log = self.lock();
        let Some(newest) = log.readers.values().next_back() else { return };
        let needed_after = if log.watchers > 0 { entry.saturating_sub(1) } else { newest.entry };
        if log.versions.get(key).and_then(VecDeque::back).is_some_and(|(kept, _)| *kept > needed_after) {
            return;
        }
        let version = version();
        let key: Arc<[u8]> = key.into();
        let kept_bytes = log.kept_bytes + VERSION_BYTES + key.len() + version.bytes;
        log.kept_bytes = kept_bytes;
        log.order.push_back((entry, Arc::clone(&key)));
        log.versions.entry(key).or_default().push_back((entry, version));
        if kept_bytes > log.kept_bytes_max {
            log.retain_readers(|reader| kept_bytes <= reader.kept_bytes_max);
        }
    }

    pub(super) fn lose_pins(&self) {
        self.lock().retain_readers(|_| false);
    }
}

/// Keeps the documents of an index readable as one entry has left them, until it is dropped.
#[derive(Debug)]
pub struct DocumentPin {
    marks: Arc<Marks>,
    number: u64,
    entry: u64,
    /// The time of that entry, in Unix milliseconds.
    pub time_ms: u64,
}

impl DocumentPin {
    /// The caller holds the engine, whose last entry has this index and time.
    pub(super) fn new(
        marks: &Arc<Marks>,
        entry: u64,
        time_ms: u64,
        kind: PinKind,
        bytes_max: usize,
    ) -> DocumentPin {
        let mut log = marks.history.lock();
        let kept_bytes_max = log.kept_bytes.saturating_add(bytes_max);
        log.kept_bytes_max = log.kept_bytes_max.min(kept_bytes_max);
        log.watchers += usize::from(kind == PinKind::Changes);
        log.last_number += 1;
        let number = log.last_number;
        log.readers.insert(number, Reader { entry, kind, kept_bytes_max });
        DocumentPin { marks: Arc::clone(marks), number, entry, time_ms }
    }

    /// The pinned version of a key, if it has changed since.
    pub(super) fn version(&self, key: &[u8]) -> Result<Option<Version>, PinLost> {
        let log = self.marks.history.lock();
        log.readers.get(&self.number).ok_or(PinLost)?;
        Ok(log.versions.get(key).and_then(|versions| {
            let at = versions.partition_point(|(entry, _)| *entry <= self.entry);
            versions.get(at).map(|(_, version)| version.clone())
        }))
    }

    /// The keys that have changed or expired between this pin of the kind [`PinKind::Changes`] and a later one, each with its
    /// versions before that.
    ///
    /// # Errors
    /// If this pin is lost.
    pub fn changes_until(&self, later: &DocumentPin) -> Result<BTreeMap<Arc<[u8]>, Vec<Version>>, PinLost> {
        let log = self.marks.history.lock();
        log.readers.get(&self.number).ok_or(PinLost)?;
        // An expiry is kept as a change by the next entry.
        let is_between = |entry: u64| self.entry < entry && entry <= later.entry + 1;
        let first = log.order.partition_point(|(entry, _)| *entry <= self.entry);
        let mut changes = BTreeMap::new();
        for (_, key) in log.order.range(first..).take_while(|(entry, _)| is_between(*entry)) {
            changes.entry(Arc::clone(key)).or_insert_with(|| {
                let versions = log.versions[key].iter().filter(|(entry, _)| is_between(*entry));
                versions.map(|(_, version)| version.clone()).collect()
            });
        }
        Ok(changes)
    }
}

impl Drop for DocumentPin {
    fn drop(&mut self) {
        let mut log = self.marks.history.lock();
        if log.readers.remove(&self.number).is_some_and(|reader| reader.kind == PinKind::Changes) {
            log.watchers -= 1;
        }
        let unneeded = log.trim();
        // Apply must not wait until they are freed.
        drop(log);
        drop(unneeded);
    }
}
