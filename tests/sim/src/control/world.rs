//! The machines of a run, and the records that the operator and the checks share.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::AtomicBool},
};

use meridian_meta::Control;
use meridian_node::Member;
use meridian_rt::{
    clock::Skew,
    disk::{SimDisk, SimDisks},
};
use meridian_topology::{ClusterMap, DatabaseId, Epoch, NodeId, ShardId};
use parking_lot::Mutex;

use super::{
    comparisons::ChecksBeforeStart,
    restores,
    scenario::{Action, Scenario},
};
use crate::{draw::Draw, invariants::Violation, scenario::node_name, trace::Trace, world::now};

/// Shared by all hosts of a run. Nodes are named by their hosts.
pub(super) struct World {
    pub(super) scenario: Scenario,
    pub(super) trace: Arc<Trace>,
    pub(super) skews: BTreeMap<NodeId, Skew>,
    /// The running nodes that belong to the cluster.
    pub(super) members: Mutex<BTreeMap<NodeId, Arc<Member>>>,
    pub(super) checks_before_start: Mutex<ChecksBeforeStart>,
    /// The hosts whose process has ended at least once.
    pub(super) stopped: Mutex<BTreeSet<NodeId>>,
    /// The hosts that are to stop gracefully.
    pub(super) stopping: tokio::sync::watch::Sender<BTreeSet<NodeId>>,
    pub(super) destroyed: Mutex<BTreeSet<NodeId>>,
    pub(super) misadvertised: Mutex<Option<NodeId>>,
    /// A host whose disk is damaged, until it has refused to start.
    pub(super) must_refuse: Mutex<Option<NodeId>>,
    /// Actions that the driver takes at its next step.
    pub(super) requested: Mutex<Vec<Action>>,
    /// The keys whose writes were acknowledged.
    pub(super) acknowledged: Mutex<Vec<(DatabaseId, String)>>,
    /// The operator has run a command that may reduce copies.
    pub(super) may_have_few_copies: AtomicBool,
    /// A recovery has warned that acknowledged writes may be lost.
    pub(super) may_have_lost_writes: AtomicBool,
    /// The operator has followed all remedies.
    pub(super) has_converged: AtomicBool,
    pub(super) violation: Mutex<Option<Violation>>,
    pub(super) restores: Option<Arc<restores::Shared>>,
    /// The result of the run for people, if it is not the number of acknowledged writes.
    pub(super) summary: Mutex<Option<String>>,
    /// The clients that wait to be started beside each host's proxy.
    pub(super) clients: super::regions::PendingClients,
    /// The steps of replicas that a schedule holds.
    pub(super) gates: super::spilling::Gates,
    disks: SimDisks,
}

impl World {
    pub(super) fn new(scenario: Scenario) -> Arc<World> {
        let trace = Arc::default();
        let shared = |plan| Arc::new(restores::Shared::new(scenario.seed, plan, Arc::clone(&trace)));
        Arc::new(World {
            restores: scenario.restores.clone().map(shared),
            summary: Mutex::default(),
            clients: Default::default(),
            gates: Default::default(),
            trace,
            skews: scenario.hosts().map(|host| (host, Skew::default())).collect(),
            members: Mutex::default(),
            checks_before_start: Mutex::default(),
            stopped: Mutex::default(),
            stopping: Default::default(),
            destroyed: Mutex::default(),
            misadvertised: Mutex::default(),
            must_refuse: Mutex::default(),
            requested: Mutex::default(),
            acknowledged: Mutex::default(),
            may_have_few_copies: AtomicBool::new(false),
            may_have_lost_writes: AtomicBool::new(false),
            has_converged: AtomicBool::new(false),
            violation: Mutex::default(),
            disks: SimDisks::new(Draw::new(scenario.seed, 2).next_u64()),
            scenario,
        })
    }

    pub(super) fn disk(&self, host: NodeId) -> SimDisk {
        self.disks.host(&node_name(host))
    }

    /// Records in the trace, from inside a host.
    pub(super) fn note(&self, event: impl AsRef<str>) {
        self.trace.add(now(), event);
    }

    pub(super) fn request(&self, action: Action) {
        self.requested.lock().push(action);
    }

    /// Ends the run, unless an earlier violation does.
    pub(super) fn fail(&self, violation: Violation) {
        self.violation.lock().get_or_insert(violation);
    }

    /// The control plane of a node that leads the meta group.
    pub(super) fn meta_leader(&self) -> Option<Control> {
        let members = self.members.lock();
        // It goes by terms, because the lease of a restarted node cannot be read with this host's clock.
        let leaders = members.values().filter_map(|member| {
            let term = *member.leading().borrow().get(&ShardId::META)?;
            Some((term, member.control()?))
        });
        leaders.max_by_key(|(term, _)| *term).map(|(_, control)| control)
    }

    /// The map of a running node, if one has this epoch.
    pub(super) fn map_at(&self, epoch: Epoch) -> Option<Arc<ClusterMap>> {
        let members = self.members.lock();
        members.values().map(|member| Arc::clone(&member.map().borrow())).find(|map| map.epoch == epoch)
    }

    /// The newest map of any running node.
    pub(super) fn newest_map(&self) -> Option<Arc<ClusterMap>> {
        let members = self.members.lock();
        let maps = members.values().map(|member| Arc::clone(&member.map().borrow()));
        maps.filter(|map| map.shards.contains_key(&ShardId::META)).max_by_key(|map| map.epoch)
    }
}

/// The host of a node: each has a zone of its own.
pub(super) fn host_of(map: &ClusterMap, node: NodeId) -> Option<NodeId> {
    map.nodes.get(&node)?.zone.0.parse().ok().map(NodeId)
}

/// The node on a host.
pub(super) fn node_on(map: &ClusterMap, host: NodeId) -> Option<NodeId> {
    map.nodes.keys().copied().rfind(|node| host_of(map, *node) == Some(host))
}
