//! Which nodes have a disk that is much slower than those of the others: shards that they lead wait for it with every write.

use std::{collections::BTreeMap, time::Duration};

use meridian_rt::clock::Instant;
use meridian_topology::NodeId;

use super::LIVENESS_TIMEOUT;

/// A sync that takes less time holds nobody up.
const SLOW_SYNC_MIN: Duration = Duration::from_millis(20);
/// A disk is slow if it takes so many times as long as the median of the others, and no longer if it takes less than half of that.
const SLOW_SYNC_FACTOR: u32 = 4;
/// How long it has to be so before anything follows, and how long it has to be over: every change of leader costs a moment.
const SLOW_DISK_DELAY: Duration = Duration::from_secs(5);
const RECOVERED_DISK_DELAY: Duration = Duration::from_secs(30);

/// How long the logs of the nodes take to sync.
#[derive(Default)]
pub(super) struct SlowDiskDetector(BTreeMap<NodeId, DiskLatency>);

struct DiskLatency {
    /// How long a sync takes, and when that was said.
    sync: Duration,
    at: Instant,
    slow: bool,
    /// Since when it looks different from what is believed.
    changing: Option<Instant>,
}

impl SlowDiskDetector {
    /// Takes what a node says of its syncs since its last report. Returns whether more or fewer are slow now.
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
            let (took, others) = (sync.as_millis(), usual.as_millis());
            tracing::warn!(%node, sync_ms = took, others_ms = others, "the disk of a node is slow: others lead, where they are as near");
        } else {
            tracing::info!(%node, "the disk of a node is as fast as the others again");
        }
        true
    }

    /// Whether a node's disk is slow.
    pub(super) fn is_slow(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|disk| disk.slow)
    }

    /// How long the other nodes take; `None` if none of them has said so of late.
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

    /// What is believed of the first of three nodes after it took these times for its syncs, a second each.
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
        let (mut disks, start) = (SlowDiskDetector::default(), Instant::now());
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
    fn nobody_is_slow_where_all_are() {
        let (mut disks, mut now) = (SlowDiskDetector::default(), Instant::now());
        for _ in 0..20 {
            now += Duration::from_secs(1);
            for node in 1..=3 {
                assert!(!disks.note(NodeId(node), SLOW_SYNC_MIN * 10, now));
            }
        }
        // Nor where nobody else says anything.
        let mut alone = SlowDiskDetector::default();
        assert!((0..20).all(|second| !alone.note(
            NodeId(1),
            SLOW_SYNC_MIN,
            now + Duration::from_secs(second)
        )));
    }
}
