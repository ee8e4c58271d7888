//! Logs one alert when a node goes silent or a shard loses its quorum, and one message when it recovers.
//!
//! Every node logs these for the whole cluster, so the log of any single node is enough.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, NodeId, ShardId};
use tokio::sync::watch;

use crate::health::conditions::ClusterCondition;

/// Logs alerts for as long as the node runs.
pub(crate) async fn watch(
    mut conditions: watch::Receiver<ClusterCondition>,
    mut maps: watch::Receiver<Arc<ClusterMap>>,
) {
    let mut missing = ActiveAlerts::default();
    loop {
        let map = Arc::clone(&maps.borrow_and_update());
        let silent = conditions.borrow_and_update().silent.clone();
        missing.update(&map, &silent, Instant::now()).log(&map, &silent);
        tokio::select! {
            changed = conditions.changed() => if changed.is_err() { return },
            changed = maps.changed() => if changed.is_err() { return },
        }
    }
}

/// The silent nodes and the shards without quorum that have already been logged.
#[derive(Default)]
struct ActiveAlerts {
    nodes: BTreeMap<NodeId, Instant>,
    shards: BTreeSet<ShardId>,
}

/// The alerts raised and cleared by one update.
#[derive(Debug, Default, PartialEq, Eq)]
struct AlertChanges {
    lost: Vec<NodeId>,
    /// The nodes that are back, each with its downtime in seconds.
    back: Vec<(NodeId, u64)>,
    without_majority: Vec<ShardId>,
    served_again: Vec<ShardId>,
}

impl ActiveAlerts {
    fn update(&mut self, map: &ClusterMap, silent: &BTreeSet<NodeId>, now: Instant) -> AlertChanges {
        let mut changes = AlertChanges::default();
        self.nodes.retain(|node, since| {
            // The alert for a node that was removed from the cluster is dropped without a message.
            let is_back =
                map.nodes.contains_key(node) && !map.is_decommissioned(*node) && !silent.contains(node);
            if is_back {
                changes.back.push((*node, now.saturating_duration_since(*since).as_secs()));
            }
            silent.contains(node) && map.nodes.contains_key(node)
        });
        for node in silent.iter().filter(|node| map.nodes.contains_key(node)) {
            if !self.nodes.contains_key(node) {
                self.nodes.insert(*node, now);
                changes.lost.push(*node);
            }
        }
        for (shard, info) in &map.shards {
            let (there, away): (Vec<NodeId>, Vec<NodeId>) =
                info.voters().partition(|voter| !silent.contains(voter));
            if there.len() > away.len() {
                if self.shards.remove(shard) {
                    changes.served_again.push(*shard);
                }
            } else if !away.is_empty() && self.shards.insert(*shard) {
                changes.without_majority.push(*shard);
            }
        }
        self.shards.retain(|shard| map.shards.contains_key(shard));
        changes
    }
}

impl AlertChanges {
    fn log(&self, map: &ClusterMap, silent: &BTreeSet<NodeId>) {
        for node in &self.lost {
            let address = map.nodes.get(node).map_or("", |node| &node.address);
            tracing::warn!(%node, address, "a node is lost: its heartbeats have stopped");
        }
        for (node, seconds) in &self.back {
            tracing::info!(%node, seconds, "a node is back");
        }
        if !self.without_majority.is_empty() {
            let voters = self.without_majority.iter().filter_map(|shard| map.shards.get(shard));
            let voters: BTreeSet<NodeId> = voters.flat_map(|info| info.voters()).collect();
            tracing::error!(
                shards = list(self.without_majority.iter().copied().map(ShardId::label)),
                missing_nodes = list(voters.intersection(silent)),
                "shards have lost their majority: their data cannot be read or written until enough of these nodes are back"
            );
        }
        if !self.served_again.is_empty() {
            let shards = list(self.served_again.iter().copied().map(ShardId::label));
            tracing::info!(shards, "shards have their majority again");
        }
    }
}

fn list<T: ToString>(items: impl Iterator<Item = T>) -> String {
    items.map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use meridian_proto::meta::Node;
    use meridian_topology::{NodeInfo, ReplicaRole, ShardInfo};

    use super::*;

    /// A map with nodes numbered from 1, and shards numbered from 1 that have the given voters.
    pub(crate) fn map(nodes: u64, shards: &[&[u64]]) -> ClusterMap {
        let node = |id| (NodeId(id), NodeInfo::from(Node { id, ..Node::default() }));
        let shard = |voters: &&[u64]| ShardInfo {
            replicas: voters.iter().map(|node| (NodeId(*node), ReplicaRole::Voter)).collect(),
            ..ShardInfo::default()
        };
        ClusterMap {
            nodes: (1..=nodes).map(node).collect(),
            shards: (1..).map(ShardId).zip(shards.iter().map(shard)).collect(),
            ..ClusterMap::default()
        }
    }

    #[test]
    fn everything_is_said_once_and_once_more_when_it_is_over() {
        let map = map(4, &[&[1, 2, 3], &[2, 3, 4], &[1]]);
        let mut missing = ActiveAlerts::default();
        let start = Instant::now();
        let mut update = |silent: &[u64], seconds| {
            let silent = silent.iter().copied().map(NodeId).collect();
            missing.update(&map, &silent, start + Duration::from_secs(seconds))
        };
        assert_eq!(update(&[], 0), AlertChanges::default());
        assert_eq!(update(&[3], 1), AlertChanges { lost: vec![NodeId(3)], ..AlertChanges::default() });
        assert_eq!(update(&[3], 2), AlertChanges::default());
        let second = AlertChanges {
            lost: vec![NodeId(4)],
            without_majority: vec![ShardId(2)],
            ..AlertChanges::default()
        };
        assert_eq!(update(&[3, 4], 3), second);
        assert_eq!(update(&[3, 4], 4), AlertChanges::default());
        let over = AlertChanges {
            back: vec![(NodeId(3), 9)],
            served_again: vec![ShardId(2)],
            ..AlertChanges::default()
        };
        assert_eq!(update(&[4], 10), over);
    }

    #[test]
    fn two_voters_are_both_needed_for_quorum_and_a_removed_node_raises_no_alert() {
        let mut missing = ActiveAlerts::default();
        let now = Instant::now();
        let silent = [NodeId(2)].into();
        let changes = missing.update(&map(2, &[&[1, 2]]), &silent, now);
        assert_eq!(changes.without_majority, [ShardId(1)]);
        let changes = missing.update(&map(1, &[&[1]]), &silent, now);
        assert_eq!(changes, AlertChanges { served_again: vec![ShardId(1)], ..AlertChanges::default() });
    }
}
