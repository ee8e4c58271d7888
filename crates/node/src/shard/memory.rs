//! Accounts for the memory used by the data of all replicas on a node.
//!
//! `maxmemory` is a per-node limit on the total of its replicas, leaders and followers alike. Each replica updates its
//! share after every entry. When the total exceeds the limit, the leaders evict in proportion to their shares, so that
//! together they free the excess.
//!
//! With `maxdata`, that limits the total, and only the *pinned* data counts against `maxmemory`: what cannot leave memory.
//!
//! Slots that move between two replicas of one node count once, so that their move evicts nothing and refuses no write.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use meridian_engine::MovingBytes;
use meridian_meta::plan::DUPLICATES_DIVISOR;
use meridian_topology::{DatabaseId, ShardId};
use parking_lot::Mutex;
use tokio::sync::watch;

/// One replica's end of a slot move.
#[derive(Clone, Copy, Debug)]
struct MoveEnd {
    bytes: u64,
    /// The replica imports from another on this node, which may not have applied the lending yet.
    imports_locally: bool,
    /// The replica has finished, and `bytes` is its last figure. The other end may still be freeing its keys.
    is_done: bool,
}

/// The sums over the replicas of a node.
#[derive(Debug, Default)]
pub struct NodeMemory {
    bytes: AtomicUsize,
    pinned: AtomicUsize,
    peak: AtomicUsize,
    keys: AtomicUsize,
    expiring: AtomicUsize,
    /// The shards with an open replica.
    shards: Mutex<BTreeSet<ShardId>>,
    /// The local ends of slot moves, by database and slot version.
    moves: Mutex<BTreeMap<(DatabaseId, u64), BTreeMap<ShardId, MoveEnd>>>,
    /// The bytes that both ends of those moves hold.
    duplicates: AtomicUsize,
    /// Changes whenever a replica has found a limit exceeded.
    pressure: watch::Sender<()>,
}

impl NodeMemory {
    /// Bytes of data, wherever it lies.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The part of them that is pinned.
    pub fn pinned_bytes(&self) -> usize {
        self.pinned.load(Ordering::Relaxed)
    }

    /// The bytes that count against this `maxmemory`.
    pub(super) fn counted_bytes(&self, limit: usize) -> usize {
        self.pinned_bytes().saturating_sub(self.duplicates_within(limit))
    }

    /// Whether more than this `maxdata` counts against the node.
    pub(super) fn exceeds_data_limit(&self, limit: usize) -> bool {
        self.bytes().saturating_sub(self.duplicates_within(limit)) > limit
    }

    fn duplicates_within(&self, limit: usize) -> usize {
        self.duplicates.load(Ordering::Relaxed).min(limit / DUPLICATES_DIVISOR as usize)
    }

    /// The peak of `pinned_bytes`.
    pub fn peak(&self) -> usize {
        self.peak.load(Ordering::Relaxed)
    }

    /// The number of keys; with `expiring`, only of those that have an expiry.
    pub(super) fn keys(&self, expiring: bool) -> usize {
        if expiring { &self.expiring } else { &self.keys }.load(Ordering::Relaxed)
    }

    /// Wakes the proposers to evict.
    pub(super) fn signal_pressure(&self) {
        self.pressure.send_replace(());
    }

    /// Subscribes to notifications that the limit is exceeded.
    pub(super) fn pressure(&self) -> watch::Receiver<()> {
        self.pressure.subscribe()
    }
}

/// The data bytes and key counts of one replica.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Held {
    pub(super) bytes: usize,
    /// The part of `bytes` that counts against `maxmemory`.
    pub(super) pinned: usize,
    pub(super) keys: usize,
    pub(super) expiring: usize,
}

/// One replica's share of the node's totals. Dropping it subtracts the share.
#[derive(Debug)]
pub(super) struct ReplicaMemory {
    node: Arc<NodeMemory>,
    shard: ShardId,
    bytes: AtomicUsize,
    pinned: AtomicUsize,
    keys: AtomicUsize,
    expiring: AtomicUsize,
    has_moves: AtomicBool,
}

impl ReplicaMemory {
    pub(super) fn new(node: Arc<NodeMemory>, shard: ShardId) -> ReplicaMemory {
        node.shards.lock().insert(shard);
        let [bytes, pinned, keys, expiring] = [0; 4].map(AtomicUsize::new);
        ReplicaMemory { node, shard, bytes, pinned, keys, expiring, has_moves: AtomicBool::new(false) }
    }

