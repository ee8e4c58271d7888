use meridian_topology::{
    Database, DatabaseId, Format, NodeInfo, NodeState, Region, ShardInfo, SlotMap, Survive, Zone,
};
use proptest::{collection::vec, prelude::*};

use super::*;

fn node(id: u64, region: &str, zone: &str) -> NodeInfo {
    NodeInfo {
        id: NodeId(id),
        address: format!("h{id}:1"),
        region: Region(region.into()),
        zone: Zone(zone.into()),
        client_address: String::new(),
        version: String::new(),
        generation: 1,
        format: Format::FIRST,
        state: NodeState::Active,
        secret: 0,
        listeners: BTreeMap::new(),
    }
}

/// A cluster whose shards are all on node 1.
fn new_cluster(shards: u32, replication: u32, nodes: &[(&str, &str)]) -> ClusterMap {
    let mut map = ClusterMap { replication, ..ClusterMap::default() };
    for (index, (region, zone)) in nodes.iter().enumerate() {
        let id = index as u64 + 1;
        map.nodes.insert(NodeId(id), node(id, region, zone));
    }
    let first = ShardInfo {
        replicas: [(NodeId(1), ReplicaRole::Voter)].into(),
        leader_hint: Some(NodeId(1)),
        leader_term: 1,
        ..ShardInfo::default()
    };
    map.shards.extend((0..=shards).map(|shard| (ShardId(shard), first.clone())));
    map
}

fn all(map: &ClusterMap) -> BTreeSet<NodeId> {
    map.nodes.keys().copied().collect()
}

/// Every replica is open as soon as it is placed on a node that is present.
fn open(map: &ClusterMap, present: &BTreeSet<NodeId>) -> BTreeSet<(NodeId, ShardId)> {
    let replicas =
        map.shards.iter().flat_map(|(shard, info)| info.replicas.keys().map(|node| (*node, *shard)));
    replicas.filter(|(node, _)| present.contains(node)).collect()
}

/// The planner's input other than the map.
#[derive(Clone, Default)]
struct NodeFacts {
    present: BTreeSet<NodeId>,
    troubles: BTreeMap<NodeId, NodeTrouble>,
    lost: BTreeSet<NodeId>,
    lost_acked_data: BTreeSet<(NodeId, ShardId)>,
    slow: BTreeSet<NodeId>,
    indexing: BTreeSet<(NodeId, ShardId)>,
    busy: BTreeMap<ShardId, Option<NodeId>>,
}

impl NodeFacts {
    fn plan(&self, map: &ClusterMap, open: &BTreeSet<(NodeId, ShardId)>) -> Vec<Step> {
        let NodeFacts { present, troubles, lost, lost_acked_data, slow, indexing, busy } = self;
        plan(&View {
            map,
            present,
            troubles,
            stopped: &BTreeSet::new(),
            logged_voters: &BTreeMap::new(),
            open,
            indexing,
            lost_acked_data,
            lost,
            slow,
            busy,
            memory: &MemoryFigures::default(),
        })
    }
}

fn steps(map: &ClusterMap, present: &BTreeSet<NodeId>) -> Vec<Step> {
    NodeFacts { present: present.clone(), ..NodeFacts::default() }.plan(map, &open(map, present))
}

