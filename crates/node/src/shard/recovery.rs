//! Builds the first entry of a shard that `meridian recover` continues from one replica, and tells how that differs from the map.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_command::{EngineCommand, wire};
use meridian_engine::{
    ArchiveOrder, DurabilityOrder, Engine, SlotAssignment, SlotMoveOrder,
    entry::{Builder, Header, SectionHead},
};
use meridian_rt::random;
use meridian_topology::{ClusterMap, Database, DatabaseId, Format, ShardId, SlotMove};

use super::{Shard, ShardState};

/// The databases that have had or have a slot move.
fn moved_databases(map: &ClusterMap) -> impl Iterator<Item = (DatabaseId, &Database)> {
    let all = map.databases.iter().map(|(id, database)| (*id, &**database));
    all.filter(|(_, database)| !database.dropped && (database.version > 1 || database.moving.is_some()))
}

/// The order that keeps a shard from going on with a move, whose other shard may remember steps that this one has lost.
fn interruption(database: &Database, shard: ShardId) -> Option<SlotMoveOrder<'static>> {
    let moving = database.moving.as_ref()?;
    let SlotMove { version, from, to, runs, .. } = moving.clone();
    if shard == from {
        Some(SlotMoveOrder::Suspend { version, to, runs })
    } else {
        (shard == to).then(|| SlotMoveOrder::Refuse { version, from, runs, joins: database.joins(moving) })
    }
}

/// The entry begins a new timeline of the archive, breaks all watches, and aligns the shard's slots with the map.
pub(crate) fn recovery_entry(map: &ClusterMap, shard: ShardId) -> Bytes {
    let mut orders = Vec::new();
    if map.backups.archive_generation != 0 {
        orders.push((
            DatabaseId::DEFAULT,
            EngineCommand::Archive,
            ArchiveOrder::Recover { epoch: map.epoch.0 }.encode(),
        ));
    }
    orders.push((DatabaseId::DEFAULT, EngineCommand::Durability, DurabilityOrder::Recover.encode()));
    for (id, database) in moved_databases(map) {
        let own = [SlotMoveOrder::Assign(SlotAssignment::of(database, shard))]
            .into_iter()
            .chain(interruption(database, shard));
        orders.extend(own.map(|order| (id, EngineCommand::MoveSlots, order.encode())));
    }
    // A time of 0 leaves the shard's time as it is.
    let mut builder = Builder::with_format(
        map.format.raised_to(Format::PREVIOUS),
        Header { time_ms: 0, seed: random::next_u64() },
    );
    for &(database, command, ref order) in &orders {
        builder.section(
            SectionHead { database, count: 1, ..SectionHead::default() },
            &wire::record(command, &[order]),
        );
    }
    builder.finish()
}

impl Shard {
    /// The databases with a slot move that has ended, and that this replica has not applied.
    pub(crate) fn missed_moves(&self, map: &ClusterMap) -> Vec<DatabaseId> {
        let is_behind = |(id, database): &(DatabaseId, &Database)| {
            self.state.with_engine(|engine| engine.is_behind(*id, &SlotAssignment::of(database, self.id)))
        };
        moved_databases(map).filter(is_behind).map(|(id, _)| id).collect()
    }

    /// Whether keys in the slots of other shards wait to be saved and removed.
    pub(crate) fn has_strays(&self) -> bool {
        self.state.with_engine(Engine::has_strays)
    }
}

impl ShardState {
    /// The databases that still exist, and have keys here.
    pub(crate) fn databases_with_keys(&self, map: &ClusterMap) -> BTreeSet<DatabaseId> {
        let existing = map.databases.iter().filter(|(_, database)| !database.dropped).map(|(id, _)| *id);
        self.with_engine(|engine| {
            // The size leaves out the keys of closed slots.
            let closed: BTreeSet<DatabaseId> = engine.closed().map(|(id, ..)| id).collect();
            existing.filter(|id| closed.contains(id) || engine.database_size(*id).keys > 0).collect()
        })
    }
}
