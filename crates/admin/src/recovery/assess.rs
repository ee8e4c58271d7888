//! Determines from the surviving replicas which groups cannot elect a leader, and which writes are lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use meridian_proto::admin::HeldReplica;
use meridian_topology::{ClusterMap, DatabaseId, Durability, NodeId, ShardId};

/// The replicas that each surviving node reports.
pub(super) type SurvivingReplicas = BTreeMap<NodeId, Vec<HeldReplica>>;

/// The last log entry of a surviving replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogEnd {
    pub(super) term: u64,
    pub(super) index: u64,
    pub(super) node: NodeId,
}

/// A Raft group without a leader. Its text says how it would be recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderlessGroup {
    /// The group.
    pub shard: ShardId,
    /// The surviving replicas with a non-empty log, the most up-to-date first.
    pub(super) logs: Vec<LogEnd>,
    /// The lost voters.
    lost: BTreeSet<NodeId>,
    /// Whether every acknowledged write is on at least one surviving replica.
    has_all_writes: bool,
    /// A survivor that has crashed may lack writes that it had acknowledged.
    is_in_memory: bool,
    /// Whether the survivors form a quorum. `None`: unknown, because a membership change was in flight or a replica is
    /// not open yet.
    pub(super) can_elect: Option<bool>,
    /// A surviving node that has not opened its replica, which may hold data.
    closed: Option<NodeId>,
    /// The names of the databases with a slot move that the best replica has not applied.
    missed_moves: Vec<String>,
}

/// The groups that have no leader. `opening` names a survivor that has a log of the shard, and has not opened it yet.
pub(super) fn leaderless_groups(
    map: &ClusterMap,
    held: &SurvivingReplicas,
    opening: &BTreeMap<ShardId, NodeId>,
    lost: &BTreeSet<NodeId>,
) -> Vec<LeaderlessGroup> {
    // A shard without replicas is not bootstrapped yet, or already abandoned.
    let groups = map.shards.iter().filter(|(_, info)| !info.replicas.is_empty()).map(|(shard, info)| {
        let replicas =
            held.iter().flat_map(|(node, replicas)| replicas.iter().map(|replica| (*node, replica)));
        let replicas: Vec<_> = replicas.filter(|(_, replica)| replica.shard == shard.0).collect();
        (*shard, info, replicas)
    });
    let mut leaderless = Vec::new();
    for (shard, info, replicas) in groups {
        // A leader that has just lost its quorum still reports itself as the leader.
        let has_majority = |replica: &HeldReplica| {
            let left = replica.voters.iter().filter(|node| held.contains_key(&NodeId(**node))).count();
            left > replica.voters.len() / 2
        };
        if replicas.iter().any(|(_, replica)| replica.leads && has_majority(replica)) {
            continue;
        }
        let mut logs: Vec<LogEnd> = replicas
            .iter()
            .filter(|(_, replica)| replica.last_index > 0)
            .map(|(node, replica)| LogEnd { term: replica.last_term, index: replica.last_index, node: *node })
            .collect();
        logs.sort_unstable_by_key(|log| (std::cmp::Reverse((log.term, log.index)), log.node));
        // The log and the map may name different voters, and either may be stale, so both sets are checked.
        let by_map: BTreeSet<NodeId> = info.voters().collect();
        let best = logs.first().and_then(|best| replicas.iter().find(|(node, _)| *node == best.node));
        let by_log = best.map_or_else(
            || by_map.clone(),
            |(_, replica)| replica.voters.iter().map(|node| NodeId(*node)).collect(),
        );
        let meets_every_quorum = |voters: &BTreeSet<NodeId>| {
            let intact = replicas.iter().filter(|(_, replica)| {
                replica.last_index > 0 && !replica.lost_acked_data && !replica.doubts_tail
            });
            let present = intact.filter(|(node, _)| voters.contains(node)).count();
            // Every quorum that acknowledged a write includes a survivor.
            present + voters.len() / 2 + 1 > voters.len()
        };
        let is_in_memory = info.guaranteed_durability() == Durability::Memory;
        // A replica that was reset after a loss votes only for the new history, which the lost nodes may have held alone.
        let is_reset = |node: NodeId| is_in_memory && logs.iter().all(|log| log.node != node);
        // A voter in doubt waits for the lost ones until the meta group has dismissed them.
        let waits = |node: NodeId| {
            shard == ShardId::META
                && !by_log.is_disjoint(lost)
                && replicas.iter().any(|(holder, replica)| *holder == node && replica.doubts_tail)
        };
        let present = by_log
            .iter()
            .filter(|node| held.contains_key(node) && !is_reset(**node) && !waits(**node))
            .count();
        let changing = best.is_some_and(|(_, replica)| replica.changing);
        let settled = best.is_some() && !changing && by_map == by_log;
        let is_closed =
            |node: &NodeId| held.contains_key(node) && !replicas.iter().any(|(holder, _)| holder == node);
        let opening = opening.get(&shard).copied();
        let missed = best.iter().flat_map(|(_, replica)| &replica.missed_moves);
        let closed = if logs.is_empty() { info.replicas.keys().copied().find(is_closed) } else { None };
        leaderless.push(LeaderlessGroup {
            missed_moves: missed
                .filter_map(|id| Some(map.databases.get(&DatabaseId(*id))?.name.clone()))
                .collect(),
            closed: closed.or(opening),
            shard,
            is_in_memory,
            has_all_writes: settled && !is_in_memory && meets_every_quorum(&by_map),
            can_elect: (!changing && opening.is_none()).then_some(present > by_log.len() / 2),
            lost: by_map.union(&by_log).filter(|node| lost.contains(node)).copied().collect(),
            logs,
        });
    }
    leaderless
}