/// Applies a step to the map, as the driver and Raft would.
fn perform(map: &mut ClusterMap, step: &Step) {
    match step {
        Step::Bootstrap { shard, voters } => {
            let info = map.shards.get_mut(shard).unwrap();
            info.replicas = voters.iter().map(|node| (*node, ReplicaRole::Voter)).collect();
            (info.leader_hint, info.leader_term) = (voters.first().copied(), 1);
        }
        Step::Place { shard, nodes } => {
            let info = map.shards.get_mut(shard).unwrap();
            let placed = info.role_of_placed();
            let replicas = &mut info.replicas;
            for node in nodes {
                assert_eq!(replicas.insert(*node, placed), None);
            }
        }
        Step::ChangeVoters { shard, leader, voters, readers } => {
            let info = map.shards.get_mut(shard).unwrap();
            assert_eq!(info.leader_hint, Some(*leader));
            assert!(voters.contains(leader), "the leader never removes itself");
            assert!(voters.iter().all(|node| info.replicas.contains_key(node)));
            assert!(
                voters.is_disjoint(readers) && readers.iter().all(|node| info.replicas.contains_key(node))
            );
            info.replicas = voters.iter().map(|node| (*node, ReplicaRole::Voter)).collect();
            info.replicas.extend(readers.iter().map(|node| (*node, ReplicaRole::Learner)));
        }
        Step::MoveLeader { shard, leader, target } => {
            let info = map.shards.get_mut(shard).unwrap();
            assert_eq!(info.leader_hint, Some(*leader));
            assert_eq!(info.replicas.get(target), Some(&ReplicaRole::Voter));
            info.leader_hint = Some(*target);
        }
    }
}

/// Performs steps until none is left and returns the number of rounds. Panics if they do not end.
fn settle(map: &mut ClusterMap, present: &BTreeSet<NodeId>) -> usize {
    for round in 0..50 {
        let steps = steps(map, present);
        if steps.is_empty() {
            return round;
        }
        let shards: Vec<ShardId> = steps.iter().map(Step::shard).collect();
        assert_eq!(shards.iter().collect::<BTreeSet<_>>().len(), shards.len(), "one step for every shard");
        for step in &steps {
            perform(map, step);
        }
    }
    panic!("no end: {:?}", steps(map, present));
}

fn leaders(map: &ClusterMap) -> BTreeMap<NodeId, usize> {
    let mut counts: BTreeMap<NodeId, usize> = map.nodes.keys().map(|node| (*node, 0)).collect();
    for (_, info) in map.shards.iter().filter(|(shard, _)| **shard != ShardId::META) {
        *counts.get_mut(&info.leader_hint.unwrap()).unwrap() += 1;
    }
    counts
}

#[test]
fn three_nodes_share_all_shards_and_their_leaders_in_three_rounds() {
    let mut map = new_cluster(64, 3, &[("a", "1"), ("b", "1"), ("c", "1")]);
    let present = all(&map);
    assert!(settle(&mut map, &present) <= 3);
    assert!(map.shards.values().all(|info| info.voters().count() == 3));
    assert!(leaders(&map).values().all(|count| (21..=22).contains(count)));
}

#[test]
fn a_replica_votes_only_after_it_was_opened() {
    let mut map = new_cluster(1, 3, &[("a", "1"), ("b", "1"), ("c", "1")]);
    let present = all(&map);
    for step in steps(&map, &present) {
        perform(&mut map, &step);
    }
    let mut opened = open(&map, &present);
    opened.remove(&(NodeId(3), ShardId(1)));
    let planned = NodeFacts { present, ..NodeFacts::default() }.plan(&map, &opened);
    assert_eq!(planned.iter().map(Step::shard).collect::<Vec<_>>(), [ShardId::META]);
}

#[test]
fn two_nodes_keep_one_voter() {
    let map = new_cluster(4, 3, &[("a", "1"), ("b", "1")]);
    assert_eq!(steps(&map, &all(&map)), []);
}

#[test]
fn a_replica_that_was_placed_is_waited_for_while_its_node_is_silent() {
    let mut map = new_cluster(2, 3, &[("a", "1"), ("b", "1"), ("c", "1")]);
    let present = all(&map);
    for step in steps(&map, &present) {
        perform(&mut map, &step);
    }
    // One shard has its voters: the cluster is known to have three nodes that vote.
    let change = steps(&map, &present).into_iter().find(|step| step.shard() == ShardId(1));
    perform(&mut map, &change.expect("it has learners only"));
    let without = BTreeSet::from([NodeId(1), NodeId(3)]);
    assert!(steps(&map, &without).iter().all(|step| step.shard() == ShardId(1)));
    // If another node is available, it replaces the silent one.
    map.nodes.insert(NodeId(4), node(4, "d", "1"));
    settle(&mut map, &BTreeSet::from([NodeId(1), NodeId(3), NodeId(4)]));
    let voters: Vec<_> = map.shards[&ShardId(2)].voters().collect();
    assert_eq!(voters, [NodeId(1), NodeId(3), NodeId(4)]);
}

