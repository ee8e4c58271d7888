//! Runs the scaler together with the state machine and the planner against load curves. The nodes report through their real
//! [gauge](crate::gauge).

mod memory;
mod splits;

use std::{collections::BTreeMap, time::Duration};

use meridian_proto::{
    admin::{ListDecisionsRequest, Maxmemory, ReportRequest},
    meta::{self, ScalingAction, ScalingDecision, ScalingOutcome, command::Kind},
};
use meridian_rt::{clock::Instant, random::mix};
use meridian_topology::{
    DatabaseId, DatabaseTable, NodeCapacity, NodeId, SIZED_SLOTS, SLOT_COUNT, ScalingMode, ShardId, Weight,
    permille, sized_runs, slot_count,
};

use super::{ClusterModel, NodeFault};
use crate::gauge::{self, BusyTime, NodeGauge, ReplicaReading};
use crate::plan::Problem;
use crate::scale::{DatabaseFigures, LoadHistory, Periods, Scaler};

const GB: u64 = 1 << 30;
/// The model's time is in minutes of the rules. Each lasts a second, so that no report is stale by the next.
const PERIODS: Periods = Periods(Duration::from_secs(5));
const DAY: u64 = 24 * 60;

/// The load of each database now, and the databases.
#[derive(Default)]
struct Loads(BTreeMap<DatabaseId, Weight>, DatabaseTable);

impl Loads {
    /// The part of a database's load that corresponds to a shard's slots.
    fn on(&self, databases: &DatabaseTable, id: DatabaseId, shard: ShardId) -> Option<Weight> {
        let slots = u64::from(slot_count(&databases.get(&id)?.slots.runs_of(shard)));
        self.0.get(&id).map(|load| load.combine(*load, |amount, _| amount * slots / u64::from(SLOT_COUNT)))
    }
}

impl DatabaseFigures for Loads {
    fn memory_bytes(&self, database: DatabaseId, shard: ShardId) -> Option<u64> {
        Some(self.on(&self.1, database, shard).map_or(0, |load| load.memory_bytes))
    }

    fn is_active(&self, database: DatabaseId) -> bool {
        self.0.contains_key(&database)
    }
}

struct LoadModel {
    cluster: ClusterModel,
    history: LoadHistory,
    scaler: Scaler,
    start: Instant,
    minute: u64,
    loads: Loads,
    commands: splits::Commands,
    /// The memory of the machines that do not have 100 GB.
    memory: BTreeMap<NodeId, u64>,
    maxmemory: Option<Maxmemory>,
    /// The data may lie on disk.
    is_spillable: bool,
    gauges: BTreeMap<NodeId, NodeGauge>,
    /// The bytes that replicas and slot moves have copied.
    copied_bytes: u64,
}

fn busy(apply_permille: u32) -> Weight {
    Weight { apply_permille, ..Weight::default() }
}

fn sized(memory_bytes: u64) -> Weight {
    Weight { memory_bytes, ..Weight::default() }
}

/// Between 0 at midnight and 1 at noon.
fn daylight(minute: u64) -> f64 {
    0.5 - (minute as f64 / DAY as f64 * std::f64::consts::TAU).cos() / 2.0
}

/// Within a tenth of 1.
fn noise(minute: u64, database: u32) -> f64 {
    0.9 + (mix(minute << 16 | u64::from(database)) % 200) as f64 / 1000.0
}

impl LoadModel {
    /// A cluster with the databases 1 to `databases`, each on `spread` shards of its own.
    fn new(regions: &[usize], databases: u32, spread: u32) -> LoadModel {
        let mut cluster = ClusterModel::new(regions);
        for number in 1..=databases {
            let create = meta::CreateDatabase { name: format!("db{number}"), spread, ..Default::default() };
            cluster
                .state
                .apply(meta::Command { kind: Some(Kind::CreateDatabase(create)), ..Default::default() })
                .unwrap();
        }
        cluster.settle();
        let history = LoadHistory::new(PERIODS);
        let scaler = Scaler::new(PERIODS, cluster.map());
        LoadModel {
            cluster,
            history,
            scaler,
            start: Instant::now(),
            minute: 0,
            loads: Loads::default(),
            commands: splits::Commands::default(),
            memory: BTreeMap::new(),
            maxmemory: None,
            is_spillable: false,
            gauges: BTreeMap::new(),
            copied_bytes: 0,
        }
    }

