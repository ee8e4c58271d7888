//! Defines the cluster map: the state that the meta group decides and that all nodes and proxies follow.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Administrators, Backups, ClusterId, CopyOnWrite, Database, DatabaseId, Epoch, Format, NodeId, Placement,
    Region, RegionEndpoints, ShardId, Slot, Zone,
};

/// The most active nodes of a cluster. A cluster that has more keeps them.
pub const NODES_MAX: usize = 50;

/// Everything a proxy or node knows of the cluster, at one [`Epoch`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterMap {
    /// Which cluster this is.
    pub cluster: ClusterId,
    /// Version of this map.
    pub epoch: Epoch,
    /// Seeds the hash that orders keys within a slot. Generated once, and the same for all shards of the cluster.
    pub hash_seed: u128,
    /// The default number of voters per shard, if there are enough nodes.
    pub replication: u32,
    /// All nodes that belong to the cluster.
    pub nodes: BTreeMap<NodeId, NodeInfo>,
    /// All data shards and the meta group ([`ShardId::META`]).
    pub shards: BTreeMap<ShardId, ShardInfo>,
    /// All databases.
    pub databases: crate::DatabaseTable,
    /// The format that every node can read, and so the newest that any node may write.
    pub format: Format,
    /// The ids of decommissioned nodes, which can never rejoin.
    pub removed: BTreeSet<NodeId>,
    /// The default of protected mode, in which processes reject remote clients while the user `default` needs no
    /// password. False in clusters created by a version without protected mode, so that an upgrade locks no client
    /// out.
    pub protected: bool,
    /// Tokens of administrators, and revoked certificates.
    pub administrators: CopyOnWrite<Administrators>,
    /// The number of nodes that `join` named at `init`, until the first shards are bootstrapped; 0 afterwards.
    pub expected_nodes: u32,
    /// The addresses at which applications reach each region.
    pub endpoints: BTreeMap<Region, RegionEndpoints>,
    /// The backup schedule and the state of its jobs.
    pub backups: CopyOnWrite<Backups>,
    /// The requested backups and restores that run, and the last ones that have ended.
    pub jobs: CopyOnWrite<Vec<crate::Job>>,
    /// The price list, if the operator has supplied one.
    pub prices: Option<crate::Prices>,
    /// The earlier price lists, each under the month in which it was replaced; `None` where there was none.
    pub past_prices: BTreeMap<crate::Month, Option<crate::Prices>>,
    /// The tokens and jobs that end when one of their authors is revoked.
    pub dependents: BTreeMap<crate::Dependent, Vec<crate::Author>>,
    /// The name that an administrator has given the cluster; empty for none. Like `mutes`.
    pub name: String,
    /// The muted checks. Some may have ended: see [`ClusterMap::mutes_at`].
    pub mutes: Vec<crate::Mute>,
    /// How the cluster balances itself.
    pub scaling: CopyOnWrite<crate::Scaling>,
    /// The settings that override those of the processes.
    pub settings: CopyOnWrite<crate::ClusterSettings>,
    /// The users that no restore may bring back.
    pub revocations: CopyOnWrite<crate::Revocations>,
}

impl ClusterMap {
    /// The shard that owns a slot of a database.
    pub fn shard_of(&self, database: DatabaseId, slot: Slot) -> Option<ShardId> {
        self.databases.get(&database)?.slots.shard_of(slot)
    }

    /// The database that a user belongs to. User names are unique in the cluster.
    pub fn database_of_user(&self, name: &[u8]) -> Option<DatabaseId> {
        let mut databases = self.databases.candidates(name);
        databases.find(|(_, database)| database.users.contains_key(name)).map(|(id, _)| id)
    }

    /// The database of that name, unless it was dropped.
    pub fn database_named(&self, name: &str) -> Option<(DatabaseId, &Database)> {
        let mut databases = self.databases.candidates(name.as_bytes());
        databases.find(|(_, database)| database.name == name && !database.dropped)
    }

    /// The shards on which a database that is not dropped has slots.
    pub fn serving_shards(&self) -> impl Iterator<Item = ShardId> {
        self.shards
            .keys()
            .copied()
            .filter(|shard| self.databases.on(*shard).any(|(_, database)| !database.dropped))
    }

    /// A copy without the parts that grow with the number of databases: the databases and their backup records.
    #[must_use]
    pub fn without_databases(&self) -> ClusterMap {
        let mut rest = ClusterMap { databases: crate::DatabaseTable::default(), ..self.clone() };
        rest.backups.databases = crate::IdMap::default();
        rest
    }

