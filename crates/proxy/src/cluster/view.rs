//! What the proxy must know of the cluster to answer `INFO`, `CLUSTER` and `WAIT`.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use meridian_router::UsersChanged;
use meridian_topology::{DatabaseId, ShardId, UserChange};

/// Numbers of one numbered database, added up over all shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceStats {
    /// 0 to 15.
    pub db_index: u8,
    pub keys: u64,
    /// How many of them expire.
    pub expires: u64,
    /// Mean of what is left to live, of those that expire.
    pub avg_ttl_ms: u64,
    /// How many are hashes of which a field expires.
    pub subexpiry: u64,
    /// Bytes of the tables in which keys are found.
    pub table_bytes: u64,
    /// Bytes of the indexes that say when keys expire.
    pub expiry_bytes: u64,
}

/// What all shards tell of their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceContents {
    /// The numbered databases that have keys, in order.
    pub db_index: Vec<KeyspaceStats>,
    pub counted: LeaderCounters,
    pub memory: MemoryUse,
    pub scripts: ScriptStats,
    pub replication: Replication,
}

/// How the replicas of one shard keep up: the one of which the fewest do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replication {
    /// Where the leader's log ends.
    pub last_index: u64,
    /// Those of whom the leader hears.
    pub followers: Vec<FollowerView>,
}

/// A replica that follows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FollowerView {
    /// That of its node, as in [`AdvertisedNode::id`].
    pub id: String,
    /// Where clients reach its node.
    pub host: String,
    pub port: u16,
    pub state: FollowerState,
    /// It has the log up to here.
    pub matched: u64,
    /// When its leader has last heard of it.
    pub silent_for: Duration,
}

/// How a replica follows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FollowerState {
    /// By the log.
    #[default]
    Online,
    /// It lacks so much that it gets a snapshot first.
    GetsSnapshot,
}

impl FollowerState {
    /// As INFO calls it.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            FollowerState::Online => "online",
            FollowerState::GetsSnapshot => "send_bulk",
        }
    }
}

/// What data takes, and what it may take.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryUse {
    /// Bytes on the node that has the most, of those that lead.
    pub used: u64,
    /// What of that is in tables and indexes, if it is the same part as in all shards.
    pub overhead: u64,
    /// The most that `used` has been since its process started.
    pub peak: u64,
    /// Bytes of all shards, each counted once.
    pub shards: u64,
    /// Large values that are to be freed in the background.
    pub values_to_free: u64,
    /// Bytes of their leaders' logs.
    pub log: u64,
    /// What a node may have; 0 is no limit.
    pub limit: u64,
    /// Which keys go then.
    pub policy: String,
}

impl MemoryUse {
    /// Bytes of keys and values: what is not in tables and indexes.
    pub(crate) fn dataset(&self) -> u64 {
        self.used.saturating_sub(self.overhead)
    }

    /// Which part of the data this is, in percent.
    pub(crate) fn dataset_percentage(&self) -> f64 {
        self.dataset() as f64 * 100.0 / self.used.max(1) as f64
    }
}

/// What is known of scripts and functions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptStats {
    /// Scripts that were loaded or run.
    pub cached: u64,
    /// Libraries of functions.
    pub libraries: u64,
    /// Their functions.
    pub functions: u64,
    /// Bytes of the scripts' texts, in every shard that has them.
    pub script_bytes: u64,
    /// And of the libraries'.
    pub library_bytes: u64,
}

/// What leaders have counted since they started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderCounters {
    /// Keys whose time had come.
    pub expired_keys: u64,
    /// Fields of hashes whose time had come.
    pub expired_fields: u64,
    /// Keys that were looked for and there.
    pub hits: u64,
    /// Keys that were looked for and not there.
    pub misses: u64,
    /// Keys that had to go for want of memory.
    pub evicted_keys: u64,
    /// Large values that were freed in the background.
    pub freed_values: u64,
    /// Commands that changed something.
    pub changes: u64,
    /// What scripts have called, by the name of the command: how often, and how often it was answered by an error.
    pub script_calls: BTreeMap<String, [u64; 2]>,
}