    fn set_mode(&mut self, mode: ScalingMode) {
        assert!(
            self.cluster
                .apply(Kind::SetScaling(meta::SetScaling { mode: meta::ScalingMode::from(mode).into() }))
        );
    }

    fn change_meta_leader(&mut self) {
        (self.history, self.scaler) = (LoadHistory::new(PERIODS), Scaler::new(PERIODS, self.cluster.map()));
    }

    fn parts(&self, shard: ShardId) -> impl Iterator<Item = (DatabaseId, Weight)> {
        let databases = &self.cluster.map().databases;
        databases.on(shard).filter_map(move |(id, _)| Some((id, self.loads.on(databases, id, shard)?)))
    }

    fn capacity(&self, node: NodeId) -> u64 {
        self.maxmemory.map_or(self.machine_memory(node), Maxmemory::data_bytes)
    }

    fn machine_memory(&self, node: NodeId) -> u64 {
        self.memory.get(&node).copied().unwrap_or(100 * GB)
    }

    fn size(&self, shard: ShardId) -> u64 {
        self.parts(shard).map(|(_, load)| load.memory_bytes).sum()
    }

    /// The share of each node's memory that its replicas take, in thousandths.
    fn memory_shares(&self) -> Vec<u32> {
        let map = self.cluster.map();
        let share = |node: &NodeId| {
            let held = map.shards.iter().filter(|(_, info)| info.replicas.contains_key(node));
            permille(held.map(|(shard, _)| self.size(*shard)).sum(), self.capacity(*node))
        };
        map.nodes.keys().map(share).collect()
    }

    /// The heartbeat of a node whose replicas have worked for `elapsed`.
    fn report(&mut self, node: NodeId, elapsed: Duration, now: Instant) -> ReportRequest {
        let mut gauge = self.gauges.remove(&node).unwrap_or_default();
        let map = self.cluster.map();
        let held = map.shards.iter().filter(|(shard, info)| shard.0 > 0 && info.replicas.contains_key(&node));
        let times: Vec<(ShardId, BusyTime)> = held.map(|(shard, _)| (*shard, BusyTime::default())).collect();
        let leads = |shard: ShardId| map.shards[&shard].leader_hint == Some(node);
        for (shard, busy) in times.iter().filter(|(shard, _)| leads(*shard)) {
            for (id, part) in self.parts(*shard).filter(|(_, part)| part.busy_permille() > 0) {
                busy.add(elapsed * part.apply_permille / 1000, &[(id, 0)]);
                busy.add_read(id, elapsed * part.read_permille / 1000);
            }
        }
        let readings = times.iter().map(|(shard, busy)| ReplicaReading {
            shard: *shard,
            memory_bytes: self.size(*shard),
            spillable_bytes: if self.is_spillable { self.size(*shard) } else { 0 },
            maxmemory: self.maxmemory,
            leads: leads(*shard),
            is_filling: false,
            busy,
        });
        let machine = NodeCapacity { cores: 2, memory_bytes: self.machine_memory(node) };
        let mut report = gauge.report(machine, &readings.collect::<Vec<_>>(), now);
        report.loads.iter_mut().for_each(|load| load.profile = self.profile(ShardId(load.shard)));
        let measure = |id: DatabaseId, shard: ShardId| {
            let per_slot = self.loads.0.get(&id).map_or(0, |load| load.memory_bytes) / u64::from(SLOT_COUNT);
            let mut sizes = vec![0; usize::from(SLOT_COUNT / SIZED_SLOTS)];
            for (run, _) in sized_runs(&[], &map.databases[&id].slots.runs_of(shard)) {
                sizes[usize::from(run.first.number() / SIZED_SLOTS)] +=
                    per_slot * u64::from(slot_count(&[run]));
            }
            leads(shard).then_some(sizes)
        };
        let report = ReportRequest { node: node.0, slot_sizes: gauge::slot_sizes(map, measure), ..report };
        self.gauges.insert(node, gauge);
        report
    }

    /// Lets all present nodes send a heartbeat, whose loads cover `elapsed`.
    fn heartbeats(&mut self, elapsed: Duration, now: Instant) {
        self.loads.1 = self.cluster.map().databases.clone();
        for node in self.cluster.present().nodes {
            let report = self.report(node, elapsed, now);
            self.history.note(&report, now);
            self.gauges.entry(node).or_default().cluster_maxmemory = self.history.memory.maxmemory(now);
        }
        self.cluster.memory = self.history.memory.figures(self.cluster.map(), now);
    }

