//! Property test of the state machine together with the planner: any sequence of commands, faults and steps ends in
//! the desired state or in blockers, and the remedy of a blocker removes it.

mod authors;
mod backups;
mod jobs;
mod journal;
mod live;
mod load;
mod scaling;
mod usage;

use std::collections::{BTreeMap, BTreeSet};

use meridian_proto::{
    convert::{bytes_of_u128, runs_of},
    meta::{self, command::Kind},
};
use meridian_topology::{
    ClusterMap, Database, DatabaseMode, Durability, Fence, Format, NodeId, NodeState, Placement, Region,
    ShardId, ShardInfo, Survive,
};
use proptest::{collection::vec, prelude::*};

use crate::{
    liveness::LiveNodes,
    plan::{
        self, Blocker, Cause, MemoryFigures, NextStep, NodeTrouble, Problem, SlotStep, Stalls, Step, Subject,
    },
    state::MetaState,
};

const REGIONS: [&str; 3] = ["a", "b", "c"];
const NAMES: [&str; 3] = ["default", "x", "y"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeFault {
    Silent,
    Lost,
    Reported(NodeTrouble),
}

#[derive(Clone, Debug)]
enum ClusterEvent {
    Create(usize, Placement, u32),
    Alter(usize, Placement, u32),
    Drop(usize),
    Join(usize),
    Mark(usize, NodeState),
    Break(usize, NodeFault),
    Mend(usize),
    /// A node is lost for good, and `recover` runs.
    Recover(usize),
    /// Turns the rejection of slot moves by their target shards on or off.
    Refuse(bool),
    /// Sets the endpoint of a region to this port, or removes it.
    Endpoint(usize, Option<u16>),
    /// Records a database for some seconds.
    Record(usize, u32),
    Backup(backups::BackupEvent),
    Job((usize, jobs::JobEvent, bool)),
    Usage(usage::UsageEvent),
    Journal(journal::JournalEvent),
    Scaling(scaling::ScalingEvent),
    Author((usize, authors::AuthorEvent)),
    /// Closes or opens a database. The change is based on its current fence, or on the one before.
    Fence {
        name: usize,
        closes: bool,
        is_stale: bool,
    },
    /// Begins the live migration of a database, or tries to take it to a step.
    Live(usize, meridian_topology::LiveStep),
    /// Takes one of the steps that are due.
    Step(usize),
}

fn event() -> impl Strategy<Value = ClusterEvent> {
    let placement = || {
        (0_usize..4, any::<bool>(), prop::sample::select(vec![0, 0, 1, 3, 5]), 0_usize..6).prop_map(
            |(home, region, voters, read)| {
                let named = |index: usize| REGIONS.get(index).map(|name| Region((*name).into()));
                let survive = if region && voters != 1 { Survive::Region } else { Survive::Zone };
                Placement {
                    home: named(home),
                    survive,
                    voters,
                    read_regions: named(read).into_iter().collect(),
                    durability: if read == 5 { Durability::Memory } else { Durability::Disk },
                }
            },
        )
    };
    let troubles = [
        NodeTrouble::WrongClock,
        NodeTrouble::DiskFull,
        NodeTrouble::DiskFullForLong,
        NodeTrouble::DiskStalled,
        NodeTrouble::Unreachable,
    ];
    let faults =
        [vec![NodeFault::Silent, NodeFault::Lost], troubles.map(NodeFault::Reported).to_vec()].concat();
    let states = vec![NodeState::Active, NodeState::Drained, NodeState::Leaving];
    prop_oneof![
        3 => (1_usize..3, placement(), 0_u32..3).prop_map(|(name, placement, spread)| ClusterEvent::Create(name, placement, spread)),
        4 => (0_usize..3, placement(), 0_u32..4).prop_map(|(name, placement, spread)| ClusterEvent::Alter(name, placement, spread)),
        1 => (1_usize..3).prop_map(ClusterEvent::Drop),
        1 => (0_usize..3).prop_map(ClusterEvent::Join),
        1 => (0_usize..9, prop::sample::select(states)).prop_map(|(node, state)| ClusterEvent::Mark(node, state)),
        2 => (0_usize..9, prop::sample::select(faults)).prop_map(|(node, fault)| ClusterEvent::Break(node, fault)),
        1 => (0_usize..9).prop_map(ClusterEvent::Mend),
        1 => (0_usize..9).prop_map(ClusterEvent::Recover),
        1 => any::<bool>().prop_map(ClusterEvent::Refuse),
        10 => authors::event().prop_map(ClusterEvent::Author),
        4 => usage::event().prop_map(ClusterEvent::Usage),
        20 => scaling::event().prop_map(ClusterEvent::Scaling),
        4 => journal::event().prop_map(ClusterEvent::Journal),
        1 => (0_usize..3, any::<Option<u16>>()).prop_map(|(region, port)| ClusterEvent::Endpoint(region, port)),
        2 => (0_usize..3, any::<bool>(), any::<bool>()).prop_map(|(name, closes, is_stale)| ClusterEvent::Fence { name, closes, is_stale }),
        2 => (0_usize..3, 1_u32..1000).prop_map(|(name, seconds)| ClusterEvent::Record(name, seconds)),
        4 => (0_usize..3, live::step()).prop_map(|(name, step)| ClusterEvent::Live(name, step)),
        8 => backups::event().prop_map(ClusterEvent::Backup),
        14 => jobs::event().prop_map(ClusterEvent::Job),
        24 => (0_usize..50).prop_map(ClusterEvent::Step),
    ]
}

struct ClusterModel {
    state: MetaState,
    faults: BTreeMap<NodeId, NodeFault>,
    refuses_slot_moves: bool,
    /// As the nodes have last reported it.
    memory: MemoryFigures,
    joined: u128,
    /// The wall clock of the meta leader.
    time_ms: u64,
    /// The last placement and spread that an administrator has set.
    desired: BTreeMap<&'static str, (Placement, u32)>,
    /// The last fence that was accepted for each database.
    fences: BTreeMap<&'static str, Fence>,
}

impl ClusterModel {
    fn new(regions: &[usize]) -> ClusterModel {
        let desired = [("default", Default::default())].into();
        let mut world = ClusterModel {
            state: MetaState::default(),
            faults: BTreeMap::new(),
            refuses_slot_moves: false,
            memory: MemoryFigures::default(),
            joined: 1,
            time_ms: 0,
            desired,
            fences: BTreeMap::new(),
        };
        assert!(world.apply(Kind::Initialise(meta::Initialise {
            cluster: bytes_of_u128(9),
            hash_seed: bytes_of_u128(8),
            shards: 1,
            replication: 3,
            node: Some(node(REGIONS[regions[0]], 1)),
            token: bytes_of_u128(1),
            format: Format::NEWEST.number(),
            nodes: regions.len() as u32,
            protected: true,
            scaling: meta::ScalingMode::On.into(),
        })));
        regions[1..].iter().for_each(|region| world.join(REGIONS[*region]));
        world
    }

    fn map(&self) -> &ClusterMap {
        self.state.map()
    }

    fn apply(&mut self, kind: Kind) -> bool {
        let before = self.state.clone();
        let applied =
            self.state.apply(meta::Command { kind: Some(kind), time_ms: self.time_ms, ..Default::default() });
        assert!(applied.is_ok() || self.state == before, "a refused command has changed the state");
        live::check(self.map());
        journal::check(&before, &self.state);
        scaling::check(&self.state);
        applied.is_ok()
    }

    fn join(&mut self, region: &str) {
        self.joined += 1;
        let node = Some(node(region, self.joined));
        let token = bytes_of_u128(self.joined);
        assert!(self.apply(Kind::AddNode(meta::AddNode { node, token })));
    }

    fn is_up(&self, node: NodeId) -> bool {
        let is_down = matches!(
            self.faults.get(&node),
            Some(NodeFault::Silent | NodeFault::Lost | NodeFault::Reported(NodeTrouble::Unreachable))
        );
        !is_down && !self.map().is_decommissioned(node)
    }

    fn has_quorum(&self, info: &ShardInfo) -> bool {
        2 * info.voters().filter(|node| self.is_up(*node)).count() > info.voters().count()
    }

    fn present(&self) -> LiveNodes {
        let mut present = LiveNodes { memory: self.memory.clone(), ..LiveNodes::default() };
        // Unless a load model has measured them, the slots of a move are empty.
        for transfer in plan::slot_transfers(self.map()) {
            present.memory.slots.entry((transfer.database, transfer.from)).or_default();
        }
        for node in self.map().nodes.keys().copied() {
            match self.faults.get(&node) {
                Some(NodeFault::Lost) => drop(present.lost.insert(node)),
                Some(NodeFault::Reported(trouble)) => drop(present.troubles.insert(node, *trouble)),
                _ => {}
            }
            if self.is_up(node) {
                present.nodes.insert(node);
                let held = self.map().shards.iter().filter(|(_, info)| info.replicas.contains_key(&node));
                let can_write = present.troubles.get(&node) != Some(&NodeTrouble::DiskStalled);
                if can_write {
                    present.open.extend(held.map(|(shard, _)| (node, *shard)));
                }
            }
        }
        present
    }

    fn blockers(&self) -> Vec<Blocker> {
        plan::review(&self.present().view(self.map(), &BTreeMap::new()), &Stalls::default()).blockers
    }

    /// The commands that the driver, elections and slot moves would propose now. Assumes that the meta group is
    /// available.
    fn due(&self) -> Vec<Kind> {
        let map = self.map();
        let present = self.present();
        let busy = BTreeMap::new();
        let view = present.view(map, &busy);
        let assessment = plan::assess(&view);
        let mut due = Vec::new();
        for (shard, info) in &map.shards {
            let is_led =
                info.leader_hint.is_some_and(|leader| self.is_up(leader)) && info.durability.is_confirmed();
            if let Some(heir) = info.voters().find(|node| self.is_up(*node))
                && !is_led
                && self.has_quorum(info)
            {
                due.push(elected(map, *shard, heir, false));
            }
        }
        due.extend(plan::steps(&view, &assessment).into_iter().filter_map(|step| self.outcome(step)));
        for (id, database) in map.databases.iter() {
            let all_serve =
                database.uses().all(|shard| map.is_abandoned(shard) || self.has_quorum(&map.shards[&shard]));
            due.extend(match (plan::next_slot_move_step(&view, &assessment, *id), &database.moving) {
                (_, Some(moving)) => all_serve.then(|| {
                    let arrived = !moving.given_up && !self.refuses_slot_moves;
                    Kind::EndMove(meta::EndMove {
                        database: id.0,
                        version: moving.version,
                        arrived,
                        ..Default::default()
                    })
                }),
                _ if database.dropped => {
                    all_serve.then_some(Kind::ForgetDatabase(meta::ForgetDatabase { database: id.0 }))
                }
                _ if database.refusal.is_some() && self.refuses_slot_moves => None,
                (NextStep::Step(SlotStep::AddShard), _) => {
                    Some(Kind::AddShard(meta::AddShard { database: id.0, ..Default::default() }))
                }
                (NextStep::Step(SlotStep::Move { to, runs }), _) => Some(Kind::BeginMove(meta::BeginMove {
                    database: id.0,
                    to: to.0,
                    runs: runs_of(&runs, ShardId::META),
                })),
                _ => None,
            });
        }
        let used: BTreeSet<ShardId> = map.databases.values().flat_map(|database| database.uses()).collect();
        let unused = map.shards.keys().filter(|shard| **shard != ShardId::META && !used.contains(shard));
        due.extend(unused.map(|shard| Kind::RemoveShards(meta::RemoveShards { shards: vec![shard.0] })));
        let leaving =
            map.nodes.values().filter(|node| matches!(node.state, NodeState::Leaving | NodeState::Lost));
        let empty =
            leaving.filter(|node| map.shards.values().all(|info| !info.replicas.contains_key(&node.id)));
        due.extend(empty.map(|node| Kind::RemoveNode(meta::RemoveNode { node: node.id.0 })));
        due
    }

    /// The command that records a step, if it can succeed.
    fn outcome(&self, step: Step) -> Option<Kind> {
        let shard = step.shard();
        let info = &self.map().shards[&step.shard()];
        let placings = |nodes: Vec<u64>| vec![meta::Placing { shard: shard.0, nodes }];
        match step {
            Step::Bootstrap { voters, .. } => {
                let usable = self.map().nodes.keys().filter(|node| self.map().is_active(**node));
                let target_voters = asked(&info.placement).min(usable.count());
                assert!(
                    voters.len() / 2 >= (target_voters - 1) / 2,
                    "{voters:?} acknowledge on fewer than most of {target_voters}"
                );
                Some(Kind::FoundShards(meta::FoundShards { placings: placings(numbers(voters)) }))
            }
            Step::Place { nodes, .. } => {
                Some(Kind::PlaceReplicas(meta::PlaceReplicas { placings: placings(numbers(nodes)) }))
            }
            _ if !self.has_quorum(info) => None,
            Step::ChangeVoters { leader, voters, readers, .. } => {
                assert!(
                    2 * voters.iter().filter(|node| self.is_up(**node)).count() > voters.len(),
                    "{voters:?} have no quorum"
                );
                let voters = numbers(voters);
                let learners = numbers(readers);
                Some(record(meta::GroupRecord {
                    shard: shard.0,
                    leader: leader.0,
                    term: info.leader_term,
                    voters,
                    learners,
                    only: true,
                    ..Default::default()
                }))
            }
            Step::MoveLeader { target, .. } => Some(elected(self.map(), shard, target, true)),
        }
    }

    fn settle(&mut self) {
        for _ in 0..2000 {
            let Some(kind) = self.due().into_iter().next() else { return };
            assert!(self.apply(kind.clone()), "{kind:?} was refused");
        }
        panic!("the steps do not end: {:?}\n{:?}\n{:?}", self.due(), self.map().shards, self.memory);
    }

    /// Simulates `meridian recover` with these lost nodes.
    fn recover(&mut self, lost: &[NodeId]) {
        let state = meta::NodeState::Lost.into();
        if !self.apply(Kind::SetNodeState(meta::SetNodeState { nodes: numbers(lost.iter().copied()), state }))
        {
            return;
        }
        for (shard, info) in self.map().shards.clone() {
            let gone = info.voters().filter(|node| self.map().is_decommissioned(*node)).count();
            if gone == 0 || 2 * gone < info.voters().count() || !self.map().shards.contains_key(&shard) {
                continue;
            }
            let survivor = info.replicas.keys().copied().find(|node| !self.map().is_decommissioned(*node));
            // In this model the meta group always has a survivor.
            let any = if shard == ShardId::META {
                self.map().nodes.keys().copied().find(|node| self.map().is_active(*node))
            } else {
                None
            };
            assert!(self.apply(match survivor.or(any) {
                Some(node) => {
                    let shard = shard.0;
                    let leader = node.0;
                    let term = info.leader_term + 1;
                    record(meta::GroupRecord {
                        shard,
                        leader,
                        term,
                        voters: vec![leader],
                        learners: Vec::new(),
                        only: true,
                        ..Default::default()
                    })
                }
                None => Kind::AbandonShards(meta::AbandonShards { shards: vec![shard.0] }),
            }));
        }
    }

    fn record_database(&mut self, name: &str, seconds: u32) {
        let Some((id, database)) = self.map().database_named(name) else { return };
        let before = database.recording;
        assert!(self.apply(Kind::RecordDatabase(meta::RecordDatabase { database: id.0, seconds })));
        let after = self.map().databases[&id].recording.unwrap();
        assert_eq!(after.id, before.map_or(self.map().epoch.0, |before| before.id));
        assert!(before.is_none_or(|before| before.until_ms <= after.until_ms));
    }

    fn set_fence(&mut self, name: &'static str, closes: bool, is_stale: bool) {
        let Some((id, database)) = self.map().database_named(name) else { return };
        let current = database.fence.token;
        let is_refused = is_stale || database.live.is_some();
        let mode = if closes { DatabaseMode::Loading } else { DatabaseMode::Open };
        let seen = current.wrapping_sub(is_stale.into());
        let fence = Fence::new(mode, current + 1);
        let restore = self.time_ms.is_multiple_of(2).then_some(meta::RestoreMark {
            request: current,
            source_ms: self.time_ms,
            keys_hash: current,
            stage: (current % 4) as i32,
            has_users: closes,
        });
        let change = meta::SetFence { database: id.0, seen, fence: Some(fence.into()), restore };
        assert_eq!(self.apply(Kind::SetFence(change)), !is_refused);
        if self.time_ms.is_multiple_of(4) {
            assert!(self.apply(Kind::EndRestore(meta::EndRestore { request: current })));
            assert_eq!(self.map().restored_by(current).count(), 0);
        }
        self.fences.extend((!is_refused).then_some((name, fence)));
    }

    fn happen(&mut self, event: ClusterEvent) {
        let nodes: Vec<NodeId> = self.map().nodes.keys().copied().collect();
        let node = |index: usize| nodes[index % nodes.len()];
        match event {
            ClusterEvent::Backup(event) => self.happen_to_backups(event),
            ClusterEvent::Job(event) => self.happen_to_job(event),
            ClusterEvent::Scaling(event) => self.happen_to_scaling(event),
            ClusterEvent::Author(event) => self.happen_to_author(event),
            ClusterEvent::Usage(event) => self.happen_to_usage(event),
            ClusterEvent::Journal(event) => self.happen_to_journal(event),
            ClusterEvent::Endpoint(region, port) => {
                let http =
                    port.map(|port| meta::Endpoint { tls: true, host: "kv".to_owned(), port: port.into() });
                self.apply(Kind::SetEndpoints(meta::RegionEndpoints {
                    region: REGIONS[region].to_owned(),
                    redis: None,
                    http,
                }));
            }
            ClusterEvent::Create(name, ref placement, spread)
            | ClusterEvent::Alter(name, ref placement, spread) => {
                let text = NAMES[name].to_owned();
                let placement_message = Some(placement.into());
                let kind = match event {
                    ClusterEvent::Create(..) => Kind::CreateDatabase(meta::CreateDatabase {
                        name: text,
                        placement: placement_message,
                        spread,
                        ..Default::default()
                    }),
                    _ => Kind::SetPlacement(meta::SetPlacement {
                        name: text,
                        placement: placement_message,
                        spread,
                        founders: Vec::new(),
                    }),
                };
                if self.apply(kind) {
                    self.desired.insert(NAMES[name], (placement.clone(), spread));
                }
            }
            ClusterEvent::Drop(name) => {
                self.apply(Kind::DropDatabase(meta::DropDatabase { name: NAMES[name].to_owned() }));
                self.desired.remove(NAMES[name]);
                self.fences.remove(NAMES[name]);
            }
            ClusterEvent::Fence { name, closes, is_stale } => self.set_fence(NAMES[name], closes, is_stale),
            ClusterEvent::Record(name, seconds) => self.record_database(NAMES[name], seconds),
            ClusterEvent::Live(name, step) => self.take_live_step(NAMES[name], step),
            ClusterEvent::Join(region) => self.join(REGIONS[region]),
            ClusterEvent::Mark(index, state) => {
                self.apply(Kind::SetNodeState(meta::SetNodeState {
                    nodes: vec![node(index).0],
                    state: meta::NodeState::from(state).into(),
                }));
            }
            ClusterEvent::Break(index, fault) => drop(self.faults.insert(node(index), fault)),
            ClusterEvent::Mend(index) => drop(self.faults.remove(&node(index))),
            ClusterEvent::Recover(index) => self.recover(&[node(index)]),
            ClusterEvent::Refuse(refuses) => self.refuses_slot_moves = refuses,
            ClusterEvent::Step(index) => {
                let due = self.due();
                if let Some(kind) = due.get(index % due.len().max(1)) {
                    assert!(self.apply(kind.clone()), "{kind:?} was refused");
                }
            }
        }
    }

    /// The requirement of a placement that a shard misses, computed independently of the planner.
    fn shortfall(&self, shard: ShardId, placement: &Placement) -> Option<&'static str> {
        let map = self.map();
        let info = &self.map().shards[&shard];
        let region = |node: NodeId| &map.nodes[&node].region;
        let up = || info.voters().filter(|node| self.is_up(*node));
        let survives =
            |lost: &str| 2 * up().filter(|node| &*region(*node).0 != lost).count() > info.voters().count();
        let has_copy =
            |wanted: &Region| info.replicas.keys().any(|node| self.is_up(*node) && region(*node) == wanted);
        let checks = [
            ("a leader", self.has_quorum(info) && info.leader_hint.is_some_and(|leader| self.is_up(leader))),
            ("its copies", up().count() >= asked(placement)),
            ("its regions", placement.survive == Survive::Zone || REGIONS.into_iter().all(survives)),
            ("its home and readers", placement.home.iter().chain(&placement.read_regions).all(has_copy)),
            ("active nodes", info.replicas.keys().all(|node| map.is_active(*node))),
        ];
        checks.into_iter().find(|(_, holds)| !holds).map(|(what, _)| what)
    }

    fn is_as_desired(&self, database: &Database) -> bool {
        let shards = database.slots.shards();
        let is_alone = |shard: &ShardId| {
            self.map().databases.values().filter(|other| other.uses().any(|used| used == *shard)).count() == 1
        };
        shards.len() == database.spread.max(1) as usize
            && (database.spread == 0 || shards.iter().all(is_alone))
            && shards.iter().all(|shard| self.map().shards[shard].placement == database.placement)
            && database.next.is_none()
            && database.moving.is_none()
    }

    /// Asserts that every desired state is preserved, and is either reached or explained by a blocker.
    fn check(&self) {
        let map = self.map();
        let blockers = self.blockers();
        let is_blocked = |subject| blockers.iter().any(|blocker| blocker.subject == subject);
        for (shard, info) in &map.shards {
            let shortfall = if is_blocked(Subject::Shard(*shard)) {
                None
            } else {
                self.shortfall(*shard, &info.placement)
            };
            // A new shard waits for the meta group.
            let waits = info.replicas.is_empty() && is_blocked(Subject::Shard(ShardId::META));
            assert!(
                shortfall.is_none() || waits,
                "shard {shard} lacks {shortfall:?}: {info:?}\n{:?}\n{:?}",
                self.faults,
                map.nodes
            );
        }
        for (name, desired) in &self.desired {
            let (id, database) = map.database_named(name).unwrap();
            assert_eq!(
                (database.placement.clone(), database.spread),
                *desired,
                "the desired state of {name} is overwritten"
            );
            assert_eq!(database.fence, self.fences.get(name).copied().unwrap_or_default());
            let mut subjects =
                database.uses().chain([ShardId::META]).map(Subject::Shard).chain([Subject::Database(id)]);
            assert!(
                self.is_as_desired(database) || subjects.any(is_blocked),
                "{database:?}\n{:?}",
                map.shards
            );
        }
    }

    /// Applies the remedy that a blocker recommends.
    fn remedy(&mut self, Blocker { subject, problem }: Blocker) {
        match problem {
            Problem::NoQuorum(causes) => causes.into_iter().for_each(|cause| self.remove(cause)),
            Problem::EmptyRegion { region, cause: Cause::TooFewNodes(_), .. } => self.join(&region.0),
            Problem::NotBootstrapped { cause, .. }
            | Problem::CannotChange(cause)
            | Problem::FewCopies { cause, .. }
            | Problem::EmptyRegion { cause, .. }
            | Problem::SmallTarget { cause, .. } => self.remove(cause),
            Problem::RegionLoss { region, .. } => self.join(self.emptiest_region(&region.0)),
            Problem::DataLost => {
                let is_hit =
                    |database: &Database| database.uses().any(|shard| Subject::Shard(shard) == subject);
                let names: Vec<String> = self
                    .map()
                    .databases
                    .values()
                    .filter(|one| is_hit(one))
                    .map(|one| one.name.clone())
                    .collect();
                for name in names.into_iter() {
                    _ = self.apply(Kind::AcceptLoss(meta::AcceptLoss { name }))
                }
            }
            Problem::ShardLimit { .. } => self.join(self.emptiest_region("")),
            Problem::MoveRefused(_) => self.refuses_slot_moves = false,
            Problem::NoRoom(_) => {
                self.memory.capacities.values_mut().for_each(|capacity| capacity.memory_bytes *= 2)
            }
            Problem::ShardQuota | Problem::Stalled(_) => {
                panic!("{problem:?} cannot occur here")
            }
        }
    }

    fn remove(&mut self, cause: Cause) {
        match cause {
            Cause::TooFewNodes(count) => (0..count).for_each(|_| self.join(self.emptiest_region(""))),
            Cause::Silent(node) if self.map().is_decommissioned(node) => self.recover(&[node]),
            _ => assert!(
                self.faults.remove(&cause.node().unwrap()).is_some(),
                "{cause:?} blames a healthy node"
            ),
        }
    }

    fn emptiest_region(&self, except: &str) -> &'static str {
        let count = |name: &&str| {
            self.map()
                .nodes
                .values()
                .filter(|node| &*node.region.0 == *name && node.state == NodeState::Active)
                .count()
        };
        REGIONS.into_iter().filter(|name| *name != except).min_by_key(count).unwrap()
    }
}

