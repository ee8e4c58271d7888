//! The interface and data types through which the proxy queries the cluster for `INFO`, `CLUSTER` and `WAIT`.

use std::{collections::BTreeMap, fmt, net::IpAddr, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use meridian_admin::{UsersChanged, admission::NodeMemory};
use meridian_topology::{Author, DatabaseId, NodeId, ShardId, SlotRange, UserChange};

/// Statistics of one database index, summed over all shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceTotals {
    /// 0 to 15.
    pub db_index: u8,
    pub keys: u64,
    /// Number of keys with a TTL.
    pub expires: u64,
    /// Mean remaining TTL of those keys, in milliseconds.
    pub avg_ttl_ms: u64,
    /// Number of hashes that have a field with a TTL.
    pub subexpiry: u64,
    /// Bytes of the key lookup tables.
    pub table_bytes: u64,
    /// Bytes of the expiry indexes.
    pub expiry_bytes: u64,
}

/// Statistics aggregated over shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceContents {
    /// The non-empty database indexes, in ascending order.
    pub keyspaces: Vec<KeyspaceTotals>,
    pub counted: LeaderCounters,
    pub memory: MemoryUse,
    pub scripts: ScriptTotals,
    pub replication: Replication,
    /// The number of the database's search indexes, and their bytes on all its leaders. `None` if one has not reported.
    pub indexes: Option<(u64, u64)>,
    /// The time that the leaders have worked for a database other than the first.
    pub busy: Duration,
}

/// The replication state of one shard: the one with the fewest live followers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replication {
    /// The index of the last entry in the leader's log.
    pub last_index: u64,
    /// The followers in contact with the leader. INFO and ROLE add the Redis replicas.
    pub replicas: Vec<ListedReplica>,
    /// The number of followers that count as connected, although INFO and ROLE do not list them.
    pub unlisted: usize,
}

/// A replica as INFO and ROLE list it: a follower of a shard, or a Redis that replicates the database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListedReplica {
    /// The id of the replica's node, as in [`AdvertisedNode::id`].
    pub id: String,
    /// The host at which clients reach the node.
    pub host: String,
    pub port: u16,
    pub state: ListedReplicaState,
    /// The highest log index that the replica is known to have.
    pub matched: u64,
    /// Time since the leader last heard from the replica.
    pub silent_for: Duration,
}

/// The way in which a replica receives data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum ListedReplicaState {
    /// The replica receives the log.
    #[default]
    Online,
    /// The replica is so far behind that it needs a snapshot first.
    #[strum(serialize = "send_bulk")]
    GetsSnapshot,
}

/// A node that holds a part of a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HoldingNode {
    pub node: NodeId,
    /// The slots of the database that it has a replica of.
    pub slots: Vec<SlotRange>,
    /// `None` if it does not answer.
    pub memory: Option<NodeMemory>,
}

/// Memory usage and its limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryUse {
    /// Data bytes on the fullest of the nodes that lead a shard.
    pub used: u64,
    /// The part of `used` in tables and indexes, estimated from the ratio over all shards.
    pub overhead: u64,
    /// The peak of `used` since the node's process started.
    pub peak: u64,
    /// Bytes of all shards, each counted once.
    pub shards: u64,
    /// The part of `shards` that their leaders have only on disk.
    pub cold: u64,
    /// The keys that the leaders have read from disk for commands.
    pub disk_reads: u64,
    /// The `maxdata` of a node, in bytes; 0 means none.
    pub data_limit: u64,
    /// Large values that are to be freed in the background.
    pub values_to_free: u64,
    /// Bytes of the shard leaders' Raft logs.
    pub log: u64,
    /// The memory limit of a node, in bytes; 0 means unlimited.
    pub limit: u64,
    /// The eviction policy.
    pub policy: String,
}

impl MemoryUse {
    /// Bytes of keys and values, excluding tables and indexes.
    pub(crate) fn dataset(&self) -> u64 {
        self.used.saturating_sub(self.overhead)
    }

    /// The dataset as a percentage of `used`.
    pub(crate) fn dataset_percentage(&self) -> f64 {
        self.dataset() as f64 * 100.0 / self.used.max(1) as f64
    }
}

/// Statistics of scripts and functions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptTotals {
    /// Scripts that were loaded or run.
    pub cached: u64,
    /// Libraries of functions.
    pub libraries: u64,
    /// Functions in those libraries.
    pub functions: u64,
    /// Bytes of script source, summed over all shards.
    pub script_bytes: u64,
    /// Bytes of library source, summed over all shards.
    pub library_bytes: u64,
}

