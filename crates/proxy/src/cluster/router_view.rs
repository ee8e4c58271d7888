//! Implements the proxy's view of the cluster on top of the router.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, join_all};
use meridian_admin::UsersChanged;
use meridian_router::{KeyspaceStatistics, Link, Router, ShardStatistics};
use meridian_rt::clock::Instant;
use meridian_topology::{Author, ClusterMap, DatabaseId, NodeId, ShardId, Slot, SlotRange, UserChange};

use crate::{
    AdvertisedNode, AdvertisedRange, ClusterSummary, ClusterView, HoldingNode, KeyspaceContents,
    KeyspaceTotals, LeaderCounters, ListedReplica, ListedReplicaState, MemoryUse, Replication, ScriptTotals,
    ShardView, Topology, cluster::view::host_and_port, listener::replica_listener,
};

/// A follower that has been silent for this long is no longer reported as a replica. A healthy one responds to its
/// leader many times a second.
pub const REPLICA_TIMEOUT: Duration = Duration::from_secs(2);

/// Supplies the data for INFO, CLUSTER and WAIT from the router's cluster map and the shard leaders.
#[derive(Clone, Debug)]
pub struct RouterView {
    router: Arc<Router>,
    database: DatabaseId,
}

impl RouterView {
    /// Creates the view for the first database.
    pub fn new(router: Arc<Router>) -> RouterView {
        RouterView { router, database: DatabaseId::DEFAULT }
    }

    fn links(&self, shards: &[ShardId]) -> Vec<Arc<Link>> {
        let table = self.router.table();
        let links = (0..table.link_count()).map(|index| table.link(index));
        links.filter(|link| shards.is_empty() || shards.contains(&link.shard())).cloned().collect()
    }
}

/// The mean TTL of a number of keys.
struct MeanTtl {
    ms: u64,
    keys: u64,
}

/// The mean TTL over both sets of keys, in milliseconds.
fn average(parts: [MeanTtl; 2]) -> u64 {
    let count: u64 = parts.iter().map(|part| part.keys).sum();
    let sum: u128 = parts.iter().map(|part| u128::from(part.ms) * u128::from(part.keys)).sum();
    let average = sum.checked_div(u128::from(count)).unwrap_or_default();
    u64::try_from(average).expect("an average is no more than the largest")
}

/// Adds one shard's statistics for a database index to the totals.
fn add(sums: &mut BTreeMap<u8, KeyspaceTotals>, keyspace: &KeyspaceStatistics) {
    if keyspace.keys == 0 {
        return;
    }
    let Some(db_index) = u8::try_from(keyspace.db_index).ok() else { return };
    let sum = sums.entry(db_index).or_insert(KeyspaceTotals { db_index, ..KeyspaceTotals::default() });
    sum.keys += keyspace.keys;
    sum.avg_ttl_ms = average([
        MeanTtl { ms: sum.avg_ttl_ms, keys: sum.expires },
        MeanTtl { ms: keyspace.average_ttl_ms, keys: keyspace.expiring },
    ]);
    sum.expires += keyspace.expiring;
    sum.subexpiry += keyspace.expiring_parts;
    sum.table_bytes += keyspace.table_bytes;
    sum.expiry_bytes += keyspace.expiry_bytes;
}

/// The node id that is shown to clients.
fn member_id(map: &ClusterMap, node: NodeId) -> String {
    format!("{:032x}{:08x}", map.cluster.0, node.0)
}

