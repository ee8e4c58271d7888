//! Answers leaders' queries about slot moves, and about the fences that move with slots.

use crate::spill::unless_unreadable;
use bytes::Bytes;
use meridian_topology::{DatabaseId, Fence, Format, Slot, SlotOwner, SlotRange};

use super::{Engine, redirect};
use crate::{
    keyspace::DB_COUNT,
    slot_move::{CopyPosition, HostingState, Ownership, SlotAssignment, SlotCopyError},
};

/// The state of a move according to the target shard's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportState {
    /// The log has no record of the move yet.
    Unknown,
    /// The slots are being imported.
    Importing(CopyPosition),
    /// This shard serves the slots.
    Arrived,
    /// The move was refused, and will never bring the slots here.
    Refused,
}

/// A shard's current step in a move in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotMoveStep {
    /// The shard is the target, and imports the slots.
    Importing,
    /// The shard is the source, and still serves the slots.
    Moving,
    /// The shard is the source, and has closed the slots for the cutover.
    Closed,
    /// The shard is the source, and frees the moved keys.
    Freeing,
}

impl Engine {
    /// The current step of a database's move according to this shard's log; `None` if none is in progress.
    pub fn slot_move_step(&self, database: DatabaseId) -> Option<SlotMoveStep> {
        match &self.store.databases.get(&database.0)?.ownership.standing {
            HostingState::Importing(_) => Some(SlotMoveStep::Importing),
            HostingState::Moving(_) => Some(SlotMoveStep::Moving),
            HostingState::Closed(_) => Some(SlotMoveStep::Closed),
            HostingState::Freeing(_) => Some(SlotMoveStep::Freeing),
            HostingState::Here | HostingState::Gone(_) => None,
        }
    }

    /// The state of the move to this shard that has slot version `version`.
    pub fn arrival(&self, database: DatabaseId, version: u64) -> ImportState {
        let Some(ownership) = self.store.databases.get(&database.0).map(|database| &database.ownership)
        else {
            return ImportState::Unknown;
        };
        match &ownership.standing {
            HostingState::Importing(importing) if importing.version == version => {
                ImportState::Importing(importing.copy_position())
            }
            _ if ownership.last < version => ImportState::Unknown,
            _ if ownership.is_served() && ownership.changed >= version => ImportState::Arrived,
            _ => ImportState::Refused,
        }
    }

    /// Prepares this replica's copy of lent slots to go on after the chunk `received`, and forgets the chunks that the target has
    /// `imported`. It sends the missing numbered databases again, at every call. With `received` 0, a new copy may begin; `number`
    /// is random, and tells its chunks from those of others.
    ///
    /// # Errors
    /// Fails if the copy cannot go on there.
    pub fn resume_slot_copy(
        &mut self,
        (database, version): (DatabaseId, u64),
        imported: CopyPosition,
        received: u64,
        number: u64,
    ) -> Result<(), SlotCopyError> {
        self.store.resume_copy((database.0, version), imported, received, number)
    }

    /// The chunk of about `budget` bytes that follows the one with the number `after`, and before it its own number. `None`: the
    /// target then has all changes so far, and if the slots are closed it may open them.
    ///
    /// # Errors
    /// Fails if the copy cannot go on there.
    pub fn next_slot_chunk(
        &mut self,
        (database, version): (DatabaseId, u64),
        after: u64,
        budget: usize,
    ) -> Result<Option<(u64, Bytes)>, SlotCopyError> {
        let chunk = unless_unreadable(|| {
            self.store.next_copy_chunk((database.0, version), self.time_ms, after, budget)
        });
        self.if_readable(chunk).ok_or(SlotCopyError::Lost)?
    }

    /// The bytes that follow the chunk `after`, if that is the newest and only changes are left.
    pub fn slot_copy_backlog(&self, database: DatabaseId, after: u64) -> Option<usize> {
        self.store.copy_backlog(database.0, after)
    }

    /// The slots that were closed for a cutover and are not dropped yet, with their database and target.
    pub fn closed(&self) -> impl Iterator<Item = (DatabaseId, SlotOwner, &[SlotRange])> {
        self.store.moved().filter_map(|(id, database)| match &database.ownership.standing {
            HostingState::Closed(change_log) => Some((DatabaseId(id), change_log.to, &change_log.runs[..])),
            _ => None,
        })
    }