#[test]
fn a_silent_new_replica_does_not_keep_the_other_from_voting() {
    let mut map = new_cluster(1, 3, &[("a", "1"), ("b", "1"), ("c", "1")]);
    map.format = Format::NEWEST;
    for step in steps(&map, &all(&map)) {
        perform(&mut map, &step);
    }
    settle(&mut map, &BTreeSet::from([NodeId(1), NodeId(2)]));
    assert!(map.shards.values().all(|info| info.voters().count() == 2 && info.replicas.len() == 3));
}

#[test]
fn a_wrong_clock_costs_no_copy_and_leads_nothing() {
    let mut map = new_cluster(6, 3, &[("a", "1"), ("b", "1"), ("c", "1")]);
    let known = NodeFacts {
        present: all(&map),
        troubles: [(NodeId(3), NodeTrouble::WrongClock)].into(),
        ..NodeFacts::default()
    };
    for _ in 0..10 {
        known.plan(&map, &open(&map, &known.present)).iter().for_each(|step| perform(&mut map, step));
    }
    assert!(map.shards.values().all(|info| info.voters().count() == 3));
    assert_eq!(leaders(&map)[&NodeId(3)], 0);
}

#[test]
fn three_voters_are_chosen_where_five_would_not_survive_a_region() {
    let mut map = new_cluster(1, 3, &[("a", "1"), ("a", "2"), ("a", "3"), ("b", "1"), ("c", "1")]);
    map.shards.get_mut(&ShardId(1)).unwrap().placement = at("a", Survive::Region, &[]);
    let present = all(&map);
    settle(&mut map, &present);
    assert_eq!(count(&map, 1, ReplicaRole::Voter), counts([("a", 1), ("b", 1), ("c", 1)]));
}

#[test]
fn a_shard_is_founded_only_with_a_quorum_of_the_promised_voters() {
    let founded = |nodes: usize, present: u64, replication: u32, expected_nodes: u32| {
        let mut map = new_cluster(0, replication, &vec![("a", "1"); nodes]);
        (map.format, map.expected_nodes) = (Format::NEWEST, expected_nodes);
        map.shards.get_mut(&ShardId::META).unwrap().replicas =
            all(&map).into_iter().map(|node| (node, ReplicaRole::Voter)).collect();
        map.shards.insert(ShardId(1), ShardInfo::default());
        settle(&mut map, &(1..=present).map(NodeId).collect());
        map.shards[&ShardId(1)].voters().count()
    };
    assert_eq!([founded(1, 1, 3, 1), founded(2, 2, 3, 2), founded(3, 3, 3, 3)], [1, 2, 3]);
    assert_eq!([founded(1, 1, 3, 3), founded(2, 2, 3, 3)], [0, 2], "the nodes of `join` are waited for");
    assert_eq!([founded(3, 1, 3, 0), founded(3, 2, 3, 0)], [0, 3], "a silent node votes too");
    assert_eq!(
        [founded(5, 3, 5, 0), founded(3, 3, 5, 5)],
        [5, 0],
        "three voters would acknowledge on two copies"
    );
}

#[test]
fn five_nodes_with_three_voters_carry_equal_numbers_of_replicas() {
    let mut map = new_cluster(10, 3, &[("a", "1"), ("b", "1"), ("c", "1"), ("d", "1"), ("e", "1")]);
    let present = all(&map);
    settle(&mut map, &present);
    for node in &present {
        let data = map.shards.iter().filter(|(shard, _)| **shard != ShardId::META);
        let count = data.filter(|(_, info)| info.replicas.contains_key(node)).count();
        assert!((5..=7).contains(&count), "{count} replicas on {node}");
    }
}

