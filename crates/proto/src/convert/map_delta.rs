//! Computes the difference between two cluster maps, and applies it.

use std::collections::BTreeMap;

use meridian_topology::{Backups, ClusterMap, DatabaseId, NodeId, ShardId};

use super::InvalidField;
use crate::meta::{self, MapDelta};

/// The databases whose entry or backup record differs between two maps, in ascending order.
pub fn changed_databases(before: &ClusterMap, after: &ClusterMap) -> Vec<DatabaseId> {
    let mut ids = after.databases.changed_since(&before.databases);
    ids.extend(after.backups.databases.changed_since(&before.backups.databases));
    ids.sort_unstable();
    ids.dedup();
    ids
}

/// Leaves out a part of the later map if it is unchanged, and returns whether it is.
fn omit_same<T: PartialEq + Default>(before: &T, after: &mut T) -> bool {
    let is_same = before == after;
    if is_same {
        *after = T::default();
    }
    is_same
}

fn restore_same<T: Clone>(is_same: bool, before: &T, after: &mut T) {
    if is_same {
        after.clone_from(before);
    }
}

impl MapDelta {
    /// The delta that turns `before` into `after`.
    pub fn between(before: &ClusterMap, after: &ClusterMap) -> MapDelta {
        let mut rest = after.without_databases();
        let delta = MapDelta {
            removed_nodes: keep_changed(&before.nodes, &mut rest.nodes).iter().map(|id| id.0).collect(),
            removed_shards: keep_changed(&before.shards, &mut rest.shards).iter().map(|id| id.0).collect(),
            has_same_jobs: omit_same(&before.jobs, &mut rest.jobs),
            has_same_dependents: omit_same(&before.dependents, &mut rest.dependents),
            has_same_administrators: omit_same(&before.administrators, &mut rest.administrators),
            has_same_scaling: omit_same(&before.scaling, &mut rest.scaling),
            has_same_mutes: omit_same(&before.mutes, &mut rest.mutes),
            has_same_revocations: omit_same(&before.revocations, &mut rest.revocations),
            ..MapDelta::default()
        };
        let records = after.backups.databases.changed_since(&before.backups.databases);
        delta.with(rest, after, &after.databases.changed_since(&before.databases), &records)
    }

    /// The delta that turns any map into `after`, if their databases and backup records differ only in these.
    pub fn of_databases(after: &ClusterMap, databases: &[DatabaseId], records: &[DatabaseId]) -> MapDelta {
        MapDelta { has_all_members: true, ..MapDelta::default() }.with(
            after.without_databases(),
            after,
            databases,
            records,
        )
    }

    /// Completes a delta with `rest`, and with these databases and records of `after`.
    fn with(
        mut self,
        mut rest: ClusterMap,
        after: &ClusterMap,
        databases: &[DatabaseId],
        records: &[DatabaseId],
    ) -> MapDelta {
        for id in records {
            match after.backups.databases.get(id) {
                Some(record) => drop(rest.backups.databases.insert(*id, record.clone())),
                None => self.removed_backup_records.push(id.0),
            }
        }
        let changed = self.changed.insert((&rest).into());
        for id in databases {
            match after.databases.get(id) {
                Some(database) => changed.databases.push(meta::Database::of(*id, database)),
                None => self.removed_databases.push(id.0),
            }
        }
        self
    }

    /// The later map, given the earlier one. It shares the unchanged databases with that.
    ///
    /// # Errors
    /// If a field is invalid.
    pub fn apply(self, before: &ClusterMap) -> Result<ClusterMap, InvalidField> {
        let mut changed = self.changed.ok_or(InvalidField::at("MapDelta.changed"))?;
        let mut databases = before.databases.clone();
        self.removed_databases.iter().for_each(|id| drop(databases.remove(&DatabaseId(*id))));
        for database in std::mem::take(&mut changed.databases) {
            databases
                .insert(DatabaseId(database.id), meridian_topology::Database::try_from(database)?.into());
        }
        let mut after = ClusterMap { databases, ..ClusterMap::try_from(changed)? };
        let Backups { databases: records, .. } = &mut *after.backups;
        let changed = std::mem::replace(records, before.backups.databases.clone());
        self.removed_backup_records.iter().for_each(|id| drop(records.remove(&DatabaseId(*id))));
        changed.iter().for_each(|(id, record)| drop(records.insert(*id, record.clone())));
        if !self.has_all_members {
            add_unchanged(&before.nodes, self.removed_nodes.into_iter().map(NodeId), &mut after.nodes);
            add_unchanged(&before.shards, self.removed_shards.into_iter().map(ShardId), &mut after.shards);
        }
        restore_same(self.has_same_jobs, &before.jobs, &mut after.jobs);
        restore_same(self.has_same_dependents, &before.dependents, &mut after.dependents);
        restore_same(self.has_same_administrators, &before.administrators, &mut after.administrators);
        restore_same(self.has_same_scaling, &before.scaling, &mut after.scaling);
        restore_same(self.has_same_mutes, &before.mutes, &mut after.mutes);
        restore_same(self.has_same_revocations, &before.revocations, &mut after.revocations);
        Ok(after)
    }
}

