//! Tracks round-trip times to nodes, and the replicas that follower reads skip during a cooldown.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use meridian_rt::clock::Instant;
use meridian_topology::{NodeId, ShardId};
use parking_lot::Mutex;

/// A round-trip time older than this is measured again at the next follower read.
const DISTANCE_TTL: Duration = Duration::from_secs(10);
/// A node that does not respond to a probe within this time counts as unreachable.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The round-trip time to each node, and the end of each replica's cooldown.
#[derive(Debug, Default)]
pub(crate) struct Distances {
    nodes: Mutex<BTreeMap<NodeId, Distance>>,
    resting: Mutex<BTreeMap<(NodeId, ShardId), Instant>>,
    /// Whether `resting` has entries, so that reads usually need not lock it.
    any_rests: AtomicBool,
}

#[derive(Clone, Copy, Debug)]
struct Distance {
    /// When the last measurement started.
    at: Instant,
    /// `None` if the node has not responded.
    round_trip: Option<Duration>,
}

impl Distances {
    /// The round trip to a node, if it is known.
    pub(super) fn to(&self, node: NodeId) -> Option<Duration> {
        self.nodes.lock().get(&node)?.round_trip
    }

    /// Whether the round-trip time to any of the nodes is missing or stale. On `true` they are all marked as fresh, so
    /// the caller must measure them.
    pub(super) fn are_old(&self, nodes: &[NodeId]) -> bool {
        let now = Instant::now();
        let mut known = self.nodes.lock();
        let is_old = |node: &NodeId| known.get(node).is_none_or(|distance| now > distance.at + DISTANCE_TTL);
        if !nodes.iter().any(is_old) {
            return false;
        }
        for node in nodes {
            known.entry(*node).or_insert(Distance { at: now, round_trip: None }).at = now;
        }
        true
    }

    /// Records a measurement; `None` if the node did not respond.
    pub(super) fn measured(&self, node: NodeId, round_trip: Option<Duration>) {
        let mut known = self.nodes.lock();
        let distance = known.entry(node).or_insert(Distance { at: Instant::now(), round_trip: None });
        distance.round_trip = match (distance.round_trip, round_trip) {
            // Smooth increases: one delayed response says little.
            (Some(before), Some(now)) if now > before => Some((before * 3 + now) / 4),
            (_, now) => now,
        };
    }

    /// Starts a cooldown of `pause` for a replica.
    pub(super) fn rest(&self, node: NodeId, shard: ShardId, pause: Duration) {
        self.resting.lock().insert((node, shard), Instant::now() + pause);
        self.any_rests.store(true, Ordering::Release);
    }

    /// Whether a replica is in its cooldown.
    pub(super) fn rests(&self, node: NodeId, shard: ShardId) -> bool {
        if !self.any_rests.load(Ordering::Acquire) {
            return false;
        }
        let now = Instant::now();
        let mut resting = self.resting.lock();
        resting.retain(|_, until| *until > now);
        self.any_rests.store(!resting.is_empty(), Ordering::Release);
        resting.contains_key(&(node, shard))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const NODE: NodeId = NodeId(7);

    #[test]
    fn a_slow_answer_counts_a_little_and_a_fast_one_at_once() {
        let distances = Distances::default();
        assert!(distances.are_old(&[NODE]) && !distances.are_old(&[NODE]), "one measures");
        assert_eq!(distances.to(NODE), None);
        for (measured, known) in [(40, 40), (80, 50), (10, 10)] {
            distances.measured(NODE, Some(measured * MS));
            assert_eq!(distances.to(NODE), Some(known * MS));
        }
        distances.measured(NODE, None);
        assert_eq!(distances.to(NODE), None);
    }

    #[test]
    fn a_replica_rests_for_one_shard_and_for_a_while() {
        let distances = Distances::default();
        assert!(!distances.rests(NODE, ShardId(1)));
        distances.rest(NODE, ShardId(1), Duration::from_secs(60));
        assert!(distances.rests(NODE, ShardId(1)) && !distances.rests(NODE, ShardId(2)));
        distances.rest(NODE, ShardId(1), Duration::ZERO);
        assert!(!distances.rests(NODE, ShardId(1)));
    }
}
