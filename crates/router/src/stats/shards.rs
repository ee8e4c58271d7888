//! Keeps the last statistics that other nodes have reported for the shards that they lead. They stand in for a node that is
//! distant or does not respond.

use std::collections::BTreeMap;

use meridian_proto::exec::ShardStatistics;
use meridian_rt::clock::Instant;
use meridian_topology::{DatabaseId, ShardId};
use parking_lot::Mutex;

/// The last report on each shard, and when the request for it was sent.
#[derive(Debug, Default)]
pub(crate) struct ShardStatsCache(Mutex<BTreeMap<u32, (Instant, ShardStatistics)>>);

impl ShardStatsCache {
    /// Stores the reports that answer a request of `asked_at`, except those that a later request has overtaken.
    pub(crate) fn record(&self, asked_at: Instant, reports: Vec<ShardStatistics>) {
        let mut shards = self.0.lock();
        for report in reports {
            if shards.get(&report.shard).is_none_or(|(known, _)| *known <= asked_at) {
                shards.insert(report.shard, (asked_at, report));
            }
        }
    }

    /// When the last report on a shard was requested, if it covers `database`.
    pub(crate) fn asked_at(&self, shard: ShardId, database: DatabaseId) -> Option<Instant> {
        let shards = self.0.lock();
        let (at, report) = shards.get(&shard.0)?;
        (database == DatabaseId::DEFAULT || report.databases.iter().any(|one| one.database == database.0)).then_some(*at)
    }

    /// The last report on every shard that `exists`, with its times as of now.
    pub(crate) fn shards(&self, exists: impl Fn(ShardId) -> bool) -> Vec<ShardStatistics> {
        let mut shards = self.0.lock();
        shards.retain(|shard, _| exists(ShardId(*shard)));
        let aged = shards.values().cloned().map(|(at, mut shard)| {
            let silences = shard.followers.iter_mut().filter_map(|follower| follower.silent_ms.as_mut());
            for ms in silences.chain([&mut shard.age_ms]) {
                *ms = ms.saturating_add(at.elapsed().as_millis() as u64);
            }
            shard
        });
        aged.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
        cache.record(Instant::now(), vec![shard(2, 2)]);
        cache.record(first, vec![shard(1, 1), shard(2, 1), shard(3, 1)]);
        tokio::time::advance(Duration::from_millis(50)).await;
        let known = cache.shards(|shard| shard != ShardId(3));
        let seen: Vec<_> = known.iter().map(|one| (one.hits, one.age_ms, one.followers[0].silent_ms)).collect();
        assert_eq!(seen, [(1, 100, Some(110)), (2, 50, Some(60))]);
    }
}
