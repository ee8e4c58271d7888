//! Records slot moves between shards in the cluster map.
//!
//! A database has at most one move in progress, and its end raises the database's slot version. It ends in one of
//! two ways:
//!
//! - The target shard decides whether it has taken over the slots, and [`ClusterMap::end_slot_move`] records that. An
//!   administrator can *give up* a move, which only asks the target to decide against it: it may be too late.
//! - The target shard was abandoned and can never decide. The meta group then *cancels* the move with
//!   [`Database::cancel_slot_move`]. Since format 6, it first waits for a surviving source to reopen the slots.
//!
//! [`Database::changed`] holds the version at which each shard last gained or lost slots. Commands carry that version, so
//! a move between two shards does not invalidate the commands in flight to a third.
//!
//! [`Database::reopened`] lists the shards that must serve slots which no move handed to them: the source of a
//! cancelled move, which may have closed its slots already, and the replacement of an abandoned shard.

use crate::{
    ClusterMap, Database, DatabaseId, LiveMigrationError, SLOT_COUNT, ShardId, Slot, SlotRange,
    are_all_slots, are_valid_ranges,
};

/// The shard that serves a database, and the slot version since which it does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotOwner {
    /// The shard. [`ShardId::META`], which serves no database, stands for the shard that reports this location.
    pub shard: ShardId,
    /// The slot version. See [`crate::Database::version`].
    pub version: u64,
}

/// A move of slots of one database from one shard to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotMove {
    /// The database's slot version after the move ends, whether it succeeds or not. Unique among the database's
    /// moves.
    pub version: u64,
    /// The source shard.
    pub from: ShardId,
    /// The target shard.
    pub to: ShardId,
    /// The slot ranges to move.
    pub runs: Vec<SlotRange>,
    /// An abort was requested. The slots stay on the source, unless the target has already taken them over.
    pub given_up: bool,
}

/// The range of all slots.
pub fn all_slots() -> SlotRange {
    let last = Slot::new(SLOT_COUNT - 1).expect("there are so many");
    SlotRange { first: Slot::default(), last }
}

/// Why a move cannot be started or aborted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SlotMoveError {
    /// A move of the database is already in progress.
    #[error("the database \"{0}\" is already moving to shard {1}")]
    Moving(String, ShardId),
    /// The database spans several shards, so it cannot move as a whole.
    #[error("the database \"{0}\" is on several shards: only one that is on a single shard can move")]
    Spread(String),
    /// The slots are already on the target shard.
    #[error("the database \"{0}\" is on shard {1} already")]
    AlreadyOnTarget(String, ShardId),
    /// Only a change of the placement changes the durability.
    #[error(
        "the database \"{0}\" has another durability than shard {1}: change it with `meridian db alter --durability`"
    )]
    Durability(String, ShardId),
    /// The target is unknown, abandoned, or the meta group.
    #[error("shard {0} does not exist or cannot hold databases")]
    Shard(ShardId),
    /// The database does not exist or was dropped.
    #[error("there is no database {0}")]
    Unknown(DatabaseId),
    /// No move of the database is in progress.
    #[error("the database \"{0}\" is not being moved")]
    NotMoving(String),
    /// The slot ranges are invalid or do not belong to a single shard.
    #[error("the slots to migrate of the database \"{0}\" must be disjoint ranges on a single shard")]
    InvalidRanges(String),
    /// A live migration keeps its positions in the database's shards.
    #[error(transparent)]
    Live(#[from] LiveMigrationError),
}

impl Database {
    /// The slot version at which a shard last gained or lost slots. Commands for that shard carry this version.
    pub fn version_on(&self, shard: ShardId) -> u64 {
        self.changed.get(&shard).copied().unwrap_or(self.version)
    }

    /// The shards on which the database has slots, or is going to.
    pub fn uses(&self) -> impl Iterator<Item = ShardId> {
        let target = self.moving.as_ref().map(|in_flight| in_flight.to);
        self.slots.shards().into_iter().chain(self.next).chain(target)
    }

    /// Whether a shard owns slots of the database.
    pub fn has_slots_on(&self, shard: ShardId) -> bool {
        self.slots.ranges().iter().any(|(_, owner)| *owner == shard)
    }

    /// Whether the target of this move already owns slots of the database.
    pub fn joins(&self, in_flight: &SlotMove) -> bool {
        self.slots.shards().contains(&in_flight.to)
    }

    /// The shard that owns all these slots, if a single one does.
    fn owner_of(&self, runs: &[SlotRange]) -> Option<ShardId> {
        let has = |(run, _): &&(SlotRange, ShardId)| runs.iter().any(|wanted| wanted.overlaps(run));
        let mut owners = self.slots.ranges().iter().filter(has).map(|(_, shard)| *shard);
        let first = owners.next()?;
        owners.all(|owner| owner == first).then_some(first)
    }