/// What the cluster map says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterSummary {
    /// The id of the node in this process (or of the proxy), as 40 hexadecimal digits.
    pub id: String,
    /// Version of the map.
    pub epoch: u64,
    pub nodes: u64,
    pub shards: u64,
    /// How many slots have a shard.
    pub slots_assigned: u64,
    /// How many slots have a shard with a known leader.
    pub slots_served: u64,
    /// Shards led by the node in this process.
    pub led: u64,
    /// How far its wall clock is ahead of those of most nodes, if that is known.
    pub clock_offset_ms: Option<i64>,
}

/// A node as clients may reach it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdvertisedNode {
    /// As in [`ClusterSummary::id`].
    pub id: String,
    /// Where clients reach it; empty if it serves none.
    pub host: String,
    pub port: u16,
    /// It has not answered for some seconds.
    pub lost: bool,
    /// Host and port of its replica listener, if it has one.
    pub replica_address: Option<(String, u16)>,
}

impl AdvertisedNode {
    /// The same node as clients see it at its replica listener.
    pub(crate) fn as_replica(&self) -> Option<AdvertisedNode> {
        let (host, port) = self.replica_address.clone()?;
        Some(AdvertisedNode { id: replica_id(&self.id), host, port, lost: self.lost, replica_address: None })
    }

    /// For a client that has reached this process by that address.
    pub(crate) fn resolve(&mut self, reached: IpAddr) {
        self.host = resolved(std::mem::take(&mut self.host), reached);
    }
}

/// The id of a node at its replica listener: the first digit, which all nodes of a cluster share, is another.
pub(crate) fn replica_id(id: &str) -> String {
    let first = if id.starts_with('f') { 'e' } else { 'f' };
    std::iter::once(first).chain(id.chars().skip(1)).collect()
}

/// The parts of an address; empty and 0 if there is none.
pub(crate) fn host_and_port(address: &str) -> (String, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    (host.trim_matches(['[', ']']).to_owned(), port.parse().unwrap_or_default())
}

/// What listens on all addresses of a machine is reached by the one that the client has come to, where all are on that machine.
pub(crate) fn resolved(host: String, reached: IpAddr) -> String {
    let is_any = host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    if is_any { reached.to_canonical().to_string() } else { host }
}

/// A shard and who has it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardView {
    pub shard: ShardId,
    /// 40 hexadecimal digits.
    pub id: String,
    /// First and last slot of its runs, in order.
    pub runs: Vec<(u16, u16)>,
    /// The leader's place among [`Topology::members`].
    pub leader: Option<usize>,
    /// Places of all others that have a replica, but for the last leader while there is none.
    pub followers: Vec<usize>,
}

/// Who serves what.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    pub members: Vec<AdvertisedNode>,
    /// The place among them of the node in this process.
    pub own: Option<usize>,
    pub shards: Vec<ShardView>,
}

/// The cluster as the proxy sees it.
pub trait ClusterView: Send + Sync + 'static {
    /// The same for the users of another database.
    fn of(&self, database: DatabaseId) -> Arc<dyn ClusterView>;

    /// The map in short.
    fn summary(&self) -> ClusterSummary;

    /// The nodes, as clients reach them by the listeners of this name (empty: the usual ones), and which shards they have.
    fn topology(&self, listener: &str) -> Topology;

    /// What the shards hold; only these, if some are given. Does not wait for nodes that do not answer: what they said last
    /// counts.
    fn contents(&self, only: Option<Vec<ShardId>>) -> BoxFuture<'static, KeyspaceContents>;

    /// Waits until `wanted` replicas besides the leader have all that is applied on these shards now (none named: on
    /// all shards), or the
    /// time is over; answers how many have it.
    fn replicas(
        &self,
        shards: Vec<ShardId>,
        wanted: u64,
        timeout: Option<Duration>,
    ) -> BoxFuture<'static, u64>;

    /// Changes users for the whole cluster.
    fn change_users(&self, changes: Vec<UserChange>) -> BoxFuture<'static, UsersChanged>;

    /// Waits until every node that can be reached has the map of that epoch.
    fn spread(&self, epoch: u64) -> BoxFuture<'static, ()>;
}
