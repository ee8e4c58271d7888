//! The cluster as the meta leader sees it.

use std::{collections::BTreeSet, time::Duration};

use meridian_proto::admin::{ListNodesResponse, Review};
use meridian_topology::{ClusterMap, NodeId};

use crate::AdminError;

/// Reviews a map, assuming that the given nodes work and all others are silent. It stands in for the meta leader's
/// review where there is none. The caller supplies it, because the planner is part of `meta`.
pub type Reviewer = fn(&ClusterMap, &BTreeSet<NodeId>) -> Review;

/// The meta leader's map, and its view of the nodes.
#[derive(Clone, Debug)]
pub struct LeaderView {
    /// The newest map.
    pub map: ClusterMap,
    /// One entry per node.
    pub seen: Vec<NodeLiveness>,
    /// Pending steps and blockers. `None` from a leader that is new.
    pub review: Option<Review>,
}

/// Whether the meta leader hears from a node.
#[derive(Clone, Copy, Debug)]
pub struct NodeLiveness {
    /// The node.
    pub node: NodeId,
    /// Zero while its heartbeats arrive.
    pub silent_for: Duration,
    /// Calls to its advertised address fail.
    pub unreached: bool,
    /// It has been silent for so long that its replicas are replaced.
    pub lost: bool,
}

impl LeaderView {
    pub(crate) fn decode(answer: ListNodesResponse, address: &str) -> Result<LeaderView, AdminError> {
        let map = answer
            .map
            .ok_or_else(|| AdminError::NotApplied(format!("{address} does not know the cluster yet")))?;
        let seen = answer.nodes.into_iter().map(|node| NodeLiveness {
            node: NodeId(node.node),
            silent_for: Duration::from_millis(node.silent_ms),
            unreached: node.unreached,
            lost: node.lost,
        });
        Ok(LeaderView {
            map: ClusterMap::try_from(map).map_err(AdminError::malformed)?,
            seen: seen.collect(),
            review: answer.review,
        })
    }

    /// The nodes that report and can be called.
    pub fn present(&self) -> BTreeSet<NodeId> {
        let present = self.seen.iter().filter(|seen| seen.silent_for.is_zero() && !seen.unreached);
        present.map(|seen| seen.node).collect()
    }
}
