//! Measures the sizes of the databases in the shards that this node leads.

use std::collections::BTreeMap;

use meridian_proto::admin::HeldDatabase;
use meridian_router::ShardSizes;
use meridian_topology::{ClusterMap, Epoch};

use super::{Shard, Shards};

/// The last measurement of a shard. It holds while neither the log nor the map advances.
#[derive(Debug)]
pub(super) struct MeasuredSizes {
    at: (u64, Epoch),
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
        let at = (self.state.index(), map.epoch);
        // The end of a dropped database also depends on the archive.
        let has_dropped =
            map.databases.exceptional().any(|(_, one)| one.dropped && one.has_slots_on(self.id));
        if has_dropped || last.as_ref().is_none_or(|last| last.at != at) {
            // The report must not wait for a long command.
            let sizes = self.state.try_with_engine(|engine| {
                let sizes: BTreeMap<_, _> = engine.sizes().collect();
                let held = map.databases.on(self.id).map(|(id, database)| {
                    let size = sizes.get(&id).copied().unwrap_or_default();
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
            *last = sizes.map(|sizes| MeasuredSizes { at, sizes }).or(last.take());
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
