//! The state of a cluster, as far as a drill depends on it.

use std::collections::BTreeMap;

use meridian_proto::admin::StatusResponse;
use meridian_topology::{ClusterMap, NodeId, ShardId};

use crate::DrillError;

/// A replica that lacks more log entries than this has not caught up.
pub const MAX_REPLICA_LAG: u64 = 64;

/// One observation of a cluster.
#[derive(Clone, Debug, Default)]
pub struct ClusterHealth {
    /// The cluster map.
    pub map: ClusterMap,
    /// The status of each node; `None` if it does not answer.
    pub statuses: BTreeMap<NodeId, Option<StatusResponse>>,
    /// The first node that is down, or shard with a replica that is missing or beyond [`MAX_REPLICA_LAG`], as a message.
    pub fault: Option<String>,
    /// The leaders that a quorum follows.
    pub leaders: BTreeMap<ShardId, NodeId>,
    /// The voters of each shard whose replica is open.
    pub open_voters: BTreeMap<ShardId, Vec<NodeId>>,
}

/// Observes a cluster. The caller of a drill supplies it, so that a drill and `meridian status` judge a cluster alike.
pub trait HealthProbe {
    /// Reads the map from the first of these addresses that answers, and then the status of every node.
    ///
    /// # Errors
    /// [`DrillError::Unavailable`] if none answers.
    fn observe(&self, addresses: &[String]) -> impl Future<Output = Result<ClusterHealth, DrillError>>;
}