#[test]
fn voters_move_to_regions_that_join_later() {
    let mut map = new_cluster(6, 3, &[("a", "1"), ("a", "2"), ("a", "3")]);
    let present = all(&map);
    settle(&mut map, &present);
    for (id, region) in [(4, "b"), (5, "c")] {
        map.nodes.insert(NodeId(id), node(id, region, "1"));
    }
    let present = all(&map);
    settle(&mut map, &present);
    for info in map.shards.values() {
        let regions: BTreeSet<_> = info.voters().map(|node| &map.nodes[&node].region).collect();
        assert_eq!(regions.len(), 3);
    }
}

#[test]
fn a_silent_voter_is_not_replaced() {
    let mut map = new_cluster(4, 3, &[("a", "1"), ("b", "1"), ("c", "1"), ("d", "1")]);
    let mut present = all(&map);
    settle(&mut map, &present);
    let before = map.clone();
    present.remove(&NodeId(1));
    // Elections have replaced the leaders on the silent node.
    for info in map.shards.values_mut() {
        let heir = info.voters().find(|node| *node != NodeId(1));
        info.leader_hint = info.leader_hint.filter(|leader| *leader != NodeId(1)).or(heir);
    }
    settle(&mut map, &present);
    for (shard, info) in &map.shards {
        let was: Vec<_> = before.shards[shard].voters().collect();
        if was.contains(&NodeId(1)) {
            assert!(info.voters().any(|node| node == NodeId(1)));
        }
    }
}

#[test]
fn leaders_come_back_to_a_node_that_has_returned() {
    let mut map = new_cluster(6, 3, &[("a", "1"), ("b", "1"), ("c", "1")]);
    let present = all(&map);
    settle(&mut map, &present);
    for info in map.shards.values_mut().filter(|info| info.leader_hint == Some(NodeId(3))) {
        info.leader_hint = Some(NodeId(2));
    }
    let without = BTreeSet::from([NodeId(1), NodeId(2)]);
    assert!(settle(&mut map, &without) <= 1);
    assert_eq!(leaders(&map)[&NodeId(3)], 0);
    let indexing = map.shards.keys().map(|shard| (NodeId(3), *shard)).collect();
    let building = NodeFacts { present: present.clone(), indexing, ..NodeFacts::default() };
    assert_eq!(building.plan(&map, &open(&map, &present)), [], "its indexes are not built yet");
    settle(&mut map, &present);
    assert_eq!(leaders(&map)[&NodeId(3)], 2);
}

#[test]
fn the_leaders_of_a_spread_database_are_on_different_nodes() {
    let mut map = new_cluster(9, 3, &[("a", "1"), ("b", "1"), ("c", "1")]);
    let spreads = [[1, 2, 3], [4, 5, 6], [7, 8, 9]].map(|shards| shards.map(ShardId));
    for (id, shards) in (1..).zip(&spreads) {
        map.databases
            .insert(DatabaseId(id), Database::new(&format!("d{id}"), SlotMap::spread(shards)).into());
    }
    let present = all(&map);
    settle(&mut map, &present);
    for restarted in [1, 2, 3].map(NodeId) {
        let successor = NodeId(restarted.0 % 3 + 1);
        for info in map.shards.values_mut().filter(|info| info.leader_hint == Some(restarted)) {
            info.leader_hint = Some(successor);
        }
        settle(&mut map, &present);
        for shards in &spreads {
            let leaders: BTreeSet<_> = shards.iter().map(|shard| map.shards[shard].leader_hint).collect();
            assert_eq!(leaders.len(), 3, "{shards:?} after a restart of {restarted}");
        }
    }
}

