//! The cluster map: what meta decides and everybody follows.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Administrators, ClusterId, CopyOnWrite, Database, DatabaseId, Epoch, Format, NodeId, Placement, Region,
    ShardId, Slot, Zone,
};

/// Everything a proxy or node knows of the cluster, at one [`Epoch`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterMap {
    /// Which cluster this is.
    pub cluster: ClusterId,
    /// Version of this map.
    pub epoch: Epoch,
    /// Keys the hash by which keys are ordered inside a slot; drawn once, equal for all shards of the cluster.
    pub hash_seed: u128,
    /// How many voters a shard is to have, nodes permitting.
    pub replication: u32,
    /// All nodes that belong to the cluster.
    pub nodes: BTreeMap<NodeId, NodeInfo>,
    /// All data shards and the meta group ([`ShardId::META`]).
    pub shards: BTreeMap<ShardId, ShardInfo>,
    /// All databases.
    pub databases: BTreeMap<DatabaseId, CopyOnWrite<Database>>,
    /// What every node can read, and so what any of them may write.
    pub format: Format,
    /// The numbers of nodes that were taken out of the cluster. None of them comes back.
    pub removed: BTreeSet<NodeId>,
    /// Processes refuse clients of other machines while the user `default` needs no password, unless they are told otherwise.
    /// False in clusters that a version without that made: nobody who got in then is kept out.
    pub protected: bool,
    /// Tokens of administrators, and revoked certificates. Since format 5.
    pub administrators: CopyOnWrite<Administrators>,
    /// How many nodes `join` named at `init`, until the first shards are founded; 0 afterwards. Since format 5.
    pub expected_nodes: u32,
}

impl ClusterMap {
    /// The shard that owns a slot of a database.
    pub fn shard_of(&self, database: DatabaseId, slot: Slot) -> Option<ShardId> {
        self.databases.get(&database)?.slots.shard_of(slot)
    }

    /// The database that a user belongs to. Names of users are unique in the cluster, so the name is enough.
    pub fn database_of_user(&self, name: &[u8]) -> Option<DatabaseId> {
        let mut databases = self.databases.iter();
        databases.find(|(_, database)| database.users.contains_key(name)).map(|(id, _)| *id)
    }

    /// The database of that name, unless it was dropped.
    pub fn database_named(&self, name: &str) -> Option<(DatabaseId, &Database)> {
        let mut databases = self.databases.iter();
        let found = databases.find(|(_, database)| database.name == name && !database.dropped);
        found.map(|(id, database)| (*id, &**database))
    }

    /// Whether a node is to have replicas.
    pub fn is_active(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.state == NodeState::Active)
    }

    /// Whether a shard has lost all copies for good.
    pub fn is_abandoned(&self, shard: ShardId) -> bool {
        self.shards.get(&shard).is_some_and(|info| info.abandoned)
    }

    /// Whether a node has no part in the cluster any more, whatever its disk says: it was taken out, or declared lost.
    pub fn is_decommissioned(&self, node: NodeId) -> bool {
        let lost = || self.nodes.get(&node).is_some_and(|node| node.state == NodeState::Lost);
        self.removed.contains(&node) || lost()
    }
}

/// A node as the map knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeInfo {
    /// Its identity.
    pub id: NodeId,
    /// `host:port` of its gRPC listener. May change between restarts.
    pub address: String,
    /// Where it stands.
    pub region: Region,
    /// Failure domain inside the region.
    pub zone: Zone,
    /// `host:port` of its RESP listener as clients reach it; empty if it runs no proxy.
    pub client_address: String,
    /// Version of the program it last started with.
    pub version: String,
    /// Grows with every start of the node: of two addresses, that of the higher generation is the newer.
    pub generation: u64,
    /// The newest format that this program reads.
    pub format: Format,
    /// What the cluster's administrator wants of it.
    pub state: NodeState,
    /// `host:port` of its named listeners as clients reach them, by name. Since format 4.
    pub listeners: BTreeMap<String, String>,
    /// A short fingerprint of the cluster secret that it sends and is ready to require; 0 for none. Since format 5.
    pub secret: u32,
}

/// What the cluster's administrator wants of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NodeState {
    /// It has replicas.
    #[default]
    Active,
    /// It gives its replicas away and stays in the cluster.
    Drained,
    /// It gives its replicas away and is then taken out of the cluster.
    Leaving,
    /// It is gone for ever: nobody listens to it, and it is taken out once no group counts on it.
    Lost,
}

/// What a replica is to its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplicaRole {
    /// Counts for majorities.
    #[default]
    Voter,
    /// Follows the log only.
    Learner,
    /// It is to open, and its group does not know it yet. Shards without read regions call this a learner, as the first
    /// formats do.
    Placed,
}

/// A shard as the map knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardInfo {
    /// Its replicas, by node. None before it is founded, and after it is abandoned.
    pub replicas: BTreeMap<NodeId, ReplicaRole>,
    /// Who led it when meta last heard; only a hint.
    pub leader_hint: Option<NodeId>,
    /// The term in which `leader_hint` leads.
    pub leader_term: u64,
    /// The map in which it was last given a new replica.
    pub placed_at: Epoch,
    /// Where its replicas are to be.
    pub placement: Placement,
    /// It is for one database alone.
    pub exclusive: bool,
    /// All of its copies are lost. Its slots are served by nobody until an administrator accepts the loss. Since format 5.
    pub abandoned: bool,
}

impl ShardInfo {
    /// What a replica is that was placed and is not of the group yet.
    pub fn role_of_placed(&self) -> ReplicaRole {
        if self.placement.read_regions.is_empty() { ReplicaRole::Learner } else { ReplicaRole::Placed }
    }

    /// The nodes that vote in the group.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> + Clone {
        self.replicas.iter().filter(|(_, role)| **role == ReplicaRole::Voter).map(|(node, _)| *node)
    }
}
