//! Detects nodes whose disk is much slower than those of the others, since it delays every write to the shards that
//! they lead.

use std::{collections::BTreeMap, time::Duration};

use meridian_rt::clock::Instant;
use meridian_topology::NodeId;

use super::LIVENESS_TIMEOUT;

/// A disk with a sync latency below this does not become slow.
const SLOW_SYNC_MIN: Duration = Duration::from_millis(20);
/// A disk becomes slow at this multiple of the other nodes' median latency, and recovers below half of that threshold.
const SLOW_SYNC_FACTOR: u32 = 4;
/// How long a disk must stay slow, or stay recovered, before its status changes: every leadership transfer pauses a
/// shard briefly.
const SLOW_DISK_DELAY: Duration = Duration::from_secs(5);
const RECOVERED_DISK_DELAY: Duration = Duration::from_secs(30);

/// The log sync latency of each node, and whether it counts as slow.
#[derive(Default)]
pub(super) struct SlowDiskDetector(BTreeMap<NodeId, DiskLatency>);

struct DiskLatency {
    /// The last reported sync latency; `at` is the time of that report.
    sync: Duration,
    at: Instant,
    slow: bool,
    /// Since when the samples have contradicted `slow`.
    changing: Option<Instant>,
}

impl SlowDiskDetector {
    /// Records a node's sync latency since its last report. Returns whether the node became slow or recovered.
    pub(super) fn note(&mut self, node: NodeId, sync: Duration, now: Instant) -> bool {
        let Some(usual) = self.usual(node, now) else {
            self.0.insert(node, DiskLatency { sync, at: now, slow: false, changing: None });
            return false;
        };
        let disk = self.0.entry(node).or_insert(DiskLatency { sync, at: now, slow: false, changing: None });
        (disk.sync, disk.at) = (sync, now);
        let (limit, lasting) = if disk.slow {
            (SLOW_SYNC_MIN.max(usual * SLOW_SYNC_FACTOR) / 2, RECOVERED_DISK_DELAY)
        } else {
            (SLOW_SYNC_MIN.max(usual * SLOW_SYNC_FACTOR), SLOW_DISK_DELAY)
        };
        if (sync >= limit) == disk.slow {
            disk.changing = None;
            return false;
        }
        if now < *disk.changing.get_or_insert(now) + lasting {
            return false;
        }
        (disk.slow, disk.changing) = (!disk.slow, None);
        if disk.slow {
            let took = sync.as_millis();
            let others = usual.as_millis();
            tracing::warn!(%node, sync_ms = took, others_ms = others, "the disk of a node is slow: its leaderships move to other voters that are as close to the home region");
        } else {
            tracing::info!(%node, "the disk of a node is as fast as the others again");
        }
        true
    }

    /// Whether a node's disk is slow.
    pub(super) fn is_slow(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|disk| disk.slow)
    }

    /// The median sync latency of the other nodes; `None` if none of them has reported one recently.
    fn usual(&self, node: NodeId, now: Instant) -> Option<Duration> {
        let others =
            self.0.iter().filter(|(other, disk)| **other != node && now < disk.at + LIVENESS_TIMEOUT);
        let mut syncs: Vec<Duration> = others.map(|(_, disk)| disk.sync).collect();
        syncs.sort_unstable();
        syncs.get(syncs.len() / 2).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAST: Duration = Duration::from_millis(1);

    /// Feeds these latencies for the first of three nodes, one per second. Returns whether it is slow then, and the
    /// time.
    fn judged(
        disks: &mut SlowDiskDetector,
        start: Instant,
        syncs: impl IntoIterator<Item = Duration>,
    ) -> (bool, Instant) {
        let mut now = start;
        for sync in syncs {
            now += Duration::from_secs(1);
            for (node, sync) in [(2, FAST), (3, FAST * 2), (1, sync)] {
                disks.note(NodeId(node), sync, now);
            }
        }
        assert!(!disks.is_slow(NodeId(2)) && !disks.is_slow(NodeId(3)));
        (disks.is_slow(NodeId(1)), now)
    }

    #[test]
    fn a_disk_is_slow_when_it_has_been_so_for_seconds_and_fine_when_it_has_been_so_for_longer() {
        let mut disks = SlowDiskDetector::default();
        let start = Instant::now();
        let (slow, now) = judged(&mut disks, start, [SLOW_SYNC_MIN; 5]);
        assert!(!slow, "too early");
        let (slow, now) = judged(
            &mut disks,
            now,
            [FAST, SLOW_SYNC_MIN, SLOW_SYNC_MIN, SLOW_SYNC_MIN, SLOW_SYNC_MIN, SLOW_SYNC_MIN],
        );
        assert!(!slow, "it begins anew");
        let (slow, now) = judged(&mut disks, now, [SLOW_SYNC_MIN]);
        assert!(slow);
        let (slow, now) = judged(&mut disks, now, [FAST; 30]);
        assert!(slow, "too early");
        assert!(!judged(&mut disks, now, [FAST]).0);
    }

    #[test]
    fn no_disk_is_flagged_as_slow_when_all_are_slow() {
        let mut disks = SlowDiskDetector::default();
        let mut now = Instant::now();
        for _ in 0..20 {
            now += Duration::from_secs(1);
            for node in 1..=3 {
                assert!(!disks.note(NodeId(node), SLOW_SYNC_MIN * 10, now));
            }
        }
        // Nor is a node slow if there is no other to compare it with.
        let mut alone = SlowDiskDetector::default();
        assert!((0..20).all(|second| !alone.note(
            NodeId(1),
            SLOW_SYNC_MIN,
            now + Duration::from_secs(second)
        )));
    }
}
