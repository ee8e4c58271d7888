//! Keeps work on all databases, and waits for it, off the runtime's worker threads, which also send Raft's heartbeats.

use meridian_rt::blocking;
use meridian_topology::ClusterMap;
use parking_lot::{Mutex, MutexGuard};

/// Runs `work`, which may visit every database of `map`.
pub(crate) fn on_databases<T>(map: &ClusterMap, work: impl FnOnce() -> T) -> T {
    if map.databases.is_large() { blocking::in_place(work) } else { work() }
}

/// A mutex that may be held during such work. A thread that has to wait hands its tasks to another.
#[derive(Debug, Default)]
pub(crate) struct LongMutex<T>(Mutex<T>);

impl<T> LongMutex<T> {
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.try_lock().unwrap_or_else(|| blocking::in_place(|| self.0.lock()))
    }

    pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock()
    }
}
