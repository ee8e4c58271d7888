//! Accounts for the keys that the replicas of a node hold in memory, and decides which of them spill, drop keys and checkpoint.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use meridian_engine::{CacheTerms, CacheUse};
use meridian_proto::admin::Maxmemory;
use meridian_rt::machine;
use meridian_storage::BLOCK_CACHE_BYTES;
use meridian_topology::{Feature, ShardId, WrittenFormat};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::{disk_turns::DiskTurns, disk_waits::DiskWaits};

/// How many trees of a node merge at once.
const MERGING_THREADS: usize = 2;
/// A quarter of a small cache may be dirty. A checkpoint holds up to three copies of that, so a large cache allows a sixteenth.
const SMALL_DIRTY_BYTES_MAX: usize = 64 << 20;
/// The data that cannot be dropped may exceed the cache by a quarter, and at least by this.
const OVERDRAFT_BYTES_MIN: usize = 256 << 20;
/// However small the cache is, a command may open this many bytes of values without `maxdata`.
const OPENED_BYTES_MIN: usize = 32 << 20;
/// A cache with this much room cannot fill up within a second.
const AMPLE_BYTES: usize = 512 << 20;

/// The size of a node's cache of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CacheSize {
    /// This many bytes.
    Bytes(u64),
    /// `maxmemory`, or else the room for data in the node's share of the machine's memory.
    Automatic {
        /// How many nodes divide that memory.
        nodes: u64,
    },
}

/// One replica's share of the key cache.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Share {
    pub(super) used: CacheUse,
    /// Its bytes that may leave memory, or have.
    pub(super) spillable: usize,
    /// The keys that its engine has read from disk.
    pub(super) disk_reads: u64,
}

#[derive(Debug, Default)]
struct Shares {
    by_shard: BTreeMap<ShardId, Share>,
    /// Also of the engines that are gone.
    disk_reads: u64,
}

/// The memory for the keys of a node's replicas.
#[derive(Debug)]
pub struct KeyCache {
    size: CacheSize,
    /// In bytes.
    limit: AtomicUsize,
    /// Whether the cluster's limits allow more data than the cache holds.
    is_exceedable: AtomicBool,
    is_exhausted: AtomicBool,
    has_cold_keys: AtomicBool,
    cluster_opened_max: AtomicUsize,
    format: WrittenFormat,
    shares: Mutex<Shares>,
    pub(super) merges: Semaphore,
    pub(super) turns: DiskTurns,
    pub(super) waits: DiskWaits,
}

/// What a replica is to do about its share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Advice {
    /// The cache is so full that keys should leave it.
    pub(super) is_full: bool,
    /// It holds far more than the limits of the cluster allow for.
    pub(super) is_overdrawn: bool,
    /// It will not be full soon.
    pub(super) has_ample_room: bool,
    /// No other replica has more resident keys that may leave memory, and this one has some.
    pub(super) is_largest: bool,
    /// The resident bytes that it may keep.
    pub(super) bytes_max: usize,
    pub(super) terms: CacheTerms,
    pub(super) needs_checkpoint: bool,
}

impl Default for KeyCache {
    fn default() -> KeyCache {
        KeyCache::empty(CacheSize::Automatic { nodes: 1 }, WrittenFormat::default())
    }
}

impl KeyCache {
    /// An empty cache on a node that writes `format`, in a cluster without limits.
    pub fn new(size: CacheSize, format: WrittenFormat) -> Arc<KeyCache> {
        Arc::new(KeyCache::empty(size, format))
    }

    fn empty(size: CacheSize, format: WrittenFormat) -> KeyCache {
        let cache = KeyCache {
            size,
            limit: AtomicUsize::new(0),
            is_exceedable: AtomicBool::new(true),
            is_exhausted: AtomicBool::new(false),
            has_cold_keys: AtomicBool::new(false),
            cluster_opened_max: AtomicUsize::new(0),
            format,
            shares: Mutex::default(),
            merges: Semaphore::new(MERGING_THREADS),
            turns: DiskTurns::default(),
            waits: DiskWaits::default(),
        };
        cache.follow(None);
        cache
    }

    /// Another empty cache of the same size.
    pub(crate) fn twin(&self) -> Arc<KeyCache> {
        KeyCache::new(self.size, self.format.clone())
    }

