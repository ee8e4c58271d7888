//! Bounds the memory that all connections of one database hold together in this process.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use meridian_command::ReplyError;

/// The bound of a database with a smaller memory limit, in bytes.
const BOUND_MIN: usize = 64 << 20;
/// The bound of a database with a larger memory limit, or with none.
const BOUND_MAX: usize = 1 << 30;

/// Running commands get this share of a bound: they have further copies in links, queues and the log.
const RUNNING_SHARE: usize = 4;

/// The buffers of one database.
#[derive(Debug, Default)]
pub(crate) struct BufferPools {
    /// Replies and messages that clients have not taken yet.
    pub(crate) replies: Arc<BufferPool>,
    /// Large requests that are arriving, queued commands, watched keys and subscribed names.
    pub(crate) requests: Arc<BufferPool>,
    /// Commands that were sent to shards and are not answered yet. Beyond its bound, connections stop reading.
    pub(crate) running: Arc<BufferPool>,
}

impl BufferPools {
    /// Bounds all by the memory limit of their database; 0 is none. Without this call they have no bound.
    pub(crate) fn bound_by(&self, memory_bytes: u64) {
        let limit = usize::try_from(memory_bytes).ok().filter(|bytes| *bytes > 0).unwrap_or(usize::MAX);
        for pool in [&self.replies, &self.requests] {
            pool.bound.store(limit.clamp(BOUND_MIN, BOUND_MAX), Ordering::Relaxed);
        }
        self.running.bound.store(limit.clamp(BOUND_MIN, BOUND_MAX) / RUNNING_SHARE, Ordering::Relaxed);
    }
}

/// Bytes that connections hold, and their bound.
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

    /// Whether the others hold more than the bound, seen from a connection that holds `own` bytes.
    pub(crate) fn is_crowded(&self, own: usize) -> bool {
        self.used.load(Ordering::Relaxed).saturating_sub(own) > self.bound()
    }

    /// A share of no bytes yet.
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

    /// Counts memory that is in use already.
    pub(crate) fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes != before {
            self.pool.used.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    /// Whether the pool holds twice its bound, and others hold more than half of that.
    pub(crate) fn overflows(&self) -> bool {
        self.pool.is_crowded(self.bytes) && self.pool.used.load(Ordering::Relaxed) / 2 > self.pool.bound()
    }

    /// Counts more memory if the pool has room for it.
    ///
    /// # Errors
    /// If it has none: the lease stays as it was.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), ReplyError> {
        let bound = self.pool.bound();
        if self.pool.used.load(Ordering::Relaxed).saturating_add(bytes) > bound {
            return Err(full(bound));
        }
        self.set(self.bytes + bytes);
        Ok(())
    }

    /// Counts a request of which so many bytes have arrived. One request may exceed the bound, so that every value can be sent.
    ///
    /// # Errors
    /// If the other connections of the database hold too much.
    pub fn arrived(&mut self, bytes: usize) -> Result<(), ReplyError> {
        /// Smaller requests are not counted.
        const COUNTED_BYTES_MIN: usize = 32 << 10;
        self.set(if bytes < COUNTED_BYTES_MIN { 0 } else { bytes });
        if self.bytes > 0 && self.overflows() { Err(full(self.pool.bound())) } else { Ok(()) }
    }
}

fn full(bound: usize) -> ReplyError {
    ReplyError::from_text(format!("ERR max client buffers of the database exceeded. Limit: {bound} bytes"))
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
        let (mut first, mut second) = (pools.requests.lease(), pools.requests.lease());
        first.grow(BOUND_MIN).unwrap();
        assert!(second.grow(1).is_err());
        drop(first);
        second.grow(BOUND_MIN).unwrap();
    }
}
