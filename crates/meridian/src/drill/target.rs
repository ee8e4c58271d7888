//! What a drill breaks, and whether the cluster survives that.

use std::collections::BTreeSet;

use meridian_topology::{ClusterMap, NodeId, ShardId};

use crate::{failure::Failure, status::View};

/// What a drill does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Kind {
    /// Kill the node that leads a shard, and start it again
    KillLeader,
    /// Kill a node, and start it again
    KillNode,
    /// Kill all nodes of a region, and start them again
    RegionLoss,
    /// Cut a region, or a node, off from all others
    Partition,
    /// Let every sync of a node's log, or of all logs in a region, take a quarter of a second longer
    SlowDisk,
    /// Restart all nodes gracefully, one after the other
    RollingRestart,
}

/// What is broken, one group of nodes after the other.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// For people: `region fra`.
    pub(super) name: String,
    pub(super) steps: Vec<BTreeSet<NodeId>>,
}

impl Target {
    /// All nodes of all steps.
    pub(super) fn nodes(&self) -> BTreeSet<NodeId> {
        self.steps.iter().flatten().copied().collect()
    }
}

/// Finds what somebody wants to break. Without a `wanted` name it is what hurts most: the leader of the first shard, or its region.
pub(super) fn find(
    kind: Kind,
    wanted: Option<&str>,
    map: &ClusterMap,
    view: &View,
) -> Result<Target, Failure> {
    let first = map.shards.keys().copied().find(|shard| *shard != ShardId::META).unwrap_or(ShardId::META);
    let leader = |shard| {
        view.leader(shard).ok_or_else(|| Failure::running(format!("{} has no leader now", name(shard))))
    };
    let region_of = |node: NodeId| map.nodes.get(&node).map(|node| node.region.to_string());
    let one = |node: NodeId, name: String| Target { name, steps: vec![[node].into()] };
    match kind {
        Kind::KillLeader => {
            let shard = wanted.map_or(Ok(first), |wanted| shard(map, wanted))?;
            let node = leader(shard)?;
            Ok(one(node, format!("node {node}, which leads {}", name(shard))))
        }
        Kind::KillNode => {
            let node = wanted.map_or_else(|| leader(first), |wanted| node(map, wanted))?;
            Ok(one(node, format!("node {node}")))
        }
        Kind::RegionLoss => {
            let own = || Ok::<_, Failure>(region_of(leader(first)?).unwrap_or_default());
            region(map, &wanted.map_or_else(own, |wanted| Ok(wanted.to_owned()))?)
        }
        Kind::Partition | Kind::SlowDisk => match wanted {
            None if kind == Kind::SlowDisk => {
                let node = leader(first)?;
                Ok(one(node, format!("node {node}")))
            }
            None => region(map, &region_of(leader(first)?).unwrap_or_default()),
            Some(wanted) => match node(map, wanted) {
                Ok(node) => Ok(one(node, format!("node {node}"))),
                Err(_) => region(map, wanted),
            },
        },
        Kind::RollingRestart => match wanted {
            None => {
                let steps = map.nodes.keys().map(|node| [*node].into()).collect();
                Ok(Target { name: format!("{} nodes", map.nodes.len()), steps })
            }
            Some(_) => Err(Failure::usage("rolling-restart restarts all nodes: leave the target out")),
        },
    }
}

fn shard(map: &ClusterMap, wanted: &str) -> Result<ShardId, Failure> {
    let number = if wanted == "meta" { Some(ShardId::META) } else { wanted.parse().ok().map(ShardId) };
    let found = number.filter(|shard| map.shards.contains_key(shard));
    found.ok_or_else(|| Failure::usage(format!("there is no shard {wanted}: `meridian status` lists them")))
}

fn node(map: &ClusterMap, wanted: &str) -> Result<NodeId, Failure> {
    let found = wanted.parse().ok().map(NodeId).filter(|node| map.nodes.contains_key(node));
    found.ok_or_else(|| Failure::usage(format!("there is no node {wanted}: `meridian status` lists them")))
}

