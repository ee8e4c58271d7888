//! Measures for how long each database takes no write. The traffic uses only one database, and would miss the others.
//!
//! A router, as every proxy has one, commits entries without an effect on all shards.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use futures_util::future::join_all;
use meridian_router::{Router, RouterOptions};
use meridian_rt::{
    clock::Instant,
    net::{Dialer, Partitions},
};
use meridian_topology::{ClusterMap, DatabaseId, ShardId};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::report::millis;

const WRITE_INTERVAL: Duration = Duration::from_millis(20);
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECTING_MAX: Duration = Duration::from_secs(2);
/// A gap is an outage if it exceeds twice the shard's shortest by this much.
const OUTAGE_MIN: Duration = Duration::from_millis(100);

/// The gaps between the writes of each shard.
#[derive(Default)]
pub(crate) struct OutageMeter {
    gaps: Mutex<BTreeMap<ShardId, Gaps>>,
    /// Nodes cut only their own connections in a partition, so the meter must cut itself off from the isolated ones.
    pub(crate) cuts: Partitions,
}

struct Gaps {
    last_write: Instant,
    shortest: Option<Duration>,
    longest: Duration,
}

impl Gaps {
    /// The longest gap, which may still last, if it stands out.
    fn outage(&self) -> Option<Duration> {
        let longest = self.longest.max(self.last_write.elapsed());
        (longest > self.shortest.unwrap_or_default() * 2 + OUTAGE_MIN).then_some(longest)
    }
}

impl OutageMeter {
    /// Writes until the future is dropped.
    pub(crate) async fn watch(&self, map: &ClusterMap, dialer: &Dialer) -> Infallible {
        let (_unchanging, maps) = watch::channel(Arc::new(map.clone()));
        let dialer = dialer.clone().with_cuts(self.cuts.clone());
        let options = RouterOptions { map: maps, local: None, dialer, deadline: WRITE_TIMEOUT };
        let router = Router::without_clients(options);
        let used = map.shards.keys().filter(|shard| !map.is_abandoned(**shard)).filter_map(|shard| {
            let (database, _) = map.databases.on(*shard).find(|(_, database)| !database.dropped)?;
            Some(self.write(&router, *shard, database))
        });
        join_all(used.collect::<Vec<_>>()).await;
        std::future::pending().await
    }

    async fn write(&self, router: &Router, shard: ShardId, database: DatabaseId) {
        self.gaps
            .lock()
            .insert(shard, Gaps { last_write: Instant::now(), shortest: None, longest: Duration::ZERO });
        loop {
            if router.commit_nothing(shard, database).await.is_ok() {
                self.gaps.lock().entry(shard).and_modify(|gaps| {
                    let gap = std::mem::replace(&mut gaps.last_write, Instant::now()).elapsed();
                    // The first write also opens connections.
                    if gaps.shortest.is_some() || gap > CONNECTING_MAX {
                        gaps.longest = gaps.longest.max(gap);
                    }
                    gaps.shortest = gaps.shortest.into_iter().chain([gap]).min();
                });
            }
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
    }

    /// The longest outage of each database that has had one until now, in milliseconds.
    pub(crate) fn outages_ms(&self, map: &ClusterMap) -> BTreeMap<String, u64> {
        let mut longest = BTreeMap::new();
        for (shard, outage) in
            self.gaps.lock().iter().filter_map(|(shard, gaps)| Some((shard, gaps.outage()?)))
        {
            for (_, database) in map.databases.on(*shard).filter(|(_, database)| !database.dropped) {
                let known: &mut u64 = longest.entry(database.name.clone()).or_default();
                *known = millis(outage).max(*known);
            }
        }
        longest
    }
}