    /// Lets `minutes` pass. `curve` gives the load of a database in a minute.
    fn run(&mut self, minutes: u64, curve: impl Fn(u32, u64) -> Weight) {
        let mut is_settled = false;
        for _ in 0..minutes {
            self.minute += 1;
            let now = self.start + Duration::from_secs(self.minute);
            self.cluster.time_ms = self.minute * 1000;
            let ids = self.cluster.map().databases.keys().skip(1);
            self.loads.0 = ids.map(|id| (*id, curve(id.0, self.minute))).collect();
            self.heartbeats(Duration::from_secs(1), now);
            // Planning in every minute would make the runs of weeks slow.
            if !is_settled || self.minute.is_multiple_of(10) {
                is_settled = true;
                self.take_steps(now);
            }
            let present = self.cluster.present();
            let idle = BTreeMap::new();
            let view = present.view(self.cluster.map(), &idle);
            let figures = (&mut self.history, &self.loads as &dyn DatabaseFigures);
            let time = (now, self.cluster.time_ms);
            if let Some(kind) = self.scaler.step(&view, figures, self.cluster.state.decisions(), time) {
                assert!(self.cluster.apply(kind.clone()), "{kind:?} was refused");
                self.heartbeats(Duration::ZERO, now);
                self.take_steps(now);
            }
        }
    }

    /// Takes the planner's steps. None may cost a voter, or overfill a node.
    fn take_steps(&mut self, now: Instant) {
        for _ in 0..2000 {
            let Some(step) = self.cluster.due().into_iter().next() else { return };
            let before = self.memory_shares();
            let voters = |model: &LoadModel| {
                let map = model.cluster.map();
                map.serving_shards().map(|shard| map.shards[&shard].voters().count()).min()
            };
            let fewest = voters(self).min(Some(3));
            if let Kind::PlaceReplicas(place) = &step {
                let placed = place.placings.iter();
                self.copied_bytes +=
                    placed.map(|one| self.size(ShardId(one.shard)) * one.nodes.len() as u64).sum::<u64>();
            }
            assert!(self.cluster.apply(step.clone()));
            self.heartbeats(Duration::ZERO, now);
            let shares = self.memory_shares();
            assert!(voters(self) >= fewest, "after {step:?}");
            assert!(
                shares.iter().zip(&before).all(|(now, before)| now <= before.max(&1000)),
                "{shares:?} after {step:?}"
            );
        }
        panic!("the steps do not end: {:?}", self.cluster.due());
    }

    fn problems(&self) -> Vec<Problem> {
        self.cluster.blockers().into_iter().map(|blocker| blocker.problem).collect()
    }

    /// The decisions about load, oldest first.
    fn decisions(&self) -> Vec<ScalingDecision> {
        let mut all =
            self.cluster.state.decisions().list(&ListDecisionsRequest { limit: 1000, ..Default::default() });
        all.retain(|decision| decision.action() != ScalingAction::SetMode);
        assert!(all.iter().all(|decision| !decision.reason.is_empty()));
        all.into_iter().rev().collect()
    }

    fn summary(&self) -> Vec<(ScalingAction, ScalingOutcome, Option<u32>)> {
        self.decisions()
            .iter()
            .map(|decision| (decision.action(), decision.outcome(), decision.database))
            .collect()
    }

    fn shard_of(&self, database: u32) -> ShardId {
        self.cluster.map().databases[&DatabaseId(database)].slots.shards()[0]
    }
}

const MOVED: (ScalingAction, ScalingOutcome) = (ScalingAction::MoveDatabase, ScalingOutcome::Done);

#[test]
fn a_heavy_writer_among_a_thousand_readers_is_the_only_one_moved_within_seven_minutes() {
    let mut model = LoadModel::new(&[0, 1, 2], 1001, 0);
    let curve = |id, _| {
        if id == 500 {
            busy(650)
        } else {
            Weight { read_permille: u32::from(id % 10 == 0), ..sized(1 << 20) }
        }
    };
    model.run(7, curve);
    assert_eq!(model.summary(), [(MOVED.0, MOVED.1, Some(500))]);
    assert_eq!(model.cluster.map().databases.count_using(model.shard_of(500)), 1);
    model.run(90, curve);
    let later = &model.decisions()[1..];
    assert!(
        later.iter().all(|one| one.action() != MOVED.0 || one.outcome() == ScalingOutcome::Refused),
        "{later:?}"
    );
    assert!(later.iter().any(|one| one.reason.contains("--spread")), "{later:?}");
    let create = meta::CreateDatabase { name: "new".to_owned(), ..Default::default() };
    assert!(model.cluster.apply(Kind::CreateDatabase(create)));
    assert_ne!(model.shard_of(1002), model.shard_of(500), "a new database avoids the busy shard");
}