fn region(map: &ClusterMap, wanted: &str) -> Result<Target, Failure> {
    let nodes = map.nodes.values().filter(|node| &*node.region.0 == wanted);
    let nodes: BTreeSet<NodeId> = nodes.map(|node| node.id).collect();
    if nodes.is_empty() {
        let known: BTreeSet<&str> = map.nodes.values().map(|node| &*node.region.0).collect();
        let known = known.into_iter().collect::<Vec<_>>().join(", ");
        return Err(Failure::usage(format!("there is no region {wanted}: there are {known}")));
    }
    Ok(Target { name: format!("region {wanted}"), steps: vec![nodes] })
}

/// How people call a shard.
fn name(shard: ShardId) -> String {
    if shard == ShardId::META { "the meta group".to_owned() } else { format!("shard {shard}") }
}

/// Why the cluster cannot serve while the nodes of a step are away, if it cannot.
pub(super) fn stops(target: &Target, map: &ClusterMap, view: &View) -> Option<String> {
    target.steps.iter().find_map(|away| {
        map.shards.iter().find_map(|(shard, info)| {
            let voters = info.voters().count();
            let left = view.open_voters(*shard).into_iter().filter(|node| !away.contains(node)).count();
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
    use meridian_proto::{
        admin::{ReplicaStatus, Role, StatusResponse},
        meta::Node,
    };
    use meridian_topology::{NodeInfo, ReplicaRole, ShardInfo};

    use super::*;

    /// Nodes in regions, of which the first three vote in the only shard, and the second leads it.
    fn cluster(regions: &[&str]) -> (ClusterMap, View) {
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
        let status = |id: NodeId| {
            let role = if id.0 == 2 { Role::Leader } else { Role::Follower };
            let replica = ReplicaStatus { shard: 1, role: role.into(), ..ReplicaStatus::default() };
            (id, Some(StatusResponse { replicas: vec![replica], ..StatusResponse::default() }))
        };
        let view = View::new(&map, &ids().map(status).collect());
        (map, view)
    }

    fn nodes(kind: Kind, wanted: Option<&str>, regions: &[&str]) -> Result<Vec<Vec<u64>>, String> {
        let (map, view) = cluster(regions);
        let found = find(kind, wanted, &map, &view).map_err(|failure| failure.to_string())?;
        let numbers = |step: &BTreeSet<NodeId>| step.iter().map(|node| node.0).collect();
        Ok(found.steps.iter().map(numbers).collect())
    }

    #[test]
    fn without_a_target_the_leader_is_hit() {
        let regions = ["a", "b", "c", "a", "b"];
        for kind in [Kind::KillLeader, Kind::KillNode, Kind::SlowDisk] {
            assert_eq!(nodes(kind, None, &regions), Ok(vec![vec![2]]));
        }
        for kind in [Kind::RegionLoss, Kind::Partition] {
            assert_eq!(nodes(kind, None, &regions), Ok(vec![vec![2, 5]]));
            assert_eq!(nodes(kind, Some("a"), &regions), Ok(vec![vec![1, 4]]));
        }
        assert_eq!(nodes(Kind::Partition, Some("3"), &regions), Ok(vec![vec![3]]));
        assert_eq!(nodes(Kind::SlowDisk, Some("a"), &regions), Ok(vec![vec![1, 4]]));
        assert_eq!(nodes(Kind::RollingRestart, None, &["a", "b"]), Ok(vec![vec![1], vec![2]]));
    }

    #[test]
    fn a_target_that_is_not_there_is_named() {
        for (kind, wanted) in [(Kind::KillLeader, "7"), (Kind::KillNode, "x"), (Kind::RegionLoss, "z")] {
            let said = nodes(kind, Some(wanted), &["a", "b", "c"]).unwrap_err();
            assert!(said.contains(&format!(" {wanted}: ")), "{said}");
        }
        assert!(nodes(Kind::RollingRestart, Some("1"), &["a"]).is_err());
    }

    #[test]
    fn what_leaves_no_majority_is_known_before() {
        let stops = |regions: &[&str]| {
            let (map, view) = cluster(regions);
            let target = find(Kind::RegionLoss, Some("a"), &map, &view).unwrap();
            stops(&target, &map, &view)
        };
        assert_eq!(stops(&["a", "b", "c", "a"]), None);
        let why = stops(&["a", "b", "a", "c"]).unwrap();
        assert!(why.contains("shard 1 has 3 voters, of which 1 are left without nodes 1, 3"), "{why}");
    }
}