/// The replication state of a shard's followers, as known to its leader and shown to the users of `database`. Their
/// addresses depend on the listener: see [`Replication::list_for`].
fn replication(router: &Router, database: DatabaseId, shard: &ShardStatistics) -> Replication {
    let map = router.map();
    // Log positions would reveal how much other databases write.
    let position = |index: u64| if database == DatabaseId::DEFAULT { index } else { 0 };
    let followers = shard.followers.iter().filter_map(|follower| {
        let silent_for = Duration::from_millis(follower.silent_ms?);
        // A process that answers as the master is not its own replica: the leader holds the other copy.
        let id = NodeId(follower.node);
        let leader = if router.node() == Some(id) { router.leader(ShardId(shard.shard)) } else { None };
        let node = map.nodes.get(&leader.unwrap_or(id))?;
        (silent_for < REPLICA_TIMEOUT).then_some(ListedReplica {
            id: member_id(&map, node.id),
            state: if follower.matched < shard.log_begins_behind {
                ListedReplicaState::GetsSnapshot
            } else {
                ListedReplicaState::Online
            },
            matched: position(follower.matched),
            silent_for,
            ..ListedReplica::default()
        })
    });
    Replication { last_index: position(shard.last_index), replicas: followers.collect(), unlisted: 0 }
}

/// Restricts a shard's statistics to one database. The first database sees them all. `None` if the shard has no slots
/// of the database.
fn seen_from(database: DatabaseId, router: &Router, shard: ShardStatistics) -> Option<ShardStatistics> {
    if database == DatabaseId::DEFAULT {
        return Some(shard);
    }
    let map = router.map();
    let known = map.databases.get(&database)?;
    if !known.slots.ranges().iter().any(|(_, owner)| owner.0 == shard.shard) {
        return None;
    }
    let own = shard.databases.into_iter().find(|one| one.database == database.0).unwrap_or_default();
    let policy = &known.limits.eviction;
    Some(ShardStatistics {
        shard: shard.shard,
        keyspaces: shard.keyspaces,
        memory_bytes: own.data_bytes,
        node_data_bytes: own.data_bytes,
        node_data_bytes_peak: own.data_bytes,
        cold_bytes: own.cold_bytes,
        disk_reads: own.disk_reads,
        maxmemory: known.memory_limit(),
        maxmemory_policy: if policy.is_empty() { "noeviction".to_owned() } else { policy.clone() },
        expired_keys: own.expired_keys,
        expired_fields: own.expired_fields,
        evicted_keys: own.evicted_keys,
        hits: own.hits,
        misses: own.misses,
        changes: own.changes,
        scripts: own.scripts,
        script_calls: own.script_calls,
        ..ShardStatistics::default()
    })
}

/// Derives the figures that need the sums of all shards.
fn complete(memory: &mut MemoryUse, database: DatabaseId, sums: &BTreeMap<u8, KeyspaceTotals>) {
    if database != DatabaseId::DEFAULT {
        // Its `maxmemory` is that of all its shards, while the default database has that of one node.
        memory.used = memory.shards;
        memory.peak = memory.shards;
    }
    let overhead: u64 = sums.values().map(|sum| sum.table_bytes + sum.expiry_bytes).sum();
    let part = overhead as f64 / memory.shards.max(1) as f64;
    memory.overhead = (memory.used as f64 * part) as u64;
}

/// See [`KeyspaceContents::indexes`]. The shard of slot 0 decides which indexes exist.
fn indexes(map: &ClusterMap, database: DatabaseId, shards: &[ShardStatistics]) -> Option<(u64, u64)> {
    let of = |id: ShardId| {
        let shard = shards.iter().find(|shard| shard.shard == id.0)?;
        Some(shard.indexes.iter().find(|one| one.database == database.0).copied().unwrap_or_default())
    };
    let slots = &map.databases.get(&database)?.slots;
    let bytes: Option<u64> = slots.shards().into_iter().map(|id| of(id).map(|own| own.memory_bytes)).sum();
    Some((of(slots.shard_of(Slot::default())?)?.count, bytes?))
}

impl ClusterView for RouterView {
    fn of(&self, database: DatabaseId) -> Arc<dyn ClusterView> {
        Arc::new(RouterView { router: Arc::clone(&self.router), database })
    }

