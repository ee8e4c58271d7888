//! What all hosts of a run share besides the network: disks and clocks, which outlive them, and what is recorded.
//!
//! Nothing here is a way for hosts to learn of each other; they only report.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use meridian_node::{Member, Shards};
use meridian_raft::Leadership;
use meridian_rt::{
    clock::Skew,
    disk::{SimDisk, SimDisks},
};
use meridian_testkit::ListTransaction;
use meridian_topology::{
    Administrators, Backups, ClusterId, ClusterMap, Database, DatabaseId, Epoch, Format, NodeId, NodeInfo,
    NodeState, Region, ReplicaRole, ShardId, ShardInfo, SlotMap, Zone,
};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use crate::{
    damage::Original,
    draw::Draw,
    history::History,
    invariants::{
        Violation,
        equal_states::EqualStates,
        follower_reads::{Acknowledged, Session},
        jobs_in_order::JobLedger,
        one_home::OneHome,
        one_leader::OneLeader,
        one_map::OneMap,
        one_reader::OneReader,
        progress::Progress,
    },
    node::Order,
    scenario::{Scenario, node_name},
    trace::Trace,
    workload::{dead_waiters::Waiters, sessions::CarriedSession},
};

/// Where nodes listen for each other and for routers.
pub(crate) const PORT: u16 = 7000;

/// What clients are to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Go on.
    Work,
    /// Finish what is under way; one of them then reads everything once more.
    Finish,
}

/// A node in one of its lives.
pub(crate) struct Running {
    /// Its name in the cluster, which need not be its host's.
    pub(crate) id: NodeId,
    pub(crate) shards: Arc<Shards>,
    pub(crate) member: Option<Arc<Member>>,
    pub(crate) orders: mpsc::UnboundedSender<Order>,
    /// What was last seen of who leads, by shard.
    pub(crate) seen: BTreeMap<ShardId, Leadership>,
    /// It was asked to stop, and may have.
    pub(crate) asked_to_stop: bool,
    /// Where `orders` go, until the node takes them.
    taken: Option<mpsc::UnboundedReceiver<Order>>,
}

impl Running {
    pub(crate) fn new(id: NodeId, shards: Arc<Shards>, member: Option<Arc<Member>>) -> Running {
        let (orders, taken) = mpsc::unbounded_channel();
        Running {
            id,
            shards,
            member,
            orders,
            seen: BTreeMap::new(),
            asked_to_stop: false,
            taken: Some(taken),
        }
    }
}

/// Shared by all hosts of a run.
pub(crate) struct World {
    pub(crate) scenario: Scenario,
    pub(crate) trace: Arc<Trace>,
    pub(crate) history: History,
    pub(crate) lists: Mutex<Vec<ListTransaction>>,
    pub(crate) jobs: Mutex<JobLedger>,
    pub(crate) nodes: Mutex<BTreeMap<NodeId, Running>>,
    pub(crate) one_leader: Mutex<OneLeader>,
    pub(crate) one_map: Mutex<OneMap>,
    pub(crate) one_reader: Mutex<OneReader>,
    pub(crate) one_home: Mutex<OneHome>,
    pub(crate) equal_states: Mutex<EqualStates<meridian_node::Shard>>,
    pub(crate) progress: Mutex<Progress>,
    pub(crate) acknowledged: Mutex<Acknowledged>,
    pub(crate) waiters: Mutex<Waiters>,
    /// One that a client has left for the next.
    pub(crate) session: Mutex<Session>,
    /// The session whose token was issued last.
    pub(crate) carried: Mutex<CarriedSession>,
    /// The shards that have passed the consistency check at the end.
    pub(crate) checked: Mutex<BTreeSet<ShardId>>,
    /// The nodes with a damaged file, and those of them that have refused to start.
    pub(crate) damaged: Mutex<BTreeMap<NodeId, Original>>,
    pub(crate) refused: Mutex<BTreeSet<NodeId>>,
    violations: Mutex<Vec<Violation>>,
    /// How often hosts with a node have started.
    lives: Mutex<BTreeMap<String, u32>>,
    disks: SimDisks,
    skews: BTreeMap<NodeId, Skew>,
    map: watch::Sender<Arc<ClusterMap>>,
    phase: watch::Sender<Phase>,
    /// Clients that have not finished.
    working: watch::Sender<usize>,
    numbers: AtomicU64,
}

impl World {
    pub(crate) fn new(scenario: Scenario, trace: Arc<Trace>) -> Arc<World> {
        let map = static_map(&scenario);
        Arc::new(World {
            trace,
            history: History::default(),
            lists: Mutex::default(),
            jobs: Mutex::default(),
            nodes: Mutex::default(),
            one_leader: Mutex::default(),
            one_map: Mutex::default(),
            one_reader: Mutex::default(),
            one_home: Mutex::default(),
            equal_states: Mutex::default(),
            progress: Mutex::default(),
            acknowledged: Mutex::default(),
            waiters: Mutex::default(),
            session: Mutex::default(),
            carried: Mutex::default(),
            checked: Mutex::default(),
            damaged: Mutex::default(),
            refused: Mutex::default(),
            violations: Mutex::default(),
            lives: Mutex::default(),
            disks: SimDisks::new(Draw::new(scenario.seed, 2).next_u64()),
            skews: scenario.node_ids().map(|node| (node, Skew::default())).collect(),
            map: watch::Sender::new(Arc::new(map)),
            phase: watch::Sender::new(Phase::Work),
            working: watch::Sender::new(0),
            numbers: AtomicU64::new(0),
            scenario,
        })
    }

