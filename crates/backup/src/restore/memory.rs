//! Refuses a rewind that would empty a database and then fail at a memory limit, and warns of evictions.

use std::collections::BTreeMap;

use meridian_engine::RdbItem;
use meridian_topology::{
    ClusterMap, Database, DatabaseId, ExistingKeys, NodeId, SLOT_COUNT, ShardId, slot_count, slot_of,
};

use super::{KeySource, Restore, RestoreTask};
use crate::{BackupError, ByteThrottle, config, restore_test::test_restore};

/// About the memory that a key takes besides its name and its value.
const KEY_OVERHEAD_BYTES: u64 = 48;

type ShardBytes = BTreeMap<ShardId, u64>;

pub(super) fn evicts(policy: &str) -> bool {
    !["", "noeviction"].contains(&policy)
}

/// Whether a policy can always make room. The `volatile` ones find no key to evict if none expires.
pub(super) fn makes_room(policy: &str) -> bool {
    policy.starts_with("allkeys")
}

/// Whether the shards enforce a quota on a database. Only `maxmemory` limits the keys of `default`, whatever its `--memory`.
pub(super) fn has_quota(id: DatabaseId, database: &Database) -> bool {
    id != DatabaseId::DEFAULT && database.memory_limit() > 0
}

/// The parts of a database's `bytes`, if its keys are spread evenly over the slots.
fn evenly(database: &Database, bytes: u64) -> ShardBytes {
    let slots = |shard| slot_count(&database.slots.runs_of(shard)) as u64;
    let part = |shard| (shard, bytes.saturating_mul(slots(shard)) / u64::from(SLOT_COUNT));
    database.slots.shards().into_iter().map(part).collect()
}

fn bytes_on(map: &ClusterMap, node: NodeId, parts: &ShardBytes) -> u64 {
    let is_held = |shard| map.shards.get(shard).is_some_and(|info| info.replicas.contains_key(&node));
    parts.iter().filter(|(shard, _)| is_held(*shard)).map(|(_, bytes)| *bytes).fold(0, u64::saturating_add)
}

/// The bytes of the `counted` databases on the fullest of the nodes that get a part of the `restored` one.
fn fullest_node<'p>(
    map: &ClusterMap,
    restored: &ShardBytes,
    counted: impl Iterator<Item = &'p ShardBytes> + Clone,
) -> u64 {
    let held = |node| counted.clone().map(|parts| bytes_on(map, node, parts)).fold(0, u64::saturating_add);
    map.nodes.keys().copied().filter(|node| bytes_on(map, *node, restored) > 0).map(held).max().unwrap_or(0)
}

