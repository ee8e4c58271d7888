//! Keeps a restore within the memory of the nodes and the quota of its database, so that it evicts nothing and makes no other
//! database refuse writes.
//!
//! The [`Footprint`] of its keys must fit before the first write. Clients go on writing meanwhile, so a [`MemoryGuard`] reads
//! the figures again and again, and stops the restore short of a limit.

use meridian_topology::Limits;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use meridian_admin::admission::{Footprint, NodeMemory, ShardBytes, Shortage, WriteCredit};
use meridian_rt::{Backoff, Retry, clock::Instant};
use meridian_topology::{ClusterMap, Database, DatabaseId, NodeCapacity, NodeId, ShardId, SlotMap};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{BackupCluster, BackupError, BackupReporter, manifest::CheckedSettings};

/// Between two readings, a restore writes at most this part of its quota's room. A key takes several times its encoded size.
const QUOTA_CREDIT_DIVISOR: u64 = 8;
/// How long a guard waits for room, since followers free the keys of a flush a moment after their leader.
const ROOM_TIMEOUT: Duration = Duration::from_secs(3);
const ROOM_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(100));
/// A node that has not answered is not asked again for this long.
const SILENT_PERIOD: Duration = Duration::from_secs(30);

/// Bytes of memory on each of some nodes.
pub type NodeBytes = BTreeMap<NodeId, u64>;

/// The memory that the running restores of one command will take. Its clones share it.
#[derive(Clone, Debug, Default)]
pub struct Reservations {
    held: watch::Sender<NodeBytes>,
    /// When each node has last failed to answer.
    silent: Arc<Mutex<BTreeMap<NodeId, Instant>>>,
}

/// The part of the [`Reservations`] that one restore holds, until this is dropped.
pub(super) struct Reservation {
    held: watch::Sender<NodeBytes>,
    bytes: NodeBytes,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.held.send_modify(|held| {
            self.bytes.iter().for_each(|(node, bytes)| *held.entry(*node).or_default() -= bytes);
            held.retain(|_, bytes| *bytes > 0);
        });
    }
}

/// Adds `more` to `sum`.
pub(super) fn add(sum: &mut NodeBytes, more: &NodeBytes) {
    for (node, bytes) in more.iter() {
        *sum.entry(*node).or_default() += bytes;
    }
}

/// The memory of the nodes that have answered, and the size of one database on each of its shards that has a leader.
#[derive(Debug, Default)]
pub(super) struct Reading {
    nodes: BTreeMap<NodeId, NodeMemory>,
    capacities: BTreeMap<NodeId, NodeCapacity>,
    sizes: ShardBytes,
}

/// The keys that a restore writes into one database.
#[derive(Clone, Copy)]
pub(super) struct Demand<'d> {
    pub(super) name: &'d str,
    pub(super) footprint: &'d Footprint,
    /// The database is closed meanwhile.
    pub(super) is_closed: bool,
    /// Its present keys are deleted first.
    pub(super) flushes: bool,
}

/// Whether the shards enforce a quota on a database. Only `maxmemory` limits the keys of `default`, whatever its `--memory`.
fn has_quota(id: DatabaseId, database: &Database) -> bool {
    id != DatabaseId::DEFAULT && database.memory_limit() > 0
}

fn holders(map: &ClusterMap, shard: ShardId) -> impl Iterator<Item = NodeId> {
    map.shards.get(&shard).into_iter().flat_map(|info| info.replicas.keys().copied())
}

/// The size and the limit of the shard that is furthest above a database's quota, if one is.
fn over_quota(database: &Database, sizes: &ShardBytes, is_closed: bool) -> Option<(u64, u64)> {
    // A quota that is divided by size is divided anew once the database is open.
    let sizes = if is_closed && database.divides_quota_by_size() {
        vec![(sizes.values().sum(), database.memory_limit())]
    } else {
        sizes.iter().map(|(shard, size)| (*size, database.memory_limit_on(*shard))).collect()
    };
    sizes.into_iter().filter(|(size, limit)| size > limit).max_by_key(|(size, limit)| size - limit)
}

fn too_small(database: &str, node: NodeId, Shortage { needed, limit }: Shortage) -> BackupError {
    BackupError::NodeTooSmall { database: database.to_owned(), node, needed, limit }
}

