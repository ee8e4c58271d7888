//! Provides a read-write lock that may be held for long without stalling the async runtime.
//!
//! Applying an entry takes microseconds, or up to a second if it contains a script or a scan of all keys, and a waiter
//! cannot tell which. So it waits briefly, and then hands its thread's other tasks to another thread before it blocks.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use meridian_rt::blocking;
use parking_lot::{ArcRwLockReadGuard, RawRwLock, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Longer than the lock is usually held, but too short to delay other tasks noticeably.
const SHORT_LOCK_TIMEOUT: Duration = Duration::from_millis(1);

/// A read guard that can be moved to another thread.
pub(super) type OwnedReadGuard<T> = ArcRwLockReadGuard<RawRwLock, T>;

/// The read-write lock around a replica's engine. Waiters block a runtime thread only briefly.
#[derive(Debug)]
pub(super) struct EngineLock<T> {
    lock: Arc<RwLock<T>>,
    /// Set while the lock is held for long, so that `read_soon` fails without waiting.
    long: AtomicBool,
    /// Set when a writer has panicked and may have left the value half changed.
    broken: AtomicBool,
}

/// Poisons the lock if a panic occurs while it is held. Must be dropped before the write guard.
pub(super) struct PoisonOnPanic<'a>(&'a AtomicBool);

impl Drop for PoisonOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.store(true, Ordering::Release);
        }
    }
}

impl<T> EngineLock<T> {
    pub(super) fn new(value: T) -> EngineLock<T> {
        EngineLock {
            lock: Arc::new(RwLock::new(value)),
            long: AtomicBool::new(false),
            broken: AtomicBool::new(false),
        }
    }

    /// Locks for reading, however long that takes.
    pub(super) fn read(&self) -> RwLockReadGuard<'_, T> {
        self.read_soon().unwrap_or_else(|| blocking::in_place(|| self.lock.read()))
    }

    /// Locks for reading, unless that takes longer than `SHORT_LOCK_TIMEOUT` or the lock is poisoned.
    pub(super) fn read_soon(&self) -> Option<RwLockReadGuard<'_, T>> {
        let mut guard = self.lock.try_read();
        if guard.is_none() && !self.long.load(Ordering::Relaxed) {
            guard = self.lock.try_read_for(SHORT_LOCK_TIMEOUT);
            // Let later readers fail fast: many that each wait briefly would tie up all threads.
            self.long.store(guard.is_none(), Ordering::Relaxed);
        } else if guard.is_some() && self.long.load(Ordering::Relaxed) {
            self.long.store(false, Ordering::Relaxed);
        }
        if self.broken.load(Ordering::Acquire) { None } else { guard }
    }

    /// Locks for reading, unless that has to wait at all or the lock is poisoned.
    pub(super) fn read_now(&self) -> Option<RwLockReadGuard<'_, T>> {
        self.lock.try_read().filter(|_| !self.is_broken())
    }

    /// Locks for reading within `timeout`, also ahead of a writer that waits for other readers. Calls that overlap all
    /// the time would starve the writer.
    pub(super) fn read_ahead_of_writer(&self, timeout: Duration) -> Option<RwLockReadGuard<'_, T>> {
        self.lock
            .try_read_recursive()
            .or_else(|| blocking::in_place(|| self.lock.try_read_recursive_for(timeout)))
    }

    /// Returns a guard to hold while changing the value. After a panic it makes `read_soon` and `read_blocking` fail.
    pub(super) fn keep_whole(&self) -> PoisonOnPanic<'_> {
        PoisonOnPanic(&self.broken)
    }

    /// Whether a writer has panicked.
    pub(super) fn is_broken(&self) -> bool {
        self.broken.load(Ordering::Acquire)
    }

    /// Returns a read guard for use on another thread, if the lock is available right now and not poisoned.
    pub(super) fn read_blocking(&self) -> Option<OwnedReadGuard<T>> {
        let guard = self.lock.try_read_arc()?;
        (!self.broken.load(Ordering::Acquire)).then_some(guard)
    }

    /// Locks for writing, however long that takes.
    pub(super) fn write(&self) -> RwLockWriteGuard<'_, T> {
        // A waiting writer blocks new readers, so a long wait counts as a long hold.
        self.lock.try_write_for(SHORT_LOCK_TIMEOUT).unwrap_or_else(|| self.take_long(|| self.lock.write()))
    }

    /// Runs long `work` without stalling the runtime, and makes `read_soon` fail fast meanwhile. The caller holds the
    /// lock or is the next writer.
    pub(super) fn take_long<R>(&self, work: impl FnOnce() -> R) -> R {
        self.long.store(true, Ordering::Relaxed);
        let done = blocking::in_place(work);
        self.long.store(false, Ordering::Relaxed);
        done
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;

    #[test]
    fn nobody_reads_what_a_panic_has_left_half_changed() {
        let lock = EngineLock::new(1);
        assert!(lock.read_soon().is_some() && lock.read_blocking().is_some());
        let change = catch_unwind(AssertUnwindSafe(|| {
            let mut value = lock.write();
            let _whole = lock.keep_whole();
            *value = 2;
            panic!("half-way");
        }));
        assert!(change.is_err());
        assert!(lock.read_soon().is_none() && lock.read_blocking().is_none());
    }
}