    /// Whether a node is eligible to host replicas.
    pub fn is_active(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.state == NodeState::Active)
    }

    /// Whether a shard has replicas in more than one region.
    pub fn spans_regions(&self, shard: ShardId) -> bool {
        let replicas = self.shards.get(&shard).into_iter().flat_map(|info| info.replicas.keys());
        let mut regions = replicas.filter_map(|node| Some(&self.nodes.get(node)?.region));
        regions.next().is_some_and(|first| regions.any(|region| region != first))
    }

    /// Whether a shard has permanently lost all its replicas.
    pub fn is_abandoned(&self, shard: ShardId) -> bool {
        self.shards.get(&shard).is_some_and(|info| info.abandoned)
    }

    /// Whether a shard is [abandoned](ClusterMap::is_abandoned) or not in this map.
    pub fn is_absent_or_abandoned(&self, shard: ShardId) -> bool {
        self.shards.get(&shard).is_none_or(|info| info.abandoned)
    }

    /// Whether a node was decommissioned or declared lost. It is then no longer a member, regardless of the state on
    /// its disk.
    pub fn is_decommissioned(&self, node: NodeId) -> bool {
        let lost = || self.nodes.get(&node).is_some_and(|node| node.state == NodeState::Lost);
        self.removed.contains(&node) || lost()
    }
}

/// A node's entry in the cluster map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeInfo {
    /// The node's id.
    pub id: NodeId,
    /// `host:port` of its gRPC listener. May change between restarts.
    pub address: String,
    /// The region that the node runs in.
    pub region: Region,
    /// Failure domain inside the region.
    pub zone: Zone,
    /// `host:port` of its RESP listener as clients reach it; empty if it runs no proxy.
    pub client_address: String,
    /// Version of the program it last started with.
    pub version: String,
    /// Grows with every start of the node, so that the address with the higher generation is the newer one.
    pub generation: u64,
    /// The newest format that the node's build can read.
    pub format: Format,
    /// The node's administrative state.
    pub state: NodeState,
    /// `host:port` of its named listeners as clients reach them, by name.
    pub listeners: BTreeMap<String, String>,
    /// A short fingerprint of the cluster secret that the node sends and is ready to require; 0 for none.
    ///
    pub secret: u32,
}

/// The administrative state of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NodeState {
    /// The node hosts replicas.
    #[default]
    Active,
    /// The node's replicas move to other nodes, and it stays in the cluster.
    Drained,
    /// The node is being decommissioned: its replicas move to other nodes, and then it is removed.
    Leaving,
    /// The node was declared permanently lost. Its messages are rejected, and it is removed once no Raft group
    /// includes it.
    Lost,
}

/// The role of a replica in its Raft group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplicaRole {
    /// Counts towards the quorum.
    #[default]
    Voter,
    /// Replicates the log but does not vote.
    Learner,
    /// Assigned to a node, but not yet a member of the Raft group. Shards without read regions use `Learner` for this,
    /// as the early formats do.
    Placed,
}

/// A shard's entry in the cluster map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardInfo {
    /// The replicas, by node. Empty before the shard is bootstrapped and after it is abandoned.
    pub replicas: BTreeMap<NodeId, ReplicaRole>,
    /// The leader last reported to the meta group. Only a hint.
    pub leader_hint: Option<NodeId>,
    /// The term in which `leader_hint` leads.
    pub leader_term: u64,
    /// For a shard without a home: the leader from which a failover or a restart has taken it to another region. It
    /// returns to that node's region.
    pub former_leader: Option<NodeId>,
    /// The epoch in which the shard was last assigned a new replica.
    pub placed_at: Epoch,
    /// Where the shard's replicas should be.
    pub placement: Placement,
    /// The shard is reserved for one database.
    pub exclusive: bool,
    /// All replicas are lost. The shard's slots are unavailable until an administrator accepts the loss.
    pub abandoned: bool,
    /// Its weight, and the decisions about it.
    pub scaling: crate::ShardScaling,
    /// The state of its durability.
    pub durability: crate::ShardDurability,
}

impl ShardInfo {
    /// The role to record for a replica that is assigned but not yet a member of the Raft group.
    pub fn role_of_placed(&self) -> ReplicaRole {
        if self.placement.read_regions.is_empty() { ReplicaRole::Learner } else { ReplicaRole::Placed }
    }

    /// The nodes that vote in the group.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> + Clone {
        self.replicas.iter().filter(|(_, role)| **role == ReplicaRole::Voter).map(|(node, _)| *node)
    }
}
