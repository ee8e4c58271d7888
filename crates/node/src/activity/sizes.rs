//! Adds the sizes of databases to a node's samples. On a node with many databases, the idle ones share one entry, so that they
//! take no room in the history and cause no traffic.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_proto::{
    activity::{DatabaseSample, Sample},
    admin::HeldDatabase,
};
use meridian_router::ShardSizes;
use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, Database, DatabaseId, DatabaseTable, ShardId, slot_count};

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
    databases: DatabaseTable,
    used_at: BTreeMap<DatabaseId, Instant>,
    /// The databases that have come into use or become idle since the last sample.
    turned: Vec<DatabaseId>,
    samples_all: bool,
}

/// The previous sizes of a shard's databases.
#[derive(Debug)]
struct SampledShard {
    sizes: ShardSizes,
    /// Those that have an entry of their own.
    in_use: BTreeSet<DatabaseId>,
    /// The entry of the others, for one millisecond.
    idle: Option<DatabaseSample>,
}

/// Whether `doctor` must see the size even if the database is idle.
fn is_nearly_full(held: &HeldDatabase, database: &Database) -> bool {
    let limit = database.memory_limit_on(ShardId(held.shard));
    limit > 0 && held.memory_bytes >= limit / 4 * 3
}

/// Adds one millisecond of a database on a shard to an entry.
fn add(entry: &mut DatabaseSample, held: &HeldDatabase, database: &Database) {
    let bytes = if held.keys > 0 { held.memory_bytes } else { 0 };
    entry.memory_byte_ms += bytes;
    entry.fullest_shard_bytes = entry.fullest_shard_bytes.max(bytes);
    entry.key_ms += held.keys;
    let own = database.slots.ranges().iter().filter(|(_, owner)| owner.0 == held.shard);
    entry.slot_ms += own.map(|(run, _)| u64::from(slot_count(&[*run]))).sum::<u64>();
}

fn existing<'m>(map: &'m ClusterMap, id: &DatabaseId) -> Option<&'m Database> {
    map.databases.get(id).map(|database| &**database).filter(|database| !database.dropped)
}

impl SizeSampler {
    pub(super) fn note_use(&mut self, database: DatabaseId) {
        if self.used_at.insert(database, Instant::now()).is_none() {
            self.turned.push(database);
        }
    }

    /// Visits the idle databases of a shard only if one of them has changed.
    pub(super) fn sample(&mut self, map: &ClusterMap, shards: Vec<ShardSizes>, sample: &mut Sample) {
        let now = Instant::now();
        self.turned.extend(self.used_at.extract_if(.., |_, at| now >= *at + IDLE_AFTER).map(|(id, _)| id));
        self.turned.extend(map.databases.changed_since(&self.databases));
        self.databases = map.databases.clone();
        let mut before = std::mem::take(&mut self.last);
        let shards: Vec<_> = shards
            .into_iter()
            .filter_map(|sizes| Some((sizes.values().next()?.shard, sizes.clone())))
            .collect();
        for (shard, new) in &shards {
            let Some(old) = before.get(shard) else { continue };
            for id in new.changed_since(&old.sizes) {
                let keys = |sizes: &ShardSizes| sizes.get(&id).map_or(0, |held| held.keys);
                if keys(new) != keys(&old.sizes) {
                    self.note_use(id);
                }
                self.turned.extend((!old.in_use.contains(&id)).then_some(id));
            }
        }
        let samples_all = shards.iter().map(|(_, sizes)| sizes.len()).sum::<usize>() <= ALL_SAMPLED_MAX;
        if std::mem::replace(&mut self.samples_all, samples_all) != samples_all {
            before.clear();
        }
        let turned = std::mem::take(&mut self.turned);
        for (shard, sizes) in shards {
            let is_turned = |old: &SampledShard| {
                turned.iter().any(|id| sizes.contains_key(id) || old.sizes.contains_key(id))
            };
            let sampled = match before.remove(&shard).filter(|old| !is_turned(old)) {
                Some(old) => SampledShard { sizes, ..old },
                None => self.divide(map, sizes),
            };
            let in_use = sampled.in_use.iter().filter_map(|id| {
                let mut entry = DatabaseSample { database: id.0, ..DatabaseSample::default() };
                add(&mut entry, sampled.sizes.get(id)?, existing(map, id)?);
                Some(entry)
            });
            let span_ms = sample.span_ms;
            for entry in in_use.chain(sampled.idle.clone()) {
                let database = sample.database(entry.database);
                database.memory_byte_ms += entry.memory_byte_ms * span_ms;
                database.fullest_shard_bytes = database.fullest_shard_bytes.max(entry.fullest_shard_bytes);
                database.key_ms += entry.key_ms * span_ms;
                database.slot_ms += entry.slot_ms * span_ms;
            }
            self.last.insert(shard, sampled);
        }
    }

    /// Divides a shard's databases into those in use and the idle ones.
    fn divide(&self, map: &ClusterMap, sizes: ShardSizes) -> SampledShard {
        let mut in_use = BTreeSet::new();
        let mut idle = None;
        for (id, held) in sizes.iter() {
            let Some(database) = existing(map, id) else { continue };
            if self.samples_all || self.used_at.contains_key(id) || is_nearly_full(held, database) {
                in_use.insert(*id);
            } else {
                let empty = || DatabaseSample { database: IDLE_DATABASES, ..DatabaseSample::default() };
                add(idle.get_or_insert_with(empty), held, database);
            }
        }
        SampledShard { sizes, in_use, idle }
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
            sampler.sample(&map, vec![(1..=300).map(|id| (DatabaseId(id), held(id))).collect()], &mut sample);
            sample.databases.iter().map(|one| (one.database, one.key_ms)).collect::<Vec<_>>()
        };
        assert_eq!(entries(1), [(IDLE_DATABASES, 300)]);
        assert_eq!(entries(5), [(7, 5), (IDLE_DATABASES, 299)]);
        tokio::time::advance(IDLE_AFTER).await;
        assert_eq!(entries(5), [(IDLE_DATABASES, 304)]);

        let held = |database| HeldDatabase { database, shard: 1, keys: 2, ..Default::default() };
        let unchanged: ShardSizes = (1..=300).map(|id| (DatabaseId(id), held(id))).collect();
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