/// Checks that keys fit into an empty database, as for a restore. Nothing is reserved.
///
/// # Errors
/// [`BackupError::TooLarge`], [`BackupError::NodeTooSmall`] or [`BackupError::DatabaseDropped`].
#[meridian_rt::boxed]
pub async fn admit_keys(
    cluster: &BackupCluster,
    id: DatabaseId,
    footprint: &Footprint,
    reporter: &BackupReporter,
) -> Result<(), BackupError> {
    let reading =
        MemoryProbe { cluster, reservations: &Reservations::default(), reporter }.read(Some(id)).await;
    let map = cluster.router.map();
    let name = &map.databases.get(&id).ok_or(BackupError::DatabaseDropped)?.name;
    let demand = Demand { name, footprint, is_closed: true, flushes: false };
    reading.admit(&map, id, demand, &NodeBytes::new()).map(drop)
}

/// Reads the nodes of a database, and returns the weight that may be written into it after an item of `weight`. Calls that share
/// `reservations` wait only once for a node that does not answer.
///
/// # Errors
/// [`BackupError::NodeTooSmall`] if the writer must stop before that item, [`BackupError::TooLarge`] if an open database would
/// evict, or [`BackupError::DatabaseDropped`].
#[meridian_rt::boxed]
pub async fn write_credit(
    cluster: &BackupCluster,
    id: DatabaseId,
    weight: u64,
    reservations: &Reservations,
    reporter: &BackupReporter,
) -> Result<u64, BackupError> {
    let map = cluster.router.map();
    let name = &map.databases.get(&id).ok_or(BackupError::DatabaseDropped)?.name;
    MemoryProbe { cluster, reservations, reporter }.guard(id, name).credit_after(weight).await
}

impl Reading {
    /// Checks that the keys fit into an existing database besides the `reserved` bytes. Returns the growth of each node.
    ///
    /// # Errors
    /// [`BackupError::TooLarge`] or [`BackupError::NodeTooSmall`].
    pub(super) fn admit(
        &self,
        map: &ClusterMap,
        id: DatabaseId,
        demand: Demand<'_>,
        reserved: &NodeBytes,
    ) -> Result<NodeBytes, BackupError> {
        let database = map.databases.get(&id).ok_or(BackupError::DatabaseDropped)?;
        let parts = demand.footprint.on(&database.slots);
        let size = |shard: &ShardId| self.sizes.get(shard).copied().unwrap_or(0);
        let grown = parts.iter().filter(|(_, bytes)| **bytes > 0);
        let after =
            grown.map(|(shard, bytes)| (*shard, bytes + if demand.flushes { 0 } else { size(shard) }));
        // The quota of a new database comes from the same source as its keys, which have exceeded it there too.
        if has_quota(id, database)
            && !database.never_opened
            && let Some((needed, limit)) = over_quota(database, &after.collect(), demand.is_closed)
        {
            return Err(BackupError::TooLarge { database: demand.name.to_owned(), needed, limit });
        }
        let mut growth = NodeBytes::new();
        for (node, memory) in &self.nodes {
            let held =
                || parts.iter().filter(|(shard, _)| holders(map, **shard).any(|holder| holder == *node));
            let bytes: u64 = held().map(|(_, bytes)| bytes).sum();
            let freed: u64 = if demand.flushes { held().map(|(shard, _)| size(shard)).sum() } else { 0 };
            let left = NodeMemory { used: memory.used.saturating_sub(freed), ..*memory };
            let needed = bytes + reserved.get(node).copied().unwrap_or(0);
            if bytes > 0 {
                left.admit(needed).map_err(|shortage| too_small(demand.name, *node, shortage))?;
            }
            growth.extend((bytes > freed).then(|| (*node, bytes - freed)));
        }
        Ok(growth)
    }