#[test]
fn spikes_missing_figures_and_absent_nodes_cause_no_action() {
    let mut model = LoadModel::new(&[0, 1, 2], 2, 0);
    model.run(120, |_, minute| busy(if minute % 15 < 4 { 500 } else { 10 }));
    for _ in 0..10 {
        model.change_meta_leader();
        model.run(4, |_, _| busy(400));
    }
    let follower = model
        .cluster
        .map()
        .nodes
        .keys()
        .find(|node| model.cluster.map().shards[&ShardId(1)].leader_hint != Some(**node));
    model.cluster.faults.insert(*follower.unwrap(), NodeFault::Silent);
    model.run(30, |_, _| busy(400));
    assert_eq!(model.summary(), []);
    model.cluster.faults.clear();
    model.run(3, |_, _| busy(400));
    assert_eq!(model.summary()[0].1, ScalingOutcome::Done);
}

#[test]
fn a_moved_database_is_left_alone_also_by_a_new_meta_leader() {
    let mut model = LoadModel::new(&[0, 1, 2], 3, 0);
    model.run(7, |id, _| busy(if id == 1 { 550 } else { 50 }));
    let neighbour = meta::BeginMove { database: 2, to: model.shard_of(1).0, runs: Vec::new() };
    assert!(model.cluster.apply(Kind::BeginMove(neighbour)));
    model.cluster.settle();
    let together = |model: &LoadModel| model.shard_of(1) == model.shard_of(2);
    assert!(together(&model) && model.shard_of(1) != model.shard_of(3), "{:?}", model.decisions());
    model.change_meta_leader();
    let overload = |id, _| busy([360, 280, 10][id as usize - 1]);
    model.run(12, overload);
    assert!(together(&model), "{:?}", model.decisions());
    model.run(30, overload);
    assert!(!together(&model), "{:?}", model.decisions());
}

#[test]
fn a_full_node_gives_a_replica_away_or_the_cluster_says_how_many_nodes_are_missing() {
    let mut model = LoadModel::new(&[0, 0, 0], 4, 1);
    model.memory.insert(NodeId(2), 24 * GB);
    let curve = |_, _| sized(5 * GB);
    model.run(5, curve);
    assert_eq!(model.summary(), [(ScalingAction::MoveReplica, ScalingOutcome::Refused, None)]);
    let shortages: Vec<_> =
        model.scaler.shortages.iter().map(|one| (&*one.region, &one.nodes[..], one.missing)).collect();
    assert_eq!(shortages, [("a", &[2][..], 1)]);
    model.cluster.join("a");
    model.memory.insert(NodeId(4), 6 * GB);
    model.run(60, curve);
    assert_eq!(model.memory_shares()[3], 0, "no replica fits on the small node");
    model.cluster.join("a");
    model.run(5, curve);
    assert!(
        model.memory_shares()[1] <= 700 && model.scaler.shortages.is_empty(),
        "{:?}",
        model.memory_shares()
    );
}

#[test]
fn a_leader_moves_before_a_replica_and_the_load_is_even_again_after_a_failover() {
    let mut model = LoadModel::new(&[0, 1, 2], 6, 1);
    let leader = |model: &LoadModel, id| model.cluster.map().shards[&model.shard_of(id)].leader_hint.unwrap();
    let crowded = leader(&model, 1);
    let readers: Vec<u32> = (1..=6).filter(|id| leader(&model, *id) == crowded).take(2).collect();
    let curve =
        |id, _| Weight { read_permille: if readers.contains(&id) { 500 } else { 0 }, ..Weight::default() };
    model.run(60, curve);
    assert_eq!(model.summary(), [(ScalingAction::MoveLeader, ScalingOutcome::Done, None)]);
    let leaders = |model: &LoadModel| readers.iter().map(|id| leader(model, *id)).collect::<Vec<_>>();
    let balanced = leaders(&model);
    assert_ne!(balanced[0], balanced[1]);
    model.cluster.faults.insert(crowded, NodeFault::Silent);
    model.cluster.settle();
    model.cluster.faults.clear();
    model.run(1, curve);
    let returned = leaders(&model);
    assert!(returned[0] != returned[1] && model.summary().len() == 1, "{returned:?}");
}

