//! Keeps the slot ownership that shards have reported, until the cluster map catches up.
//!
//! A shard that has handed over slots reports their new owner. So commands are routed correctly while the map is
//! stale, even if it cannot be updated because the leader of the meta group is unreachable.

use std::{borrow::Cow, collections::BTreeMap};

use meridian_topology::{ClusterMap, Database, DatabaseId, ShardId, Slot, SlotOwner, SlotRange, SlotRuns};

/// Corrections to the cluster map's slot ownership, by database.
#[derive(Clone, Debug, Default)]
pub(crate) struct SlotOverrides(BTreeMap<DatabaseId, DatabaseOverrides>);

/// The corrections for one database.
#[derive(Clone, Debug, Default)]
struct DatabaseOverrides {
    /// The new owners of slots that have moved.
    moved: SlotRuns<SlotOwner>,
    /// For each shard, the slot version in which its slots last changed.
    changed: BTreeMap<ShardId, u64>,
}

/// One shard's report on its slots of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SlotReport {
    /// The slot version in which the shard's slots last changed.
    pub(crate) changed: u64,
    /// The slots that the shard does not serve, with their owners. [`ShardId::META`] stands for the shard itself: the
    /// slots are moving to it.
    pub(crate) absent: Vec<(SlotRange, SlotOwner)>,
}

impl SlotReport {
    /// Parses the integers of a WHERE-SLOTS reply.
    pub(crate) fn read(numbers: &[i64]) -> Option<SlotReport> {
        let (changed, rest) = numbers.split_first()?;
        let slot = |number: i64| u16::try_from(number).ok().and_then(Slot::new);
        let (runs, []) = rest.as_chunks::<4>() else { return None };
        let run = |[first, last, shard, version]: &[i64; 4]| {
            let run = SlotRange { first: slot(*first)?, last: slot(*last)? };
            let shard = ShardId(u32::try_from(*shard).ok()?);
            Some((run, SlotOwner { shard, version: version.cast_unsigned() }))
        };
        let absent: Option<_> = runs.iter().map(run).collect();
        Some(SlotReport { changed: changed.cast_unsigned(), absent: absent? })
    }
}

impl SlotOverrides {
    /// Merges a shard's report; for each slot the highest version wins. Returns whether anything has changed.
    pub(crate) fn record(&mut self, database: DatabaseId, shard: ShardId, report: &SlotReport) -> bool {
        let layout = self.0.entry(database).or_default();
        let before = layout.clone();
        let known = layout.changed.entry(shard).or_default();
        *known = report.changed.max(*known);
        for (run, to) in report.absent.iter().filter(|(_, to)| to.shard != ShardId::META) {
            let is_newer =
                |(known, owner): &(SlotRange, SlotOwner)| owner.version > to.version && known.overlaps(run);
            let newer: Vec<_> =
                layout.moved.iter().map(|(run, owner)| (run, *owner)).filter(is_newer).collect();
            layout.moved.set(&[*run], to);
            for (run, to) in newer.iter() {
                layout.moved.set(&[*run], to);
            }
        }
        layout.moved != before.moved || layout.changed != before.changed
    }

    /// The databases that have overrides.
    pub(crate) fn databases(&self) -> impl Iterator<Item = DatabaseId> {
        self.0.keys().copied()
    }

    /// Replaces the overrides of one database by those in `other`.
    pub(crate) fn copy(&mut self, database: DatabaseId, other: &SlotOverrides) {
        match other.0.get(&database) {
            Some(layout) => drop(self.0.insert(database, layout.clone())),
            None => drop(self.0.remove(&database)),
        }
    }

    /// Drops the overrides that the map has caught up with.
    pub(crate) fn follow(&mut self, map: &ClusterMap) {
        self.0.retain(|id, layout| {
            let Some(database) = map.databases.get(id) else { return false };
            let old = layout.moved.iter().filter(|(_, to)| to.version <= database.version);
            let old: Vec<SlotRange> = old.map(|(run, _)| run).collect();
            layout.moved.clear(&old);
            layout.changed.retain(|_, version| *version > database.version);
            !layout.moved.is_empty() || !layout.changed.is_empty()
        });
    }