    /// As [`Reading::admit`], for a database that is not created yet. It is assumed to get the nodes with the most room.
    ///
    /// # Errors
    /// [`BackupError::NodeTooSmall`].
    pub(super) fn admit_new(
        &self,
        map: &ClusterMap,
        settings: &CheckedSettings,
        demand: Demand<'_>,
        reserved: &NodeBytes,
    ) -> Result<NodeBytes, BackupError> {
        let shards: Vec<ShardId> =
            (1..=settings.spec.spread.clamp(1, meridian_topology::SLOT_COUNT.into())).map(ShardId).collect();
        let active: Vec<_> = self.nodes.iter().filter(|(node, _)| map.is_active(**node)).collect();
        let voters = map.group_size_for(map.requested_voters(&settings.spec.placement).min(active.len()));
        let mut growth = NodeBytes::new();
        for bytes in demand.footprint.on(&SlotMap::spread(&shards)).into_values().filter(|bytes| *bytes > 0) {
            let taken = |node| [reserved, &growth].iter().filter_map(|sum| sum.get(node)).sum::<u64>();
            let mut nodes: Vec<_> =
                active.iter().map(|(node, memory)| (**node, **memory, taken(*node))).collect();
            nodes.sort_by_key(|(_, memory, taken)| std::cmp::Reverse(memory.room().saturating_sub(*taken)));
            for (node, memory, taken) in nodes.into_iter().take(voters) {
                memory.admit(taken + bytes).map_err(|shortage| too_small(demand.name, node, shortage))?;
                *growth.entry(node).or_default() += bytes;
            }
        }
        Ok(growth)
    }

    /// The capacities that differ from those in the map.
    pub(super) fn new_capacities(&self, map: &ClusterMap) -> Vec<(NodeId, NodeCapacity)> {
        let all = self.capacities.iter().map(|(node, capacity)| (*node, *capacity));
        all.filter(|(node, capacity)| map.scaling.capacities.get(node) != Some(capacity)).collect()
    }

    /// The warning for a new database whose keys exceed the quota that was saved with them.
    pub(super) fn quota_warning(&self, id: DatabaseId, database: &Database) -> Option<String> {
        if !has_quota(id, database) {
            return None;
        }
        over_quota(database, &self.sizes, true)?;
        let name = &database.name;
        let effect = if database.limits.eviction.is_empty() {
            "its next write gets OOM"
        } else {
            "it evicts keys once it is open, as it has at the source"
        };
        Some(format!(
            "warning: {name} exceeds its quota, so {effect}: `meridian db alter {name}` raises the quota"
        ))
    }
}

/// Reads the memory of a cluster.
#[derive(Clone, Copy)]
pub(super) struct MemoryProbe<'p> {
    pub(super) cluster: &'p BackupCluster,
    pub(super) reservations: &'p Reservations,
    pub(super) reporter: &'p BackupReporter,
}

impl<'p> MemoryProbe<'p> {
    /// Reads the nodes and the sizes of a database, or else all nodes. A node that does not answer is left out, with a warning:
    /// a restore must work without it.
    pub(super) async fn read(self, database: Option<DatabaseId>) -> Reading {
        let router = &self.cluster.router;
        let map = router.map();
        let mut shards =
            database.and_then(|id| Some(map.databases.get(&id)?.slots.shards())).unwrap_or_default();
        shards.retain(|shard| !map.is_abandoned(*shard));
        let nodes: BTreeSet<NodeId> = match database {
            Some(_) => shards.iter().flat_map(|shard| holders(&map, *shard)).collect(),
            None => map.nodes.keys().copied().filter(|node| map.is_active(*node)).collect(),
        };
        let limits = database.and_then(|id| Some(&map.databases.get(&id)?.limits));
        let nodes = join_all(
            nodes.into_iter().map(|node| async move { Some((node, self.read_node(node, limits).await?)) }),
        );
        let sizes = join_all(shards.into_iter().map(|shard| async move {
            let id = database?;
            let statistics = router.leader_statistics(shard, id).await?;
            let own =
                statistics.databases.iter().find(|one| one.database == id.0).map_or(0, |own| own.data_bytes);
            Some((shard, if id == DatabaseId::DEFAULT { statistics.default_data_bytes } else { own }))
        }));
        let (nodes, sizes) = futures_util::future::join(nodes, sizes).await;
        let nodes = nodes.into_iter().flatten();
        let (nodes, capacities) =
            nodes.map(|(node, (memory, capacity))| ((node, memory), (node, capacity))).unzip();
        Reading { nodes, capacities, sizes: sizes.into_iter().flatten().collect() }
    }

