//! Chooses the nodes that get the fault, and predicts whether every shard keeps its quorum.

use std::collections::BTreeSet;

use meridian_topology::{ClusterMap, NodeId, ShardId};

use crate::{DrillError, health::ClusterHealth};

/// The fault that a drill injects. The comments of the variants are the help of `meridian drill`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, clap::ValueEnum)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum DrillKind {
    /// Kill the node that leads a shard, then restart it
    KillLeader,
    /// Kill a node, then restart it
    KillNode,
    /// Kill all nodes of a region, then restart them
    RegionLoss,
    /// Isolate a region or a node from the rest of the cluster
    Partition,
    /// Add 250 ms to every log sync of a node, or of all nodes in a region
    SlowDisk,
    /// Restart all nodes gracefully, one at a time
    RollingRestart,
}

impl DrillKind {
    /// Whether the fault stops nodes, which then restart.
    pub(crate) fn restarts_nodes(self) -> bool {
        !matches!(self, DrillKind::Partition | DrillKind::SlowDisk)
    }
}

/// The nodes that get the fault, in groups that take turns.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DrillTarget {
    /// For messages, such as `region fra`.
    pub(crate) name: String,
    pub(crate) steps: Vec<BTreeSet<NodeId>>,
}

impl DrillTarget {
    /// All nodes of all steps.
    pub(crate) fn nodes(&self) -> BTreeSet<NodeId> {
        self.steps.iter().flatten().copied().collect()
    }
}

/// Resolves the shard, node or region that the user has `named`. The default is the leader of the first shard, or its region.
pub(crate) fn find(
    kind: DrillKind,
    named: Option<&str>,
    health: &ClusterHealth,
) -> Result<DrillTarget, DrillError> {
    let map = &health.map;
    let first = map.shards.keys().copied().find(|shard| *shard != ShardId::META).unwrap_or(ShardId::META);
    let leader = |shard: ShardId| {
        health
            .leaders
            .get(&shard)
            .copied()
            .ok_or_else(|| DrillError::Unavailable(format!("{} has no leader now", name(shard))))
    };
    let region_of = |node: NodeId| map.nodes.get(&node).map(|node| node.region.to_string());
    let one = |node: NodeId, name: String| DrillTarget { name, steps: vec![[node].into()] };
    match kind {
        DrillKind::KillLeader => {
            let shard = named.map_or(Ok(first), |named| shard(map, named))?;
            let node = leader(shard)?;
            Ok(one(node, format!("node {node}, which leads {}", name(shard))))
        }
        DrillKind::KillNode => {
            let node = named.map_or_else(|| leader(first), |named| node(map, named))?;
            Ok(one(node, format!("node {node}")))
        }
        DrillKind::RegionLoss => {
            let own = || Ok::<_, DrillError>(region_of(leader(first)?).unwrap_or_default());
            region(map, &named.map_or_else(own, |named| Ok(named.to_owned()))?)
        }
        DrillKind::Partition | DrillKind::SlowDisk => match named {
            None if kind == DrillKind::SlowDisk => {
                let node = leader(first)?;
                Ok(one(node, format!("node {node}")))
            }
            None => region(map, &region_of(leader(first)?).unwrap_or_default()),
            Some(named) => match node(map, named) {
                Ok(node) => Ok(one(node, format!("node {node}"))),
                Err(_) => region(map, named),
            },
        },
        DrillKind::RollingRestart => match named {
            None => {
                let steps = map.nodes.keys().map(|node| [*node].into()).collect();
                Ok(DrillTarget { name: format!("{} nodes", map.nodes.len()), steps })
            }
            Some(_) => Err(DrillError::InvalidTarget(
                "rolling-restart restarts all nodes: leave the target out".to_owned(),
            )),
        },
    }
}

fn shard(map: &ClusterMap, named: &str) -> Result<ShardId, DrillError> {
    let number = if named == "meta" { Some(ShardId::META) } else { named.parse().ok().map(ShardId) };
    let found = number.filter(|shard| map.shards.contains_key(shard));
    found.ok_or_else(|| {
        DrillError::InvalidTarget(format!("there is no shard {named}: `meridian status` lists them"))
    })
}

fn node(map: &ClusterMap, named: &str) -> Result<NodeId, DrillError> {
    let found = named.parse().ok().map(NodeId).filter(|node| map.nodes.contains_key(node));
    found.ok_or_else(|| {
        DrillError::InvalidTarget(format!("there is no node {named}: `meridian status` lists them"))
    })
}

fn region(map: &ClusterMap, named: &str) -> Result<DrillTarget, DrillError> {
    let nodes = map.nodes.values().filter(|node| &*node.region.0 == named);
    let nodes: BTreeSet<NodeId> = nodes.map(|node| node.id).collect();
    if nodes.is_empty() {
        let known: BTreeSet<&str> = map.nodes.values().map(|node| &*node.region.0).collect();
        let known = known.into_iter().collect::<Vec<_>>().join(", ");
        return Err(DrillError::InvalidTarget(format!("there is no region {named}: there are {known}")));
    }
    Ok(DrillTarget { name: format!("region {named}"), steps: vec![nodes] })
}

