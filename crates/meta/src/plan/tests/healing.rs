//! Planner tests for nodes that are lost, drained or decommissioned, or have lost acknowledged data.

use meridian_topology::Format;

use super::*;

/// A settled cluster of `nodes` nodes in different zones.
fn cluster(nodes: u64, shards: u32, replication: u32) -> ClusterMap {
    let mut map = new_cluster(shards, replication, &[("a", "1")]);
    map.format = Format::from(2);
    for id in 2..=nodes {
        map.nodes.insert(NodeId(id), node(id, "a", &id.to_string()));
    }
    let present = all(&map);
    settle(&mut map, &present);
    map
}

fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().map(|id| NodeId(*id)).collect()
}

fn voters(map: &ClusterMap, shard: u32) -> BTreeSet<NodeId> {
    map.shards[&ShardId(shard)].voters().collect()
}

/// A view in which the given nodes are lost and all others are present.
fn without(map: &ClusterMap, lost: &[u64]) -> NodeFacts {
    let lost = ids(lost);
    NodeFacts { present: all(map).difference(&lost).copied().collect(), lost, ..NodeFacts::default() }
}

/// The voters of a shard that are alive and have lost no data.
fn alive(voters: &BTreeSet<NodeId>, shard: ShardId, known: &NodeFacts) -> BTreeSet<NodeId> {
    let counts =
        |node: &&NodeId| known.present.contains(node) && !known.lost_acked_data.contains(&(**node, shard));
    voters.iter().filter(counts).copied().collect()
}

/// Groups with a quorum elect a live voter; the others have no leader.
fn elect(map: &mut ClusterMap, known: &NodeFacts) {
    for (shard, info) in &mut map.shards {
        let voters: BTreeSet<NodeId> = info.voters().collect();
        let alive = alive(&voters, *shard, known);
        let majority = alive.len() > voters.len() / 2;
        let leader = info.leader_hint.filter(|leader| alive.contains(leader));
        info.leader_hint = if majority { leader.or(alive.first().copied()) } else { None };
    }
}

/// Performs steps until none is left, and removes leaving nodes. Asserts that every membership change keeps a live
/// majority, and does not reduce the copies on live, active nodes unless there is a surplus.
fn heal(map: &mut ClusterMap, known: &mut NodeFacts) {
    for _ in 0..50 {
        elect(map, known);
        let steps = known.plan(map, &open(map, &known.present));
        if steps.is_empty() {
            return;
        }
        for step in &steps {
            if let Step::ChangeVoters { shard, voters: after, .. } = step {
                let before: BTreeSet<NodeId> = map.shards[shard].voters().collect();
                let living = alive(after, *shard, known);
                assert!(living.len() > after.len() / 2, "{before:?} to {after:?}: no majority is alive");
                let copies = |voters: &BTreeSet<NodeId>| {
                    alive(voters, *shard, known).iter().filter(|node| map.is_active(**node)).count()
                };
                let there = known.present.iter().filter(|node| map.is_active(**node)).count();
                let enough = there.min(map.replication as usize).saturating_sub(1);
                assert!(
                    copies(after) >= copies(&before).min(enough),
                    "{before:?} to {after:?}: removed first"
                );
            }
            perform(map, step);
        }
        let placed = |(node, shard): &(NodeId, ShardId)| map.shards[shard].replicas.contains_key(node);
        known.lost_acked_data.retain(placed);
        let gone = |node: &NodeInfo| {
            node.state == NodeState::Leaving
                && !map.shards.values().any(|shard| shard.replicas.contains_key(&node.id))
        };
        let gone: Vec<NodeId> = map.nodes.values().filter(|node| gone(node)).map(|node| node.id).collect();
        for node in gone {
            map.nodes.remove(&node);
            known.present.remove(&node);
        }
    }
    panic!("no end: {:?}", known.plan(map, &open(map, &known.present)));
}

#[test]
fn a_lost_node_is_replaced_by_one_that_holds_nothing() {
    let mut map = cluster(3, 4, 3);
    map.nodes.insert(NodeId(4), node(4, "a", "4"));
    for (lost, next) in [(1, 5), (2, 6)] {
        let mut known = without(&map, &[1, 2][..lost as usize]);
        heal(&mut map, &mut known);
        assert!((0..=4).all(|shard| voters(&map, shard).is_subset(&known.present)));
        map.nodes.insert(NodeId(next), node(next, "a", "5"));
    }
}

