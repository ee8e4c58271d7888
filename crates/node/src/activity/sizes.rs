//! Adds the sizes of databases to a node's samples. On a node with many databases, the idle ones share one entry, so that they
//! take no room in the history and cause no traffic.

use std::{collections::BTreeMap, time::Duration};

use meridian_proto::{
    activity::{DatabaseSample, Sample},
    admin::HeldDatabase,
};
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
    /// By shard.
    last: BTreeMap<u32, SampledShard>,
    used_at: BTreeMap<u32, Instant>,
    /// The databases that have come into use or become idle since the last sample.
    turned: Vec<u32>,
    samples_all: bool,
}

/// The previous sizes of a shard's databases, and the entries that they have given for one millisecond.
#[derive(Debug)]
struct SampledShard {
    sizes: ShardSizes,
    entries: Vec<DatabaseSample>,
}

fn find(sizes: &[HeldDatabase], database: u32) -> Option<&HeldDatabase> {
    sizes.binary_search_by_key(&database, |held| held.database).ok().map(|at| &sizes[at])
}

/// Whether `doctor` must see the size even if the database is idle.
fn is_nearly_full(held: &HeldDatabase, database: &Database) -> bool {
    let limit = database.memory_limit_on(ShardId(held.shard));
    limit > 0 && held.memory_bytes >= limit / 4 * 3
}

impl SizeSampler {
    pub(super) fn note_use(&mut self, database: DatabaseId) {
        if self.used_at.insert(database.0, Instant::now()).is_none() {
            self.turned.push(database.0);
        }
    }

    /// Visits the databases of a shard only if their sizes or their use have changed.
    pub(super) fn sample(&mut self, map: &ClusterMap, shards: Vec<ShardSizes>, sample: &mut Sample) {
        let now = Instant::now();
        self.turned.extend(self.used_at.extract_if(.., |_, at| now >= *at + IDLE_AFTER).map(|(id, _)| id));
        let mut before = std::mem::take(&mut self.last);
        let shards: Vec<_> =
            shards.into_iter().filter_map(|sizes| Some((sizes.first()?.shard, sizes))).collect();
        for (shard, new) in &shards {
            let Some(old) = before.get(shard).filter(|old| !ShardSizes::ptr_eq(&old.sizes, new)) else {
                continue;
            };
            let changed = new
                .iter()
                .filter(|held| held.keys != find(&old.sizes, held.database).map_or(0, |old| old.keys));
            changed.for_each(|held| self.note_use(DatabaseId(held.database)));
        }
        let samples_all = shards.iter().map(|(_, sizes)| sizes.len()).sum::<usize>() <= ALL_SAMPLED_MAX;
        if std::mem::replace(&mut self.samples_all, samples_all) != samples_all {
            before.clear();
        }
        let turned = std::mem::take(&mut self.turned);
        for (shard, sizes) in shards {
            let holds = |old: &SampledShard| {
                ShardSizes::ptr_eq(&old.sizes, &sizes) && turned.iter().all(|id| find(&sizes, *id).is_none())
            };
            let entries = before
                .remove(&shard)
                .filter(holds)
                .map_or_else(|| self.entries(map, &sizes), |old| old.entries);
            let span_ms = sample.span_ms;
            for entry in &entries {
                let database = sample.database(entry.database);
                database.memory_byte_ms += entry.memory_byte_ms * span_ms;
                database.fullest_shard_bytes = database.fullest_shard_bytes.max(entry.fullest_shard_bytes);
                database.key_ms += entry.key_ms * span_ms;
                database.slot_ms += entry.slot_ms * span_ms;
            }
            self.last.insert(shard, SampledShard { sizes, entries });
        }
    }

    /// The entries of one shard for one millisecond.
    fn entries(&self, map: &ClusterMap, sizes: &[HeldDatabase]) -> Vec<DatabaseSample> {
        let mut sample = Sample::default();
        for held in sizes {
            let known = map.databases.get(&DatabaseId(held.database));
            let Some(known) = known.filter(|known| !known.dropped && known.has_slots_on(ShardId(held.shard)))
            else {
                continue;
            };
            let has_entry =
                self.samples_all || self.used_at.contains_key(&held.database) || is_nearly_full(held, known);
            let database = sample.database(if has_entry { held.database } else { IDLE_DATABASES });
            let bytes = if held.keys > 0 { held.memory_bytes } else { 0 };
            database.memory_byte_ms += bytes;
            database.fullest_shard_bytes = database.fullest_shard_bytes.max(bytes);
            database.key_ms += held.keys;
            let own = known.slots.ranges().iter().filter(|(_, owner)| owner.0 == held.shard);
            database.slot_ms += own.map(|(run, _)| u64::from(slot_count(&[*run]))).sum::<u64>();
        }
        sample.databases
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

        let held = |database| HeldDatabase { database, shard: 1, keys: 2, ..Default::default() };
        let unchanged: ShardSizes = (1..=300).map(held).collect();
        let mut sampler = SizeSampler::default();
        let entries = |sampler: &mut SizeSampler, span_ms: u64| {
            let mut sample = Sample { span_ms, ..Sample::default() };
            sampler.sample(&map, vec![ShardSizes::clone(&unchanged)], &mut sample);
            sample.databases.iter().map(|one| (one.database, one.key_ms)).collect::<Vec<_>>()
        };
        assert_eq!(entries(&mut sampler, 1), [(IDLE_DATABASES, 600)]);
        assert_eq!(entries(&mut sampler, 10), [(IDLE_DATABASES, 6000)]);
        sampler.note_use(DatabaseId(9));
        assert_eq!(entries(&mut sampler, 1), [(9, 2), (IDLE_DATABASES, 598)]);
        tokio::time::advance(IDLE_AFTER).await;
        assert_eq!(entries(&mut sampler, 1), [(IDLE_DATABASES, 600)]);
    }
}