    /// The databases that still have keys to free in slots that have moved away.
    pub fn freeing(&self) -> impl Iterator<Item = DatabaseId> {
        let databases = self.store.moved();
        let freeing =
            databases.filter(|(_, database)| matches!(database.ownership.standing, HostingState::Freeing(_)));
        freeing.map(|(id, _)| DatabaseId(id))
    }

    /// The databases with stray keys, each with the slots that other shards serve. Replayed entries may have written to
    /// such slots. A recovered shard has them if it has missed a move.
    pub fn strays(&self) -> impl Iterator<Item = (DatabaseId, Vec<SlotRange>)> {
        self.store.moved().filter_map(|(id, database)| {
            let away = Some(database.ownership.settled_away()).filter(|away| !away.is_empty())?;
            let mut keyspaces = (0..DB_COUNT).filter_map(|db_index| database.keyspace(db_index));
            keyspaces.any(|keyspace| keyspace.keys_in(&away) > 0).then_some((DatabaseId(id), away))
        })
    }

    /// Whether a database has stray keys, also during a move.
    pub fn has_strays(&self) -> bool {
        self.store.moved().any(|(_, database)| {
            let foreign = database.ownership.foreign();
            (0..DB_COUNT)
                .filter_map(|db_index| database.keyspace(db_index))
                .any(|keyspace| keyspace.keys_in(&foreign) > 0)
        })
    }

    /// Whether these commands must go through the log to be redirected: the shard does not serve all of their slots,
    /// or its slots have changed since the version with which they were planned.
    pub fn sends_away(&self, database: DatabaseId, slot_version: u64, commands: &[u8]) -> bool {
        self.redirect_target(database, slot_version, commands).is_some()
    }

    /// The redirect that these commands would get in the log, if [`Engine::sends_away`] holds for them.
    pub fn redirect_target(
        &self,
        database: DatabaseId,
        slot_version: u64,
        commands: &[u8],
    ) -> Option<SlotOwner> {
        let ownership = &self.store.databases.get(&database.0)?.ownership;
        let refusal = ownership.refusal(Format::NEWEST, slot_version, commands)?;
        redirect::is_bound(Format::NEWEST, database.0, ownership, commands).then_some(refusal)
    }

    /// Whether this shard serves a database at this slot version or a later one. A lagging replica may not know yet
    /// that a database has moved here, and would treat it as empty.
    pub fn serves_since(&self, database: DatabaseId, version: u64) -> bool {
        match self.store.databases.get(&database.0) {
            Some(database) => database.ownership.is_served() && database.ownership.changed.max(1) >= version,
            None => version <= 1,
        }
    }

    /// Whether this shard's log lacks a step of a move that has ended.
    pub fn is_behind(&self, database: DatabaseId, assigned: &SlotAssignment) -> bool {
        let Some(database) = self.store.databases.get(&database.0) else {
            return Ownership::default().is_behind(assigned, false);
        };
        let mut keyspaces = (0..DB_COUNT).filter_map(|db_index| database.keyspace(db_index));
        database.ownership.is_behind(assigned, keyspaces.any(|keyspace| keyspace.keys() > 0))
    }

    /// The fence that this shard enforces on a database.
    pub fn fence(&self, database: DatabaseId) -> Fence {
        self.store.databases.get(&database.0).map(|database| database.fence).unwrap_or_default()
    }

    /// Like [`Engine::fence`], but `None` unless this shard serves all of `slots`. Otherwise they may be on their way
    /// to another shard, with an earlier fence.
    pub fn fence_of_slots(&self, database: DatabaseId, slots: &[SlotRange]) -> Option<Fence> {
        let known = self.store.databases.get(&database.0);
        let absent = known.map(|database| database.ownership.absent()).unwrap_or_default();
        let lacks_some = absent.iter().any(|(run, _)| slots.iter().any(|wanted| run.overlaps(wanted)));
        let fence = self.fence(database);
        // A fence refuses no commit, so it holds only once those of earlier transactions are over.
        let is_pending = !fence.is_open() && self.store.shared.transactions.has_writers(database.0);
        (!lacks_some && !is_pending).then_some(fence)
    }

    /// Whether this shard serves a slot of a database, according to its log.
    pub fn serves(&self, database: DatabaseId, slot: Slot) -> bool {
        self.store.databases.get(&database.0).is_none_or(|database| !database.ownership.lacks(slot))
    }
}