#[test]
fn a_busy_shard_takes_no_step_and_counts_where_it_goes() {
    let mut map = new_cluster(4, 3, &[("a", "1"), ("b", "1"), ("c", "1")]);
    let present = all(&map);
    let place = steps(&map, &present);
    for step in &place {
        perform(&mut map, step);
    }
    let busy = map.shards.keys().map(|shard| (*shard, None)).collect();
    let known = NodeFacts { present: present.clone(), busy, ..NodeFacts::default() };
    assert_eq!(known.plan(&map, &open(&map, &present)), []);
    for step in steps(&map, &present) {
        perform(&mut map, &step);
    }
    let first = steps(&map, &present);
    assert_eq!(first.len(), 2, "{first:?}");
    let moving = first.iter().map(|step| match step {
        Step::MoveLeader { shard, target, .. } => (*shard, Some(*target)),
        other => panic!("{other:?}"),
    });
    let known = NodeFacts { busy: moving.collect(), ..known };
    assert_eq!(known.plan(&map, &open(&map, &present)), []);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// From any roles, leaders and absent nodes, the steps end in a state that needs no further step.
    #[test]
    fn steps_end_from_any_state(
        places in vec((0_u8..3, 0_u8..3), 1..8),
        shards in vec((vec((0_usize..8, any::<bool>()), 1..6), 0_usize..8), 1..12),
        replication in 1_u32..6,
        absent in vec(0_usize..8, 0..3),
    ) {
        let names = ["x", "y", "z"];
        let places: Vec<_> =
            places.iter().map(|(region, zone)| (names[*region as usize], names[*zone as usize])).collect();
        let mut map = new_cluster(shards.len() as u32 - 1, replication, &places);
        let count = places.len();
        for (info, (replicas, leader)) in map.shards.values_mut().zip(&shards) {
            info.replicas.clear();
            for (node, voter) in replicas {
                let role = if *voter { ReplicaRole::Voter } else { ReplicaRole::Learner };
                info.replicas.insert(NodeId((node % count) as u64 + 1), role);
            }
            if info.voters().next().is_none() {
                info.replicas.insert(NodeId(1), ReplicaRole::Voter);
            }
            let voters: Vec<NodeId> = info.voters().collect();
            info.leader_hint = Some(voters[leader % voters.len()]);
        }
        let present: BTreeSet<NodeId> =
            all(&map).into_iter().filter(|node| !absent.contains(&(node.0 as usize - 1))).collect();
        settle(&mut map, &present);
        for info in map.shards.values() {
            prop_assert!(info.voters().next().is_some());
        }
        let everybody = all(&map);
        settle(&mut map, &everybody);
        prop_assert!(is_converged(&map));
        for info in map.shards.values() {
            let limit = count.min(replication as usize);
            prop_assert_eq!(info.replicas.len(), limit - (1 - limit % 2));
        }
    }
}

mod healing;

/// Three nodes in each of these regions, each in its own zone.
fn regions(names: &[&'static str]) -> Vec<(&'static str, &'static str)> {
    ["a", "b", "c"].into_iter().flat_map(|zone| names.iter().map(move |name| (*name, zone))).collect()
}

fn at(home: &str, survive: Survive, read: &[&str]) -> Placement {
    let region = |name: &str| Region(name.into());
    Placement {
        home: Some(region(home)),
        survive,
        read_regions: read.iter().map(|name| region(name)).collect(),
        ..Placement::default()
    }
}

/// How many replicas of a role a shard has, by region.
fn count(map: &ClusterMap, shard: u32, role: ReplicaRole) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for (node, _) in map.shards[&ShardId(shard)].replicas.iter().filter(|(_, is)| **is == role) {
        *counts.entry(map.nodes[node].region.to_string()).or_default() += 1;
    }
    counts
}

fn counts<const N: usize>(wanted: [(&str, usize); N]) -> BTreeMap<String, usize> {
    wanted.into_iter().map(|(region, count)| (region.to_owned(), count)).collect()
}

