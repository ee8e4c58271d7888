//! Applies the commands that create, alter, move and remove databases, and creates and removes their shards.

use std::collections::BTreeSet;

use meridian_proto::meta;
use meridian_topology::{
    ChangeDatabaseError, Database, DatabaseId, DatabaseMode, DatabaseScaling, Feature, Fence, NodeId,
    Placement, ReplicaRole, ShardId, ShardInfo, SlotMap, SlotMove, SlotMoveError, User, UserChange,
    UserTable, WHOLE_QUOTA, are_all_slots,
};

use super::{CommandRejection, MetaState};
use crate::plan::{SlotStep, next_slots};

/// The map keeps at most this many characters of the reason for a rejected slot move.
const REFUSAL_CHARS_MAX: usize = 200;

impl MetaState {
    pub(super) fn create_database(
        &mut self,
        command: meta::CreateDatabase,
        uid: u64,
        time_ms: u64,
    ) -> Result<(), CommandRejection> {
        let epoch = self.map.epoch.0 + 1;
        let changes = command.users.into_iter().map(UserChange::from);
        let users: UserTable = changes
            .map(|change| {
                let rules = change.rules.unwrap_or_default();
                (change.name, User { made: epoch, revision: epoch, rules, token: change.token })
            })
            .collect();
        self.map.check_new_database(&command.name, users.keys())?;
        let placement = command.placement.map(Placement::from).unwrap_or_default();
        let limits = super::access::limits_of(command.limits)?;
        let has_shared = command.spread == 0 && self.map.shared_shards(&placement).next().is_some();
        let next_shard = self.next_shard;
        let restore =
            if command.closed && self.map.format.has(Feature::RestoreMarks) { command.restore } else { None };
        let memory_bytes = if restore.is_some() { command.memory_bytes } else { 0 };
        let recorded = self.map.scaling.clone();
        if memory_bytes > 0 {
            self.record_weights(meta::RecordWeights {
                capacities: command.capacities,
                ..meta::RecordWeights::default()
            });
        }
        let shards = self.shards_for(&placement, command.spread, &command.founders, memory_bytes);
        let shards = shards.inspect_err(|_| self.map.scaling = recorded)?;
        // The planner then gives a new shard the nodes that have room, and the next database sees this one's size.
        for shard in &shards {
            self.map.shards.entry(*shard).and_modify(|info| {
                let weight = &mut info.scaling.weight.memory_bytes;
                *weight = weight.saturating_add(memory_bytes / shards.len() as u64);
            });
        }
        let is_closed = command.closed && self.map.format.has(Feature::Jobs);
        // Closed, each shard has the whole quota. The first division follows the opening.
        let by_size: Vec<_> =
            if is_closed && command.quota_by_size { shards.iter().collect() } else { Vec::new() };
        let by_size = by_size.into_iter();
        let quota_shares = by_size.map(|shard| (*shard, WHOLE_QUOTA)).collect();
        let database = Database {
            uid,
            never_opened: is_closed,
            restore: restore.map(Into::into),
            scaling: DatabaseScaling { quota_shares, ..DatabaseScaling::default() },
            fence: if is_closed { Fence::new(DatabaseMode::Loading, epoch) } else { Fence::default() },
            users,
            limits,
            placement,
            spread: command.spread,
            reads: command.reads.map(Into::into).unwrap_or_default(),
            ..Database::new(&command.name, SlotMap::spread(&shards))
        };
        self.map.databases.insert(DatabaseId(self.next_database), database.into());
        if has_shared && self.next_shard > next_shard {
            self.note_opened(DatabaseId(self.next_database), shards[0], time_ms);
        }
        // Data, logs and snapshots refer to databases by id, so ids are never reused.
        self.next_database += 1;
        Ok(())
    }

    /// Chooses the shards of a new database: an existing shared one, or new ones. Changes nothing on failure.
    fn shards_for(
        &mut self,
        placement: &Placement,
        spread: u32,
        founders: &[u64],
        memory_bytes: u64,
    ) -> Result<Vec<ShardId>, CommandRejection> {
        self.map.check_placement(placement).map_err(ChangeDatabaseError::from)?;
        if spread == 0
            && let Some(shard) = self.map.shared_shard(placement, memory_bytes)
        {
            return Ok(vec![shard]);
        }
        let room =
            self.check_room(usize::try_from(spread.max(1)).unwrap_or(usize::MAX), self.owed_shards(None));
        if let Some((full, _)) = self.map.shared_shards(placement).next()
            && spread == 0
            && room.is_err()
        {
            return Ok(vec![full]);
        }
        room?;
        self.new_shards(placement, spread, founders)
    }