    async fn read_node(self, node: NodeId, limits: Option<&Limits>) -> Option<(NodeMemory, NodeCapacity)> {
        let silent = &self.reservations.silent;
        if silent.lock().get(&node).is_some_and(|since| since.elapsed() < SILENT_PERIOD) {
            return None;
        }
        let memory = self.cluster.admin.node_memory(node, limits).await;
        if memory.is_none() && silent.lock().insert(node, Instant::now()).is_none() {
            self.reporter
                .note(&format!("warning: node {node} does not report its memory, which is not checked"));
        }
        memory
    }

    /// Reserves the room for a database's keys. The restores that run meanwhile count twice as far as they have written, so
    /// a shortage is final only once they have ended.
    ///
    /// # Errors
    /// As [`Reading::admit`].
    pub(super) async fn reserve(
        self,
        id: DatabaseId,
        demand: Demand<'_>,
    ) -> Result<Reservation, BackupError> {
        let held = &self.reservations.held;
        loop {
            // A restore that ends during the reading is in neither of the two.
            let mut reserved = held.borrow().clone();
            let reading = self.read(Some(id)).await;
            for (node, bytes) in held.borrow().iter() {
                reserved.entry(*node).and_modify(|before| *before = (*before).max(*bytes)).or_insert(*bytes);
            }
            match reading.admit(&self.cluster.router.map(), id, demand, &reserved) {
                Ok(bytes) => {
                    held.send_modify(|held| add(held, &bytes));
                    return Ok(Reservation { held: held.clone(), bytes });
                }
                // Cannot fail: `held` is the sender.
                Err(BackupError::NodeTooSmall { .. }) if !reserved.is_empty() => {
                    drop(held.subscribe().wait_for(BTreeMap::is_empty).await);
                }
                Err(error) => return Err(error),
            }
        }
    }

    pub(super) fn guard(self, id: DatabaseId, name: &'p str) -> MemoryGuard<'p> {
        MemoryGuard { probe: self, id, name, credit: WriteCredit::new(0) }
    }
}

/// Grants the writes of one restore, as far as the last reading has room for them.
pub(super) struct MemoryGuard<'g> {
    probe: MemoryProbe<'g>,
    id: DatabaseId,
    name: &'g str,
    credit: WriteCredit,
}

impl MemoryGuard<'_> {
    /// Whether an item of this weight may be written without a new reading.
    pub(super) fn spend(&mut self, weight: u64) -> bool {
        self.credit.spend(weight)
    }

    /// Reads the memory again, and grants an item of this weight. No write may be in flight.
    ///
    /// # Errors
    /// As [`Reading::admit`].
    pub(super) async fn renew(&mut self, weight: u64) -> Result<(), BackupError> {
        let retry = Retry::within(ROOM_BACKOFF, ROOM_TIMEOUT);
        let credit = retry.run(|| self.credit_after(weight), |_| true).await?;
        self.credit = WriteCredit::new(credit);
        Ok(())
    }

    async fn credit_after(&self, weight: u64) -> Result<u64, BackupError> {
        let reading = self.probe.read(Some(self.id)).await;
        let mut credit = u64::MAX;
        for (node, memory) in reading.nodes {
            credit = credit
                .min(memory.credit_after(weight).map_err(|shortage| too_small(self.name, node, shortage))?);
        }
        let map = self.probe.cluster.router.map();
        // At its quota, a closed database refuses the write, and only an open one would evict.
        let evicts = |database: &Database| {
            has_quota(self.id, database) && database.fence.is_open() && !database.limits.eviction.is_empty()
        };
        if let Some(database) = map.databases.get(&self.id).filter(|database| evicts(database)) {
            for (shard, size) in reading.sizes {
                let needed = size + weight;
                let limit = database.memory_limit_on(shard);
                let too_large = || BackupError::TooLarge { database: self.name.to_owned(), needed, limit };
                credit = credit.min(limit.checked_sub(needed).ok_or_else(too_large)? / QUOTA_CREDIT_DIVISOR);
            }
        }
        Ok(credit)
    }
}

#[cfg(test)]
mod tests;