#[test]
fn a_placement_says_where_voters_readers_and_the_leader_are() {
    let mut map = new_cluster(3, 3, &regions(&["fra", "iad", "sin"]));
    let present = all(&map);
    let placements = [
        at("iad", Survive::Zone, &["sin"]),
        at("sin", Survive::Region, &["fra"]),
        at("fra", Survive::Zone, &[]),
    ];
    for (shard, placement) in (1..).zip(placements) {
        map.shards.get_mut(&ShardId(shard)).unwrap().placement = placement;
    }
    settle(&mut map, &present);
    assert_eq!(count(&map, 1, ReplicaRole::Voter), counts([("iad", 3)]));
    assert_eq!(count(&map, 1, ReplicaRole::Learner), counts([("sin", 1)]));
    let spread = count(&map, 2, ReplicaRole::Voter);
    assert_eq!((spread["sin"], spread.values().sum::<usize>(), spread.values().max()), (2, 5, Some(&2)));
    assert_eq!(count(&map, 2, ReplicaRole::Learner), counts([]), "a voter is there already");
    assert_eq!(count(&map, 3, ReplicaRole::Voter), counts([("fra", 3)]));
    for (shard, home) in [(1, "iad"), (2, "sin"), (3, "fra")] {
        let leader = map.shards[&ShardId(shard)].leader_hint.unwrap();
        assert_eq!(&*map.nodes[&leader].region.0, home);
    }
    // Change the shard's home region.
    map.shards.get_mut(&ShardId(1)).unwrap().placement = at("fra", Survive::Zone, &["iad", "sin"]);
    settle(&mut map, &present);
    assert_eq!(count(&map, 1, ReplicaRole::Voter), counts([("fra", 3)]));
    assert_eq!(count(&map, 1, ReplicaRole::Learner), counts([("iad", 1), ("sin", 1)]));
}

#[test]
fn leaders_leave_a_slow_disk_but_not_their_region() {
    let mut map = new_cluster(1, 3, &[("a", "1"), ("a", "2"), ("b", "1")]);
    let shard = ShardId(1);
    map.shards.get_mut(&shard).unwrap().placement = at("a", Survive::Region, &[]);
    let present = all(&map);
    settle(&mut map, &present);
    let leader = map.shards[&shard].leader_hint.unwrap();
    let at_home = [NodeId(1), NodeId(2)];
    let target = at_home.into_iter().find(|node| *node != leader).unwrap();
    let with_slow = |slow: &[NodeId]| {
        let slow = slow.iter().copied().collect();
        NodeFacts { present: present.clone(), slow, ..NodeFacts::default() }.plan(&map, &open(&map, &present))
    };
    assert_eq!(with_slow(&[leader]), [Step::MoveLeader { shard, leader, target }]);
    assert_eq!(with_slow(&at_home), []);
}

#[test]
fn where_home_has_too_few_nodes_others_vote_too() {
    let mut map = new_cluster(1, 3, &[("fra", "a"), ("iad", "a"), ("sin", "a")]);
    map.shards.get_mut(&ShardId(1)).unwrap().placement = at("sin", Survive::Zone, &["fra"]);
    let present = all(&map);
    settle(&mut map, &present);
    assert_eq!(count(&map, 1, ReplicaRole::Voter), counts([("fra", 1), ("iad", 1), ("sin", 1)]));
    assert_eq!(map.shards[&ShardId(1)].leader_hint, Some(NodeId(3)));
}

#[test]
fn a_lost_reader_is_replaced_in_its_region_and_one_that_is_silent_is_not() {
    let mut map = new_cluster(1, 3, &regions(&["fra", "iad"]));
    map.shards.get_mut(&ShardId(1)).unwrap().placement = at("fra", Survive::Zone, &["iad"]);
    let present = all(&map);
    settle(&mut map, &present);
    let reader = |map: &ClusterMap| {
        let replicas = &map.shards[&ShardId(1)].replicas;
        replicas.iter().find(|(_, role)| **role == ReplicaRole::Learner).map(|(node, _)| *node)
    };
    let first = reader(&map).expect("there is one");
    let without: BTreeSet<NodeId> = present.iter().copied().filter(|node| *node != first).collect();
    let mut known = NodeFacts { present: without, ..NodeFacts::default() };
    assert_eq!(known.plan(&map, &open(&map, &known.present)), []);
    known.lost.insert(first);
    for _ in 0..10 {
        for step in known.plan(&map, &open(&map, &known.present)) {
            perform(&mut map, &step);
        }
    }
    assert!(reader(&map).is_some_and(|now| now != first && &*map.nodes[&now].region.0 == "iad"));
}

