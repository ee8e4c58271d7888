//! Plans the next step from a database's current shards to its desired number of dedicated shards. Pure.
//!
//! A database is spread by creating one shard at a time and moving its share of slots there, and compacted by
//! moving all slots out of the surplus shards. No slot is moved twice. A split or a merge by the cluster names its slots itself
//! ([`SlotTarget`](meridian_topology::SlotTarget)).

use std::collections::BTreeMap;

use meridian_topology::{
    ClusterMap, Database, DatabaseId, Feature, SLOT_COUNT, ShardId, Slot, SlotRange, slot_count,
};

/// The most slots in one move of a split or a merge. The shard may be busy, and a copy must outrun the writes to its slots.
const TARGET_STEP_SLOTS: u16 = SLOT_COUNT / 8;

/// The next step in resharding a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotStep {
    /// Create a shard for the database.
    AddShard,
    /// Move slots to one of the database's shards, once that shard has its replicas.
    Move {
        /// The target shard.
        to: ShardId,
        /// The slot ranges, all from one source shard.
        runs: Vec<SlotRange>,
    },
}

/// The next step; `None` if there is nothing to do or a slot move or a live migration is in progress.
pub fn next_slots(map: &ClusterMap, id: DatabaseId) -> Option<SlotStep> {
    let is_free =
        |database: &Database| !database.dropped && database.moving.is_none() && database.live.is_none();
    let database = map.databases.get(&id).filter(|database| is_free(database))?;
    let wanted = wanted(map, id, database)?;
    let held = held(database);
    if held.keys().any(|shard| map.is_abandoned(*shard)) {
        return None;
    }
    if let Some(target) = database.scaling.target {
        let runs = last_slots(&target.remaining(&database.slots), TARGET_STEP_SLOTS);
        return (!runs.is_empty()).then_some(SlotStep::Move { to: target.to, runs });
    }
    let count = |shard: ShardId| held.get(&shard).copied().unwrap_or_default();
    // The database leaves shared shards. It keeps the dedicated ones with the most slots, and the one being filled.
    let mut keep: Vec<ShardId> = held.keys().copied().filter(|shard| !map.is_shared(id, *shard)).collect();
    keep.retain(|shard| Some(*shard) != database.next);
    keep.sort_by_key(|shard| (SLOT_COUNT - count(*shard), *shard));
    // The desired count may have dropped since that shard was created.
    let next = database.next.filter(|next| held.contains_key(next) || keep.len() < wanted);
    keep.truncate(wanted - next.iter().len());
    keep.extend(next);
    let leaving =
        held.keys().copied().filter(|shard| !keep.contains(shard)).max_by_key(|shard| count(*shard));
    let share = usize::from(SLOT_COUNT) / wanted;
    let share = share as u16;
    let most = usize::from(SLOT_COUNT).div_ceil(wanted) as u16;
    if next.is_none() && keep.len() < wanted {
        return Some(SlotStep::AddShard);
    }
    let to = next.or_else(|| keep.iter().copied().min_by_key(|shard| (count(*shard), *shard)))?;
    let (from, slots) = match leaving {
        Some(from) => (from, count(from).min(most.saturating_sub(count(to)))),
        None if next.is_some() => {
            let others = keep.iter().copied().filter(|shard| *shard != to);
            let from = others.max_by_key(|shard| count(*shard))?;
            (from, count(from).saturating_sub(share).min(share.saturating_sub(count(to))))
        }
        None => return None,
    };
    (slots > 0).then(|| SlotStep::Move { to, runs: last_slots(&database.slots.runs_of(from), slots) })
}

/// The desired number of dedicated shards for a database; `None`: it stays on its current shards.
fn wanted(map: &ClusterMap, id: DatabaseId, database: &Database) -> Option<usize> {
    if database.spread > 0 {
        return usize::try_from(database.spread).ok();
    }
    let shards = database.slots.shards();
    let is_own = |shard: &ShardId| map.shards.get(shard).is_some_and(|info| info.exclusive);
    let is_misplaced = |shard: &ShardId| {
        map.shards.get(shard).is_some_and(|info| info.placement != database.placement)
            && map.is_shared(id, *shard)
    };
    let leaves = map.format.has(Feature::Convergence) && matches!(&shards[..], [only] if is_misplaced(only));
    (database.next.is_some() || leaves || shards.len() > 1 && shards.iter().all(is_own)).then_some(1)
}