    /// Updates the slot map and the versions after a move has ended. `arrived`: the target has taken over the
    /// slots.
    fn settle_slot_move(&mut self, over: &SlotMove, arrived: bool) {
        if are_all_slots(&over.runs) {
            // A single shard is involved before and after, and a missing entry means the current version.
            self.changed.clear();
        } else {
            // Pin the uninvolved shards to the old version before the database moves on to the new one.
            for shard in self.slots.shards() {
                self.changed.entry(shard).or_insert(self.version);
            }
            self.changed.insert(over.from, over.version);
        }
        self.version = over.version;
        if arrived {
            self.slots = self.slots.with(&over.runs, over.to);
            if !are_all_slots(&over.runs) {
                self.changed.insert(over.to, over.version);
            }
        }
        let owners = self.slots.shards();
        self.changed.retain(|shard, _| owners.contains(shard));
        self.reopened.retain(|shard, _| owners.contains(shard));
    }

    /// Ends a move whose target shard was abandoned. The source serves the slots again.
    pub fn cancel_slot_move(&mut self) {
        if let Some(over) = self.moving.take() {
            self.settle_slot_move(&over, false);
            self.reopened.insert(over.from, over.version);
        }
    }

    /// Reassigns the slots of an abandoned shard to an empty one. No move may be in progress.
    pub fn replace_shard(&mut self, from: ShardId, to: ShardId) {
        let version = self.version + 1;
        let runs = self.slots.runs_of(from);
        self.settle_slot_move(&SlotMove { version, from, to, runs, given_up: false }, true);
        self.reopened.insert(to, version);
    }
}

impl ClusterMap {
    /// Starts moving the slots in `runs` to another shard, or all slots if `runs` is empty.
    ///
    /// # Errors
    /// Fails if there is no such database, or the slots cannot move to that shard now.
    pub fn begin_slot_move(
        &mut self,
        id: DatabaseId,
        to: ShardId,
        runs: &[SlotRange],
    ) -> Result<(), SlotMoveError> {
        if to == ShardId::META || self.is_absent_or_abandoned(to) {
            return Err(SlotMoveError::Shard(to));
        }
        let known = self.databases.get(&id).filter(|database| !database.dropped);
        let database = known.ok_or(SlotMoveError::Unknown(id))?;
        database.check_no_live_migration()?;
        let name = || database.name.clone();
        if let Some(in_flight) = &database.moving {
            return Err(SlotMoveError::Moving(name(), in_flight.to));
        }
        let (from, runs) = if runs.is_empty() {
            let [from] = database.slots.shards()[..] else { return Err(SlotMoveError::Spread(name())) };
            (from, vec![all_slots()])
        } else {
            let from = if are_valid_ranges(runs) { database.owner_of(runs) } else { None };
            (from.ok_or_else(|| SlotMoveError::InvalidRanges(name()))?, runs.to_vec())
        };
        if from == to {
            return Err(SlotMoveError::AlreadyOnTarget(name(), to));
        }
        let target = &self.shards[&to];
        let durability =
            self.shards.get(&from).map_or(database.placement.durability, |info| info.placement.durability);
        if target.placement.durability != durability || target.guaranteed_durability() != durability {
            return Err(SlotMoveError::Durability(name(), to));
        }
        let version = database.version + 1;
        let moving = SlotMove { version, from, to, runs, given_up: false };
        self.databases.update(id, |database| database.moving = Some(moving));
        Ok(())
    }

    /// Whether a database other than `id` has slots on a shard, or is going to.
    pub fn is_shared(&self, id: DatabaseId, shard: ShardId) -> bool {
        self.databases.using(shard).any(|(other, _)| other != id)
    }

    /// Requests the abort of a move. The target shard decides whether it has already taken over the slots.
    ///
    /// # Errors
    /// Fails if there is no such database, or no move of it is in progress.
    pub fn give_up_slot_move(&mut self, id: DatabaseId) -> Result<(), SlotMoveError> {
        let given_up = self.databases.update(id, |database| {
            let in_flight =
                database.moving.as_mut().ok_or_else(|| SlotMoveError::NotMoving(database.name.clone()))?;
            in_flight.given_up = true;
            Ok(())
        });
        given_up.ok_or(SlotMoveError::Unknown(id))?
    }