impl Restore<'_> {
    /// `replayed_bytes` is the size of the keys, if a replay has measured it.
    pub(super) async fn check_memory(
        &mut self,
        task: &RestoreTask,
        replayed_bytes: Option<u64>,
    ) -> Result<(), BackupError> {
        let map = self.cluster.router.map();
        let name = &task.name;
        let Some((id, database)) = map.database_named(name) else { return Ok(()) };
        let is_pooled = database.divides_quota_by_size() && task.existing == ExistingKeys::Rewind;
        let lowest = database.slots.shards().into_iter().map(|shard| database.memory_limit_on(shard)).min();
        let limit = match is_pooled {
            _ if database.never_opened || !has_quota(id, database) => 0,
            true => database.memory_limit(),
            false => lowest.unwrap_or(0),
        };
        let (kept_bytes, node_limit) = match task.existing {
            ExistingKeys::Rewind => (0, self.node_limit(&map).await?),
            ExistingKeys::Keep if limit > 0 && evicts(&database.limits.eviction) => {
                // A database of unknown size may be full.
                let size = self.cluster.admin.database(name).await?.size.value();
                (size.map_or(database.memory_limit(), |size| size.memory_bytes), None)
            }
            _ => return Ok(()),
        };
        let needed = match replayed_bytes {
            _ if limit == 0 && node_limit.is_none() => return Ok(()),
            Some(bytes) => bytes,
            None => test_restore(self.store, &self.backup.name, &task.saved).await?,
        };
        // The limit of a database applies to each of its shards, unless a rewind gives each of them all of it.
        let mut parts = Box::pin(self.split_by_shard(task, database, needed)).await?;
        let kept = evenly(database, kept_bytes);
        let sizes = parts.iter().map(|(shard, bytes)| bytes.saturating_add(kept[shard]));
        let needed = sizes.fold(0, if is_pooled { u64::saturating_add } else { u64::max });
        let is_over = limit > 0 && needed > limit;
        if is_over && task.existing == ExistingKeys::Rewind && !makes_room(&database.limits.eviction) {
            return Err(BackupError::TooLarge { database: name.clone(), needed, limit });
        }
        let warn = |limit: &str| {
            let warning =
                format!("warning: the keys may exceed {limit}, which then evicts keys, newer ones too");
            self.store.reporter.note(&warning);
        };
        if is_over {
            warn(&format!("the memory limit of {name}"));
            parts.values_mut().for_each(|bytes| *bytes = limit.min(*bytes));
        }
        let Some((limit_per_node, nodes_evict)) = node_limit else { return Ok(()) };
        let mut all = self.other_databases(id).await?;
        all.push((has_quota(id, database), parts.clone()));
        // `maxmemory` evicts only from databases without a quota.
        let kept = all.iter().filter(|(has_quota, _)| *has_quota || !nodes_evict);
        let needed = fullest_node(&map, &parts, kept.map(|(_, parts)| parts));
        if needed > limit_per_node {
            return Err(BackupError::NodeTooSmall { needed, limit: limit_per_node });
        }
        if fullest_node(&map, &parts, all.iter().map(|(_, parts)| parts)) > limit_per_node {
            warn("the `maxmemory` of a node");
        }
        Ok(())
    }

    /// Splits the `bytes` of the restored keys by their sizes in the backup. Hash tags may put most of them on one shard.
    async fn split_by_shard(
        &mut self,
        task: &RestoreTask,
        database: &Database,
        bytes: u64,
    ) -> Result<ShardBytes, BackupError> {
        let mut sizes = evenly(database, 0);
        if sizes.len() == 1 {
            return Ok(evenly(database, bytes));
        }
        let mut source = KeySource {
            store: self.store,
            backup: &self.backup.name,
            saved: &task.saved,
            point: self.point.as_mut(),
            pattern: None,
            throttle: &mut ByteThrottle::new(0),
        };
        let read = source.read(true, async |items| {
            for item in items {
                if let RdbItem::Key { key, payload, .. } | RdbItem::Piece { key, payload, .. } = item
                    && let Some(shard) = database.slots.shard_of(slot_of(&key))
                {
                    *sizes.entry(shard).or_default() +=
                        (key.len() + payload.len()) as u64 + KEY_OVERHEAD_BYTES;
                }
            }
            Ok(())
        });
        read.await?;
        let total = u128::from(sizes.values().sum::<u64>().max(1));
        let part = |size| u64::try_from(u128::from(bytes) * u128::from(size) / total).unwrap_or(bytes);
        Ok(sizes.into_iter().map(|(shard, size)| (shard, part(size))).collect())
    }

    /// `maxmemory` if it is set, and whether its policy makes room. `None` if `default` has lost a shard.
    async fn node_limit(&self, map: &ClusterMap) -> Result<Option<(u64, bool)>, BackupError> {
        let mut shards =
            map.databases.get(&DatabaseId::DEFAULT).into_iter().flat_map(|first| first.slots.shards());
        if shards.any(|shard| map.is_abandoned(shard)) {
            self.store
                .reporter
                .note("warning: `maxmemory` is not checked, because `default` has lost a shard");
            return Ok(None);
        }
        let settings = config::read(&self.cluster.router, DatabaseId::DEFAULT).await?;
        let may_evict = settings.get("maxmemory-policy").is_some_and(|policy| makes_room(policy));
        Ok(settings.get("maxmemory").and_then(|bytes| Some((bytes.parse().ok()?, may_evict))))
    }

    /// All databases but `id`, each with [`has_quota`] and its estimated sizes.
    async fn other_databases(&self, id: DatabaseId) -> Result<Vec<(bool, ShardBytes)>, BackupError> {
        let listed = self.cluster.admin.list_databases(None).await?;
        let others = listed.iter().filter(|one| one.id != id);
        if let Some(unknown) = others.clone().find(|one| one.size.value().is_none()) {
            let name = &unknown.database.name;
            self.store.reporter.note(&format!(
                "warning: the size of {name} is unknown, so the keys may exceed the `maxmemory` of a node"
            ));
        }
        Ok(others
            .map(|one| {
                (has_quota(one.id, &one.database), evenly(&one.database, one.estimated_size().memory_bytes))
            })
            .collect())
    }
}
