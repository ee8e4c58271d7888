//! The keys that have changed since an index has read them, and the memory that the index reports.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::history::History;

/// The memory of a mark, besides its key.
const MARK_BYTES: usize = 48;
/// Marks may outnumber twice the keys by this many. Beyond that, a rebuild is less work.
const SURPLUS_MAX: usize = 100_000;

/// The marks of one index on this replica. Only apply adds marks, so a reader of the engine sees none arrive.
#[derive(Debug, Default)]
pub struct Marks {
    set: Mutex<MarkSet>,
    pub(super) history: History,
}

#[derive(Debug, Default)]
struct MarkSet {
    /// A build has begun, and every change since is marked. Otherwise nothing is.
    is_tracking: bool,
    keys: BTreeSet<Arc<[u8]>>,
    key_bytes: usize,
    /// The marks that were taken since the last report, which still counts their documents.
    taken: usize,
    index_bytes: usize,
    bytes_per_document: usize,
    /// The number of keys when the index last had no marks.
    indexed_keys: usize,
}

impl Marks {
    fn lock(&self) -> MutexGuard<'_, MarkSet> {
        self.set.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(&self, key: &Arc<[u8]>) {
        let mut set = self.lock();
        if set.is_tracking && set.keys.insert(Arc::clone(key)) {
            set.key_bytes += MARK_BYTES + key.len();
        }
    }

    /// Forgets all marks, so that the index must be built again, and its queries must start again.
    pub fn demand_rebuild(&self) {
        self.history.lose_pins();
        *self.lock() = MarkSet::default();
    }

    /// Starts to mark changes. Returns whether the index must be built from the first key on.
    pub fn begin_tracking(&self) -> bool {
        !std::mem::replace(&mut self.lock().is_tracking, true)
    }

    /// The number of marked keys; `None` if the index must be built again.
    pub fn count(&self) -> Option<usize> {
        let set = self.lock();
        set.is_tracking.then_some(set.keys.len())
    }

    /// Whether a key may differ from its state in the index.
    pub fn has(&self, key: &[u8]) -> bool {
        let set = self.lock();
        !set.is_tracking || set.keys.contains(key)
    }

    /// Removes a mark.
    pub fn take(&self) -> Option<Arc<[u8]>> {
        let mut set = self.lock();
        let key = set.keys.pop_first()?;
        set.key_bytes -= MARK_BYTES + key.len();
        set.taken += 1;
        Some(key)
    }

    /// Sets the memory of the index. `keys` is the size of numbered database 0, if the index has read all marks, also during a build.
    pub fn report(&self, bytes: usize, documents: usize, keys: Option<usize>) {
        let mut set = self.lock();
        set.taken = 0;
        set.index_bytes = bytes;
        set.bytes_per_document = bytes / documents.max(1);
        set.indexed_keys = keys.unwrap_or(set.indexed_keys);
    }

    /// Adds to the memory of the index, until its next [report](Marks::report).
    pub fn grow(&self, bytes: usize) {
        self.lock().index_bytes += bytes;
    }

    pub(super) fn bytes_per_document(&self) -> usize {
        self.lock().bytes_per_document
    }

    /// The memory of the index and its marks. Removed keys count as freed at once, or eviction would go on while the index lags.
    pub(super) fn settle(&self, keys: usize) -> usize {
        let mut set = self.lock();
        if set.keys.len() > 2 * keys + SURPLUS_MAX {
            *set = MarkSet::default();
        }
        let removed = set.indexed_keys.saturating_sub(keys).min(set.keys.len() + set.taken);
        (set.index_bytes + set.key_bytes).saturating_sub(removed * (set.bytes_per_document + MARK_BYTES))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_document_stays_freed_while_the_index_removes_it() {
        let marks = Marks::default();
        marks.begin_tracking();
        marks.report(10_000, 10, Some(10));
        marks.add(&Arc::from(&b""[..]));
        assert_eq!(marks.settle(9), 9_000);
        marks.take().unwrap();
        assert!(marks.settle(9) <= 9_000);
        marks.report(9_000, 9, Some(9));
        assert_eq!(marks.settle(9), 9_000);
    }
}