    fn summary(&self) -> ClusterSummary {
        let map = self.router.map();
        let table = self.router.table();
        let node = self.router.node();
        let data = map.shards.iter().filter(|(shard, _)| **shard != ShardId::META);
        let leader = |shard: &ShardId| self.router.leader(*shard);
        let led_links: Vec<bool> =
            (0..table.link_count()).map(|link| leader(&table.link(link).shard()).is_some()).collect();
        let owners: Vec<usize> = Slot::all().filter_map(|slot| table.owner(self.database, slot)).collect();
        let served = owners.iter().filter(|link| led_links[**link]);
        let led = data.clone().filter(|(shard, _)| node.is_some() && leader(shard) == node);
        ClusterSummary {
            id: member_id(&map, node.unwrap_or_default()),
            epoch: map.epoch.0,
            nodes: map.nodes.len() as u64,
            shards: data.clone().count() as u64,
            slots_assigned: owners.len() as u64,
            slots_served: served.count() as u64,
            led: led.count() as u64,
            clock_offset_ms: self.router.clock_offset_ms(),
        }
    }

    fn topology(&self, listener: &str) -> Topology {
        let map = self.router.map();
        let place = |node: NodeId| map.nodes.keys().position(|known| *known == node);
        let for_replicas = replica_listener(listener);
        let members = map.nodes.values().map(|node| {
            let address = match listener {
                "" => Some(&node.client_address),
                name => node.listeners.get(name),
            };
            let (host, port) = address.map(|address| host_and_port(address)).unwrap_or_default();
            let id = member_id(&map, node.id);
            let replica_address = node.listeners.get(&for_replicas).map(|address| host_and_port(address));
            AdvertisedNode { id, host, port, lost: self.router.is_lost(node.id), replica_address }
        });
        let slots = map.databases.get(&self.database).map(|database| &database.slots);
        let runs = slots.map(|slots| slots.ranges()).unwrap_or_default();
        // The users of a database see only the shards that own its slots.
        let is_own = |shard: &ShardId| runs.iter().any(|(_, owner)| owner == shard);
        let data = map.shards.iter().filter(|(shard, _)| **shard != ShardId::META && is_own(shard));
        let shards = data.map(|(shard, info)| {
            // During an election, advertise a replica other than the last leader, which is probably down. Commands
            // sent to that replica wait for the next leader.
            let leader = self.router.leader(*shard);
            let last = leader.or(info.leader_hint);
            let own = runs.iter().filter(|(_, owner)| owner == shard);
            ShardView {
                shard: *shard,
                id: format!("{:032x}{:08x}", !map.cluster.0, shard.0),
                runs: own
                    .map(|(run, _)| AdvertisedRange { first: run.first.number(), last: run.last.number() })
                    .collect(),
                leader: leader.and_then(place),
                last_leader: last.and_then(place),
                followers: info
                    .replicas
                    .keys()
                    .filter(|node| Some(**node) != last)
                    .filter_map(|node| place(*node))
                    .collect(),
            }
        });
        Topology {
            members: members.collect(),
            own: self.router.node().and_then(place),
            shards: shards.collect(),
        }
    }