/// The name of a shard in messages.
fn name(shard: ShardId) -> String {
    if shard == ShardId::META { "the meta group".to_owned() } else { format!("shard {shard}") }
}

/// Describes the first shard that would lose its quorum during a step, if any would.
pub(crate) fn lost_quorum(target: &DrillTarget, health: &ClusterHealth) -> Option<String> {
    target.steps.iter().find_map(|away| {
        health.map.shards.iter().find_map(|(shard, info)| {
            let voters = info.voters().count();
            let left = health.open_voters.get(shard).into_iter().flatten().filter(|node| !away.contains(node)).count();
            (left <= voters / 2).then(|| {
                let away: Vec<String> = away.iter().map(|node| node.0.to_string()).collect();
                format!(
                    "{} has {voters} voters, of which {left} are left without {} {}: no majority, so it would not serve",
                    name(*shard),
                    if away.len() == 1 { "node" } else { "nodes" },
                    away.join(", ")
                )
            })
        })
    })
}

#[cfg(test)]
mod tests {
    use meridian_proto::meta::Node;
    use meridian_topology::{NodeInfo, ReplicaRole, ShardInfo};

    use super::*;

    /// Nodes in regions, of which the first three vote in the only shard, and the second leads it.
    fn cluster(regions: &[&str]) -> ClusterHealth {
        let shard = ShardId(1);
        let ids = || (1..).map(NodeId).take(regions.len());
        let node = |(id, region): (NodeId, &&str)| {
            let node = Node { id: id.0, region: (*region).to_owned(), ..Node::default() };
            (id, NodeInfo::from(node))
        };
        let replicas = ids().take(3).map(|id| (id, ReplicaRole::Voter)).collect();
        let map = ClusterMap {
            replication: 3,
            nodes: ids().zip(regions).map(node).collect(),
            shards: [(shard, ShardInfo { replicas, ..ShardInfo::default() })].into(),
            ..ClusterMap::default()
        };
        let leaders = [(shard, NodeId(2))].into();
        let open_voters = [(shard, ids().take(3).collect())].into();
        ClusterHealth { map, leaders, open_voters, ..ClusterHealth::default() }
    }

    fn nodes(kind: DrillKind, named: Option<&str>, regions: &[&str]) -> Result<Vec<Vec<u64>>, String> {
        let health = cluster(regions);
        let found = find(kind, named, &health).map_err(|failure| failure.to_string())?;
        let numbers = |step: &BTreeSet<NodeId>| step.iter().map(|node| node.0).collect();
        Ok(found.steps.iter().map(numbers).collect())
    }

    #[test]
    fn without_a_target_the_leader_is_hit() {
        let regions = ["a", "b", "c", "a", "b"];
        for kind in [DrillKind::KillLeader, DrillKind::KillNode, DrillKind::SlowDisk] {
            assert_eq!(nodes(kind, None, &regions), Ok(vec![vec![2]]));
        }
        for kind in [DrillKind::RegionLoss, DrillKind::Partition] {
            assert_eq!(nodes(kind, None, &regions), Ok(vec![vec![2, 5]]));
            assert_eq!(nodes(kind, Some("a"), &regions), Ok(vec![vec![1, 4]]));
        }
        assert_eq!(nodes(DrillKind::Partition, Some("3"), &regions), Ok(vec![vec![3]]));
        assert_eq!(nodes(DrillKind::SlowDisk, Some("a"), &regions), Ok(vec![vec![1, 4]]));
        assert_eq!(nodes(DrillKind::RollingRestart, None, &["a", "b"]), Ok(vec![vec![1], vec![2]]));
    }

    #[test]
    fn a_target_that_is_not_there_is_named() {
        for (kind, named) in
            [(DrillKind::KillLeader, "7"), (DrillKind::KillNode, "x"), (DrillKind::RegionLoss, "z")]
        {
            let said = nodes(kind, Some(named), &["a", "b", "c"]).unwrap_err();
            assert!(said.contains(&format!(" {named}: ")), "{said}");
        }
        assert!(nodes(DrillKind::RollingRestart, Some("1"), &["a"]).is_err());
    }

    #[test]
    fn the_loss_of_a_quorum_is_predicted() {
        let predict = |regions: &[&str]| {
            let health = cluster(regions);
            let target = find(DrillKind::RegionLoss, Some("a"), &health).unwrap();
            lost_quorum(&target, &health)
        };
        assert_eq!(predict(&["a", "b", "c", "a"]), None);
        let why = predict(&["a", "b", "a", "c"]).unwrap();
        assert!(why.contains("shard 1 has 3 voters, of which 1 are left without nodes 1, 3"), "{why}");
    }
}