    /// Adopts the cluster's limits.
    pub(crate) fn follow(&self, limits: Option<Maxmemory>) {
        let limit = match (self.size, limits) {
            (CacheSize::Bytes(bytes), _) | (CacheSize::Automatic { .. }, Some(Maxmemory { bytes, .. })) => {
                bytes
            }
            (CacheSize::Automatic { nodes }, None) => {
                machine::room_for_data(machine::memory_bytes() / nodes.max(1))
            }
        };
        self.limit.store(usize::try_from(limit).unwrap_or(usize::MAX), Ordering::Relaxed);
        let is_exceedable = limits.is_none_or(|limits| limits.data_bytes() > limit);
        self.is_exceedable.store(is_exceedable, Ordering::Relaxed);
    }

    /// In bytes.
    pub(super) fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    /// Whether a replica may begin to spill. An older release could not open its files.
    pub(super) fn allows_spilling(&self) -> bool {
        self.is_exceedable.load(Ordering::Relaxed) && self.format.get().has(Feature::Spilling)
    }

    /// Whether keys that cannot be dropped exceed the cache by far, although the limits rely on dropping them. That happens when
    /// checkpoints fail, or databases that evict are too large.
    pub(super) fn is_exhausted(&self) -> bool {
        self.is_exhausted.load(Ordering::Relaxed)
    }

    /// The dirty bytes at which a checkpoint is due.
    pub(super) fn dirty_bytes_max(&self) -> usize {
        let limit = self.limit();
        (limit / 4).min(SMALL_DIRTY_BYTES_MAX).max(limit / 16)
    }

    /// The bytes of stored values that a command may open on this node; `None` while it has no cold keys.
    pub(crate) fn own_opened_max(&self) -> Option<usize> {
        self.has_cold_keys.load(Ordering::Relaxed).then(|| (self.limit() / 8).max(OPENED_BYTES_MIN))
    }

    /// Adopts the least [`KeyCache::own_opened_max`] of the cluster's nodes; 0 if none has one.
    pub(crate) fn follow_opened_max(&self, bytes: u64) {
        self.cluster_opened_max.store(usize::try_from(bytes).unwrap_or(usize::MAX), Ordering::Relaxed);
    }

    /// The limit for the commands of this node's replicas, unless `maxdata` sets one. Their followers execute them too.
    #[inline]
    pub(super) fn opened_max(&self) -> Option<usize> {
        let of_cluster = Some(self.cluster_opened_max.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0);
        self.own_opened_max().into_iter().chain(of_cluster).min()
    }

    /// Updates a replica's share.
    pub(super) fn update(&self, shard: ShardId, own: Share) -> Advice {
        let limit = self.limit();
        let mut shares = self.shares.lock();
        let before = shares.by_shard.insert(shard, own).unwrap_or_default();
        shares.disk_reads += own.disk_reads.saturating_sub(before.disk_reads);
        let movable = |share: &Share| share.spillable.saturating_sub(share.used.cold);
        let mut total = CacheUse::default();
        let mut most_dirty = 0;
        let mut most_clean = 0;
        let mut most_movable = 0;
        let mut spillable = 0;
        for share in shares.by_shard.values() {
            total += share.used;
            spillable += share.spillable;
            most_dirty = share.used.dirty.max(most_dirty);
            most_clean = share.used.clean.max(most_clean);
            most_movable = movable(share).max(most_movable);
        }
        self.has_cold_keys.store(total.cold > 0, Ordering::Relaxed);
        let blocks = if total.cold > 0 { (BLOCK_CACHE_BYTES as usize).min(limit / 8) } else { 0 };
        let held = total.resident + total.other;
        let overdrawn = limit.saturating_add((limit / 4).max(OVERDRAFT_BYTES_MIN));
        self.is_exhausted.store(held - total.clean > overdrawn && self.allows_spilling(), Ordering::Relaxed);
        let full = limit / 10 * 9 - blocks;
        let keeps_recent = own.used.clean < most_clean / 8 * 7;
        // The others drop their stale keys before the largest drops those in use.
        let target = if keeps_recent { full - limit / 20 } else { full };
        Advice {
            is_full: held >= full,
            is_overdrawn: held > overdrawn && self.format.get().has(Feature::Spilling),
            has_ample_room: held.saturating_add(AMPLE_BYTES) < full,
            is_largest: movable(&own) > 0 && movable(&own) == most_movable,
            bytes_max: target.saturating_sub(held - own.used.resident),
            terms: CacheTerms {
                keeps_recent,
                has_room_to_return: (held + total.cold).saturating_sub(spillable) <= overdrawn,
            },
            needs_checkpoint: total.dirty > self.dirty_bytes_max() && own.used.dirty > most_dirty / 2,
        }
    }