/// The fewest voters that meet a placement.
fn asked(placement: &Placement) -> usize {
    if placement.voters > 0 { placement.voters as usize } else { 3 }
}

fn node(region: &str, number: u128) -> meta::Node {
    let address = format!("h{number}:1");
    let zone = number.to_string();
    meta::Node { address, zone, region: region.into(), format: Format::NEWEST.number(), ..Default::default() }
}

fn numbers(nodes: impl IntoIterator<Item = NodeId>) -> Vec<u64> {
    nodes.into_iter().map(|node| node.0).collect()
}

fn record(group: meta::GroupRecord) -> Kind {
    Kind::RecordGroups(meta::RecordGroups { groups: vec![group] })
}

fn elected(map: &ClusterMap, shard: ShardId, leader: NodeId, is_planned: bool) -> Kind {
    let info = &map.shards[&shard];
    let learners = info
        .replicas
        .iter()
        .filter(|(_, role)| **role == meridian_topology::ReplicaRole::Learner)
        .map(|(node, _)| *node);
    let voters = numbers(info.voters());
    let learners = numbers(learners);
    let mut group = meta::GroupRecord {
        shard: shard.0,
        leader: leader.0,
        term: info.leader_term + 1,
        voters,
        learners,
        durability_epoch: info.durability.changed_at.0,
        ..Default::default()
    };
    let planned = is_planned.then_some(plan::PlannedTransfer { term: info.leader_term, target: leader });
    plan::note_former_leader(map, &mut group, planned);
    record(group)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases.max(400), ..ProptestConfig::default() })]

    #[test]
    fn every_desired_state_is_reached_or_has_a_blocker_whose_remedy_works(regions in vec(0_usize..3, 1..7), events in vec(event(), 0..90), resharding in any::<Option<bool>>()) {
        let mut world = ClusterModel::new(&regions);
        for is_split in resharding.into_iter() { world.begin_resharding(is_split); }
        for event in events.into_iter() { world.happen(event); }
        world.check_backups();
        world.check_jobs();
        world.end_live_migrations();
        for _ in 0..40 {
            world.settle();
            world.check();
            prop_assert_eq!(&MetaState::decode(&world.state.encode()).unwrap(), &world.state);
            // Data loss is remedied last: a lost shard is replaced only once the slot move from it has ended, which
            // other blockers may hold up.
            let Some(blocker) = world.blockers().into_iter().min_by_key(|blocker| blocker.problem == Problem::DataLost) else {
                return Ok(());
            };
            world.remedy(blocker);
        }
        prop_assert!(false, "remedies do not help: {:?}\n{:?}\n{:?}", world.blockers(), world.faults, world.map().shards);
    }
}

