//! Slots of databases on their way from one shard to another.

use crate::{
    ClusterMap, Database, DatabaseId, SLOT_COUNT, ShardId, Slot, SlotRange, are_all_slots, are_runs,
};

/// Where a database is served, and since which version of its slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotOwner {
    /// The shard; [`ShardId::META`], which serves none, stands for the one that says so.
    pub shard: ShardId,
    /// See [`crate::Database::version`].
    pub version: u64,
}

/// Slots of a database that are to go to another shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotMigration {
    /// The database's version when it is over, whatever comes of it. No two moves of a database have the same.
    pub version: u64,
    /// The shard that has them.
    pub from: ShardId,
    /// The shard that is to have them.
    pub to: ShardId,
    /// Which slots.
    pub runs: Vec<SlotRange>,
    /// Nobody wants it any more. They stay where they are unless they have arrived by then.
    pub given_up: bool,
}

/// All slots there are, as a run.
pub fn all_slots() -> SlotRange {
    let last = Slot::new(SLOT_COUNT - 1).expect("there are so many");
    SlotRange { first: Slot::default(), last }
}

/// Why a database does not begin to move.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MigrationError {
    /// It is on its way already.
    #[error("the database \"{0}\" is on its way to shard {1} already")]
    Moving(String, ShardId),
    /// It is on several shards.
    #[error("the database \"{0}\" is on several shards: only one that is on a single shard can move")]
    Spread(String),
    /// It is there.
    #[error("the database \"{0}\" is on shard {1} already")]
    Arrived(String, ShardId),
    /// There is no such shard, or it has no data.
    #[error("there is no shard {0} for data")]
    Shard(ShardId),
    /// There is none, or none any more.
    #[error("there is no database {0}")]
    Unknown(DatabaseId),
    /// It stays where it is.
    #[error("the database \"{0}\" is not on its way anywhere")]
    Still(String),
    /// These are no slots that can move together.
    #[error("the slots of the database \"{0}\" that are to move do not have one shard")]
    Runs(String),
}

impl Database {
    /// The version in which a shard has last taken over or handed on slots: commands for it are planned with that one.
    pub fn version_on(&self, shard: ShardId) -> u64 {
        self.changed.get(&shard).copied().unwrap_or(self.version)
    }

    /// The shards that it has slots on, or is to have.
    pub fn uses(&self) -> impl Iterator<Item = ShardId> {
        let target = self.moving.as_ref().map(|under_way| under_way.to);
        self.slots.shards().into_iter().chain(self.next).chain(target)
    }

    /// Whether a shard is to have, by this move, more than it has already.
    pub fn joins(&self, under_way: &SlotMigration) -> bool {
        self.slots.shards().contains(&under_way.to)
    }

    /// The shard that has all of these slots.
    fn owner_of(&self, runs: &[SlotRange]) -> Option<ShardId> {
        let has = |(run, _): &&(SlotRange, ShardId)| runs.iter().any(|wanted| wanted.overlaps(run));
        let mut owners = self.slots.ranges().iter().filter(has).map(|(_, shard)| *shard);
        let first = owners.next()?;
        owners.all(|owner| owner == first).then_some(first)
    }