    pub(super) fn alter_database(&mut self, command: meta::AlterDatabase) -> Result<(), CommandRejection> {
        let meta::AlterDatabase { name, database, revision, limits, reads, placement } = command;
        let (id, before) =
            self.map.database_named(&name).ok_or_else(|| ChangeDatabaseError::Unknown(name.clone()))?;
        if (id, before.revision) != (DatabaseId(database), revision) {
            return Err(ChangeDatabaseError::Changed(name).into());
        }
        // Validate the limits first: the command must not fail after the placement has changed.
        let limits = limits.map(|limits| super::access::limits_of(Some(limits))).transpose()?;
        if let Some(placement) = placement {
            self.set_placement(meta::SetPlacement { name, founders: Vec::new(), ..placement })?;
        }
        self.map.databases.update(id, |database| {
            database.limits = limits.unwrap_or_else(|| database.limits.clone());
            database.reads = reads.map_or(database.reads, Into::into);
        });
        Ok(())
    }

    pub(super) fn change_live_migration(
        &mut self,
        command: meta::ChangeLiveMigration,
        now_ms: u64,
    ) -> Result<(), CommandRejection> {
        let id = DatabaseId(command.database);
        let change = command.change.and_then(|change| change.try_into().ok());
        let change = change.ok_or(CommandRejection::Invalid("the change of the migration is invalid"))?;
        // Between two moves of a resharding, the database itself shows none.
        if let Some(database) = self.map.databases.get(&id)
            && next_slots(&self.map, id).is_some()
        {
            let moving = meridian_topology::LiveMigrationError::Moving(database.name.clone());
            return Err(ChangeDatabaseError::from(moving).into());
        }
        Ok(self.map.change_live_migration(id, command.seen, change, now_ms)?)
    }

    /// The number of shards that only this database uses, including the one being filled.
    fn own_shards(&self, id: DatabaseId, database: &Database) -> usize {
        let shards = database.slots.shards().into_iter().chain(database.next).collect::<BTreeSet<_>>();
        shards.into_iter().filter(|shard| !self.map.is_shared(id, *shard)).count()
    }

    /// The number of shards still to be created for the spread of all databases but `except`. Zero if unknown.
    pub(super) fn owed_shards(&self, except: Option<DatabaseId>) -> usize {
        let is_spread = |database: &Database| self.converges() && database.spread > 0 && !database.dropped;
        let others = self
            .map
            .databases
            .exceptional()
            .filter(|(id, database)| Some(*id) != except && is_spread(database));
        others
            .map(|(id, database)| (database.spread as usize).saturating_sub(self.own_shards(id, database)))
            .sum()
    }

    /// Checks that `count` more shards fit under the limit, in addition to the `owed` ones reserved for other
    /// databases.
    pub(super) fn check_room(&self, count: usize, owed: usize) -> Result<(), CommandRejection> {
        let (there, most) = self.map.shard_limit();
        let there = there + owed;
        if count > 0 && there.saturating_add(count) > most {
            return Err(CommandRejection::TooManyShards { there, most });
        }
        Ok(())
    }

    /// Creates `spread` dedicated shards, or one shareable shard if `spread` is 0. Changes nothing on failure.
    fn new_shards(
        &mut self,
        placement: &Placement,
        spread: u32,
        founders: &[u64],
    ) -> Result<Vec<ShardId>, CommandRejection> {
        let count = spread.max(1);
        self.check_room(usize::try_from(count).unwrap_or(usize::MAX), 0)?;
        let founders: Vec<NodeId> = founders.iter().copied().map(NodeId).collect();
        if let Some(unknown) = founders.iter().find(|node| !self.map.nodes.contains_key(node)) {
            return Err(CommandRejection::UnknownNode(*unknown));
        }
        if founders.is_empty() && !self.map.format.has(Feature::BootstrapWithAllVoters) {
            return Err(CommandRejection::Invalid("the command names no node to bootstrap the new shard"));
        }
        let mut founders = founders.into_iter().cycle();
        let shards = (0..count).map(|_| {
            self.insert_shard(ShardInfo {
                replicas: founders.next().map(|founder| (founder, ReplicaRole::Voter)).into_iter().collect(),
                placement: placement.clone(),
                exclusive: spread > 0,
                ..ShardInfo::default()
            })
        });
        Ok(shards.collect())
    }

