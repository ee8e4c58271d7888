//! The state of a cluster, as far as a drill depends on it.

use std::collections::BTreeMap;

use meridian_admin::{
    NodeClient,
    status::{NodeStatuses, StatusPoll},
};
use meridian_rt::net::Pool;
use meridian_topology::{ClusterMap, NodeId, ShardId};

use crate::DrillError;

/// A replica that lacks more log entries than this has not caught up.
const MAX_REPLICA_LAG: u64 = 64;

/// One observation of a cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterHealth {
    /// The cluster map.
    pub(crate) map: ClusterMap,
    /// The status of each node; `None` if it does not answer.
    pub(crate) statuses: NodeStatuses,
    /// The first node that is down, or shard with a replica that is missing or beyond [`MAX_REPLICA_LAG`], as a message.
    pub(crate) fault: Option<String>,
    /// The leaders that a quorum follows.
    pub(crate) leaders: BTreeMap<ShardId, NodeId>,
    /// The voters of each shard whose replica is open.
    pub(crate) open_voters: BTreeMap<ShardId, Vec<NodeId>>,
}

impl ClusterHealth {
    /// Reads the map from `seed` or the first of `fallbacks` that answers, and then the status of every node.
    pub(crate) async fn observe(
        seed: &NodeClient,
        fallbacks: &[String],
    ) -> Result<ClusterHealth, DrillError> {
        // New connections, because a fault may have left the old ones hanging.
        let seed = NodeClient::new(seed.address(), &Pool::new(seed.pool().dialer().clone()))?;
        let poll = StatusPoll::run(&seed, fallbacks).await?;
        let status = poll.status();
        let shards = || poll.map.shards.keys().copied();
        let leaders = shards().filter_map(|shard| Some((shard, status.leader(shard)?))).collect();
        let open_voters = shards().map(|shard| (shard, status.open_voters(shard))).collect();
        let fault = status.fault(MAX_REPLICA_LAG);
        Ok(ClusterHealth { map: poll.map, statuses: poll.statuses, fault, leaders, open_voters })
    }
}