    /// The move is over.
    fn settle_move(&mut self, over: &SlotMigration, arrived: bool) {
        if are_all_slots(&over.runs) {
            self.changed.clear();
        } else {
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

    /// Ends the move to an abandoned shard: the source serves the slots again.
    pub fn cancel_move(&mut self) {
        if let Some(over) = self.moving.take() {
            self.settle_move(&over, false);
            self.reopened.insert(over.from, over.version);
        }
    }

    /// Gives the slots of an abandoned shard to an empty one. No move may be under way.
    pub fn replace_shard(&mut self, from: ShardId, to: ShardId) {
        let (version, runs) = (self.version + 1, self.slots.runs_of(from));
        self.settle_move(&SlotMigration { version, from, to, runs, given_up: false }, true);
        self.reopened.insert(to, version);
    }
}

impl ClusterMap {
    /// Begins to move slots of a database to another shard: these, or all if none are named.
    ///
    /// # Errors
    /// If they cannot go there now, or there is no such database.
    pub fn begin_move(&mut self, id: DatabaseId, to: ShardId, runs: &[SlotRange]) -> Result<(), MigrationError> {
        if to == ShardId::META || self.shards.get(&to).is_none_or(|info| info.abandoned) {
            return Err(MigrationError::Shard(to));
        }
        let known = self.databases.get_mut(&id).filter(|database| !database.dropped);
        let database = known.ok_or(MigrationError::Unknown(id))?;
        let name = || database.name.clone();
        if let Some(under_way) = &database.moving {
            return Err(MigrationError::Moving(name(), under_way.to));
        }
        let (from, runs) = if runs.is_empty() {
            let [from] = database.slots.shards()[..] else { return Err(MigrationError::Spread(name())) };
            (from, vec![all_slots()])
        } else {
            let from = database.owner_of(runs).filter(|_| are_runs(runs));
            (from.ok_or_else(|| MigrationError::Runs(name()))?, runs.to_vec())
        };
        if from == to {
            return Err(MigrationError::Arrived(name(), to));
        }
        let version = database.version + 1;
        database.moving = Some(SlotMigration { version, from, to, runs, given_up: false });
        Ok(())
    }

    /// Whether another database than this one has slots on a shard, or is on its way there.
    pub fn is_shared(&self, id: DatabaseId, shard: ShardId) -> bool {
        let mut others = self.databases.iter().filter(|(other, _)| **other != id);
        others.any(|(_, other)| other.uses().any(|used| used == shard))
    }

    /// Has a move given up. Whether the slots have arrived by then the shard decides that was to have them.
    ///
    /// # Errors
    /// If the database is not on its way.
    pub fn give_up_move(&mut self, id: DatabaseId) -> Result<(), MigrationError> {
        let database = &mut **self.databases.get_mut(&id).ok_or(MigrationError::Unknown(id))?;
        let under_way = database.moving.as_mut().ok_or_else(|| MigrationError::Still(database.name.clone()))?;
        under_way.given_up = true;
        Ok(())
    }

    /// The shard that was to have slots has decided whether it does. Said again, it changes nothing.
    pub fn end_move(&mut self, id: DatabaseId, version: u64, arrived: bool) {
        let Some(database) = self.databases.get_mut(&id) else { return };
        if let Some(over) = database.moving.take_if(|under_way| under_way.version == version) {
            database.settle_move(&over, arrived);
        }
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
        assert_eq!(map.begin_move(SHOP, ShardId(2), &[]), Ok(()));
        assert!(matches!(map.begin_move(SHOP, ShardId(2), &[]), Err(MigrationError::Moving(..))));
        map.end_move(SHOP, version + 2, true);
        assert!(map.databases[&SHOP].moving.is_some(), "that is another move");
        map.end_move(SHOP, version + 1, true);
        let shop = map.databases[&SHOP].clone();
        assert_eq!((shop.version, shop.slots.shards()), (version + 1, vec![ShardId(2)]));
        map.end_move(SHOP, version + 1, true);
        assert_eq!(map.databases[&SHOP], shop);
        assert_eq!(map.begin_move(SHOP, ShardId(1), &[]), Ok(()));
        assert_eq!(map.give_up_move(SHOP), Ok(()));
        map.end_move(SHOP, version + 2, false);
        let shop = &map.databases[&SHOP];
        assert_eq!((shop.version, shop.slots.shards()), (version + 2, vec![ShardId(2)]));
        assert!(matches!(map.give_up_move(SHOP), Err(MigrationError::Still(_))));
    }

    #[test]
    fn what_cannot_move_says_why() {
        let mut map = map();
        assert_eq!(
            map.begin_move(DatabaseId::DEFAULT, ShardId(2), &[]),
            Err(MigrationError::Spread("default".into()))
        );
        assert_eq!(map.begin_move(SHOP, ShardId(1), &[]), Err(MigrationError::Arrived("shop".into(), ShardId(1))));
        assert_eq!(map.begin_move(SHOP, ShardId::META, &[]), Err(MigrationError::Shard(ShardId::META)));
        assert_eq!(map.begin_move(SHOP, ShardId(9), &[]), Err(MigrationError::Shard(ShardId(9))));
    }

    #[test]
    fn runs_of_slots_move_from_one_shard_and_others_keep_their_version() {
        let mut map = map();
        let halves = SlotMap::spread(&[ShardId(1), ShardId(2)]);
        let (second, third) = (halves.ranges()[1].0, SlotMap::spread(&[1, 2, 3].map(ShardId)).ranges()[1].0);
        assert_eq!(map.begin_move(SHOP, ShardId(2), &[second]), Ok(()));
        map.end_move(SHOP, 2, true);
        let shop = &map.databases[&SHOP];
        assert_eq!((&shop.slots, shop.version_on(ShardId(1)), shop.version_on(ShardId(2))), (&halves, 2, 2));
        // They are on two shards.
        assert_eq!(map.begin_move(SHOP, ShardId(2), &[third]), Err(MigrationError::Runs("shop".into())));
        assert_eq!(map.begin_move(SHOP, ShardId(1), &[second, second]), Err(MigrationError::Runs("shop".into())));
        map.shards.insert(ShardId(3), ShardInfo::default());
        assert_eq!(map.begin_move(SHOP, ShardId(3), &[second]), Ok(()));
        assert!(!map.databases[&SHOP].joins(map.databases[&SHOP].moving.as_ref().expect("one")));
        map.end_move(SHOP, 3, true);
        let shop = &map.databases[&SHOP];
        let versions = [1, 3].map(|shard| shop.version_on(ShardId(shard)));
        assert_eq!((shop.slots.shards(), versions), (vec![ShardId(1), ShardId(3)], [2, 3]));
        assert_eq!(map.begin_move(SHOP, ShardId(1), &[second]), Ok(()));
        assert!(map.databases[&SHOP].joins(map.databases[&SHOP].moving.as_ref().expect("one")));
        map.end_move(SHOP, 4, true);
        assert_eq!(map.databases[&SHOP].slots, SlotMap::spread(&[ShardId(1)]));
    }
}