/// Drops the entries of `after` that `before` has too. Returns the keys that only `before` has.
fn keep_changed<K: Ord + Copy, V: PartialEq>(before: &BTreeMap<K, V>, after: &mut BTreeMap<K, V>) -> Vec<K> {
    let mut removed = Vec::new();
    let mut earlier = before.iter().peekable();
    after.retain(|key, value| {
        while let Some((gone, _)) = earlier.next_if(|(other, _)| *other < key) {
            removed.push(*gone);
        }
        earlier.next_if(|(other, _)| *other == key).is_none_or(|(_, old)| old != value)
    });
    removed.extend(earlier.map(|(gone, _)| *gone));
    removed
}

/// The inverse of [`keep_changed`].
fn add_unchanged<K: Ord + Clone, V: Clone>(
    before: &BTreeMap<K, V>,
    removed: impl Iterator<Item = K>,
    changed: &mut BTreeMap<K, V>,
) {
    let mut all = before.clone();
    removed.for_each(|key| drop(all.remove(&key)));
    all.extend(std::mem::take(changed));
    *changed = all;
}

#[cfg(test)]
mod tests {
    use meridian_topology::{BackupRecord, Database, ShardInfo, SlotMap};
    use prost::Message;

    use super::{super::cluster_map::tests::map, *};

    fn add_database(map: &mut ClusterMap, id: u32, name: &str) {
        map.databases.insert(DatabaseId(id), Database::new(name, SlotMap::spread(&[ShardId(1)])).into());
        map.backups.databases.insert(DatabaseId(id), BackupRecord::default());
    }

    /// A map in which each of four ids is absent or has one of two values, by the digits of `number` in base 3.
    fn variant(number: u32) -> ClusterMap {
        let mut map = map();
        for (id, digit) in
            (0..4).map(|place| (3 + 3 * place, number / 3_u32.pow(place) % 3)).filter(|(_, digit)| *digit > 0)
        {
            add_database(&mut map, id, &digit.to_string());
            map.shards.insert(ShardId(id), ShardInfo { leader_term: digit.into(), ..ShardInfo::default() });
        }
        if number.is_multiple_of(2) {
            map.dependents.clear();
            map.nodes.clear();
        }
        if number.is_multiple_of(5) {
            (map.administrators, map.scaling, map.mutes, map.revocations) = Default::default();
        }
        map
    }

    #[test]
    fn a_map_from_a_delta_equals_the_later_one() {
        let maps: Vec<ClusterMap> = (0..81).map(variant).collect();
        for (before, after) in maps.iter().flat_map(|before| maps.iter().map(move |after| (before, after))) {
            let sent = MapDelta::between(before, after).encode_to_vec();
            assert_eq!(&MapDelta::decode(&sent[..]).unwrap().apply(before).unwrap(), after);
            let changed = changed_databases(before, after);
            let resumed = MapDelta::of_databases(after, &changed, &changed);
            assert_eq!(&resumed.apply(before).unwrap(), after);
        }
    }

    #[test]
    fn the_size_of_a_delta_does_not_depend_on_the_other_databases() {
        let bytes = |others: u32| {
            let mut before = map();
            (100..100 + others).for_each(|id| add_database(&mut before, id, "other"));
            let mut after = before.clone();
            add_database(&mut after, 50, "new");
            MapDelta::between(&before, &after).encoded_len()
        };
        assert_eq!(bytes(10_000), bytes(1));
    }
}