impl LeaderlessGroup {
    /// Whether this is the meta group and no survivor has a copy of it, so that the cluster cannot be recovered.
    pub fn ends_the_cluster(&self) -> bool {
        self.shard == ShardId::META && self.logs.is_empty() && self.is_explained()
    }

    /// Whether the lost nodes explain that the group has no leader.
    pub(super) fn is_explained(&self) -> bool {
        !self.lost.is_empty() && self.can_elect != Some(true) && self.closed.is_none()
    }
}

/// The names of the databases whose transactions over shards may lose a part with the writes of these groups.
pub fn with_partial_transactions<'m>(map: &'m ClusterMap, groups: &[LeaderlessGroup]) -> Vec<&'m str> {
    let lossy: BTreeSet<ShardId> = groups
        .iter()
        .filter(|group| group.is_explained() && !group.has_all_writes)
        .map(|group| group.shard)
        .collect();
    let spread = map.databases.values().filter(|one| !one.dropped && one.has_transactions(map.format));
    spread
        .filter(|one| one.slots.shards().iter().any(|shard| lossy.contains(shard)))
        .map(|one| one.name.as_str())
        .collect()
}

/// `shard 2`, or `meta`.
pub fn group_name(shard: ShardId) -> String {
    if shard == ShardId::META { "meta".to_owned() } else { format!("shard {shard}") }
}

/// Node ids separated by commas, as `--lost` takes them.
pub fn node_list<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(NodeId::to_string).collect::<Vec<_>>().join(",")
}

