//! Measures the sizes of the databases in the shards that this node leads.

use meridian_proto::admin::HeldDatabase;
use meridian_router::ShardSizes;
use meridian_topology::{ClusterMap, DatabaseTable};

use super::{Shard, Shards};

/// The last measurement of a shard. It holds while neither the log advances nor one of the shard's databases changes.
#[derive(Debug)]
pub(super) struct MeasuredSizes {
    index: u64,
    databases: DatabaseTable,
    sizes: ShardSizes,
}

impl Shard {
    /// The size of each database in this shard. `None` unless this node holds the leader's lease.
    fn held(&self, map: &ClusterMap) -> Option<ShardSizes> {
        let mut last = self.sizes.lock();
        if !self.group.can_read() {
            *last = None;
            return None;
        }
        let index = self.state.index();
        let is_current = |last: &MeasuredSizes| {
            let changed = map.databases.changed_since(&last.databases);
            let mut versions =
                changed.iter().flat_map(|id| [map.databases.get(id), last.databases.get(id)]).flatten();
            last.index == index && !versions.any(|one| one.has_slots_on(self.id))
        };
        // The end of a dropped database also depends on the archive.
        let has_dropped =
            map.databases.exceptional().any(|(_, one)| one.dropped && one.has_slots_on(self.id));
        if let Some(last) = last.as_mut().filter(|last| !has_dropped && is_current(last)) {
            last.databases = map.databases.clone();
        } else {
            // The report must not wait for a long command.
            let sizes = self.state.try_with_engine(|engine| {
                let held = map.databases.on(self.id).map(|(id, database)| {
                    let size = engine.database_size(id);
                    HeldDatabase {
                        database: id.0,
                        shard: self.id.0,
                        memory_bytes: size.bytes as u64,
                        keys: size.keys as u64,
                        gone: database.dropped && !engine.holds(id) && self.has_archived_drop(map, id),
                        storage_bytes: engine.storage_bytes(id),
                    }
                });
                held.collect()
            });
            *last = sizes
                .map(|sizes| MeasuredSizes { index, databases: map.databases.clone(), sizes })
                .or(last.take());
        }
        last.as_ref().map(|last| ShardSizes::clone(&last.sizes))
    }
}

impl Shards {
    /// The size of each database in the shards that this node leads.
    pub fn held(&self, map: &ClusterMap) -> Vec<ShardSizes> {
        self.all().iter().filter_map(|shard| shard.held(map)).collect()
    }
}