    fn contents(&self, only: Option<Vec<ShardId>>) -> BoxFuture<'static, KeyspaceContents> {
        let router = Arc::clone(&self.router);
        let database = self.database;
        Box::pin(async move {
            let mut sums: BTreeMap<u8, KeyspaceTotals> = BTreeMap::new();
            let mut counted = LeaderCounters::default();
            let mut scripts = ScriptTotals::default();
            let mut loaded = 0;
            let mut memory = MemoryUse { policy: "noeviction".to_owned(), ..MemoryUse::default() };
            let mut replication: Option<Replication> = None;
            let is_wanted = |shard: &ShardStatistics| {
                only.as_ref().is_none_or(|only| only.contains(&ShardId(shard.shard)))
            };
            router.await_commits(database).await;
            let shards = router.statistics_for(database).await;
            let indexes = indexes(&router.map(), database, &shards);
            let mut busy = Duration::ZERO;
            for shard in shards.into_iter().filter(is_wanted) {
                let counters = shard.databases.iter().find(|one| one.database == database.0);
                busy += Duration::from_micros(counters.map_or(0, |own| own.busy_micros));
                let own = self::replication(&router, database, &shard);
                let Some(shard) = seen_from(database, &router, shard) else { continue };
                if replication.as_ref().is_none_or(|least| own.replicas.len() < least.replicas.len()) {
                    replication = Some(own);
                }
                counted.expired_keys += shard.expired_keys;
                counted.expired_fields += shard.expired_fields;
                counted.evicted_keys += shard.evicted_keys;
                counted.freed_values += shard.freed_values;
                memory.values_to_free += shard.values_to_free;
                memory.used = memory.used.max(shard.node_data_bytes);
                memory.peak = memory.peak.max(shard.node_data_bytes_peak);
                memory.shards += shard.memory_bytes;
                memory.log += shard.log_bytes;
                memory.limit = shard.maxmemory;
                memory.data_limit = shard.maxdata;
                memory.cold += shard.cold_bytes;
                memory.disk_reads += shard.disk_reads;
                memory.policy = shard.maxmemory_policy;
                counted.hits += shard.hits;
                counted.misses += shard.misses;
                counted.changes += shard.changes;
                for called in shard.script_calls {
                    let count = counted.script_calls.entry(called.name).or_default();
                    count[0] += called.calls;
                    count[1] += called.failed;
                }
                let known = shard.scripts.unwrap_or_default();
                loaded = loaded.max(known.loaded);
                scripts.cached += known.run;
                scripts.libraries = scripts.libraries.max(known.libraries);
                scripts.functions = scripts.functions.max(known.functions);
                scripts.script_bytes += known.script_bytes;
                scripts.library_bytes += known.library_bytes;
                for keyspace in shard.keyspaces.into_iter().filter(|keyspace| keyspace.database == database.0)
                {
                    add(&mut sums, &keyspace);
                }
            }
            complete(&mut memory, database, &sums);
            scripts.cached += loaded;
            KeyspaceContents {
                keyspaces: sums.into_values().collect(),
                counted,
                memory,
                scripts,
                replication: replication.unwrap_or_default(),
                indexes,
                busy,
            }
        })
    }

    fn holding_nodes(&self) -> BoxFuture<'static, Vec<HoldingNode>> {
        let map = self.router.map();
        let mut held: BTreeMap<NodeId, Vec<SlotRange>> = BTreeMap::new();
        for (range, shard) in map.databases.get(&self.database).iter().flat_map(|own| own.slots.ranges()) {
            for node in map.shards.get(shard).iter().flat_map(|info| info.replicas.keys()) {
                held.entry(*node).or_default().push(*range);
            }
        }
        let admin = self.router.admin();
        let limits = map.databases.get(&self.database).map(|own| own.limits.clone());
        Box::pin(async move {
            let admin = &admin;
            let limits = limits.as_ref();
            let nodes = held.into_iter().map(|(node, slots)| async move {
                HoldingNode {
                    node,
                    slots,
                    memory: admin.node_memory(node, limits).await.map(|(memory, _)| memory),
                }
            });
            join_all(nodes).await
        })
    }

    fn replicas(
        &self,
        shards: Vec<ShardId>,
        wanted: u64,
        timeout: Option<Duration>,
    ) -> BoxFuture<'static, u64> {
        let router = Arc::clone(&self.router);
        let links = self.links(&shards);
        let deadline = timeout.map(|timeout| Instant::now() + timeout);
        let wanted = u32::try_from(wanted).unwrap_or(u32::MAX);
        Box::pin(async move {
            let answers = links.iter().map(|link| router.await_replicas(link, wanted, deadline));
            join_all(answers).await.into_iter().min().map_or(0, u64::from)
        })
    }

    fn change_users(&self, changes: Vec<UserChange>, author: Author) -> BoxFuture<'static, UsersChanged> {
        let router = Arc::clone(&self.router);
        let database = self.database;
        Box::pin(async move {
            router.admin().for_author(author).change_users(database, changes, router.deadline()).await
        })
    }

    fn spread(&self, epoch: u64) -> BoxFuture<'static, ()> {
        let router = Arc::clone(&self.router);
        Box::pin(async move { router.admin().spread(epoch).await })
    }
}