impl fmt::Display for LeaderlessGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", group_name(self.shard))?;
        if let Some(node) = self.closed {
            return write!(
                f,
                "node {node} has not opened its replica: it is still starting, or its log says why. The shard is left as it is"
            );
        }
        if !self.is_explained() && self.is_in_memory && !self.lost.is_empty() {
            return write!(f, "elects a leader by itself, and may lose the writes of the last 100 ms");
        }
        if !self.is_explained() {
            return write!(
                f,
                "has no leader although a majority of its replicas survives, whose logs say why. It is left as it is"
            );
        }
        if self.ends_the_cluster() {
            return write!(
                f,
                "no surviving node has a replica, its data is lost. Start a new cluster, and restore a backup or import the databases that still serve"
            );
        }
        let Some(LogEnd { term, index, node: best }) = self.logs.first() else {
            return write!(
                f,
                "no surviving node has a replica, its data is lost, except keys that a node saves to salvage/"
            );
        };
        write!(f, "continues with the replica of node {best}, up to log entry {index} of term {term}. ")?;
        for LogEnd { term, index, node } in &self.logs[1..] {
            write!(f, "Node {node} has entries up to {index} of term {term}. ")?;
        }
        if self.has_all_writes {
            return write!(f, "No acknowledged write is lost");
        }
        write!(
            f,
            "Later writes that only nodes {} had are lost, even acknowledged ones",
            node_list(&self.lost)
        )?;
        if self.missed_moves.is_empty() {
            return Ok(());
        }
        write!(
            f,
            ". The replica may predate a slot move of {}: slots that have moved to it would lack even older keys",
            self.missed_moves.join(", ")
        )
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::{ReplicaRole, ShardInfo};

    use super::*;

    fn replica(last_term: u64, last_index: u64, voters: &[u64], leads: bool) -> HeldReplica {
        HeldReplica {
            missed_moves: Vec::new(),
            has_strays: false,
            shard: 1,
            last_term,
            last_index,
            voters: voters.to_vec(),
            leads,
            ..HeldReplica::default()
        }
    }

    fn assess(voters: &[u64], held: &[(u64, HeldReplica)]) -> Vec<LeaderlessGroup> {
        let replicas = voters.iter().map(|node| (NodeId(*node), ReplicaRole::Voter)).collect();
        let shards = [(ShardId(1), ShardInfo { replicas, ..ShardInfo::default() })].into();
        let map = ClusterMap { shards, ..ClusterMap::default() };
        let held: SurvivingReplicas =
            held.iter().map(|(node, replica)| (NodeId(*node), vec![replica.clone()])).collect();
        let lost = voters.iter().map(|node| NodeId(*node)).filter(|node| !held.contains_key(node)).collect();
        leaderless_groups(&map, &held, &BTreeMap::new(), &lost)
    }

    #[test]
    fn a_group_with_a_leader_is_left_alone() {
        let voters = [1, 2, 3];
        assert_eq!(
            assess(&voters, &[(1, replica(4, 9, &voters, true)), (2, replica(4, 9, &voters, false))]),
            []
        );
    }

    #[test]
    fn a_leader_that_was_just_left_alone_is_none() {
        assert_eq!(assess(&[1, 2, 3], &[(1, replica(4, 9, &[1, 2, 3], true))]).len(), 1);
    }

    #[test]
    fn the_replica_with_the_latest_term_goes_on() {
        let voters = [1, 2, 3, 4, 5];
        let held = [(1, replica(4, 90, &voters, false)), (2, replica(5, 7, &voters, false))];
        let found = assess(&voters, &held);
        assert_eq!(found[0].can_elect, Some(false));
        assert_eq!(
            found[0].logs,
            [LogEnd { term: 5, index: 7, node: NodeId(2) }, LogEnd { term: 4, index: 90, node: NodeId(1) }]
        );
        let text = found[0].to_string();
        assert!(
            text.contains("replica of node 2, up to log entry 7") && text.contains("only nodes 3,4,5 had"),
            "{text}"
        );
    }

    #[test]
    fn half_of_the_voters_have_everything_that_was_acknowledged() {
        let text = |voters: &[u64], by_log: &[u64]| {
            assess(voters, &[(1, replica(4, 9, by_log, false))])[0].to_string()
        };
        assert!(text(&[1, 2], &[1, 2]).ends_with("No acknowledged write is lost"));
        assert!(text(&[1, 2, 3], &[1, 2, 3]).contains("even acknowledged ones"));
        // The map has newer voters than the log.
        assert!(text(&[1, 2, 3], &[1, 2]).contains("even acknowledged ones"));
    }

    #[test]
    fn a_survivor_from_a_disk_image_may_lack_acknowledged_writes() {
        let held = [(1, HeldReplica { lost_acked_data: true, ..replica(4, 9, &[1, 2], false) })];
        assert!(assess(&[1, 2], &held)[0].to_string().contains("even acknowledged ones"));
    }

    #[test]
    fn only_the_meta_group_needs_a_recovery_if_a_voter_in_doubt_waits_for_a_lost_one() {
        let voters = [1, 2, 3];
        let replicas = voters.map(|node| (NodeId(node), ReplicaRole::Voter)).into();
        let info = ShardInfo { replicas, ..ShardInfo::default() };
        let map = ClusterMap {
            shards: [(ShardId::META, info.clone()), (ShardId(1), info)].into(),
            ..ClusterMap::default()
        };
        let of_both = |doubts_tail| {
            Vec::from([0, 1].map(|shard| HeldReplica { shard, doubts_tail, ..replica(4, 9, &voters, false) }))
        };
        let held = [(NodeId(1), of_both(true)), (NodeId(2), of_both(false))].into();
        let found = leaderless_groups(&map, &held, &BTreeMap::new(), &[NodeId(3)].into());
        assert_eq!([found[0].is_explained(), found[1].is_explained()], [true, false]);
    }

    #[test]
    fn a_group_is_not_recovered_while_a_survivor_replays_its_log() {
        let voters = [1, 2, 3, 4, 5];
        let replicas = voters.map(|node| (NodeId(node), ReplicaRole::Voter)).into();
        let shards = [(ShardId(1), ShardInfo { replicas, ..ShardInfo::default() })].into();
        let map = ClusterMap { shards, ..ClusterMap::default() };
        let held = [(NodeId(1), vec![replica(4, 9, &voters, false)]), (NodeId(2), Vec::new())].into();
        for opening in [BTreeMap::new(), [(ShardId(1), NodeId(2))].into()] {
            let found = leaderless_groups(&map, &held, &opening, &[3, 4, 5].map(NodeId).into());
            assert_eq!(found[0].is_explained(), opening.is_empty());
        }
    }

    #[test]
    fn a_group_that_only_takes_its_time_is_not_recovered() {
        let voters = [1, 2, 3];
        let held = [(1, replica(4, 9, &voters, false)), (2, replica(4, 9, &voters, false))];
        assert!(!assess(&voters, &held)[0].is_explained());
    }

    #[test]
    fn a_group_that_lost_a_new_voter_during_a_change_is_recovered() {
        let replicas = [(NodeId(2), ReplicaRole::Voter), (NodeId(4), ReplicaRole::Learner)].into();
        let shards = [(ShardId(1), ShardInfo { replicas, ..ShardInfo::default() })].into();
        let map = ClusterMap { shards, ..ClusterMap::default() };
        let held = [(NodeId(2), vec![HeldReplica { changing: true, ..replica(1, 9, &[2, 4], false) }])];
        let found = leaderless_groups(&map, &held.into(), &BTreeMap::new(), &[NodeId(4)].into());
        assert!(found[0].is_explained());
        assert_eq!(found[0].logs, [LogEnd { term: 1, index: 9, node: NodeId(2) }]);
    }

    #[test]
    fn a_new_shard_with_a_surviving_majority_is_not_abandoned() {
        let empty = || replica(0, 0, &[], false);
        assert!(!assess(&[2, 3, 4], &[(3, empty()), (4, empty())])[0].is_explained());
    }

    #[test]
    fn a_group_of_which_nothing_is_left_is_named() {
        let found = assess(&[2, 3], &[]);
        assert!(found[0].is_explained() && found[0].to_string().contains("no surviving node"));
    }
}