proptest! {
    /// For any placements and any later change of them, the steps end with the required voters and the leader in its
    /// home region.
    #[test]
    fn plans_for_placements_end(
        homes in vec((0_usize..3, any::<bool>(), 0_usize..3), 1..5),
        later in vec((0_usize..3, any::<bool>(), 0_usize..3), 5),
    ) {
        let names = ["fra", "iad", "sin"];
        let wish = |(home, region, read): (usize, bool, usize)| {
            at(names[home], if region { Survive::Region } else { Survive::Zone }, &names[..read])
        };
        let mut map = new_cluster(homes.len() as u32, 3, &regions(&names));
        let present = all(&map);
        for round in [&homes, &later] {
            for (shard, placement) in (1..=homes.len() as u32).zip(round) {
                map.shards.get_mut(&ShardId(shard)).unwrap().placement = wish(*placement);
            }
            settle(&mut map, &present);
            for (shard, (home, region, _)) in (1..=homes.len() as u32).zip(round) {
                let voters = count(&map, shard, ReplicaRole::Voter);
                let most = voters.values().max().copied().unwrap_or_default();
                let all: usize = voters.values().sum();
                prop_assert_eq!(all, if *region { 5 } else { 3 });
                prop_assert!(!region || all - most > all / 2, "{:?} does not survive a region", voters);
                let leader = map.shards[&ShardId(shard)].leader_hint.unwrap();
                prop_assert_eq!(&*map.nodes[&leader].region.0, names[*home]);
            }
        }
    }
}

#[test]
fn no_zone_or_region_gets_a_majority_of_the_voters() {
    let in_zones = ["b", "b", "a", "a", "c", "a"].map(|zone| ("r", zone));
    let in_regions = [("b", "1"), ("b", "2"), ("a", "1"), ("a", "2"), ("c", "1"), ("a", "3")];
    for nodes in [in_zones, in_regions] {
        let mut map = new_cluster(12, 5, &nodes);
        let present = all(&map);
        settle(&mut map, &present);
        for info in map.shards.values() {
            let in_a = info.voters().filter(|node| [3, 4, 6].contains(&node.0)).count();
            assert_eq!((info.voters().count(), in_a), (5, 2), "{nodes:?}: {info:?}");
        }
    }
}

#[test]
fn a_leader_without_a_home_returns_from_a_restart_and_stays_where_it_was_sent() {
    let shard = ShardId(1);
    let mut map = new_cluster(1, 3, &[("fra", "a"), ("iad", "a"), ("sin", "a")]);
    map.format = Format::NEWEST;
    map.shards
        .values_mut()
        .for_each(|info| info.replicas = (1..=3).map(|id| (NodeId(id), ReplicaRole::Voter)).collect());
    let mut elect = |leader, is_planned: bool| {
        let mut group = meridian_proto::meta::GroupRecord {
            shard: 1,
            leader,
            voters: vec![1, 2, 3],
            ..Default::default()
        };
        note_former_leader(
            &map,
            &mut group,
            is_planned.then_some(PlannedTransfer { term: 1, target: NodeId(leader) }),
        );
        let info = map.shards.get_mut(&shard).unwrap();
        info.leader_hint = Some(NodeId(leader));
        info.former_leader = group.former_leader.filter(|former| *former != 0).map(NodeId);
        with_view(&map, &all(&map), plan)
    };
    let back = |from, to| vec![Step::MoveLeader { shard, leader: NodeId(from), target: NodeId(to) }];
    assert_eq!(elect(3, false), back(3, 1));
    assert_eq!(elect(2, false), back(2, 1), "the next restart has come first");
    assert_eq!(elect(1, true), []);
    assert_eq!(elect(2, true), []);
    assert_eq!(elect(3, false), back(3, 2));
}
