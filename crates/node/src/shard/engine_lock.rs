//! A lock that somebody may hold for long, on threads that have other tasks.
//!
//! Applying an entry takes microseconds, or a second where a script or a walk over all keys is in it. Whoever waits for
//! the lock does not know which. So it waits a moment, and then lets another thread take over the tasks of this one.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use meridian_rt::blocking;
use parking_lot::{ArcRwLockReadGuard, RawRwLock, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Longer than most turns; shorter than anybody notices.
const SHORT_LOCK_TIMEOUT: Duration = Duration::from_millis(1);

/// A turn to read that another thread may take over.
pub(super) type OwnedReadGuard<T> = ArcRwLockReadGuard<RawRwLock, T>;

/// See the module.
#[derive(Debug)]
pub(super) struct EngineLock<T> {
    lock: Arc<RwLock<T>>,
    /// The lock is held for long: nobody who can do without waits for it.
    long: AtomicBool,
    /// Somebody has left the value half changed.
    broken: AtomicBool,
}

/// While it is held, a panic leaves the value half changed. To be dropped before the lock.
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

    /// Waits for a turn to read.
    pub(super) fn read(&self) -> RwLockReadGuard<'_, T> {
        self.read_soon().unwrap_or_else(|| blocking::in_place(|| self.lock.read()))
    }

    /// A turn to read, unless that takes more than a moment, or the value was left half changed.
    pub(super) fn read_soon(&self) -> Option<RwLockReadGuard<'_, T>> {
        let mut turn = self.lock.try_read();
        if turn.is_none() && !self.long.load(Ordering::Relaxed) {
            turn = self.lock.try_read_for(SHORT_LOCK_TIMEOUT);
            // Many readers that wait a moment each would keep all threads.
            self.long.store(turn.is_none(), Ordering::Relaxed);
        } else if turn.is_some() && self.long.load(Ordering::Relaxed) {
            self.long.store(false, Ordering::Relaxed);
        }
        turn.filter(|_| !self.broken.load(Ordering::Acquire))
    }

    /// Held while the value is changed, so that nobody reads it if that panics.
    pub(super) fn keep_whole(&self) -> PoisonOnPanic<'_> {
        PoisonOnPanic(&self.broken)
    }

    /// A turn to read on another thread, if there is one now.
    pub(super) fn read_blocking(&self) -> Option<OwnedReadGuard<T>> {
        self.lock.try_read_arc().filter(|_| !self.broken.load(Ordering::Acquire))
    }

    /// Waits for a turn to write.
    pub(super) fn write(&self) -> RwLockWriteGuard<'_, T> {
        // Behind a writer that waits no new reader gets a turn.
        self.lock.try_write_for(SHORT_LOCK_TIMEOUT).unwrap_or_else(|| self.take_long(|| self.lock.write()))
    }

    /// Does what takes long, while its caller holds the lock or is the next to write.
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
        let turns = EngineLock::new(1);
        assert!(turns.read_soon().is_some() && turns.read_blocking().is_some());
        let change = catch_unwind(AssertUnwindSafe(|| {
            let mut value = turns.write();
            let _whole = turns.keep_whole();
            *value = 2;
            panic!("half-way");
        }));
        assert!(change.is_err());
        assert!(turns.read_soon().is_none() && turns.read_blocking().is_none());
    }
}
