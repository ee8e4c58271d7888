//! Keeps the databases of the cluster map with their indexes, so that no lookup and no change has to walk all of them.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hasher},
};

use crate::{ClusterMap, CopyOnWrite, Database, DatabaseId, DatabaseMode, IdMap, Placement, ShardId};

/// The most databases of a cluster, besides `default`. A cluster that has more keeps them.
pub const DATABASES_MAX: usize = 100_000;

/// The most databases that have metric series of their own.
pub const LABELLED_DATABASES_MAX: usize = 1000;

/// Work on more databases than this may take so long that it would delay heartbeats.
const LARGE: usize = 2000;

type DatabaseSet = IdMap<DatabaseId, ()>;

/// The databases by id. The indexes follow from them, and are neither stored nor sent.
#[derive(Clone, Default, derive_more::Debug, derive_more::Deref)]
#[debug("{all:?}")]
pub struct DatabaseTable {
    #[deref]
    all: IdMap<DatabaseId, CopyOnWrite<Database>>,
    /// By the hash of a database's name, and of each of its users' names.
    by_name: IdMap<u32, CopyOnWrite<Vec<DatabaseId>>>,
    by_shard: IdMap<ShardId, ShardDatabases>,
    exceptional: DatabaseSet,
    unarchived: DatabaseSet,
    user_bytes: usize,
}

/// The databases that [use](Database::uses) a shard.
#[derive(Clone, Default)]
struct ShardDatabases {
    ids: DatabaseSet,
    /// How many of them ask for each placement.
    placements: CopyOnWrite<BTreeMap<Placement, usize>>,
}

/// Sixteen bits keep both the index and its buckets small.
fn bucket(name: &[u8]) -> u32 {
    let mut hasher = DefaultHasher::new();
    hasher.write(name);
    (hasher.finish() >> 48) as u32
}

fn buckets(database: Option<&Database>) -> BTreeSet<u32> {
    let users = database.iter().flat_map(|database| database.users.keys()).map(Vec::as_slice);
    users.chain(database.map(|database| database.name.as_bytes())).map(bucket).collect()
}

fn shards(database: Option<&Database>) -> BTreeSet<(ShardId, &Placement)> {
    database
        .into_iter()
        .flat_map(|database| database.uses().map(|shard| (shard, &database.placement)))
        .collect()
}

fn is_exceptional(database: &Database) -> bool {
    database.dropped
        || database.moving.is_some()
        || database.next.is_some()
        || database.refusal.is_some()
        || database.recording.is_some()
        || database.live.is_some()
        || database.fence.mode != DatabaseMode::Open
        || database.spread > 0
        || database.slots.ranges().len() > 1
        || !database.reopened.is_empty()
}

impl DatabaseTable {
    /// Adds or replaces a database, and returns the previous one.
    pub fn insert(
        &mut self,
        id: DatabaseId,
        database: CopyOnWrite<Database>,
    ) -> Option<CopyOnWrite<Database>> {
        let before = self.all.insert(id, database.clone());
        self.reindex(id, before.as_deref(), Some(&database));
        before
    }

    /// Removes a database, and returns it.
    pub fn remove(&mut self, id: &DatabaseId) -> Option<CopyOnWrite<Database>> {
        let before = self.all.remove(id);
        self.reindex(*id, before.as_deref(), None);
        before
    }

    /// Changes a database, and returns the result of `change`; `None` if there is no such database.
    pub fn update<R>(&mut self, id: DatabaseId, change: impl FnOnce(&mut Database) -> R) -> Option<R> {
        let before = self.all.get(&id)?;
        let mut after = before.clone();
        let result = change(&mut after);
        if after != *before {
            self.insert(id, after);
        }
        Some(result)
    }

