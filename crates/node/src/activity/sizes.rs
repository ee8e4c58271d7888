//! Adds the sizes of databases to a node's samples. On a node with many databases, the idle ones share one entry, so that they
//! take no room in the history and cause no traffic.

use std::{collections::BTreeMap, time::Duration};

use meridian_proto::{activity::Sample, admin::HeldDatabase};
use meridian_router::ShardSizes;
use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, Database, DatabaseId, ShardId, slot_count};

/// A node that leads at most this many databases samples each of them.
const ALL_SAMPLED_MAX: usize = 200;
/// A database is idle after this time without a lookup or a change in its number of keys.
const IDLE_AFTER: Duration = Duration::from_secs(600);
/// The id of the entry of the idle databases.
const IDLE_DATABASES: u32 = u32::MAX;

/// Tells the databases in use from the idle ones.
#[derive(Debug, Default)]
pub(super) struct SizeSampler {
    /// The previous sizes, by shard.
    last: BTreeMap<u32, ShardSizes>,
    used_at: BTreeMap<u32, Instant>,
}

/// Whether `doctor` must see the size even if the database is idle.
fn is_nearly_full(held: &HeldDatabase, database: &Database) -> bool {
    let limit = database.memory_limit_on(ShardId(held.shard));
    limit > 0 && held.memory_bytes >= limit / 4 * 3
}

impl SizeSampler {
    pub(super) fn note_use(&mut self, database: DatabaseId) {
        self.used_at.insert(database.0, Instant::now());
    }

    pub(super) fn sample(&mut self, map: &ClusterMap, shards: Vec<ShardSizes>, sample: &mut Sample) {
        let now = Instant::now();
        self.used_at.retain(|_, at| now < *at + IDLE_AFTER);
        let by_shard = shards.into_iter().filter_map(|sizes| Some((sizes.first()?.shard, sizes)));
        let before = std::mem::replace(&mut self.last, by_shard.collect());
        for (old, new) in self.last.iter().filter_map(|(shard, new)| Some((before.get(shard)?, new))) {
            let was = |held: &HeldDatabase| {
                old.binary_search_by_key(&held.database, |old| old.database).map_or(0, |at| old[at].keys)
            };
            let changed = new
                .iter()
                .take_while(|_| !ShardSizes::ptr_eq(old, new))
                .filter(|held| held.keys != was(held));
            self.used_at.extend(changed.map(|held| (held.database, now)));
        }
        let samples_all = self.last.values().map(|sizes| sizes.len()).sum::<usize>() <= ALL_SAMPLED_MAX;
        let span_ms = sample.span_ms;
        for held in self.last.values().flat_map(|sizes| sizes.iter()) {
            let known = map.databases.get(&DatabaseId(held.database));
            let Some(known) = known.filter(|known| !known.dropped && known.has_slots_on(ShardId(held.shard)))
            else {
                continue;
            };
            let has_entry =
                samples_all || self.used_at.contains_key(&held.database) || is_nearly_full(held, known);
            let database = sample.database(if has_entry { held.database } else { IDLE_DATABASES });
            let bytes = if held.keys > 0 { held.memory_bytes } else { 0 };
            database.memory_byte_ms += bytes * span_ms;
            database.fullest_shard_bytes = database.fullest_shard_bytes.max(bytes);
            database.key_ms += held.keys * span_ms;
            let own = known.slots.ranges().iter().filter(|(_, owner)| owner.0 == held.shard);
            database.slot_ms += own.map(|(run, _)| u64::from(slot_count(&[*run]))).sum::<u64>() * span_ms;
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::SlotMap;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn idle_databases_share_an_entry_and_still_count() {
        let database =
            |id: u32| (DatabaseId(id), Database::new(&id.to_string(), SlotMap::spread(&[ShardId(1)])).into());
        let map = ClusterMap { databases: (1..=300).map(database).collect(), ..ClusterMap::default() };
        let mut sampler = SizeSampler::default();
        let mut entries = |keys_of_seven: u64| {
            let held = |database| HeldDatabase {
                database,
                shard: 1,
                keys: if database == 7 { keys_of_seven } else { 1 },
                ..Default::default()
            };
            let mut sample = Sample { span_ms: 1, ..Sample::default() };
            sampler.sample(&map, vec![(1..=300).map(held).collect()], &mut sample);
            sample.databases.iter().map(|one| (one.database, one.key_ms)).collect::<Vec<_>>()
        };
        assert_eq!(entries(1), [(IDLE_DATABASES, 300)]);
        assert_eq!(entries(5), [(7, 5), (IDLE_DATABASES, 299)]);
        tokio::time::advance(IDLE_AFTER).await;
        assert_eq!(entries(5), [(IDLE_DATABASES, 304)]);
    }
}