    /// Returns a database of the map with the overrides applied.
    pub(crate) fn correct<'d>(
        &self,
        map: &ClusterMap,
        id: DatabaseId,
        database: &'d Database,
    ) -> Cow<'d, Database> {
        let Some(layout) = self.0.get(&id) else { return Cow::Borrowed(database) };
        let mut now = database.clone();
        // A shard that is not in the map cannot be reached yet: commands for it wait for a newer map.
        let is_news = |to: &SlotOwner| to.version > database.version && map.shards.contains_key(&to.shard);
        for (run, to) in layout.moved.iter().filter(|(_, to)| is_news(to)) {
            now.slots = now.slots.with(&[run], to.shard);
            now.version = now.version.max(to.version);
        }
        // A shard whose slots went to such a shard keeps its old version, so it redirects all commands until the newer
        // map arrives.
        let unknown = layout.moved.iter().filter(|(_, to)| to.version > database.version && !is_news(to));
        let unknown: Vec<SlotRange> = unknown.map(|(run, _)| run).collect();
        let ranges = now.slots.ranges();
        let stale = ranges.iter().filter(|(run, _)| unknown.iter().any(|unknown| unknown.overlaps(run)));
        let stale: Vec<ShardId> = stale.map(|(_, shard)| *shard).collect();
        for shard in now.slots.shards().into_iter().filter(|shard| !stale.contains(shard)) {
            let overrides = layout.changed.get(&shard).copied().unwrap_or_default();
            now.changed.insert(shard, database.version_on(shard).max(overrides));
        }
        Cow::Owned(now)
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::{ShardInfo, SlotMap, all_slots};

    use super::*;

    const SHOP: DatabaseId = DatabaseId(3);

    fn map(version: u64) -> ClusterMap {
        let database = Database { version, ..Database::new("shop", SlotMap::spread(&[ShardId(1)])) };
        let shards = (0..4).map(|shard| (ShardId(shard), ShardInfo::default()));
        ClusterMap {
            shards: shards.collect(),
            databases: [(SHOP, database.into())].into(),
            ..ClusterMap::default()
        }
    }

    #[test]
    fn a_word_is_read_and_a_cut_one_is_not() {
        let numbers = [5, 0, 16383, 2, 5];
        let to = SlotOwner { shard: ShardId(2), version: 5 };
        let report = SlotReport { changed: 5, absent: vec![(all_slots(), to)] };
        assert_eq!(SlotReport::read(&numbers), Some(report));
        assert!(
            (0..5).filter(|length| *length != 1).all(|length| SlotReport::read(&numbers[..length]).is_none())
        );
    }

    #[test]
    fn a_shard_keeps_its_version_while_the_map_lacks_the_shard_that_took_its_slots() {
        let half = SlotMap::spread(&[ShardId(1), ShardId(9)]).ranges()[1].0;
        let mut overrides = SlotOverrides::default();
        let map = map(1);
        let to = SlotOwner { shard: ShardId(9), version: 2 };
        overrides.record(SHOP, ShardId(1), &SlotReport { changed: 2, absent: vec![(half, to)] });
        assert!(overrides.correct(&map, SHOP, &map.databases[&SHOP]).version_on(ShardId(1)) < 2);
    }

    #[test]
    fn the_newest_word_counts_until_the_map_knows_better() {
        let halves = SlotMap::spread(&[ShardId(1), ShardId(2)]);
        let away = |run, shard, version| (run, SlotOwner { shard: ShardId(shard), version });
        let second = halves.ranges()[1].0;
        let mut overrides = SlotOverrides::default();
        let report = SlotReport { changed: 2, absent: vec![away(second, 2, 2)] };
        assert!(overrides.record(SHOP, ShardId(1), &report) && !overrides.record(SHOP, ShardId(1), &report));
        let now = |overrides: &SlotOverrides, map: &ClusterMap| {
            let known = overrides.correct(map, SHOP, &map.databases[&SHOP]).into_owned();
            let versions = known.slots.shards().into_iter().map(|shard| known.version_on(shard)).collect();
            (known.slots, known.version, versions)
        };
        assert_eq!(now(&overrides, &map(1)), (halves, 2, vec![2, 1]));
        // The slots have moved on to a third shard, which the first shard does not know.
        let report = SlotReport { changed: 3, absent: vec![away(second, 3, 3)] };
        assert!(overrides.record(SHOP, ShardId(2), &report));
        let report = SlotReport { changed: 2, absent: vec![away(second, 2, 2)] };
        assert!(!overrides.record(SHOP, ShardId(1), &report));
        assert_eq!(now(&overrides, &map(1)).0.shards(), [ShardId(1), ShardId(3)]);
        overrides.follow(&map(3));
        assert!(overrides.0.is_empty());
    }

    #[test]
    fn an_override_to_a_shard_missing_from_the_map_is_ignored() {
        let mut overrides = SlotOverrides::default();
        let to = SlotOwner { shard: ShardId(9), version: 2 };
        overrides.record(SHOP, ShardId(1), &SlotReport { changed: 2, absent: vec![(all_slots(), to)] });
        assert_eq!(overrides.correct(&map(1), SHOP, &map(1).databases[&SHOP]).slots.shards(), [ShardId(1)]);
    }
}