    fn reindex(&mut self, id: DatabaseId, before: Option<&Database>, after: Option<&Database>) {
        let old = buckets(before);
        let new = buckets(after);
        for bucket in old.symmetric_difference(&new) {
            // Taken out, so that the change copies nothing that only this table holds.
            let mut ids = self.by_name.get_mut(bucket).map(std::mem::take).unwrap_or_default();
            match ids.binary_search(&id) {
                Ok(at) => _ = ids.remove(at),
                Err(at) => ids.insert(at, id),
            }
            self.by_name.set(*bucket, (!ids.is_empty()).then_some(ids));
        }
        let old = shards(before);
        let new = shards(after);
        let left = old.difference(&new).map(|used| (used, false));
        for ((shard, placement), is_added) in left.chain(new.difference(&old).map(|used| (used, true))) {
            let mut there = self.by_shard.get_mut(shard).map(std::mem::take).unwrap_or_default();
            there.ids.set(id, is_added.then_some(()));
            match there.placements.get_mut(*placement) {
                Some(count) => *count = if is_added { *count + 1 } else { *count - 1 },
                None => drop(there.placements.insert((*placement).clone(), 1)),
            }
            there.placements.retain(|_, count| *count > 0);
            self.by_shard.set(*shard, (!there.ids.is_empty()).then_some(there));
        }
        self.exceptional.set(id, after.is_some_and(is_exceptional).then_some(()));
        self.unarchived.set(id, after.is_some_and(|database| database.limits.is_unarchived).then_some(()));
        self.user_bytes += after.map_or(0, Database::user_bytes);
        self.user_bytes -= before.map_or(0, Database::user_bytes);
    }

    fn listed<'t>(
        &'t self,
        ids: impl Iterator<Item = &'t DatabaseId>,
    ) -> impl Iterator<Item = (DatabaseId, &'t Database)> {
        ids.map(|id| (*id, &*self.all[id]))
    }

    /// The databases that may have this name, or a user of this name, in the order of their ids.
    pub(crate) fn candidates(&self, name: &[u8]) -> impl Iterator<Item = (DatabaseId, &Database)> + use<'_> {
        self.listed(self.by_name.get(&bucket(name)).into_iter().flat_map(|ids| ids.iter()))
    }

    /// The databases that have slots on a shard or are going to, in the order of their ids.
    pub fn using(&self, shard: ShardId) -> impl Iterator<Item = (DatabaseId, &Database)> {
        self.listed(self.by_shard.get(&shard).into_iter().flat_map(|there| there.ids.keys()))
    }

    /// The databases that have slots on a shard, in the order of their ids.
    pub fn on(&self, shard: ShardId) -> impl Iterator<Item = (DatabaseId, &Database)> {
        // Only an exceptional database uses a shard without slots there, and a look at the slots misses the cache.
        self.using(shard)
            .filter(move |(id, database)| !self.exceptional.contains_key(id) || database.has_slots_on(shard))
    }

    /// The number of databases that have slots on a shard or are going to.
    pub fn count_using(&self, shard: ShardId) -> usize {
        self.by_shard.get(&shard).map_or(0, |there| there.ids.len())
    }

    /// The databases that do more than rest on one shared shard: those that are dropped, moving, spread, closed, recorded,
    /// migrated or reopened. They are few. In the order of their ids.
    pub fn exceptional(&self) -> impl Iterator<Item = (DatabaseId, &Database)> {
        self.listed(self.exceptional.keys())
    }

    /// The lowest id that has no metric series of its own: the first [`LABELLED_DATABASES_MAX`] have.
    pub fn first_unlabelled(&self) -> DatabaseId {
        self.keys().nth(LABELLED_DATABASES_MAX).copied().unwrap_or(DatabaseId(u32::MAX))
    }

    /// Whether work on all databases must leave the runtime's worker threads.
    pub fn is_large(&self) -> bool {
        self.len() > LARGE
    }

    /// The number of databases that are not dropped.
    pub fn count_existing(&self) -> usize {
        self.len() - self.exceptional().filter(|(_, database)| database.dropped).count()
    }

    /// The databases whose changes are left out of the archive.
    pub fn unarchived(&self) -> impl Iterator<Item = DatabaseId> {
        self.unarchived.keys().copied()
    }

    /// The sum of [`Database::user_bytes`].
    pub fn user_bytes(&self) -> usize {
        self.user_bytes
    }
}

