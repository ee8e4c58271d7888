//! Values whose memory is given back on a thread of its own, because that takes long.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use meridian_engine::LazyFree;
use meridian_rt::blocking;

/// Counts them since the replica started.
#[derive(Debug, Default)]
pub(super) struct LazyFreeCounters {
    begun: AtomicU64,
    done: AtomicU64,
}

/// Counts its values as done when it is dropped.
struct LazyFreeBatch(Arc<LazyFreeCounters>, u64);

impl Drop for LazyFreeBatch {
    fn drop(&mut self) {
        self.0.done.fetch_add(self.1, Ordering::Relaxed);
    }
}

impl LazyFreeCounters {
    /// Frees `garbage` where nobody waits for it.
    pub(super) fn free(self: &Arc<LazyFreeCounters>, garbage: LazyFree) {
        if garbage.is_empty() {
            return;
        }
        let values = garbage.values() as u64;
        self.begun.fetch_add(values, Ordering::Relaxed);
        // The first is dropped first.
        blocking::discard((garbage, LazyFreeBatch(Arc::clone(self), values)));
    }

    /// How many are freed, and how many are not yet.
    pub(super) fn counts(&self) -> (u64, u64) {
        let done = self.done.load(Ordering::Relaxed);
        (done, self.begun.load(Ordering::Relaxed).saturating_sub(done))
    }
}
