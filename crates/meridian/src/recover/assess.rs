//! What the nodes that are left still have of every group.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use meridian_proto::admin::HeldReplica;
use meridian_topology::{ClusterMap, NodeId, ShardId};

use crate::output::shard_name as name;

/// What the nodes that are left say of their replicas.
pub(super) type Held = BTreeMap<NodeId, Vec<HeldReplica>>;

/// A group that cannot go on by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Stopped {
    pub(super) shard: ShardId,
    /// Its replicas that are left, the one with most first: term and index of the last entry, and whose it is.
    pub(super) left: Vec<(u64, u64, NodeId)>,
    /// Those who vote in it and are lost.
    lost: BTreeSet<NodeId>,
    /// Whether every acknowledged write is on at least one of those that are left.
    whole: bool,
    /// Whether those who are left can elect a leader; `None`: a change of voters was under way, and time will tell.
    pub(super) can_elect: Option<bool>,
    /// A surviving node that has not opened its replica, which may hold data.
    closed: Option<NodeId>,
}

/// The groups that have no leader.
pub(super) fn stopped(map: &ClusterMap, held: &Held, lost: &BTreeSet<NodeId>) -> Vec<Stopped> {
    // A shard without replicas is not founded yet, or abandoned already.
    let groups = map.shards.iter().filter(|(_, info)| !info.replicas.is_empty()).map(|(shard, info)| {
        let replicas =
            held.iter().flat_map(|(node, replicas)| replicas.iter().map(|replica| (*node, replica)));
        let replicas: Vec<_> = replicas.filter(|(_, replica)| replica.shard == shard.0).collect();
        (*shard, info, replicas)
    });
    let mut stopped = Vec::new();
    for (shard, info, replicas) in groups {
        // One that was just left alone takes itself for the leader for a moment yet.
        let has_majority = |replica: &HeldReplica| {
            let left = replica.voters.iter().filter(|node| held.contains_key(&NodeId(**node))).count();
            left > replica.voters.len() / 2
        };
        if replicas.iter().any(|(_, replica)| replica.leads && has_majority(replica)) {
            continue;
        }
        let mut left: Vec<(u64, u64, NodeId)> = replicas
            .iter()
            .filter(|(_, replica)| replica.last_index > 0)
            .map(|(node, replica)| (replica.last_term, replica.last_index, *node))
            .collect();
        left.sort_unstable_by_key(|(term, index, node)| (std::cmp::Reverse((*term, *index)), *node));
        // The log may name others than the map, of which one may be old: both lists have to be safe.
        let by_map: BTreeSet<NodeId> = info.voters().collect();
        let best = left.first().and_then(|(.., best)| replicas.iter().find(|(node, _)| node == best));
        let by_log = best.map_or_else(
            || by_map.clone(),
            |(_, replica)| replica.voters.iter().map(|node| NodeId(*node)).collect(),
        );
        let is_whole = |voters: &BTreeSet<NodeId>| {
            let present = left.iter().filter(|(.., node)| voters.contains(node)).count();
            // A majority that acknowledged something has a member among them.
            present + voters.len() / 2 + 1 > voters.len()
        };
        let present = by_log.iter().filter(|node| held.contains_key(node)).count();
        let changing = best.is_some_and(|(_, replica)| replica.changing);
        let settled = best.is_some() && !changing && by_map == by_log;
        let is_closed =
            |node: &NodeId| held.contains_key(node) && !replicas.iter().any(|(holder, _)| holder == node);
        stopped.push(Stopped {
            closed: info.replicas.keys().copied().find(is_closed).filter(|_| left.is_empty()),
            shard,
            whole: settled && is_whole(&by_map),
            can_elect: (!changing).then_some(present > by_log.len() / 2),
            lost: by_map.union(&by_log).filter(|node| lost.contains(node)).copied().collect(),
            left,
        });
    }
    stopped
}

impl Stopped {
    /// Whether the loss of nodes explains that it has no leader.
    pub(super) fn is_explained(&self) -> bool {
        !self.lost.is_empty() && self.can_elect != Some(true) && self.closed.is_none()
    }
}

