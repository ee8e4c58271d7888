//! Measures for how long each database has a shard without a leader. The traffic uses only one database, and would miss the others.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    time::Duration,
};

use meridian_admin::status::{ShardHealth, StatusPoll};
use meridian_rt::{
    clock::Instant,
    net::{Dialer, Pool},
};
use meridian_topology::{ClusterMap, NodeId};
use parking_lot::Mutex;

use crate::report::millis;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The outages that were observed. Each counts from its first observation to its last, so none is overstated.
#[derive(Default)]
pub(crate) struct OutageMeter {
    /// The nodes that the fault has killed or cut off. Their leaders serve no client of the other nodes.
    pub(crate) lost: Mutex<BTreeSet<NodeId>>,
    longest: Mutex<BTreeMap<String, Duration>>,
}

impl OutageMeter {
    /// Polls the nodes until the future is dropped.
    pub(crate) async fn watch(&self, map: &ClusterMap, dialer: &Dialer) -> Infallible {
        let mut since: BTreeMap<String, Instant> = BTreeMap::new();
        loop {
            let asked = Instant::now();
            let down = self.databases_down(map, dialer).await;
            since.retain(|name, _| down.contains(name));
            for name in down {
                let lasted =
                    asked.saturating_duration_since(*since.entry(name.clone()).or_insert_with(Instant::now));
                self.longest
                    .lock()
                    .entry(name)
                    .and_modify(|longest| *longest = lasted.max(*longest))
                    .or_insert(lasted);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn databases_down(&self, map: &ClusterMap, dialer: &Dialer) -> BTreeSet<String> {
        let lost = self.lost.lock().clone();
        let mut asked = map.clone();
        asked.nodes.retain(|node, _| !lost.contains(node));
        // New connections, because a fault may have left the old ones hanging.
        let mut statuses = StatusPoll::of(asked, &Pool::new(dialer.clone())).await.statuses;
        statuses.extend(lost.into_iter().map(|node| (node, None)));
        let shards = StatusPoll { map: map.clone(), statuses }.status().shards;
        shards
            .into_iter()
            .filter(|shard| shard.state == ShardHealth::Down)
            .flat_map(|shard| shard.databases)
            .collect()
    }

    /// The longest outage of each database that had one, in milliseconds.
    pub(crate) fn outages_ms(&self) -> BTreeMap<String, u64> {
        let longest = self.longest.lock();
        longest
            .iter()
            .filter(|(_, lasted)| !lasted.is_zero())
            .map(|(name, lasted)| (name.clone(), millis(*lasted)))
            .collect()
    }
}