#[test]
fn a_lost_node_without_a_replacement_stays_a_voter() {
    let mut map = cluster(3, 2, 3);
    let mut known = without(&map, &[3]);
    heal(&mut map, &mut known);
    assert_eq!(voters(&map, 1), ids(&[1, 2, 3]));
    // With two of five voters lost, the other three tolerate another failure only if both are removed.
    let mut map = cluster(5, 2, 5);
    let mut known = without(&map, &[4, 5]);
    heal(&mut map, &mut known);
    assert_eq!(voters(&map, 1), ids(&[1, 2, 3]));
    // The lost nodes return and become voters again.
    let mut known = without(&map, &[]);
    heal(&mut map, &mut known);
    assert_eq!(voters(&map, 1).len(), 5);
}

#[test]
fn two_nodes_hold_two_copies() {
    let mut map = cluster(2, 4, 3);
    assert!((0..=4).all(|shard| voters(&map, shard) == ids(&[1, 2])));
    let mut alone = without(&map, &[2]);
    heal(&mut map, &mut alone);
    assert_eq!(voters(&map, 1), ids(&[1, 2]), "one of two decides nothing");
}

#[test]
fn a_cluster_shrinks_node_by_node() {
    let mut map = cluster(4, 5, 3);
    for (leaves, left) in [(4, 3), (1, 2), (3, 1)] {
        map.nodes.get_mut(&NodeId(leaves)).unwrap().state = NodeState::Leaving;
        let mut known = without(&map, &[]);
        heal(&mut map, &mut known);
        assert!(!map.nodes.contains_key(&NodeId(leaves)));
        assert!((0..=5).all(|shard| voters(&map, shard).len() == left), "{:?}", map.shards);
    }
}

#[test]
fn a_dead_node_can_be_taken_out_without_another_in_its_place() {
    let mut map = cluster(3, 2, 3);
    map.nodes.get_mut(&NodeId(2)).unwrap().state = NodeState::Leaving;
    let mut known = NodeFacts { lost: BTreeSet::new(), ..without(&map, &[2]) };
    heal(&mut map, &mut known);
    assert_eq!((map.nodes.len(), voters(&map, 1)), (2, ids(&[1, 3])));
}

#[test]
fn a_leaving_voter_stays_while_the_rest_would_lack_a_quorum() {
    let mut map = cluster(3, 1, 3);
    map.nodes.get_mut(&NodeId(3)).unwrap().state = NodeState::Leaving;
    // Node 2 is silent, and node 1 alone is no majority of the two that would remain.
    let mut known = NodeFacts { lost: BTreeSet::new(), ..without(&map, &[2]) };
    heal(&mut map, &mut known);
    assert_eq!(voters(&map, 1), ids(&[1, 2, 3]));
}

