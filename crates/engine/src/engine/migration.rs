//! What leaders ask about slots on their way to another shard.

use meridian_topology::{DatabaseId, Slot, SlotOwner, SlotRange};

use super::{Engine, redirect};
use crate::{
    entry::FORMAT_OF_OWNERSHIP,
    keyspace::DB_COUNT,
    migration::{HostingState, MigrationChunk, NoSuchMigration},
};

/// What has become of a move in the log of the shard that is to have the slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportState {
    /// Nothing yet.
    Unknown,
    /// It is being copied.
    Importing {
        /// For [`Engine::migration_chunk`] of the other shard.
        position: Vec<u8>,
        /// All changes with lower numbers are here.
        have: u64,
        /// Everything is here but for changes.
        is_whole: bool,
    },
    /// The slots are served here.
    Arrived,
    /// They never will be by this move.
    Refused,
}

/// What a shard has to do with a move that is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationStep {
    /// It is to have slots, and copies them.
    Importing,
    /// It is the source, and logs the changes to the slots.
    Migrating,
    /// It has closed them.
    Closed,
    /// It frees what is left of them.
    Freeing,
}

impl Engine {
    /// How far a move is of which the log of this shard knows.
    pub fn migration_step(&self, database: DatabaseId) -> Option<MigrationStep> {
        match &self.store.databases.get(&database.0)?.home.standing {
            HostingState::Importing(_) => Some(MigrationStep::Importing),
            HostingState::Migrating(_) => Some(MigrationStep::Migrating),
            HostingState::Closed(_) => Some(MigrationStep::Closed),
            HostingState::Freeing(_) => Some(MigrationStep::Freeing),
            HostingState::Here | HostingState::Gone(_) => None,
        }
    }

    /// What has become here of a move to this shard.
    pub fn arrival(&self, database: DatabaseId, version: u64) -> ImportState {
        let Some(home) = self.store.databases.get(&database.0).map(|database| &database.home) else {
            return ImportState::Unknown;
        };
        match &home.standing {
            HostingState::Importing(importing) if importing.version == version => ImportState::Importing {
                position: importing.position.encode(),
                have: importing.position.changes,
                is_whole: importing.position.is_whole(),
            },
            _ if home.last < version => ImportState::Unknown,
            _ if home.is_served() && home.changed >= version => ImportState::Arrived,
            _ => ImportState::Refused,
        }
    }

    /// Reads on, behind a position of [`ImportState::Importing`], in a database that this shard lends: about `budget` bytes. Any
    /// replica may answer: what it does not know yet has a number that is still to be read.
    ///
    /// # Errors
    /// If the shard does not lend the database by this move, or does no more.
    pub fn migration_chunk(
        &self,
        database: DatabaseId,
        version: u64,
        position: &[u8],
        budget: usize,
    ) -> Result<MigrationChunk, NoSuchMigration> {
        self.store.migration_chunk(database.0, version, position, budget)
    }

    /// The slots of databases that were closed for another shard, and are not dropped yet.
    pub fn closed(&self) -> impl Iterator<Item = (DatabaseId, SlotOwner, &[SlotRange])> {
        self.store.databases.iter().filter_map(|(id, database)| match &database.home.standing {
            HostingState::Closed(change_log) => Some((DatabaseId(*id), change_log.to, &change_log.runs[..])),
            _ => None,
        })
    }

    /// The databases that have keys here in slots which the shard has no more.
    pub fn freeing(&self) -> impl Iterator<Item = DatabaseId> {
        let databases = self.store.databases.iter();
        let freeing =
            databases.filter(|(_, database)| matches!(database.home.standing, HostingState::Freeing(_)));
        freeing.map(|(id, _)| DatabaseId(*id))
    }

    /// The databases with stray keys, each with the slots that other shards have. Before format 5, a proxy with an old map could
    /// write to such slots.
    pub fn strays(&self) -> impl Iterator<Item = (DatabaseId, Vec<SlotRange>)> {
        self.store.databases.iter().filter_map(|(id, database)| {
            let away = Some(database.home.settled_away()).filter(|away| !away.is_empty())?;
            let mut keyspaces = (0..DB_COUNT).filter_map(|db_index| database.keyspace(db_index));
            keyspaces.any(|keyspace| keyspace.keys_in(&away) > 0).then_some((DatabaseId(*id), away))
        })
    }

    /// Why these commands have to go through the log: the shard does not serve all of their slots, or has not since the version
    /// with which they were planned.
    pub fn sends_away(&self, database: DatabaseId, slot_version: u64, commands: &[u8]) -> bool {
        let home = self.store.databases.get(&database.0).map(|database| &database.home);
        home.is_some_and(|home| {
            home.refusal(FORMAT_OF_OWNERSHIP, slot_version, commands).is_some()
                && redirect::is_bound(FORMAT_OF_OWNERSHIP, database.0, home, commands)
        })
    }

    /// Whether this shard serves a database since this version of its slots, or since a later one: a replica that lags behind
    /// may not know yet that a database has come, and would take it for empty.
    pub fn serves_since(&self, database: DatabaseId, version: u64) -> bool {
        match self.store.databases.get(&database.0) {
            Some(database) => database.home.is_served() && database.home.changed.max(1) >= version,
            None => version <= 1,
        }
    }

    /// Whether this shard serves a slot of a database, as far as its log says.
    pub fn serves(&self, database: DatabaseId, slot: Slot) -> bool {
        self.store.databases.get(&database.0).is_none_or(|database| !database.home.lacks(slot))
    }
}
