//! Keeps the last statistics that other nodes have reported for the shards that they lead. They stand in for a node that is
//! distant or does not respond.

use std::{collections::BTreeMap, time::Duration};

use meridian_proto::exec::ShardStatistics;
use meridian_rt::clock::Instant;
use meridian_topology::{DatabaseId, NodeId, ShardId};
use parking_lot::Mutex;

/// The most reports that are kept. Beyond that, those older than `CROWDED_TTL` go.
const REPORTS_MAX: usize = 1000;
const CROWDED_TTL: Duration = Duration::from_secs(2);

/// The last reports, and the nodes that owe one.
#[derive(Debug, Default)]
pub(crate) struct ShardStatsCache {
    /// Each with the time at which its request was sent.
    reports: Mutex<BTreeMap<(DatabaseId, ShardId), (Instant, ShardStatistics)>>,
    unanswered_since: Mutex<BTreeMap<NodeId, Instant>>,
}

impl ShardStatsCache {
    /// Notes a request to a node, and returns the time of the first since one has ended. A caller's wait counts from
    /// then, so that a frozen node delays only one.
    pub(crate) fn begin(&self, node: NodeId, now: Instant) -> Instant {
        *self.unanswered_since.lock().entry(node).or_insert(now)
    }

    pub(crate) fn end(&self, node: NodeId) {
        self.unanswered_since.lock().remove(&node);
    }

    /// Stores the reports that answer a request of `asked_at`, except those that a later request has overtaken.
    pub(crate) fn record(&self, database: DatabaseId, asked_at: Instant, reports: Vec<ShardStatistics>) {
        let mut known = self.reports.lock();
        if known.len() > REPORTS_MAX {
            known.retain(|(other, _), (at, _)| *other == database || at.elapsed() < CROWDED_TTL);
        }
        for report in reports {
            let key = (database, ShardId(report.shard));
            if known.get(&key).is_none_or(|(at, _)| *at <= asked_at) {
                known.insert(key, (asked_at, report));
            }
        }
    }

    /// When the last report was requested.
    pub(crate) fn asked_at(&self, database: DatabaseId, shard: ShardId) -> Option<Instant> {
        self.reports.lock().get(&(database, shard)).map(|(at, _)| *at)
    }

    /// The last report, with its times as of now.
    pub(crate) fn get(&self, database: DatabaseId, shard: ShardId) -> Option<ShardStatistics> {
        let (at, mut report) = self.reports.lock().get(&(database, shard))?.clone();
        let silences = report.followers.iter_mut().filter_map(|follower| follower.silent_ms.as_mut());
        for ms in silences.chain([&mut report.age_ms]) {
            *ms = ms.saturating_add(at.elapsed().as_millis() as u64);
        }
        Some(report)
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::exec::FollowerStatistics;

    use super::*;

    fn shard(shard: u32, hits: u64) -> ShardStatistics {
        let follower = FollowerStatistics { silent_ms: Some(10), ..FollowerStatistics::default() };
        ShardStatistics { shard, hits, followers: vec![follower], ..ShardStatistics::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn the_latest_report_on_a_shard_counts_and_says_how_old_it_is() {
        let cache = ShardStatsCache::default();
        let first = Instant::now();
        tokio::time::advance(Duration::from_millis(50)).await;
        cache.record(DatabaseId::DEFAULT, Instant::now(), vec![shard(2, 2)]);
        cache.record(DatabaseId::DEFAULT, first, vec![shard(1, 1), shard(2, 1), shard(3, 1)]);
        tokio::time::advance(Duration::from_millis(50)).await;
        let known = [1, 2].map(|shard| cache.get(DatabaseId::DEFAULT, ShardId(shard)).unwrap());
        let seen: Vec<_> =
            known.iter().map(|one| (one.hits, one.age_ms, one.followers[0].silent_ms)).collect();
        assert_eq!(seen, [(1, 100, Some(110)), (2, 50, Some(60))]);
    }
}
