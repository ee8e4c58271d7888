//! Accounts for the memory used by the data of all replicas on a node.
//!
//! `maxmemory` is a per-node limit on the total of its replicas, leaders and followers alike. Each replica updates its
//! share after every entry. When the total exceeds the limit, the leaders evict in proportion to their shares, so that
//! together they free the excess.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use tokio::sync::watch;

/// The sums over the replicas of a node.
#[derive(Debug)]
pub struct NodeMemory {
    bytes: AtomicUsize,
    peak: AtomicUsize,
    keys: AtomicUsize,
    expiring: AtomicUsize,
    /// Changes whenever a replica has found a limit exceeded.
    pressure: watch::Sender<()>,
}

impl Default for NodeMemory {
    fn default() -> NodeMemory {
        NodeMemory {
            bytes: AtomicUsize::new(0),
            peak: AtomicUsize::new(0),
            keys: AtomicUsize::new(0),
            expiring: AtomicUsize::new(0),
            pressure: watch::Sender::new(()),
        }
    }
}

impl NodeMemory {
    /// Bytes of data.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The peak of `bytes`.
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

/// One replica's share of the node's totals. Dropping it subtracts the share.
#[derive(Debug)]
pub(super) struct ReplicaMemory {
    node: Arc<NodeMemory>,
    bytes: AtomicUsize,
    keys: AtomicUsize,
    expiring: AtomicUsize,
}

impl ReplicaMemory {
    pub(super) fn new(node: Arc<NodeMemory>) -> ReplicaMemory {
        let [bytes, keys, expiring] = [0; 3].map(AtomicUsize::new);
        ReplicaMemory { node, bytes, keys, expiring }
    }

    pub(super) fn node(&self) -> &Arc<NodeMemory> {
        &self.node
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The number of keys; with `expiring`, only of those that have an expiry.
    pub(super) fn keys(&self, expiring: bool) -> usize {
        if expiring { &self.expiring } else { &self.keys }.load(Ordering::Relaxed)
    }

    /// Updates the replica's share, and wakes the proposers to evict if the node holds more than `limit`.
    pub(super) fn set(&self, bytes: usize, keys: usize, expiring: usize, limit: Option<usize>) {
        let sum = replace(&self.node.bytes, &self.bytes, bytes);
        self.node.peak.fetch_max(sum, Ordering::Relaxed);
        replace(&self.node.keys, &self.keys, keys);
        replace(&self.node.expiring, &self.expiring, expiring);
        if limit.is_some_and(|limit| self.node.bytes() > limit) {
            self.node.signal_pressure();
        }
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
        self.set(0, 0, 0, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_add_up_and_wake_when_there_is_too_much() {
        let node = Arc::new(NodeMemory::default());
        let pressure = node.pressure();
        let one = ReplicaMemory::new(Arc::clone(&node));
        let other = ReplicaMemory::new(Arc::clone(&node));
        one.set(100, 5, 2, Some(150));
        other.set(50, 1, 1, Some(150));
        assert_eq!((node.bytes(), node.keys(false), node.keys(true)), (150, 6, 3));
        assert!(!pressure.has_changed().unwrap());
        one.set(101, 5, 2, Some(150));
        assert!(pressure.has_changed().unwrap());
        one.set(20, 1, 0, None);
        assert_eq!((node.bytes(), one.bytes(), node.keys(false), node.keys(true)), (70, 20, 2, 1));
        drop(other);
        assert_eq!((node.bytes(), node.keys(false), node.keys(true)), (20, 1, 0));
        assert_eq!(node.peak(), 151);
    }
}