#[test]
fn only_the_mode_on_acts_on_weights() {
    let outcomes = |mode| {
        let mut model = LoadModel::new(&[0, 0, 0, 0], 4, 1);
        model.set_mode(mode);
        model.memory.insert(NodeId(2), 24 * GB);
        model.run(2, |_, _| sized(GB / 100));
        let before = model.cluster.map().shards.clone();
        model.run(60, |_, _| sized(8 * GB));
        let has_moved =
            model.cluster.map().shards.iter().any(|(shard, info)| info.replicas != before[shard].replicas);
        (model.summary().first().map(|(_, outcome, _)| *outcome), has_moved, model.summary().len().min(3))
    };
    assert_eq!(outcomes(ScalingMode::Basic), (None, false, 0));
    assert_eq!(outcomes(ScalingMode::Paused), (None, false, 0));
    assert!(matches!(outcomes(ScalingMode::Advise), (Some(ScalingOutcome::Would), false, 1..=2)));
    assert!(matches!(outcomes(ScalingMode::On), (Some(ScalingOutcome::Done), true, _)));
}

#[test]
fn a_shared_shard_is_opened_when_the_others_have_their_databases() {
    let mut model = LoadModel::new(&[0, 1, 2], 2001, 0);
    assert_eq!(model.summary(), [(ScalingAction::OpenShard, ScalingOutcome::Done, Some(2001))]);
    assert_eq!([2000, 2001].map(|id| model.shard_of(id)), [ShardId(1), ShardId(2)]);
    model.set_mode(ScalingMode::Basic);
    assert_eq!(model.cluster.map().shared_shard(&Default::default(), 0), Some(ShardId(2)));
}

#[test]
fn a_database_of_a_known_size_gets_no_shared_shard_that_it_would_overfill() {
    let mut model = LoadModel::new(&[0, 1, 2], 0, 0);
    for (number, memory_bytes) in [GB, GB / 100, 3 * GB].into_iter().enumerate() {
        assert!(model.cluster.apply(Kind::CreateDatabase(meta::CreateDatabase {
            name: format!("db{number}"),
            closed: true,
            restore: Some(meta::RestoreMark::default()),
            memory_bytes,
            capacities:
                (1..=3).map(|node| meta::NodeCapacity { node, cores: 2, memory_bytes: 16 * GB }).collect(),
            ..Default::default()
        })));
        model.cluster.settle();
    }
    assert_eq!([1, 2, 3].map(|id| model.shard_of(id)), [1, 1, 2].map(ShardId));
}

#[test]
fn a_replica_does_not_gain_a_region_on_a_node_that_it_would_overfill() {
    let mut model = LoadModel::new(&[0, 0, 1], 1, 1);
    model.run(30, |_, _| sized(10 * GB));
    for (id, memory, expected) in [(4, 12 * GB, 0), (5, 14 * GB, 0), (6, 100 * GB, 100)] {
        model.cluster.join("c");
        model.memory.insert(NodeId(id), memory);
        model.run(5, |_, _| sized(10 * GB));
        assert_eq!(model.memory_shares().last(), Some(&expected));
    }
}

#[test]
fn balancing_keeps_the_regions_outside_a_small_home_region() {
    let mut model = LoadModel::new(&[0, 1, 2], 0, 0);
    let placement = meridian_topology::Placement {
        home: Some(meridian_topology::Region("a".into())),
        ..Default::default()
    };
    let placement = Some((&placement).into());
    let create = meta::CreateDatabase { name: "db1".to_owned(), placement, spread: 6, ..Default::default() };
    assert!(model.cluster.apply(Kind::CreateDatabase(create)));
    model.cluster.settle();
    model.cluster.join("b");
    model.cluster.settle();
    let map = model.cluster.map();
    assert!(map.shards.values().any(|info| info.replicas.contains_key(&NodeId(4))));
    assert!(map.shards.values().all(|info| info.replicas.contains_key(&NodeId(3))), "{:?}", map.shards);
}