    pub(crate) fn disk(&self, node: NodeId) -> SimDisk {
        self.disks.host(&node_name(node))
    }

    /// The disk of a host without a node.
    pub(crate) fn client_disk(&self, host: &str) -> SimDisk {
        self.disks.host(host)
    }

    pub(crate) fn skew(&self, node: NodeId) -> &Skew {
        &self.skews[&node]
    }

    pub(crate) fn map(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.map.subscribe()
    }

    /// A node runs; returns what it is ordered to do.
    pub(crate) fn runs(&self, host: NodeId, mut running: Running) -> mpsc::UnboundedReceiver<Order> {
        let orders = running.taken.take().expect("a life is registered once");
        *self.lives.lock().entry(node_name(host)).or_default() += 1;
        self.nodes.lock().insert(host, running);
        orders
    }

    /// Whether a host has lived before. Clients are no hosts that die.
    pub(crate) fn has_restarted(&self, host: &str) -> bool {
        self.lives.lock().get(host).is_some_and(|lives| *lives > 1)
    }

    /// A number that nobody else gets in this run.
    pub(crate) fn number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// Records in the trace, from inside a host.
    pub(crate) fn note(&self, what: impl AsRef<str>) {
        self.trace.add(now(), what);
    }

    /// Records what must not have happened, if it has.
    pub(crate) fn demand(&self, holds: Result<(), Violation>) {
        if let Err(violation) = holds {
            self.violations.lock().push(violation);
        }
    }

    /// The first thing that must not have happened.
    pub(crate) fn violation(&self) -> Option<Violation> {
        self.violations.lock().first().cloned()
    }

    pub(crate) fn set_phase(&self, phase: Phase) {
        self.phase.send_replace(phase);
    }

    pub(crate) fn finishing(&self) -> bool {
        *self.phase.borrow() == Phase::Finish
    }

    /// Waits until clients are to finish.
    pub(crate) async fn finish(&self) {
        let mut phase = self.phase.subscribe();
        phase.wait_for(|phase| *phase == Phase::Finish).await.expect("the world holds the sender");
    }

    /// Counts a client until what is returned is dropped.
    pub(crate) fn at_work(self: &Arc<Self>) -> AtWork {
        self.working.send_modify(|working| *working += 1);
        AtWork(Arc::clone(self))
    }

    /// Waits until no client is at work.
    pub(crate) async fn all_finished(&self) {
        let mut working = self.working.subscribe();
        working.wait_for(|working| *working == 0).await.expect("the world holds the sender");
    }
}

/// A client that has not finished.
pub(crate) struct AtWork(Arc<World>);

impl Drop for AtWork {
    fn drop(&mut self) {
        self.0.working.send_modify(|working| *working -= 1);
    }
}

/// Microseconds since the simulation began, inside a host.
pub(crate) fn now() -> u64 {
    turmoil::sim_elapsed().expect("called inside a host").as_micros() as u64
}

/// The cluster of a run, all of whose nodes may have replicas of all shards.
pub(crate) const CLUSTER: ClusterId = ClusterId(0x51b);
/// Equal on all replicas, as a cluster's is.
pub(crate) const HASH_SEED: u128 = 0x0123_4567_89ab_cdef_0011_2233_4455_6677;

/// Where a host's node is reached.
pub(crate) fn address(host: NodeId) -> String {
    format!("{}:{PORT}", node_name(host))
}

fn static_map(scenario: &Scenario) -> ClusterMap {
    let node_info = |id: NodeId| NodeInfo {
        id,
        address: address(id),
        region: Region("here".into()),
        zone: Zone(id.to_string().into()),
        client_address: String::new(),
        version: String::new(),
        generation: 1,
        format: Format::NEWEST,
        state: NodeState::Active,
        listeners: BTreeMap::new(),
        secret: 0,
    };
    let shard_info = || ShardInfo {
        replicas: scenario.node_ids().map(|node| (node, ReplicaRole::Voter)).collect(),
        ..ShardInfo::default()
    };
    let mut database = Database::new("default", SlotMap::spread(&scenario.shards));
    database.limits.cross_shard = scenario.cross_shard();
    ClusterMap {
        scaling: Default::default(),
        settings: Default::default(),
        revocations: Default::default(),
        cluster: CLUSTER,
        epoch: Epoch(1),
        hash_seed: HASH_SEED,
        replication: scenario.nodes as u32,
        nodes: scenario.node_ids().map(|id| (id, node_info(id))).collect(),
        shards: scenario.shards.iter().map(|shard| (*shard, shard_info())).collect(),
        databases: [(DatabaseId::DEFAULT, database.into())].into(),
        format: Format::NEWEST,
        protected: true,
        expected_nodes: 0,
        endpoints: BTreeMap::new(),
        backups: Backups::default().into(),
        jobs: Default::default(),
        removed: BTreeSet::new(),
        administrators: Administrators::default().into(),
        prices: None,
        past_prices: BTreeMap::new(),
        name: String::new(),
        mutes: Vec::new(),
        dependents: Default::default(),
    }
}
