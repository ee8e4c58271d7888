//! Compares the data of a replica and of its node with `maxmemory`, `maxdata` and the databases' quotas, mostly without a lock.

use std::sync::atomic::Ordering;

use meridian_command::settings::eviction::Policy;
use meridian_engine::{Engine, Evictor, MemoryLimit, Victim};
use meridian_proto::admin::Maxmemory;

use super::ShardState;
use crate::shard::memory::{Held, ReplicaMemory};

/// The keys that an eviction policy may evict.
pub(super) enum Evictable {
    None,
    Volatile,
    All,
}

impl ShardState {
    /// The memory used by this replica, with access to the node's totals.
    pub(in crate::shard) fn memory(&self) -> &ReplicaMemory {
        &self.memory
    }

    /// The node's `maxmemory` in bytes, if set.
    pub(in crate::shard) fn memory_limit(&self) -> Option<usize> {
        Some(self.memory_limit.load(Ordering::Relaxed)).filter(|limit| *limit > 0)
    }

    /// The node's `maxdata` in bytes, if set.
    pub(in crate::shard) fn data_limit(&self) -> Option<usize> {
        Some(self.data_limit.load(Ordering::Relaxed)).filter(|limit| *limit > 0)
    }

    /// The node's limits, as this replica has them; `None` without `maxmemory`.
    pub(in crate::shard) fn limits(&self) -> Option<Maxmemory> {
        let evictable = self.evictable.load(Ordering::Relaxed);
        Some(Maxmemory {
            bytes: self.memory_limit()? as u64,
            maxdata: self.data_limit().unwrap_or(0) as u64,
            evicts_any_key: evictable == Evictable::All as u8,
            has_policy: evictable != Evictable::None as u8,
        })
    }

    /// Whether the node exceeds a limit, and no eviction from this replica would help. Takes no lock.
    pub(in crate::shard) fn is_memory_full(&self) -> bool {
        let evictable = self.evictable.load(Ordering::Relaxed);
        self.is_data_full()
            || self.exceeds_maxmemory()
                && (evictable == Evictable::None as u8
                    || self.memory.keys(evictable == Evictable::Volatile as u8) == 0)
    }

    /// Whether the node exceeds any of its limits.
    pub(in crate::shard) fn is_node_over_limit(&self) -> bool {
        self.exceeds_maxmemory() || self.is_data_full()
    }

    fn exceeds_maxmemory(&self) -> bool {
        self.memory_limit().is_some_and(|limit| self.memory.node().counted_bytes(limit) > limit)
    }

    /// Whether the node exceeds `maxdata`, or cannot move enough of its data out of memory.
    pub(in crate::shard) fn is_data_full(&self) -> bool {
        self.data_limit().is_some_and(|limit| self.memory.node().exceeds_data_limit(limit))
            || self.is_cache_exhausted()
    }

    /// Keys to evict, and the policy they were chosen by.
    pub(in crate::shard) fn victims(
        &self,
        evictor: &mut Evictor,
        now_ms: u64,
        bytes: usize,
        count_max: usize,
    ) -> (Vec<Victim>, Option<Policy>) {
        let state = self.engine.read();
        let victims = state.engine.victims(evictor, now_ms, bytes, count_max);
        (victims, state.engine.memory_limit().policy)
    }

    /// Whether any database exceeds its own memory limit.
    pub(in crate::shard) fn is_over_limit(&self) -> bool {
        self.over_limit.load(Ordering::Relaxed)
    }

    /// Whether there may be something to evict after an entry.
    pub(in crate::shard) fn is_limited(&self) -> bool {
        self.memory_limit().is_some() || self.is_over_limit()
    }

    pub(super) fn note_memory(&self, engine: &Engine) {
        // The room of a discarded engine stays reserved for its successor.
        if self.generation().is_none() {
            return;
        }
        self.over_limit.store(engine.over_limit().len() > 0, Ordering::Relaxed);
        let MemoryLimit { bytes: limit, data_bytes, policy } = engine.memory_limit();
        let evictable = match policy {
            None => Evictable::None,
            Some(policy) if policy.volatile => Evictable::Volatile,
            Some(_) => Evictable::All,
        };
        self.evictable.store(evictable as u8, Ordering::Relaxed);
        self.memory_limit.store(limit.unwrap_or(0), Ordering::Relaxed);
        let (keys, expiring) = engine.key_counts();
        self.memory.set_moving(engine.moving_bytes());
        self.data_limit.store(data_bytes.unwrap_or(0), Ordering::Relaxed);
        let bytes = engine.data_bytes();
        // With `maxmemory` alone, all data counts against it, wherever it lies.
        let may_spill = data_bytes.is_some() || limit.is_none() && self.spilled().is_some();
        let pinned = if may_spill { bytes - engine.spillable_bytes() } else { bytes };
        self.memory.set(Held { bytes, pinned, keys, expiring }, limit);
    }
}