pub(super) fn list<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(NodeId::to_string).collect::<Vec<_>>().join(",")
}

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", name(self.shard))?;
        if let Some(node) = self.closed {
            return write!(
                f,
                "node {node} has not opened its copy, and its log says why. The shard is left as it is"
            );
        }
        if !self.is_explained() {
            return write!(
                f,
                "has no leader although a majority of its replicas survives, whose logs say why. It is left as it is"
            );
        }
        let Some((term, index, best)) = self.left.first() else {
            return write!(f, "no surviving node has a copy, its data is lost");
        };
        write!(f, "continues with the copy of node {best}, up to log entry {index} of term {term}. ")?;
        for (term, index, node) in &self.left[1..] {
            write!(f, "Node {node} has entries up to {index} of term {term}. ")?;
        }
        if self.whole {
            return write!(f, "No acknowledged write is lost");
        }
        write!(f, "Later writes that only nodes {} had are lost, even acknowledged ones", list(&self.lost))
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::{ReplicaRole, ShardInfo};

    use super::*;

    fn replica(last: (u64, u64), voters: &[u64], leads: bool) -> HeldReplica {
        let (last_term, last_index) = last;
        HeldReplica { shard: 1, last_term, last_index, voters: voters.to_vec(), changing: false, leads }
    }

    fn look(voters: &[u64], held: &[(u64, HeldReplica)]) -> Vec<Stopped> {
        let replicas = voters.iter().map(|node| (NodeId(*node), ReplicaRole::Voter)).collect();
        let shards = [(ShardId(1), ShardInfo { replicas, ..ShardInfo::default() })].into();
        let map = ClusterMap { shards, ..ClusterMap::default() };
        let held: Held = held.iter().map(|(node, replica)| (NodeId(*node), vec![replica.clone()])).collect();
        let lost = voters.iter().map(|node| NodeId(*node)).filter(|node| !held.contains_key(node)).collect();
        stopped(&map, &held, &lost)
    }

    #[test]
    fn a_group_with_a_leader_is_left_alone() {
        let voters = [1, 2, 3];
        assert_eq!(
            look(&voters, &[(1, replica((4, 9), &voters, true)), (2, replica((4, 9), &voters, false))]),
            []
        );
    }

    #[test]
    fn a_leader_that_was_just_left_alone_is_none() {
        assert_eq!(look(&[1, 2, 3], &[(1, replica((4, 9), &[1, 2, 3], true))]).len(), 1);
    }

    #[test]
    fn the_replica_with_the_latest_term_goes_on() {
        let voters = [1, 2, 3, 4, 5];
        let held = [(1, replica((4, 90), &voters, false)), (2, replica((5, 7), &voters, false))];
        let found = look(&voters, &held);
        assert_eq!(found[0].can_elect, Some(false));
        assert_eq!(found[0].left, [(5, 7, NodeId(2)), (4, 90, NodeId(1))]);
        let text = found[0].to_string();
        assert!(
            text.contains("copy of node 2, up to log entry 7") && text.contains("only nodes 3,4,5 had"),
            "{text}"
        );
    }

    #[test]
    fn half_of_the_voters_have_everything_that_was_acknowledged() {
        let text = |voters: &[u64], by_log: &[u64]| {
            look(voters, &[(1, replica((4, 9), by_log, false))])[0].to_string()
        };
        assert!(text(&[1, 2], &[1, 2]).ends_with("No acknowledged write is lost"));
        assert!(text(&[1, 2, 3], &[1, 2, 3]).contains("even acknowledged ones"));
        // The map has heard of others since.
        assert!(text(&[1, 2, 3], &[1, 2]).contains("even acknowledged ones"));
    }

    #[test]
    fn a_group_that_only_takes_its_time_is_not_recovered() {
        let voters = [1, 2, 3];
        let held = [(1, replica((4, 9), &voters, false)), (2, replica((4, 9), &voters, false))];
        assert!(!look(&voters, &held)[0].is_explained());
    }

    #[test]
    fn a_group_that_lost_a_new_voter_during_a_change_is_recovered() {
        let replicas = [(NodeId(2), ReplicaRole::Voter), (NodeId(4), ReplicaRole::Learner)].into();
        let shards = [(ShardId(1), ShardInfo { replicas, ..ShardInfo::default() })].into();
        let map = ClusterMap { shards, ..ClusterMap::default() };
        let held = [(NodeId(2), vec![HeldReplica { changing: true, ..replica((1, 9), &[2, 4], false) }])];
        let found = stopped(&map, &held.into(), &[NodeId(4)].into());
        assert!(found[0].is_explained());
        assert_eq!(found[0].left, [(1, 9, NodeId(2))]);
    }

    #[test]
    fn a_new_shard_with_a_surviving_majority_is_not_abandoned() {
        let empty = || replica((0, 0), &[], false);
        assert!(!look(&[2, 3, 4], &[(3, empty()), (4, empty())])[0].is_explained());
    }

    #[test]
    fn a_group_of_which_nothing_is_left_is_named() {
        let found = look(&[2, 3], &[]);
        assert!(found[0].is_explained() && found[0].to_string().contains("no surviving node"));
    }
}
