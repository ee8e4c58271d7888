//! Updates the state derived from the databases' desired state, after every change of the map.
//!
//! This way no command has to know which other databases it unblocks.

use meridian_topology::{ClusterMap, Database, DatabaseId, ShardId, ShardInfo};

use super::MetaState;

impl MetaState {
    pub(super) fn reconcile(&mut self, before: &ClusterMap) {
        if !self.converges() {
            return;
        }
        for id in self.databases_where(has_nothing_to_free) {
            self.forget_database(id);
        }
        self.end_slot_targets();
        for id in self.databases_where(is_pending) {
            self.reserve_shards(id);
            self.advance_resharding(id);
        }
        let abandoned = self.map.shards.iter().filter(|(_, info)| info.abandoned).map(|(shard, _)| *shard);
        self.remove_shards(abandoned.collect());
        for id in self.map.databases.changed_since(&before.databases) {
            self.tidy_auto_spread(id, before);
            let both = before.databases.get(&id).zip(self.map.databases.get(&id));
            if both.is_some_and(|(before, after)| desired(before) != desired(after)) {
                self.map.databases.update(id, |database| database.revision += 1);
            }
        }
    }

    /// The databases for which `is_meant` holds, which it must not for a settled one.
    fn databases_where(&self, is_meant: fn(&ClusterMap, &Database) -> bool) -> Vec<DatabaseId> {
        let ids = self.map.possibly_unsettled().into_iter();
        ids.filter(|id| is_meant(&self.map, &self.map.databases[id])).collect()
    }

    /// Keeps new databases off the shards of a database that is being spread.
    fn reserve_shards(&mut self, id: DatabaseId) {
        let Some(database) = self.map.databases.get(&id).filter(|database| database.spread > 0) else {
            return;
        };
        let mut own = database.slots.shards();
        own.retain(|shard| !self.map.is_shared(id, *shard));
        for shard in own {
            self.map.shards.entry(shard).and_modify(|info| info.exclusive = true);
        }
    }
}

fn desired(database: &Database) -> impl PartialEq {
    (&database.limits, database.reads, &database.placement, database.spread)
}

/// Whether a database is dropped, and none of its shards has a replica.
fn has_nothing_to_free(map: &ClusterMap, database: &Database) -> bool {
    let is_empty = |shard: ShardId| map.shards.get(&shard).is_none_or(|info| info.replicas.is_empty());
    database.dropped && database.moving.is_none() && database.uses().all(is_empty)
}

/// Whether the shards of a database differ from its desired state.
fn is_pending(map: &ClusterMap, database: &Database) -> bool {
    let shards = database.slots.shards();
    let differs =
        |info: &ShardInfo| info.placement != database.placement || info.exclusive != (database.spread > 0);
    let is_open = database.next.is_some()
        || database.refusal.is_some()
        || shards.len() != database.spread.max(1) as usize
        || shards.iter().filter_map(|shard| map.shards.get(shard)).any(differs);
    is_open && !database.dropped
}