    pub(super) fn insert_shard(&mut self, info: ShardInfo) -> ShardId {
        let shard = ShardId(self.next_shard);
        self.next_shard += 1;
        self.map.shards.insert(shard, info);
        shard
    }

    /// Changes a database's placement or number of shards. Dedicated shards move their replicas. A database on a
    /// shared shard first moves to a new dedicated one with the old placement, where copying is fast. The remaining
    /// steps follow one by one ([`next_slots`]).
    pub(super) fn set_placement(&mut self, command: meta::SetPlacement) -> Result<(), CommandRejection> {
        let unknown = || ChangeDatabaseError::Unknown(command.name.clone());
        let (id, database) = self.map.database_named(&command.name).ok_or_else(unknown)?;
        let placement = command.placement.map(Placement::from).unwrap_or_default();
        self.map.check_placement(&placement).map_err(ChangeDatabaseError::from)?;
        if let Some(in_flight) = database.moving.as_ref().filter(|moving| is_manual_move(database, moving)) {
            return Err(SlotMoveError::Moving(command.name, in_flight.to).into());
        }
        let shards = database.slots.shards();
        let next = database.next;
        let is_shared = shards.iter().any(|shard| self.map.is_shared(id, *shard));
        // The replicas of dedicated shards may move, but no slots.
        if is_shared || command.spread != database.spread {
            database.check_no_live_migration().map_err(ChangeDatabaseError::from)?;
        }
        if is_shared && shards.len() > 1 && command.spread == 0 {
            return Err(CommandRejection::SharesShard(command.name));
        }
        let own = shards.iter().filter(|shard| !self.map.is_shared(id, **shard)).count() + next.iter().len();
        let more = usize::try_from(command.spread).unwrap_or(usize::MAX).saturating_sub(own);
        self.check_room(more, self.owed_shards(Some(id)))?;
        let made = if is_shared && next.is_none() && database.moving.is_none() {
            self.create_dedicated_shard(id, &command.founders)?
        } else {
            next
        };
        self.map.databases.update(id, |database| {
            (database.placement, database.spread, database.next) = (placement, command.spread, made);
            (database.refusal, database.scaling.target, database.scaling.probation) = (None, None, None);
        });
        self.advance_resharding(id);
        Ok(())
    }

    /// Creates the next shard for a database that is being resharded or leaves an overloaded shard.
    pub(super) fn add_shard(&mut self, command: &meta::AddShard) -> Result<(), CommandRejection> {
        let id = DatabaseId(command.database);
        let leaves = command.leaves != 0 && self.may_leave(id, ShardId(command.leaves));
        if leaves || next_slots(&self.map, id) == Some(SlotStep::AddShard) {
            let next = self.create_dedicated_shard(id, &command.founders)?;
            self.map.databases.update(id, |database| database.next = next);
        }
        Ok(())
    }

    /// Whether a database is still on this shared shard alone, with no other change requested or in progress.
    fn may_leave(&self, id: DatabaseId, shard: ShardId) -> bool {
        self.map.databases.get(&id).is_some_and(|database| {
            let is_idle = !database.dropped && database.moving.is_none() && database.next.is_none();
            is_idle
                && database.live.is_none()
                && database.spread == 0
                && database.slots.shards() == [shard]
                && self.map.is_shared(id, shard)
        })
    }

    /// Creates a dedicated shard for a database, with the placement of its first current shard.
    pub(super) fn create_dedicated_shard(
        &mut self,
        id: DatabaseId,
        founders: &[u64],
    ) -> Result<Option<ShardId>, CommandRejection> {
        let first = self.map.databases.get(&id).and_then(|database| database.slots.shards().first().copied());
        let beside = first.and_then(|shard| self.map.shards.get(&shard));
        let placement = beside.map(|info| info.placement.clone()).unwrap_or_default();
        Ok(self.new_shards(&placement, 1, founders)?.first().copied())
    }

    /// Applies the outcome of a slot move, as decided by its target shard, or by its source if the target is abandoned.
    pub(super) fn end_slot_move(&mut self, command: &meta::EndMove) {
        let id = DatabaseId(command.database);
        let before = self.map.databases.get(&id);
        let over = before.and_then(|database| Some((database.moving.clone()?, database)));
        let Some((over, before)) = over.filter(|(moving, _)| moving.version == command.version) else {
            return;
        };
        if self.map.is_abandoned(over.to) {
            // A late report that the slots have arrived does not count: the source is reopening them.
            if !command.arrived {
                self.map.databases.update(id, |database| database.cancel_slot_move());
                // If the target has archived their arrival, a restore follows its log, which ends there.
                self.map.backups.request_base();
            }
            return;
        }
        let by_administrator = over.given_up && !command.arrived && !self.map.is_abandoned(over.from);
        let stays = if self.converges() {
            by_administrator || is_manual_move(before, &over) && command.arrived
        } else {
            is_manual_move(before, &over) || !command.arrived
        };
        self.map.end_slot_move(id, command.version, command.arrived);
        if stays {
            return self.stay(id);
        }
        self.map.databases.update(id, |database| {
            let why = if command.refusal.is_empty() { "the move was interrupted" } else { &command.refusal };
            database.refusal = (!command.arrived).then(|| why.chars().take(REFUSAL_CHARS_MAX).collect());
        });
        self.advance_resharding(id);
    }