#[test]
fn an_alter_is_atomic_checks_the_revision_and_is_answered_alike_when_repeated() {
    let mut world = ClusterModel::new(&[0]);
    let mut alter = |request: u128, revision: u64, home: &str| {
        let placement = Some(meta::Placement { home: home.to_owned(), ..Default::default() });
        let alter = meta::AlterDatabase {
            name: "default".to_owned(),
            revision,
            limits: Some(meta::DatabaseLimits { connections: request as u64, ..Default::default() }),
            placement: Some(meta::SetPlacement { placement, ..Default::default() }),
            ..Default::default()
        };
        let command = meta::Command {
            kind: Some(Kind::AlterDatabase(alter)),
            request: bytes_of_u128(request),
            ..Default::default()
        };
        // Round-trip through a snapshot: the retry may reach a leader that has restored one.
        world.state = MetaState::decode(&world.state.encode()).unwrap();
        let answer = world.state.apply(command).map(|applied| applied.epoch).ok();
        (answer, world.map().database_named("default").unwrap().1.limits.connections)
    };
    assert_eq!(alter(1, 0, "nowhere"), (None, 0));
    let first = alter(2, 0, "a");
    assert!(matches!(first, (Some(_), 2)));
    assert_eq!(alter(3, 0, ""), (None, 2));
    assert!(matches!(alter(4, 1, ""), (Some(_), 4)));
    assert_eq!(alter(2, 0, "a"), (first.0, 4));
}