#[test]
fn a_full_node_gives_a_read_replica_to_another_of_its_region() {
    let mut model = LoadModel::new(&[0, 0, 0, 1], 0, 0);
    model.memory.insert(NodeId(4), 12 * GB);
    let placement = meridian_topology::Placement {
        home: Some(meridian_topology::Region("a".into())),
        read_regions: [meridian_topology::Region("b".into())].into(),
        ..Default::default()
    };
    let placement = Some((&placement).into());
    let create = meta::CreateDatabase { name: "db1".to_owned(), placement, ..Default::default() };
    assert!(model.cluster.apply(Kind::CreateDatabase(create)));
    model.cluster.settle();
    model.cluster.join("b");
    model.cluster.settle();
    let reader =
        |model: &LoadModel| *model.cluster.map().shards[&model.shard_of(1)].replicas.keys().last().unwrap();
    assert_eq!(reader(&model), NodeId(4));
    model.run(10, |_, _| sized(10 * GB));
    assert_eq!(model.summary(), [(ScalingAction::MoveReplica, ScalingOutcome::Done, None)]);
    assert_eq!((reader(&model), model.memory_shares()[3]), (NodeId(5), 0));
}

#[test]
fn a_move_whose_target_has_replaced_another_replica_is_cancelled() {
    let mut model = LoadModel::new(&[0, 0, 0, 0], 1, 1);
    let shard = model.shard_of(1);
    let info = &model.cluster.map().shards[&shard];
    let followers: Vec<NodeId> = info.voters().filter(|node| info.leader_hint != Some(*node)).collect();
    let to = *model.cluster.map().nodes.keys().find(|node| !info.replicas.contains_key(node)).unwrap();
    let decision = ScalingDecision {
        action: ScalingAction::MoveReplica.into(),
        outcome: ScalingOutcome::Running.into(),
        shard: shard.0,
        from_node: followers[0].0,
        to_node: to.0,
        reason: "a test".to_owned(),
        ..Default::default()
    };
    assert!(model.cluster.apply(Kind::DecideScaling(decision)));
    let drain = meta::SetNodeState { nodes: vec![followers[1].0], state: meta::NodeState::Drained.into() };
    assert!(model.cluster.apply(Kind::SetNodeState(drain)));
    model.cluster.settle();
    model.run(20, |_, _| sized(GB / 100));
    assert_eq!(model.summary(), [(ScalingAction::MoveReplica, ScalingOutcome::Cancelled, None)]);
}

mod long_running {
    use super::*;

    #[test]
    fn a_database_returns_a_week_after_its_last_peak_also_under_a_new_meta_leader() {
        let mut model = LoadModel::new(&[0, 1, 2], 3, 0);
        model.run(60, |id, _| busy(if id == 1 { 550 } else { 50 }));
        let away = model.shard_of(1);
        assert_ne!(away, model.shard_of(2));
        model.change_meta_leader();
        model.run(7 * DAY, |_, _| busy(20));
        assert_eq!(model.shard_of(1), away);
        model.run(2 * DAY, |_, _| busy(20));
        assert_eq!(model.shard_of(1), model.shard_of(2));
        assert!(!model.cluster.map().shards.contains_key(&away));
    }

    #[test]
    fn a_daily_wave_causes_no_decision_after_the_second_day() {
        let mut model = LoadModel::new(&[0, 0, 1, 1, 2, 2], 6, 0);
        // Each database has its noon at another hour, and its memory follows its load.
        let curve = |id: u32, minute| {
            let level = daylight(minute + u64::from(id) * 90) * noise(minute, id);
            let peak = [0.0, 420.0, 260.0, 150.0, 90.0, 40.0, 10.0][id as usize];
            Weight {
                memory_bytes: ((2.0 + level) * GB as f64) as u64,
                apply_permille: (peak * level) as u32,
                read_permille: (peak * level / 3.0) as u32,
            }
        };
        model.run(2 * DAY, curve);
        let early = model.summary();
        assert!(early.iter().any(|(action, outcome, _)| (*action, *outcome) == MOVED), "{early:?}");
        model.run(28 * DAY, curve);
        assert_eq!(model.summary(), early);
    }

    #[test]
    fn three_new_nodes_take_their_share_of_unequal_shards_and_no_replica_moves_twice() {
        let mut model = LoadModel::new(&[0, 0, 0], 24, 1);
        let size = |id: u32| GB / 2 + GB * u64::from(id * id) / 90;
        let curve = |id, _| sized(size(id));
        model.run(30, curve);
        (0..3).for_each(|_| model.cluster.join("a"));
        model.run(240, curve);
        let shares = model.memory_shares();
        assert!(shares.iter().max().unwrap() - shares.iter().min().unwrap() <= 200, "{shares:?}");
        assert!(model.copied_bytes <= u64::from(shares[3..].iter().sum::<u32>() + 3) * GB / 10, "{shares:?}");
        let ended = (model.summary(), model.copied_bytes);
        model.run(DAY, curve);
        assert_eq!((model.summary(), model.copied_bytes), ended);
    }
}