impl ClusterMap {
    /// The databases whose shards may differ from their desired state, in the order of their ids: the exceptional ones, and
    /// those on a shard that is exclusive or has another placement.
    pub fn possibly_unsettled(&self) -> BTreeSet<DatabaseId> {
        let mut ids: BTreeSet<DatabaseId> = self.databases.exceptional.keys().copied().collect();
        for (shard, there) in self.databases.by_shard.iter() {
            let Some(info) = self.shards.get(shard) else { continue };
            if info.exclusive || there.placements.keys().any(|placement| *placement != info.placement) {
                let differs = |database: &Database| info.exclusive || database.placement != info.placement;
                ids.extend(self.databases.using(*shard).filter(|(_, one)| differs(one)).map(|(id, _)| id));
            }
        }
        ids
    }
}

impl PartialEq for DatabaseTable {
    fn eq(&self, other: &DatabaseTable) -> bool {
        self.all == other.all
    }
}

impl Eq for DatabaseTable {}

impl FromIterator<(DatabaseId, CopyOnWrite<Database>)> for DatabaseTable {
    fn from_iter<I: IntoIterator<Item = (DatabaseId, CopyOnWrite<Database>)>>(databases: I) -> DatabaseTable {
        let mut table = DatabaseTable::default();
        databases.into_iter().for_each(|(id, database)| drop(table.insert(id, database)));
        table
    }
}

impl<const N: usize> From<[(DatabaseId, CopyOnWrite<Database>); N]> for DatabaseTable {
    fn from(databases: [(DatabaseId, CopyOnWrite<Database>); N]) -> DatabaseTable {
        databases.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{ShardInfo, SlotMap, User};

    fn database() -> impl Strategy<Value = Database> {
        let shards = prop::sample::subsequence(vec![ShardId(1), ShardId(2), ShardId(3)], 1..3);
        let users = prop::sample::subsequence(vec!["a", "b", "c"], 0..3);
        (prop::sample::select(vec!["a", "d"]), shards, users, 0_u32..2, any::<[bool; 3]>()).prop_map(
            |(name, shards, users, voters, [dropped, moves, is_unarchived])| {
                let mut database = Database::new(name, SlotMap::spread(&shards));
                database.users = users.into_iter().map(|name| (name.into(), User::default())).collect();
                database.next = moves.then_some(ShardId(3));
                (database.dropped, database.placement.voters) = (dropped, voters);
                database.limits.is_unarchived = is_unarchived;
                database
            },
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn every_index_agrees_with_a_scan(changes in prop::collection::vec((0_u32..5, prop::option::of(database())), 0..20)) {
            let shards = (1..=3).map(|id| (ShardId(id), ShardInfo { exclusive: id == 2, ..ShardInfo::default() }));
            let mut map = ClusterMap { shards: shards.collect(), ..ClusterMap::default() };
            for (id, database) in changes {
                match database {
                    Some(database) => map.databases.insert(DatabaseId(id), database.into()),
                    None => map.databases.remove(&DatabaseId(id)),
                };
                let table = &map.databases;
                let scan = |is_meant: &dyn Fn(&Database) -> bool| -> Vec<DatabaseId> {
                    table.iter().filter(|(_, one)| is_meant(one)).map(|(id, _)| *id).collect()
                };
                for name in ["a", "b", "c", "d"] {
                    let named = scan(&|one| one.name == name && !one.dropped);
                    prop_assert_eq!(map.database_named(name).map(|(id, _)| id), named.first().copied());
                    let owners = scan(&|one| one.users.contains_key(name.as_bytes()));
                    prop_assert_eq!(map.database_of_user(name.as_bytes()), owners.first().copied());
                }
                for shard in map.shards.keys() {
                    let using = scan(&|one| one.uses().any(|used| used == *shard));
                    prop_assert_eq!(table.count_using(*shard), using.len());
                    prop_assert!(table.using(*shard).map(|(id, _)| id).eq(using));
                }
                prop_assert!(table.unarchived().eq(scan(&|one| one.limits.is_unarchived)));
                prop_assert_eq!(table.user_bytes(), table.values().map(|one| one.user_bytes()).sum::<usize>());
                let unsettled = scan(&|one| is_exceptional(one) || one.placement.voters > 0 || one.has_slots_on(ShardId(2)));
                prop_assert!(map.possibly_unsettled().into_iter().eq(unsettled));
            }
        }
    }
}