/// How many slots each shard has.
fn held(database: &Database) -> BTreeMap<ShardId, u16> {
    let mut held = BTreeMap::new();
    for (run, shard) in database.slots.ranges() {
        *held.entry(*shard).or_default() += slot_count(&[*run]);
    }
    held
}

/// The last `count` slots of `runs`.
fn last_slots(runs: &[SlotRange], mut count: u16) -> Vec<SlotRange> {
    let mut last = Vec::new();
    for run in runs.iter().rev() {
        let taken = count.min(slot_count(&[*run]));
        if taken > 0 {
            let first = Slot::new(run.last.number() + 1 - taken).unwrap_or_default();
            last.insert(0, SlotRange { first, last: run.last });
        }
        count -= taken;
    }
    last
}

#[cfg(test)]
mod tests {
    use meridian_topology::{ShardInfo, SlotMap};
    use proptest::prelude::*;

    use super::*;

    const SHOP: DatabaseId = DatabaseId(1);

    fn own() -> ShardInfo {
        ShardInfo { exclusive: true, ..ShardInfo::default() }
    }

    /// Executes all steps and returns the number of slots moved.
    fn carry_out(map: &mut ClusterMap) -> usize {
        let mut moved = 0;
        for _ in 0..200 {
            match next_slots(map, SHOP) {
                None => return moved,
                Some(SlotStep::AddShard) => {
                    let shard = ShardId(map.shards.keys().last().expect("one").0 + 1);
                    map.shards.insert(shard, own());
                    map.databases.update(SHOP, |shop| shop.next = Some(shard));
                }
                Some(SlotStep::Move { to, runs }) => {
                    moved += usize::from(slot_count(&runs));
                    map.begin_slot_move(SHOP, to, &runs).expect("slots that can move");
                    let version = map.databases[&SHOP].version + 1;
                    map.end_slot_move(SHOP, version, true);
                    if next_slots(map, SHOP)
                        .is_none_or(|step| !matches!(step, SlotStep::Move { to: next, .. } if next == to))
                    {
                        map.databases.update(SHOP, |shop| shop.next.take_if(|next| *next == to));
                    }
                }
            }
        }
        panic!("no end: {map:?}");
    }

    proptest! {
        /// For any sequence of requested spreads, the steps end each time with the requested number of shards, about
        /// equal slot counts, and hardly more slots moved than necessary.
        #[test]
        fn a_database_gets_the_shards_that_are_wished(
            is_shared in any::<bool>(),
            wishes in prop::collection::vec(1..9_u32, 1..5),
        ) {
            let database = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
            let mut databases = meridian_topology::DatabaseTable::from([(SHOP, database.clone().into())]);
            if is_shared {
                databases.insert(DatabaseId(2), database.into());
            }
            let shards = [(ShardId(0), ShardInfo::default()), (ShardId(1), own())].into();
            let mut map = ClusterMap { shards, databases, ..ClusterMap::default() };
            for wish in wishes {
                let before = map.databases[&SHOP].slots.shards().len();
                let leaves = is_shared && map.databases[&SHOP].slots.shards() == [ShardId(1)];
                map.databases.update(SHOP, |shop| shop.spread = wish);
                let moved = carry_out(&mut map);
                let database = &map.databases[&SHOP];
                let counts: Vec<u16> = held(database).into_values().collect();
                prop_assert_eq!(counts.len(), wish as usize);
                let least = counts.iter().min().unwrap();
                let most = counts.iter().max().unwrap();
                prop_assert!(most - least <= 2 * wish as u16, "{:?}", counts);
                let fewer = before.min(wish as usize);
                let more = before.max(wish as usize);
                let needed = usize::from(SLOT_COUNT) * (more - fewer) / more;
                prop_assert!(leaves || moved <= needed + 8 * more, "{moved} of {needed}");
            }
        }
    }

    #[test]
    fn no_slots_move_without_a_requested_spread() {
        let slots = SlotMap::spread(&[1, 2, 3].map(ShardId));
        let shards = (0..4).map(|shard| (ShardId(shard), ShardInfo::default())).collect();
        let databases = [(SHOP, Database::new("shop", slots).into())].into();
        let mut map = ClusterMap { shards, databases, ..ClusterMap::default() };
        assert_eq!(next_slots(&map, SHOP), None);
        // Without a spread, a database on several dedicated shards is compacted to one.
        map.shards.values_mut().for_each(|shard| shard.exclusive = true);
        assert!(matches!(next_slots(&map, SHOP), Some(SlotStep::Move { .. })));
    }
}
