//! Bounds the memory that all connections of one database hold together in this process.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use meridian_command::ReplyError;

use crate::Rejection;

/// Lower limit of a pool's bound in bytes, however small the database's memory limit is.
const BOUND_MIN: usize = 64 << 20;
/// Upper limit of a pool's bound in bytes. Also applies to a database without a memory limit.
const BOUND_MAX: usize = 1 << 30;

/// Divisor of the bound for in-flight commands, which have further copies in links, queues and the log.
const RUNNING_SHARE: usize = 4;

/// The buffers of one database.
#[derive(Debug, Default)]
pub(crate) struct BufferPools {
    /// Replies and messages that clients have not read yet.
    pub(crate) replies: Arc<BufferPool>,
    /// Partly received large requests, queued commands, watched keys and subscribed names.
    pub(crate) requests: Arc<BufferPool>,
    /// Commands in flight to the shards. Above the bound, connections stop reading (backpressure).
    pub(crate) running: Arc<BufferPool>,
}

impl BufferPools {
    /// Derives the bounds from the database's memory limit, where 0 means unlimited. The pools are unbounded until
    /// this is called.
    pub(crate) fn bound_by(&self, memory_bytes: u64) {
        let limit = usize::try_from(memory_bytes).ok().filter(|bytes| *bytes > 0).unwrap_or(usize::MAX);
        for pool in [&self.replies, &self.requests] {
            pool.bound.store(limit.clamp(BOUND_MIN, BOUND_MAX), Ordering::Relaxed);
        }
        self.running.bound.store(limit.clamp(BOUND_MIN, BOUND_MAX) / RUNNING_SHARE, Ordering::Relaxed);
    }
}

/// Counts the bytes that connections hold against a bound.
#[derive(Debug)]
pub(crate) struct BufferPool {
    used: AtomicUsize,
    bound: AtomicUsize,
}

impl Default for BufferPool {
    fn default() -> BufferPool {
        BufferPool { used: AtomicUsize::new(0), bound: AtomicUsize::new(usize::MAX) }
    }
}

impl BufferPool {
    pub(crate) fn bound(&self) -> usize {
        self.bound.load(Ordering::Relaxed)
    }

    /// Whether the other connections alone exceed the bound, given that this one holds `own` bytes.
    pub(crate) fn is_crowded(&self, own: usize) -> bool {
        self.used.load(Ordering::Relaxed).saturating_sub(own) > self.bound()
    }

    /// Creates an empty lease on this pool.
    pub(crate) fn lease(self: &Arc<Self>) -> BufferLease {
        BufferLease { pool: Arc::clone(self), bytes: 0 }
    }
}

/// Bytes that count against the buffers of a database until this is dropped.
#[derive(Debug)]
pub struct BufferLease {
    pool: Arc<BufferPool>,
    bytes: usize,
}

impl BufferLease {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Sets the leased size without checking the bound, for memory that is already in use.
    pub(crate) fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes != before {
            self.pool.used.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    /// Whether the pool holds more than twice its bound, and the other leases alone exceed the bound.
    pub(crate) fn overflows(&self) -> bool {
        self.pool.is_crowded(self.bytes) && self.pool.used.load(Ordering::Relaxed) / 2 > self.pool.bound()
    }

    /// Grows the lease by `bytes` if the pool has room.
    ///
    /// # Errors
    /// Fails if the bound would be exceeded. The lease is then unchanged.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), ReplyError> {
        let bound = self.pool.bound();
        if self.pool.used.load(Ordering::Relaxed).saturating_add(bytes) > bound {
            return Err(full(bound));
        }
        self.set(self.bytes + bytes);
        Ok(())
    }

    /// Accounts for a request of which `bytes` have arrived so far. A single request may exceed the bound, so that a
    /// value of any size can be sent.
    ///
    /// # Errors
    /// Fails if the database's other connections hold too much memory.
    pub fn arrived(&mut self, bytes: usize) -> Result<(), ReplyError> {
        /// Smaller requests are not counted.
        const COUNTED_BYTES_MIN: usize = 32 << 10;
        self.set(if bytes < COUNTED_BYTES_MIN { 0 } else { bytes });
        if self.bytes > 0 && self.overflows() { Err(full(self.pool.bound())) } else { Ok(()) }
    }
}

fn full(bound: usize) -> ReplyError {
    Rejection::BufferLimit.reply(format_args!("Limit: {bound} bytes"))
}

impl Drop for BufferLease {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_share_the_bound_and_give_it_back() {
        let pools = BufferPools::default();
        pools.bound_by(1 << 20);
        let mut first = pools.requests.lease();
        let mut second = pools.requests.lease();
        first.grow(BOUND_MIN).unwrap();
        assert!(second.grow(1).is_err());
        drop(first);
        second.grow(BOUND_MIN).unwrap();
    }
}