    /// Cancels a database's slot move. Also cancels a resharding between two moves.
    pub(super) fn give_up(&mut self, id: DatabaseId) -> Result<(), CommandRejection> {
        if self.converges() && next_slots(&self.map, id).is_some() {
            self.stay(id);
            return Ok(());
        }
        Ok(self.map.give_up_slot_move(id)?)
    }

    /// Updates a database after a step: clears its target shard once that needs no more slots, and applies its
    /// placement when no step is left.
    pub(super) fn advance_resharding(&mut self, id: DatabaseId) {
        let step = next_slots(&self.map, id);
        let Some(database) = self.map.databases.get(&id).filter(|database| database.moving.is_none()) else {
            return;
        };
        let shards = database.slots.shards();
        let goes_to = |shard: ShardId| matches!(&step, Some(SlotStep::Move { to, .. }) if *to == shard);
        if let Some(filled) =
            self.map.databases.update(id, |database| database.next.take_if(|next| !goes_to(*next))).flatten()
            && !shards.contains(&filled)
        {
            // The desired count has dropped since the shard was created.
            if self.converges() {
                self.remove_shards([filled].into());
            } else {
                self.map.shards.remove(&filled);
            }
        }
        // A database that has lost a shard resumes its steps once the loss is accepted.
        let has_loss = self.map.databases[&id].uses().any(|shard| self.map.is_abandoned(shard));
        if !has_loss && next_slots(&self.map, id).is_none() {
            self.map.databases.update(id, |database| database.refusal = None);
            self.settle(id);
        }
    }

    /// Replaces a database's desired placement and spread with its actual ones.
    pub(super) fn stay(&mut self, id: DatabaseId) {
        let Some(database) = self.map.databases.get(&id) else { return };
        let shards = database.slots.shards();
        let made = database.next;
        let infos: Vec<&ShardInfo> = shards.iter().filter_map(|shard| self.map.shards.get(shard)).collect();
        let is_own = infos.iter().all(|info| info.exclusive);
        self.map.databases.update(id, |database| {
            (database.next, database.refusal, database.scaling.target) = (None, None, None);
            database.spread = if is_own { u32::try_from(shards.len()).unwrap_or(u32::MAX) } else { 0 };
            if let Some(info) = infos.first() {
                database.placement = info.placement.clone();
            }
        });
        self.remove_shards(made.into_iter().collect());
    }

    /// Applies a database's placement to the shards that only it uses.
    fn settle(&mut self, id: DatabaseId) {
        let Some(database) = self.map.databases.get(&id) else { return };
        let mut own = database.slots.shards();
        own.retain(|shard| !self.map.is_shared(id, *shard));
        for shard in own {
            if let Some(shard) = self.map.shards.get_mut(&shard) {
                shard.placement = database.placement.clone();
                shard.exclusive = database.spread > 0;
            }
        }
    }

    pub(super) fn forget_database(&mut self, id: DatabaseId) {
        if self.map.databases.get(&id).is_some_and(|database| database.dropped)
            && let Some(gone) = self.map.databases.remove(&id)
        {
            self.usage.forget(id, &gone);
            self.decisions.forget_calls(id);
            self.remove_shards(gone.uses().collect());
        }
    }

    /// Removes those of the `unused` shards that no database uses. The meta group always stays.
    pub(super) fn remove_shards(&mut self, unused: BTreeSet<ShardId>) {
        for shard in unused
            .iter()
            .filter(|shard| **shard != ShardId::META && self.map.databases.count_using(**shard) == 0)
        {
            self.map.shards.remove(shard);
        }
    }
}

/// Whether an administrator started this move of the whole database directly, rather than the planner for its
/// desired state.
fn is_manual_move(database: &Database, moving: &SlotMove) -> bool {
    are_all_slots(&moving.runs) && database.next != Some(moving.to)
}