#[test]
fn a_replica_that_has_forgotten_something_goes_and_comes_anew() {
    for (nodes, replication) in [(3, 3), (4, 3), (5, 5)] {
        let mut map = cluster(nodes, 1, replication);
        let mut known = without(&map, &[]);
        for shard in [ShardId::META, ShardId(1)] {
            let rolled_back = map.shards[&shard].voters().last().unwrap();
            known.lost_acked_data.insert((rolled_back, shard));
            elect(&mut map, &known);
            let steps = known.plan(&map, &open(&map, &known.present));
            let changed = steps.iter().any(|step| match step {
                Step::ChangeVoters { shard: of, voters, .. } => {
                    *of == shard && !voters.contains(&rolled_back)
                }
                Step::Place { shard: of, nodes } => *of == shard && !nodes.contains(&rolled_back),
                Step::Bootstrap { .. } | Step::MoveLeader { .. } => false,
            });
            assert!(changed, "{steps:?}");
        }
        heal(&mut map, &mut known);
        assert_eq!(known.lost_acked_data, BTreeSet::new());
        assert_eq!(voters(&map, 1).len(), replication as usize);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    /// For any mix of lost nodes, leaving nodes and replicas with lost data, the steps end and none of them takes a
    /// shard out of service (see [`heal`]).
    #[test]
    fn no_step_on_the_way_costs_a_majority(
        nodes in 1_u64..8,
        replication in prop_oneof![Just(1_u32), Just(3), Just(5)],
        shards in 1_u32..6,
        lost in vec(1_u64..8, 0..4),
        silent in vec(1_u64..8, 0..2),
        states in vec((1_u64..8, prop_oneof![Just(NodeState::Leaving), Just(NodeState::Drained)]), 0..3),
        lost_acked_data in vec((1_u64..8, 0_u32..6), 0..4),
        joining in 0_u64..4,
    ) {
        let mut map = cluster(nodes, shards, replication);
        let mut known = without(&map, &lost);
        known.present.retain(|node| !silent.contains(&node.0));
        for id in nodes + 1..=nodes + joining {
            map.nodes.insert(NodeId(id), node(id, "b", &id.to_string()));
            known.present.insert(NodeId(id));
        }
        for (id, state) in &states {
            let others = map.nodes.values().any(|node| node.id.0 != *id && node.state == NodeState::Active);
            if let Some(node) = map.nodes.get_mut(&NodeId(*id)) && others {
                node.state = *state;
            }
        }
        let replicas = lost_acked_data.iter().map(|(node, shard)| (NodeId(*node), ShardId(*shard)));
        let votes = |(node, shard): &(NodeId, ShardId)| {
            map.shards.get(shard).is_some_and(|shard| shard.replicas.contains_key(node))
        };
        known.lost_acked_data = replicas.filter(votes).collect();
        let could_decide = |shard: &ShardId| {
            let voters = map.shards[shard].voters().collect::<BTreeSet<_>>();
            alive(&voters, *shard, &known).len() > voters.len() / 2
        };
        let served: Vec<ShardId> = map.shards.keys().filter(|shard| could_decide(shard)).copied().collect();
        heal(&mut map, &mut known);
        for shard in served {
            let voters: BTreeSet<NodeId> = map.shards[&shard].voters().collect();
            prop_assert!(alive(&voters, shard, &known).len() > voters.len() / 2, "{shard}: {voters:?}");
            let there = known.present.iter().filter(|node| map.is_active(**node)).count();
            if there >= replication as usize && silent.is_empty() {
                prop_assert_eq!(voters.len(), replication as usize);
                prop_assert_eq!(alive(&voters, shard, &known), voters);
            }
        }
    }
}

/// The nodes that a `NoQuorum` blocker names, if the log of one replica has these voter sets.
fn missed(map: &ClusterMap, present: &[u64], replica: u64, sets: &[&[u64]]) -> Option<Vec<u64>> {
    let nodes = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
    let logged_voters = [((NodeId(replica), ShardId(1)), sets.iter().map(|set| nodes(set)).collect())].into();
    let review = with_view(map, &nodes(present), |view| {
        review(&View { logged_voters: &logged_voters, ..*view }, &Stalls::default())
    });
    review.blockers.into_iter().find_map(|blocker| match blocker {
        Blocker { subject: Subject::Shard(ShardId(1)), problem: Problem::NoQuorum(causes) } => {
            Some(causes.into_iter().filter_map(|cause| Some(cause.node()?.0)).collect())
        }
        _ => None,
    })
}

#[test]
fn a_change_of_voters_that_lost_its_new_majority_is_a_lost_quorum() {
    let mut map = cluster(4, 1, 3);
    let info = map.shards.get_mut(&ShardId(1)).unwrap();
    info.replicas = [(NodeId(2), ReplicaRole::Voter), (NodeId(4), ReplicaRole::Learner)].into();
    info.leader_hint = Some(NodeId(2));
    assert_eq!(missed(&map, &[1, 2, 3], 2, &[&[2], &[2, 4]]), Some(vec![4]));
    // The second half of the change was logged, and its leader restarted before it reported that.
    assert_eq!(missed(&map, &[1, 2, 3], 2, &[&[2, 4]]), Some(vec![4]));
    assert_eq!(missed(&map, &[1, 2, 3], 2, &[&[2], &[2, 3, 4]]), None);
    assert_eq!(missed(&map, &[1, 2, 3, 4], 2, &[&[2], &[2, 4]]), None);
}

#[test]
fn a_follower_that_lags_behind_a_change_of_voters_is_no_lost_quorum() {
    let mut map = cluster(4, 1, 3);
    let info = map.shards.get_mut(&ShardId(1)).unwrap();
    info.replicas = [1, 2, 3].map(|node| (NodeId(node), ReplicaRole::Voter)).into();
    info.leader_hint = Some(NodeId(1));
    assert_eq!(missed(&map, &[1, 2, 3], 2, &[&[2, 4]]), None);
    assert_eq!(missed(&map, &[2, 3], 2, &[&[2, 4]]), None, "node 3 can be elected");
}
