//! Runs nearly full clusters: steps fit or wait, new nodes get their share, and advice works.

use meridian_topology::{NodeState, SlotMove};
use proptest::prelude::*;

use super::*;

impl LoadModel {
    /// Nodes in one region with a `maxmemory` of 50 GB, on machines of 100 GB.
    fn limited(nodes: usize, databases: u32, spread: u32) -> LoadModel {
        let maxmemory = Some(Maxmemory { bytes: 50 * GB, ..Maxmemory::default() });
        LoadModel { maxmemory, ..LoadModel::new(&vec![0; nodes], databases, spread) }
    }

    fn drain(&mut self, node: u64) {
        let state = meta::NodeState::from(NodeState::Drained).into();
        assert!(self.cluster.apply(Kind::SetNodeState(meta::SetNodeState { nodes: vec![node], state })));
    }

    fn spread(&mut self, spread: u32) {
        assert!(self.cluster.apply(Kind::SetPlacement(meta::SetPlacement {
            name: "db1".into(),
            spread,
            ..Default::default()
        })));
    }

    fn missing_nodes(&self) -> Vec<u32> {
        self.scaler.shortages.iter().map(|shortage| shortage.missing).collect()
    }
}

fn percent(share: u64) -> Weight {
    sized(50 * GB * share / 100)
}

#[test]
fn a_full_shard_does_not_move_to_a_node_that_would_be_as_full() {
    for (evicts_any_key, missing) in [(true, vec![]), (false, vec![0])] {
        let mut model = LoadModel::limited(4, 1, 0);
        model.maxmemory = Some(Maxmemory { bytes: 50 * GB, evicts_any_key, ..Maxmemory::default() });
        model.run(120, |_, _| percent(99));
        assert_eq!((model.copied_bytes, model.missing_nodes()), (0, missing));
    }
}

#[test]
fn a_new_node_gets_its_share_in_every_mode_but_paused() {
    for mode in <ScalingMode as strum::VariantArray>::VARIANTS.iter().copied() {
        let mut model = LoadModel::limited(3, 7, 1);
        model.set_mode(mode);
        model.run(30, |_, _| percent(3));
        model.cluster.join("a");
        model.run(1, |_, _| percent(3));
        let shards = || model.cluster.map().shards.values().skip(1);
        let replicas = shards().filter(|info| info.replicas.contains_key(&NodeId(4))).count();
        let leaders = shards().filter(|info| info.leader_hint == Some(NodeId(4))).count();
        assert_eq!((replicas, leaders), if mode == ScalingMode::Paused { (0, 0) } else { (6, 2) }, "{mode}");
    }
}

#[test]
fn the_nodes_that_are_advised_relieve_a_full_cluster() {
    for (databases, spread, each) in [(6, 0, 14), (40, 0, 2), (5, 1, 18), (2, 1, 45)] {
        let mut model = LoadModel::limited(3, databases, spread);
        let curve = |_, _| sized(percent(each).memory_bytes + GB / 20);
        model.run(10, curve);
        let [missing @ 1..=6] = model.missing_nodes()[..] else { panic!("{:?}", model.missing_nodes()) };
        (0..missing).for_each(|_| model.cluster.join("a"));
        model.run(300, curve);
        let shares = model.memory_shares();
        assert!(
            model.missing_nodes().is_empty() && shares.iter().all(|share| *share <= 800),
            "{databases}: {shares:?}"
        );
    }
}

#[test]
fn a_split_on_full_nodes_goes_in_steps_that_fit() {
    let mut model = LoadModel::limited(3, 1, 1);
    model.run(1, |_, _| percent(99));
    model.spread(2);
    let now = model.start + Duration::from_secs(model.minute);
    let mut steps = Vec::new();
    while let Some(step) = model.cluster.due().into_iter().next() {
        assert!(model.cluster.apply(step));
        model.heartbeats(Duration::ZERO, now);
        let moving = model.cluster.map().databases[&DatabaseId(1)].moving.clone();
        steps.extend(moving.map(|SlotMove { runs, .. }| slot_count(&runs)));
    }
    assert_eq!(steps, [1920, 1920, 1920, 1920, 512]);
}

#[test]
fn a_drain_without_room_keeps_its_replicas_and_says_so() {
    let mut model = LoadModel::limited(4, 4, 1);
    model.run(1, |_, _| percent(30));
    model.drain(4);
    model.run(5, |_, _| percent(30));
    assert!(matches!(model.problems()[..], [Problem::NoRoom(_), ..]), "{:?}", model.problems());
    model.cluster.join("a");
    model.run(5, |_, _| percent(30));
    assert_eq!((model.problems(), model.memory_shares()[3]), (vec![], 0));
}

#[test]
fn the_node_that_lacks_room_is_in_the_region_that_needs_a_replica() {
    let mut model = LoadModel::new(&[0, 1, 2, 0, 1, 2], 4, 1);
    model.run(1, |_, _| sized(35 * GB));
    model.drain(5);
    model.run(1, |_, _| sized(35 * GB));
    assert_eq!(model.problems(), vec![Problem::NoRoom(NodeId(2)); 2]);
}

#[test]
fn a_merge_without_room_waits_until_a_node_is_added() {
    let mut model = LoadModel::limited(6, 3, 2);
    let curve = |id, _| percent([60, 60, 56][id as usize - 1]);
    model.run(1, curve);
    model.spread(1);
    model.run(5, curve);
    assert!(matches!(model.problems()[..], [Problem::NoRoom(_)]), "{:?}", model.problems());
    (0..3).for_each(|_| model.cluster.join("a"));
    model.run(30, curve);
    assert_eq!(model.problems(), []);
    assert!(!model.cluster.map().databases[&DatabaseId(1)].is_spread());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn moves_by_numbers_and_by_load_come_to_an_end(
        loads in prop::collection::vec((0..14_u64, 0..300_u32, 0..500_u32), 1..8),
        spread in 0..3_u32,
        new_nodes in 1..4,
    ) {
        let mut model = LoadModel::limited(3, loads.len() as u32, spread);
        let curve = |id: u32, _| {
            let (share, apply_permille, read_permille) = loads[id as usize - 1];
            Weight { apply_permille, read_permille, ..percent(share) }
        };
        model.run(20, curve);
        (0..new_nodes).for_each(|_| model.cluster.join("a"));
        model.run(400, curve);
        let epoch = model.cluster.map().epoch;
        model.run(100, curve);
        prop_assert_eq!(model.cluster.map().epoch, epoch, "{:#?}", model.decisions().last());
    }
}

#[test]
fn with_maxdata_a_replica_needs_room_on_disk_and_only_its_pinned_data_room_in_memory() {
    for (is_spillable, share, fits) in
        [(true, 150, true), (true, 300, false), (false, 30, false), (false, 15, true)]
    {
        let maxmemory = Some(Maxmemory { bytes: 50 * GB, maxdata: 500 * GB, ..Maxmemory::default() });
        let mut model = LoadModel { maxmemory, is_spillable, ..LoadModel::limited(4, 4, 1) };
        model.run(1, |_, _| percent(share));
        model.drain(4);
        model.run(5, |_, _| percent(share));
        let problems = model.problems();
        let lacks_room = matches!(problems[..], [Problem::NoRoom(_), ..]);
        assert_eq!((problems.is_empty(), lacks_room), (fits, !fits), "{share} %: {problems:?}");
    }
}