    /// The bytes that are only on disk, and the keys that were read from there.
    pub(super) fn cold_totals(&self) -> (usize, u64) {
        let shares = self.shares.lock();
        (shares.by_shard.values().map(|share| share.used.cold).sum(), shares.disk_reads)
    }

    pub(super) fn remove(&self, shard: ShardId) {
        self.shares.lock().by_shard.remove(&shard);
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::Format;

    use super::*;

    const SMALL: ShardId = ShardId(1);
    const LARGE: ShardId = ShardId(2);

    fn cache(size: CacheSize) -> Arc<KeyCache> {
        let format = WrittenFormat::default();
        let cache = KeyCache::new(size, format.clone());
        assert!(!cache.allows_spilling());
        format.raise(Format::NEWEST);
        cache
    }

    fn share(resident: usize, dirty: usize) -> Share {
        let used = CacheUse { resident, dirty, clean: resident - dirty, ..CacheUse::default() };
        Share { used, spillable: resident, disk_reads: 0 }
    }

    #[test]
    fn the_largest_replica_spills_at_nine_tenths_and_the_dirtiest_checkpoints_at_a_quarter() {
        let cache = cache(CacheSize::Bytes(1000));
        assert!(!cache.update(SMALL, share(300, 0)).is_full);
        assert!(!cache.update(LARGE, share(599, 0)).is_full);
        let advice = cache.update(LARGE, share(600, 200));
        assert!(
            advice.is_full && advice.is_largest && !advice.terms.keeps_recent && !advice.needs_checkpoint
        );
        assert_eq!(advice.bytes_max, 600);
        let advice = cache.update(SMALL, share(300, 51));
        assert!(!advice.is_largest && advice.terms.keeps_recent && !advice.needs_checkpoint);
        assert_eq!(advice.bytes_max, 250);
        assert!(cache.update(LARGE, share(600, 200)).needs_checkpoint);
    }

    #[test]
    fn a_node_spills_only_if_the_limits_allow_more_data_than_its_cache_holds() {
        let follow = |size, limits: Option<(u64, u64)>| {
            let cache = cache(size);
            cache.follow(limits.map(|(bytes, maxdata)| Maxmemory { bytes, maxdata, ..Maxmemory::default() }));
            (cache.limit() as u64, cache.allows_spilling())
        };
        let automatic = CacheSize::Automatic { nodes: 1 };
        assert_eq!(follow(automatic, None), (machine::room_for_data(machine::memory_bytes()), true));
        assert_eq!(
            [16 << 30, 700 << 20, 256 << 20].map(|bytes| machine::room_for_data(bytes) >> 20),
            [10_656, 200, 42]
        );
        assert_eq!(follow(automatic, Some((100, 0))), (100, false));
        assert_eq!(follow(automatic, Some((100, 900))), (100, true));
        assert_eq!(follow(CacheSize::Bytes(50), Some((100, 0))), (50, true));
        assert_eq!(follow(CacheSize::Bytes(900), Some((100, 900))), (900, false));
    }

    #[test]
    fn keys_that_cannot_be_dropped_exhaust_the_cache() {
        let cache = cache(CacheSize::Bytes(4 << 30));
        assert!(cache.update(LARGE, share(6 << 30, 5 << 30)).terms.has_room_to_return);
        assert!(!cache.is_exhausted());
        cache.update(LARGE, share(6 << 30, (5 << 30) + 1));
        assert!(cache.is_exhausted());
        let evicting = Share { used: CacheUse { cold: 6 << 30, ..CacheUse::default() }, ..Share::default() };
        assert!(!cache.update(LARGE, evicting).terms.has_room_to_return);
        assert!(!cache.is_exhausted());
    }
}
