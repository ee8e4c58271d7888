//! Accounts for the memory that this process keeps for the clients of one database, and bounds it.
//!
//! Every structure whose size a client controls owns a [`BufferLease`], so that its charge ends with it.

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

/// Divisor of the bound for logs.
const LOGS_SHARE: usize = 8;
/// Upper limit in bytes for messages that wait for delivery. Also applies to the default database, since no client's limit
/// covers them.
const MESSAGES_BOUND_MAX: usize = 256 << 20;

/// The buffers of one database.
#[derive(Debug)]
pub(crate) struct BufferPools {
    /// Replies and messages that clients have not read yet.
    pub(crate) replies: Arc<BufferPool>,
    /// Partly received large requests, queued and blocked commands, watched keys, subscribed names and tracked prefixes.
    pub(crate) requests: Arc<BufferPool>,
    /// Commands in flight to the shards. Above the bound, connections stop reading (backpressure).
    pub(crate) running: Arc<BufferPool>,
    /// Published messages that wait for delivery. Above the bound, the subscribers are closed.
    pub(crate) messages: Arc<BufferPool>,
    /// Tracked keys, and the shards of scripts. Above the bound, tracked keys are invalidated.
    pub(crate) caches: Arc<BufferPool>,
    /// The slow log, the ACL log and error codes. Above the bound, the logs lose their oldest entries.
    pub(crate) logs: Arc<BufferPool>,
    /// Snapshots and the streams of replicas. Above the bound, large changes wait in the nodes' backlogs.
    pub(crate) exports: Arc<BufferPool>,
}

/// The use of one of a database's pools in this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoolUsage {
    /// The name of the pool, such as `replies`.
    pub name: &'static str,
    /// The bytes that are charged to it.
    pub bytes: u64,
    /// Its bound in bytes, if it has one.
    pub limit: Option<u64>,
}

impl Default for BufferPools {
    fn default() -> BufferPools {
        let [replies, requests, running, messages, caches, logs, exports]: [Arc<BufferPool>; 7] =
            Default::default();
        messages.bound.store(MESSAGES_BOUND_MAX, Ordering::Relaxed);
        BufferPools { replies, requests, running, messages, caches, logs, exports }
    }
}

impl BufferPools {
    /// Derives the bounds from the database's limits of memory and of a request's size, where 0 means unlimited. Until this
    /// is called, only `messages` is bounded.
    pub(crate) fn bound_by(&self, memory_bytes: u64, request_bytes: u64) {
        let limit = |bytes| usize::try_from(bytes).ok().filter(|bytes| *bytes > 0).unwrap_or(usize::MAX);
        let bound = limit(memory_bytes).clamp(BOUND_MIN, BOUND_MAX);
        let BufferPools { replies, requests, running, messages, caches, logs, exports } = self;
        for pool in [replies, requests, caches, exports] {
            pool.bound.store(bound, Ordering::Relaxed);
        }
        running.bound.store(bound / RUNNING_SHARE, Ordering::Relaxed);
        messages.bound.store(bound.min(MESSAGES_BOUND_MAX), Ordering::Relaxed);
        logs.bound.store(bound / LOGS_SHARE, Ordering::Relaxed);
        requests.arrival_max.store(bound.saturating_add(limit(request_bytes)), Ordering::Relaxed);
    }

    /// The use of every pool.
    pub(crate) fn usage(&self) -> Vec<PoolUsage> {
        let BufferPools { replies, requests, running, messages, caches, logs, exports } = self;
        let named = [
            ("replies", replies),
            ("requests", requests),
            ("running", running),
            ("messages", messages),
            ("caches", caches),
            ("logs", logs),
            ("exports", exports),
        ];
        let usage = named.map(|(name, pool)| PoolUsage {
            name,
            bytes: pool.used.load(Ordering::Relaxed) as u64,
            limit: Some(pool.bound()).filter(|bound| *bound < usize::MAX).map(|bound| bound as u64),
        });
        usage.to_vec()
    }
}

/// Counts the bytes that connections hold against a bound.
#[derive(Debug)]
pub(crate) struct BufferPool {
    used: AtomicUsize,
    bound: AtomicUsize,
    /// The most bytes of one request that is still arriving.
    arrival_max: AtomicUsize,
}

impl Default for BufferPool {
    fn default() -> BufferPool {
        BufferPool {
            used: AtomicUsize::new(0),
            bound: AtomicUsize::new(usize::MAX),
            arrival_max: AtomicUsize::new(usize::MAX),
        }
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

    /// Creates a lease for `bytes` that are already in use.
    pub(crate) fn charge(self: &Arc<Self>, bytes: usize) -> BufferLease {
        let mut lease = self.lease();
        lease.set(bytes);
        lease
    }

    /// Creates a lease for `bytes` if the pool has room.
    ///
    /// # Errors
    /// Fails if the bound would be exceeded.
    pub(crate) fn reserve(self: &Arc<Self>, bytes: usize) -> Result<BufferLease, ReplyError> {
        let mut lease = self.lease();
        lease.grow(bytes)?;
        Ok(lease)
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

    /// Whether the pool holds more than its bound.
    pub(crate) fn is_over_bound(&self) -> bool {
        self.pool.is_crowded(0)
    }

    /// Whether the other leases alone exceed the bound.
    pub(crate) fn is_crowded(&self) -> bool {
        self.pool.is_crowded(self.bytes)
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

    /// Accounts for a request of which `bytes` have arrived so far. A single request may exceed the bound by the
    /// database's limit of a request's size, so that any permitted value can be sent.
    ///
    /// # Errors
    /// Fails if the request is larger than that, or the database's other connections hold too much memory.
    pub fn arrived(&mut self, bytes: usize) -> Result<(), ReplyError> {
        /// Smaller requests are not counted.
        const COUNTED_BYTES_MIN: usize = 32 << 10;
        self.set(if bytes < COUNTED_BYTES_MIN { 0 } else { bytes });
        let is_too_large = bytes > self.pool.arrival_max.load(Ordering::Relaxed);
        if is_too_large || self.bytes > 0 && self.overflows() { Err(full(self.pool.bound())) } else { Ok(()) }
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
        pools.bound_by(1 << 20, 0);
        let mut first = pools.requests.lease();
        let mut second = pools.requests.lease();
        first.grow(BOUND_MIN).unwrap();
        assert!(second.grow(1).is_err());
        drop(first);
        second.grow(BOUND_MIN).unwrap();
    }

    #[test]
    fn one_request_exceeds_the_bound_only_by_the_permitted_size() {
        let pools = BufferPools::default();
        pools.bound_by(1 << 20, 0);
        assert!(pools.requests.lease().arrived(8 * BOUND_MIN).is_ok());
        pools.bound_by(1 << 20, 1000);
        assert!(pools.requests.lease().arrived(BOUND_MIN + 1000).is_ok());
        assert!(pools.requests.lease().arrived(BOUND_MIN + 1001).is_err());
    }
}
