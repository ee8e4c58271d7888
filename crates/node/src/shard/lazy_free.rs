//! Frees large values on a background thread, like Redis's lazy freeing.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use meridian_engine::LazyFree;
use meridian_rt::blocking;

/// Counts the values freed in the background since the replica started.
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
    /// Frees `lazy_free` in the background.
    pub(super) fn free(self: &Arc<LazyFreeCounters>, lazy_free: LazyFree) {
        if lazy_free.is_empty() {
            return;
        }
        let values = lazy_free.values() as u64;
        self.begun.fetch_add(values, Ordering::Relaxed);
        // Tuple fields drop in order, so the values are counted only after they are freed.
        blocking::discard((lazy_free, LazyFreeBatch(Arc::clone(self), values)));
    }

    /// The number of values freed, and the number still pending.
    pub(super) fn counts(&self) -> (u64, u64) {
        let done = self.done.load(Ordering::Relaxed);
        (done, self.begun.load(Ordering::Relaxed).saturating_sub(done))
    }
}
