//! Accounts for the keys that the replicas of a node hold in memory, and decides which of them spill, drop keys and checkpoint.

use std::{collections::BTreeMap, sync::Arc};

use meridian_engine::CacheUse;
use meridian_topology::{Feature, ShardId, WrittenFormat};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// How many trees of a node merge at once.
const MERGING_THREADS: usize = 2;

#[derive(Clone, Copy, Debug, Default)]
struct Share {
    used: CacheUse,
    /// Its resident bytes that may leave memory, as of the last time that the cache was full.
    spillable: usize,
}

/// The memory for the keys of a node's replicas.
#[derive(Debug)]
pub struct KeyCache {
    /// In bytes. Without one, no replica begins to spill, and none drops a key.
    limit: Option<usize>,
    format: WrittenFormat,
    shares: Mutex<BTreeMap<ShardId, Share>>,
    pub(super) merges: Semaphore,
}

/// What a replica is to do about its share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Advice {
    /// The cache is so full that keys should leave it.
    pub(super) is_full: bool,
    /// The resident bytes that it may keep.
    pub(super) bytes_max: usize,
    pub(super) needs_checkpoint: bool,
}

impl KeyCache {
    /// An empty cache of `limit` bytes, on a node that writes `format`.
    pub fn new(limit: Option<u64>, format: WrittenFormat) -> Arc<KeyCache> {
        let limit = limit.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        Arc::new(KeyCache {
            limit,
            format,
            shares: Mutex::default(),
            merges: Semaphore::new(MERGING_THREADS),
        })
    }

    /// Another empty cache of the same size.
    pub(crate) fn twin(&self) -> Arc<KeyCache> {
        KeyCache::new(self.limit.map(|bytes| bytes as u64), self.format.clone())
    }

    pub(super) fn has_limit(&self) -> bool {
        self.limit.is_some()
    }

    /// Whether a replica may begin to spill. An older release could not open its files.
    pub(super) fn allows_spilling(&self) -> bool {
        self.has_limit() && self.format.get().has(Feature::Spilling)
    }

    /// The dirty bytes at which a checkpoint is due.
    pub(super) fn dirty_bytes_max(&self) -> usize {
        self.limit.map_or(usize::MAX, |limit| limit / 4)
    }

    /// Updates a replica's share.
    pub(super) fn update(&self, shard: ShardId, used: CacheUse) -> Advice {
        let Some(limit) = self.limit else {
            return Advice { is_full: false, bytes_max: usize::MAX, needs_checkpoint: false };
        };
        let mut shares = self.shares.lock();
        shares.entry(shard).or_default().used = used;
        let mut total = CacheUse::default();
        let mut dirtiest = 0;
        for share in shares.values() {
            total += share.used;
            dirtiest = share.used.dirty.max(dirtiest);
        }
        let full = limit / 10 * 9;
        Advice {
            is_full: total.resident >= full,
            bytes_max: full.saturating_sub(total.resident - used.resident),
            needs_checkpoint: total.dirty > self.dirty_bytes_max() && used.dirty > dirtiest / 2,
        }
    }

    /// Notes a replica's resident bytes that may leave memory. Returns whether no other has more.
    pub(super) fn is_largest(&self, shard: ShardId, spillable: usize) -> bool {
        let mut shares = self.shares.lock();
        shares.entry(shard).or_default().spillable = spillable;
        spillable > 0 && shares.values().all(|share| share.spillable.min(share.used.resident) <= spillable)
    }

    pub(super) fn remove(&self, shard: ShardId) {
        self.shares.lock().remove(&shard);
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::Format;

    use super::*;

    #[test]
    fn the_largest_replica_spills_at_nine_tenths_and_the_dirtiest_checkpoints_at_a_quarter() {
        let format = WrittenFormat::default();
        let cache = KeyCache::new(Some(1000), format.clone());
        let [small, large] = [1, 2].map(ShardId);
        let used = |resident, dirty| CacheUse { resident, dirty, ..CacheUse::default() };
        assert!(!cache.update(small, used(300, 0)).is_full);
        assert!(!cache.update(large, used(599, 0)).is_full);
        assert_eq!(
            cache.update(large, used(600, 200)),
            Advice { is_full: true, bytes_max: 600, needs_checkpoint: false }
        );
        assert!(cache.is_largest(large, 600) && !cache.is_largest(small, 300));
        assert!(!cache.update(small, used(300, 51)).needs_checkpoint);
        assert!(cache.update(large, used(600, 200)).needs_checkpoint);
        assert!(!cache.allows_spilling());
        format.raise(Format::NEWEST);
        assert!(cache.allows_spilling());
    }
}