    /// Records the target shard's decision whether it has taken over the slots. Idempotent.
    pub fn end_slot_move(&mut self, id: DatabaseId, version: u64, arrived: bool) {
        self.databases.update(id, |database| {
            if let Some(over) = database.moving.take_if(|in_flight| in_flight.version == version) {
                database.settle_slot_move(&over, arrived);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ShardInfo, SlotMap};

    const SHOP: DatabaseId = DatabaseId(1);

    fn map() -> ClusterMap {
        let shards = [0, 1, 2].map(|shard| (ShardId(shard), ShardInfo::default()));
        let spread = Database::new("default", SlotMap::spread(&[ShardId(1), ShardId(2)]));
        let shop = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
        ClusterMap {
            shards: shards.into(),
            databases: [(DatabaseId::DEFAULT, spread.into()), (SHOP, shop.into())].into(),
            ..ClusterMap::default()
        }
    }

    #[test]
    fn a_database_moves_once_at_a_time_and_its_version_grows() {
        let mut map = map();
        let version = map.databases[&SHOP].version;
        assert_eq!(map.begin_slot_move(SHOP, ShardId(2), &[]), Ok(()));
        assert!(matches!(map.begin_slot_move(SHOP, ShardId(2), &[]), Err(SlotMoveError::Moving(..))));
        map.end_slot_move(SHOP, version + 2, true);
        assert!(map.databases[&SHOP].moving.is_some(), "that is another move");
        map.end_slot_move(SHOP, version + 1, true);
        let shop = map.databases[&SHOP].clone();
        assert_eq!((shop.version, shop.slots.shards()), (version + 1, vec![ShardId(2)]));
        map.end_slot_move(SHOP, version + 1, true);
        assert_eq!(map.databases[&SHOP], shop);
        assert_eq!(map.begin_slot_move(SHOP, ShardId(1), &[]), Ok(()));
        assert_eq!(map.give_up_slot_move(SHOP), Ok(()));
        map.end_slot_move(SHOP, version + 2, false);
        let shop = &map.databases[&SHOP];
        assert_eq!((shop.version, shop.slots.shards()), (version + 2, vec![ShardId(2)]));
        assert!(matches!(map.give_up_slot_move(SHOP), Err(SlotMoveError::NotMoving(_))));
    }

    #[test]
    fn an_invalid_slot_move_is_refused_with_its_reason() {
        let mut map = map();
        assert_eq!(
            map.begin_slot_move(DatabaseId::DEFAULT, ShardId(2), &[]),
            Err(SlotMoveError::Spread("default".into()))
        );
        assert_eq!(
            map.begin_slot_move(SHOP, ShardId(1), &[]),
            Err(SlotMoveError::AlreadyOnTarget("shop".into(), ShardId(1)))
        );
        assert_eq!(map.begin_slot_move(SHOP, ShardId::META, &[]), Err(SlotMoveError::Shard(ShardId::META)));
        assert_eq!(map.begin_slot_move(SHOP, ShardId(9), &[]), Err(SlotMoveError::Shard(ShardId(9))));
    }

    #[test]
    fn runs_of_slots_move_from_one_shard_and_others_keep_their_version() {
        let mut map = map();
        let halves = SlotMap::spread(&[ShardId(1), ShardId(2)]);
        let second = halves.ranges()[1].0;
        let third = SlotMap::spread(&[1, 2, 3].map(ShardId)).ranges()[1].0;
        assert_eq!(map.begin_slot_move(SHOP, ShardId(2), &[second]), Ok(()));
        map.end_slot_move(SHOP, 2, true);
        let shop = &map.databases[&SHOP];
        assert_eq!((&shop.slots, shop.version_on(ShardId(1)), shop.version_on(ShardId(2))), (&halves, 2, 2));
        // This range spans two shards.
        assert_eq!(
            map.begin_slot_move(SHOP, ShardId(2), &[third]),
            Err(SlotMoveError::InvalidRanges("shop".into()))
        );
        assert_eq!(
            map.begin_slot_move(SHOP, ShardId(1), &[second, second]),
            Err(SlotMoveError::InvalidRanges("shop".into()))
        );
        map.shards.insert(ShardId(3), ShardInfo::default());
        assert_eq!(map.begin_slot_move(SHOP, ShardId(3), &[second]), Ok(()));
        assert!(!map.databases[&SHOP].joins(map.databases[&SHOP].moving.as_ref().expect("one")));
        map.end_slot_move(SHOP, 3, true);
        let shop = &map.databases[&SHOP];
        let versions = [1, 3].map(|shard| shop.version_on(ShardId(shard)));
        assert_eq!((shop.slots.shards(), versions), (vec![ShardId(1), ShardId(3)], [2, 3]));
        assert_eq!(map.begin_slot_move(SHOP, ShardId(1), &[second]), Ok(()));
        assert!(map.databases[&SHOP].joins(map.databases[&SHOP].moving.as_ref().expect("one")));
        map.end_slot_move(SHOP, 4, true);
        assert_eq!(map.databases[&SHOP].slots, SlotMap::spread(&[ShardId(1)]));
    }
}
