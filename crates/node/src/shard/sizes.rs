//! Lists the sizes of the databases in the shards that this node leads.

use std::sync::Arc;

use meridian_proto::admin::HeldDatabase;
use meridian_router::ShardSizes;
use meridian_topology::{ClusterMap, DatabaseId, DatabaseTable};

use super::{Shard, Shards, figures::Figures};

/// The last list of a shard, and what it was made from.
#[derive(Debug)]
pub(super) struct ListedSizes {
    figures: Arc<Figures>,
    databases: DatabaseTable,
    sizes: ShardSizes,
}

impl Shard {
    /// The size of each database in this shard. `None` unless this node holds the leader's lease.
    fn held(&self, map: &ClusterMap) -> Option<ShardSizes> {
        let last = self.sizes.lock().take();
        if !self.group.can_read() {
            return None;
        }
        let figures = self.figures()?;
        let (mut sizes, mut changed) = match last {
            Some(last) => {
                let used = figures.databases.changed_since(&last.figures.databases);
                (last.sizes, [used, map.databases.changed_since(&last.databases)].concat())
            }
            None => (ShardSizes::default(), map.databases.on(self.id).map(|(id, _)| id).collect()),
        };
        // The end of a dropped database also depends on the archive.
        changed.extend(map.databases.exceptional().filter(|(_, one)| one.dropped).map(|(id, _)| id));
        for id in changed {
            sizes.set(id, self.size_of(id, map, &figures));
        }
        *self.sizes.lock() =
            Some(ListedSizes { figures, databases: map.databases.clone(), sizes: sizes.clone() });
        Some(sizes)
    }

    fn size_of(&self, id: DatabaseId, map: &ClusterMap, figures: &Figures) -> Option<HeldDatabase> {
        let database = map.databases.get(&id).filter(|database| database.has_slots_on(self.id))?;
        let own = figures.databases.get(&id);
        let (size, storage_bytes) = own.map(|own| (own.size, own.storage_bytes)).unwrap_or_default();
        let is_empty = || self.try_with_engine(|engine| !engine.holds(id)) == Some(true);
        Some(HeldDatabase {
            database: id.0,
            shard: self.id.0,
            memory_bytes: size.bytes as u64,
            keys: size.keys as u64,
            gone: database.dropped && is_empty() && self.has_archived_drop(map, id),
            storage_bytes,
            cold_bytes: own.map_or(0, |own| own.stats.cold_bytes as u64),
            disk_reads: own.map_or(0, |own| own.stats.disk_reads),
        })
    }
}

impl Shards {
    /// The size of each database in the shards that this node leads.
    pub fn held(&self, map: &ClusterMap) -> Vec<ShardSizes> {
        self.all().iter().filter_map(|shard| shard.held(map)).collect()
    }
}