/// The counters of the shard leaders since they started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderCounters {
    /// Keys that expired.
    pub expired_keys: u64,
    /// Hash fields that expired.
    pub expired_fields: u64,
    /// Lookups that found their key.
    pub hits: u64,
    /// Lookups that did not find their key.
    pub misses: u64,
    /// Keys evicted because of the memory limit.
    pub evicted_keys: u64,
    /// Large values that were freed in the background.
    pub freed_values: u64,
    /// Commands that changed something.
    pub changes: u64,
    /// Calls made by scripts, by command name: the total, and the number that failed.
    pub script_calls: BTreeMap<String, [u64; 2]>,
}

/// A summary of the cluster map.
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
    /// How far this process's wall clock is ahead of that of most nodes, in milliseconds, if known.
    pub clock_offset_ms: Option<i64>,
}

/// Stands for a host that clients cannot be given, as in Redis.
pub(crate) const UNKNOWN_HOST: &str = "?";

/// A node as it is advertised to clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdvertisedNode {
    /// As in [`ClusterSummary::id`].
    pub id: String,
    /// The host at which clients reach the node; empty if it serves no clients.
    pub host: String,
    pub port: u16,
    /// The node has been unresponsive for several seconds.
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

    /// Replaces a wildcard host by `reached`, the address at which the client reached this process.
    pub(crate) fn resolve(&mut self, reached: IpAddr) {
        self.host = resolved(std::mem::take(&mut self.host), reached);
    }
}

/// The id of a node's replica listener: the node's id with a different first digit. That digit is the same for all
/// nodes of a cluster, so ids cannot collide.
pub(crate) fn replica_id(id: &str) -> String {
    let first = if id.starts_with('f') { 'e' } else { 'f' };
    std::iter::once(first).chain(id.chars().skip(1)).collect()
}

/// Splits an address into host and port; an empty host and 0 if there is no address.
pub(crate) fn host_and_port(address: &str) -> (String, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    (host.trim_matches(['[', ']']).to_owned(), port.parse().unwrap_or_default())
}

/// Replaces a wildcard host by the address that the client connected to. That is correct when all nodes run on one
/// machine.
pub(crate) fn resolved(host: String, reached: IpAddr) -> String {
    let is_any = host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    if is_any { reached.to_canonical().to_string() } else { host }
}

/// An inclusive range of slot numbers. It is displayed as in `CLUSTER NODES`: `0-99`, or `7` for a single slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AdvertisedRange {
    pub first: u16,
    pub last: u16,
}

impl fmt::Display for AdvertisedRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AdvertisedRange { first, last } = self;
        if first == last { write!(f, "{first}") } else { write!(f, "{first}-{last}") }
    }
}

/// A shard with its slots and replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardView {
    pub shard: ShardId,
    /// 40 hexadecimal digits.
    pub id: String,
    /// The slot ranges, in ascending order.
    pub runs: Vec<AdvertisedRange>,
    /// The leader's index in [`Topology::members`].
    pub leader: Option<usize>,
    /// The index of the leader, or while there is none, of the previous one.
    pub last_leader: Option<usize>,
    /// The indexes of all other nodes with a replica. While there is no leader, the previous leader is left out.
    pub followers: Vec<usize>,
}

/// The nodes of the cluster and the shards that they serve.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    pub members: Vec<AdvertisedNode>,
    /// The index in `members` of the node in this process.
    pub own: Option<usize>,
    pub shards: Vec<ShardView>,
}

/// The cluster as the proxy sees it.
pub trait ClusterView: Send + Sync + 'static {
    /// Returns the view for the users of another database.
    fn of(&self, database: DatabaseId) -> Arc<dyn ClusterView>;

    /// Summarizes the cluster map.
    fn summary(&self) -> ClusterSummary;

    /// Returns the shards, and the nodes with the addresses of their listeners of this name (empty for the default
    /// listeners).
    fn topology(&self, listener: &str) -> Topology;

    /// Aggregates the statistics of all shards, or of those in `only`. For an unresponsive node, its last report is
    /// used instead of waiting.
    fn contents(&self, only: Option<Vec<ShardId>>) -> BoxFuture<'static, KeyspaceContents>;

    /// The nodes with replicas of the database, and their current memory.
    fn holding_nodes(&self) -> BoxFuture<'static, Vec<HoldingNode>>;

    /// Waits until `wanted` followers have all entries that are now applied on these shards (on all shards if the list
    /// is empty), or until the timeout. Returns the lowest such follower count among the shards.
    fn replicas(
        &self,
        shards: Vec<ShardId>,
        wanted: u64,
        timeout: Option<Duration>,
    ) -> BoxFuture<'static, u64>;

    /// Changes users for the whole cluster, unless `author` was changed or revoked.
    fn change_users(&self, changes: Vec<UserChange>, author: Author) -> BoxFuture<'static, UsersChanged>;

    /// Waits until every reachable node has the cluster map of that epoch.
    fn spread(&self, epoch: u64) -> BoxFuture<'static, ()>;
}