    pub(super) fn node(&self) -> &Arc<NodeMemory> {
        &self.node
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn pinned_bytes(&self) -> usize {
        self.pinned.load(Ordering::Relaxed)
    }

    /// The number of keys; with `expiring`, only of those that have an expiry.
    pub(super) fn keys(&self, expiring: bool) -> usize {
        if expiring { &self.expiring } else { &self.keys }.load(Ordering::Relaxed)
    }

    /// Updates the replica's share, and wakes the proposers to evict if the node holds more than `limit`.
    pub(super) fn set(&self, Held { bytes, pinned, keys, expiring }: Held, limit: Option<usize>) {
        replace(&self.node.bytes, &self.bytes, bytes);
        let sum = replace(&self.node.pinned, &self.pinned, pinned);
        self.node.peak.fetch_max(sum, Ordering::Relaxed);
        replace(&self.node.keys, &self.keys, keys);
        replace(&self.node.expiring, &self.expiring, expiring);
        if limit.is_some_and(|limit| self.node.counted_bytes(limit) > limit) {
            self.node.signal_pressure();
        }
    }

    /// Updates the slots that this replica has in transit.
    pub(super) fn set_moving(&self, moving: impl Iterator<Item = MovingBytes>) {
        let mut moving = moving.peekable();
        let has_moves = moving.peek().is_some();
        if !has_moves && !self.has_moves.load(Ordering::Relaxed) {
            return;
        }
        self.has_moves.store(has_moves, Ordering::Relaxed);
        let mut moves = self.node.moves.lock();
        for end in moves.values_mut().filter_map(|ends| ends.get_mut(&self.shard)) {
            end.is_done = true;
        }
        for MovingBytes { database, version, bytes, from } in moving {
            let imports_locally = from.is_some_and(|from| self.node.shards.lock().contains(&from));
            moves
                .entry((database, version))
                .or_default()
                .insert(self.shard, MoveEnd { bytes, imports_locally, is_done: false });
        }
        moves.retain(|_, ends| ends.values().any(|end| !end.is_done));
        let duplicated = |ends: &BTreeMap<ShardId, MoveEnd>| {
            let imported = ends.values().find(|end| end.imports_locally && !end.is_done).map(|end| end.bytes);
            imported.or_else(|| if ends.len() > 1 { ends.values().map(|end| end.bytes).min() } else { None })
        };
        let duplicates: u64 = moves.values().filter_map(duplicated).sum();
        self.node.duplicates.store(duplicates as usize, Ordering::Relaxed);
    }

    /// Removes the share of a replica that is closed.
    pub(super) fn clear(&self) {
        self.node.shards.lock().remove(&self.shard);
        self.set(Held::default(), None);
        self.set_moving(std::iter::empty());
    }
}

/// Sets `part` to `new`, adjusts `sum` accordingly, and returns the new sum. A decrease relies on wrapping arithmetic.
fn replace(sum: &AtomicUsize, part: &AtomicUsize, new: usize) -> usize {
    let old = part.swap(new, Ordering::Relaxed);
    let difference = new.wrapping_sub(old);
    sum.fetch_add(difference, Ordering::Relaxed).wrapping_add(difference)
}

impl Drop for ReplicaMemory {
    fn drop(&mut self) {
        self.set(Held::default(), None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(bytes: usize, keys: usize, expiring: usize) -> Held {
        Held { bytes, pinned: bytes, keys, expiring }
    }

    #[test]
    fn parts_add_up_and_wake_when_there_is_too_much() {
        let node = Arc::new(NodeMemory::default());
        let pressure = node.pressure();
        let one = ReplicaMemory::new(Arc::clone(&node), ShardId(1));
        let other = ReplicaMemory::new(Arc::clone(&node), ShardId(2));
        one.set(held(100, 5, 2), Some(150));
        other.set(held(50, 1, 1), Some(150));
        assert_eq!((node.bytes(), node.keys(false), node.keys(true)), (150, 6, 3));
        assert!(!pressure.has_changed().unwrap());
        one.set(held(101, 5, 2), Some(150));
        assert!(pressure.has_changed().unwrap());
        one.set(held(20, 1, 0), None);
        assert_eq!((node.bytes(), one.bytes(), node.keys(false), node.keys(true)), (70, 20, 2, 1));
        drop(other);
        assert_eq!((node.bytes(), node.keys(false), node.keys(true)), (20, 1, 0));
        assert_eq!(node.peak(), 151);
    }

    #[test]
    fn slots_that_move_within_the_node_count_once_up_to_a_sixth_of_the_limit() {
        let node = Arc::new(NodeMemory::default());
        let replicas = [1, 2].map(|shard| ReplicaMemory::new(Arc::clone(&node), ShardId(shard)));
        let counted = |at: usize, bytes, moving: Option<u64>| {
            let from = (at == 1).then_some(ShardId(1));
            let moving = moving.map(|bytes| MovingBytes { database: DatabaseId(1), version: 2, bytes, from });
            replicas[at].set_moving(moving.into_iter());
            replicas[at].set(held(bytes, 0, 0), None);
            node.counted_bytes(600)
        };
        assert_eq!(counted(0, 500, None), 500);
        assert_eq!(counted(1, 70, Some(70)), 500, "the target imports while the source's follower lags");
        assert_eq!(counted(0, 500, Some(120)), 500, "the source lends");
        assert_eq!(counted(1, 120, Some(120)), 520);
        assert_eq!(counted(1, 125, None), 525, "the target has opened, and takes a write");
        assert_eq!(counted(0, 430, Some(50)), 505, "the source frees");
        assert_eq!(counted(0, 380, None), 505);
        assert!(node.moves.lock().is_empty());
    }
}
