//! Computes the difference between two cluster maps, and applies it.

use std::collections::BTreeMap;

use meridian_topology::{ClusterMap, DatabaseId, ShardId};

use super::InvalidField;
use crate::meta::MapDelta;

impl MapDelta {
    /// The delta that turns `before` into `after`.
    pub fn between(before: &ClusterMap, after: &ClusterMap) -> MapDelta {
        let mut changed = after.clone();
        let removed_shards = keep_changed(&before.shards, &mut changed.shards);
        let removed_databases = keep_changed(&before.databases, &mut changed.databases);
        let removed_records = keep_changed(&before.backups.databases, &mut changed.backups.databases);
        let has_same_jobs = before.jobs == after.jobs;
        if has_same_jobs {
            changed.jobs = Vec::new().into();
        }
        let has_same_dependents = before.dependents == after.dependents;
        if has_same_dependents {
            changed.dependents.clear();
        }
        MapDelta {
            changed: Some((&changed).into()),
            removed_shards: removed_shards.iter().map(|id| id.0).collect(),
            removed_databases: removed_databases.iter().map(|id| id.0).collect(),
            removed_backup_records: removed_records.iter().map(|id| id.0).collect(),
            has_same_jobs,
            has_same_dependents,
        }
    }

    /// The later map, given the one that [`MapDelta::between`] had as `before`. It shares the unchanged databases with that.
    ///
    /// # Errors
    /// If a field is invalid.
    pub fn apply(self, before: &ClusterMap) -> Result<ClusterMap, InvalidField> {
        let mut after = ClusterMap::try_from(self.changed.ok_or(InvalidField::at("MapDelta.changed"))?)?;
        add_unchanged(&before.shards, self.removed_shards.into_iter().map(ShardId), &mut after.shards);
        add_unchanged(
            &before.databases,
            self.removed_databases.into_iter().map(DatabaseId),
            &mut after.databases,
        );
        let removed_records = self.removed_backup_records.into_iter().map(DatabaseId);
        add_unchanged(&before.backups.databases, removed_records, &mut after.backups.databases);
        if self.has_same_jobs {
            after.jobs = before.jobs.clone();
        }
        if self.has_same_dependents {
            after.dependents.clone_from(&before.dependents);
        }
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
        }
        map
    }

    #[test]
    fn a_map_from_a_delta_equals_the_later_one() {
        let maps: Vec<ClusterMap> = (0..81).map(variant).collect();
        for (before, after) in maps.iter().flat_map(|before| maps.iter().map(move |after| (before, after))) {
            let sent = MapDelta::between(before, after).encode_to_vec();
            assert_eq!(&MapDelta::decode(&sent[..]).unwrap().apply(before).unwrap(), after);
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
