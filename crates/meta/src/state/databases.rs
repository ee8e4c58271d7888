//! Databases come, move and go, and shards with them.

use std::collections::{BTreeMap, BTreeSet};

use meridian_proto::meta;
use meridian_topology::{
    ChangeDatabaseError, Database, DatabaseId, Move, MoveError, NodeId, Placement, ReplicaRole, ShardId,
    ShardInfo, SlotMap, User, UserChange, are_all_slots,
};

use super::{Refused, State};
use crate::plan::{SlotStep, next_slots};

/// So many data shards a cluster has for each of its nodes at most: each costs its nodes memory, and every write an entry in
/// a log of its own.
const SHARDS_PER_NODE: usize = 16;

impl State {
    pub(super) fn create_database(&mut self, command: meta::CreateDatabase) -> Result<(), Refused> {
        let epoch = self.map.epoch.0 + 1;
        let changes = command.users.into_iter().map(UserChange::from);
        let users: BTreeMap<Vec<u8>, User> = changes
            .map(|change| {
                let rules = change.rules.unwrap_or_default();
                (change.name, User { made: epoch, revision: epoch, rules, token: change.token })
            })
            .collect();
        self.map.check_new_database(&command.name, users.keys())?;
        let placement = command.placement.map(Placement::from).unwrap_or_default();
        let limits = super::access::limits_of(command.limits)?;
        let shards = self.shards_for(&placement, command.spread, &command.founders)?;
        let database = Database {
            users,
            limits,
            placement,
            spread: command.spread,
            ..Database::new(&command.name, SlotMap::spread(&shards))
        };
        self.map.databases.insert(DatabaseId(self.next_database), database.into());
        // Data, logs and snapshots name databases by their numbers: none is given out twice.
        self.next_database += 1;
        Ok(())
    }

    /// The shards of a new database: one that it shares, or new ones. Changes nothing if it fails.
    fn shards_for(
        &mut self,
        placement: &Placement,
        spread: u32,
        founders: &[u64],
    ) -> Result<Vec<ShardId>, Refused> {
        self.map.check_placement(placement).map_err(ChangeDatabaseError::from)?;
        if spread == 0
            && let Some(shard) = self.map.shared_shard(placement)
        {
            return Ok(vec![shard]);
        }
        self.new_shards(placement, spread, founders)
    }

    /// Whether there may be so many more shards.
    fn check_room(&self, count: usize) -> Result<(), Refused> {
        let (there, most) = (self.map.shards.len() - 1, SHARDS_PER_NODE * self.map.nodes.len());
        if count > 0 && there.saturating_add(count) > most {
            return Err(Refused::TooManyShards { there, most });
        }
        Ok(())
    }

    /// New shards: so many for one database alone, or one that databases share. Changes nothing if it fails.
    fn new_shards(
        &mut self,
        placement: &Placement,
        spread: u32,
        founders: &[u64],
    ) -> Result<Vec<ShardId>, Refused> {
        let count = spread.max(1);
        self.check_room(usize::try_from(count).unwrap_or(usize::MAX))?;
        let founders: Vec<NodeId> = founders.iter().copied().map(NodeId).collect();
        if let Some(unknown) = founders.iter().find(|node| !self.map.nodes.contains_key(node)) {
            return Err(Refused::UnknownNode(*unknown));
        }
        if founders.is_empty() {
            return Err(Refused::Invalid("no node was named on which its shard begins"));
        }
        let mut shards = Vec::new();
        for founder in founders.iter().cycle().take(count as usize) {
            let shard = ShardId(self.next_shard);
            self.next_shard += 1;
            let info = ShardInfo {
                replicas: [(*founder, ReplicaRole::Voter)].into(),
                placement: placement.clone(),
                exclusive: spread > 0,
                ..ShardInfo::default()
            };
            self.map.shards.insert(shard, info);
            shards.push(shard);
        }
        Ok(shards)
    }

    /// Has a database live elsewhere, or on another number of shards. Its own shards take their replicas along. From a shard that
    /// it shares it first moves to one of its own that is made beside it: copying what it holds is quick there. The other steps
    /// follow one by one ([`next_slots`]).
    pub(super) fn set_placement(&mut self, command: meta::SetPlacement) -> Result<(), Refused> {
        let unknown = || ChangeDatabaseError::Unknown(command.name.clone());
        let (id, database) = self.map.database_named(&command.name).ok_or_else(unknown)?;
        let placement = command.placement.map(Placement::from).unwrap_or_default();
        self.map.check_placement(&placement).map_err(ChangeDatabaseError::from)?;
        if let Some(under_way) = database.moving.as_ref().filter(|moving| is_by_hand(database, moving)) {
            return Err(MoveError::Moving(command.name, under_way.to).into());
        }
        let (shards, next) = (database.slots.shards(), database.next);
        let is_shared = shards.iter().any(|shard| self.map.is_shared(id, *shard));
        if is_shared && shards.len() > 1 && command.spread == 0 {
            return Err(Refused::SharesShard(command.name));
        }
        let own = shards.iter().filter(|shard| !self.map.is_shared(id, **shard)).count() + next.iter().len();
        self.check_room(usize::try_from(command.spread).unwrap_or(usize::MAX).saturating_sub(own))?;
        let made = if is_shared && next.is_none() && database.moving.is_none() {
            self.make_beside(id, &command.founders)?
        } else {
            next
        };
        if let Some(database) = self.map.databases.get_mut(&id) {
            (database.placement, database.spread, database.next) = (placement, command.spread, made);
        }
        self.carry_on(id);
        Ok(())
    }

    /// Makes a shard for a database whose slots are to be on more of them.
    pub(super) fn add_shard(&mut self, command: &meta::AddShard) -> Result<(), Refused> {
        let id = DatabaseId(command.database);
        let leaves = command.leaves != 0 && self.may_leave(id, ShardId(command.leaves));
        if leaves || next_slots(&self.map, id) == Some(SlotStep::Make) {
            let next = self.make_beside(id, &command.founders)?;
            self.map.databases.entry(id).and_modify(|database| database.next = next);
        }
        Ok(())
    }

    /// Whether a database shares a shard with others, and nobody has wished anything else of it meanwhile.
    fn may_leave(&self, id: DatabaseId, shard: ShardId) -> bool {
        self.map.databases.get(&id).is_some_and(|database| {
            let is_idle = !database.dropped && database.moving.is_none() && database.next.is_none();
            is_idle
                && database.spread == 0
                && database.slots.shards() == [shard]
                && self.map.is_shared(id, shard)
        })
    }

    /// A shard for a database alone, with the placement of the first one that it has.
    fn make_beside(&mut self, id: DatabaseId, founders: &[u64]) -> Result<Option<ShardId>, Refused> {
        let first = self.map.databases.get(&id).and_then(|database| database.slots.shards().first().copied());
        let beside = first.and_then(|shard| self.map.shards.get(&shard));
        let placement = beside.map(|info| info.placement.clone()).unwrap_or_default();
        Ok(self.new_shards(&placement, 1, founders)?.first().copied())
    }

    /// The shard that was to have slots has decided whether it does.
    pub(super) fn end_move(&mut self, command: meta::EndMove) {
        let id = DatabaseId(command.database);
        let before = self.map.databases.get(&id);
        let over = before.and_then(|database| Some((database.moving.clone()?, database)));
        let Some((over, before)) = over.filter(|(moving, _)| moving.version == command.version) else {
            return;
        };
        let (is_by_hand, next) = (is_by_hand(before, &over), before.next);
        self.map.end_move(id, command.version, command.arrived);
        if is_by_hand || !command.arrived {
            // It lives where its slots are, whatever was wished: another attempt takes another wish.
            self.stay(id);
            let made = next.filter(|next| {
                !self.map.databases.values().any(|other| other.uses().any(|shard| shard == *next))
            });
            made.map(|shard| self.map.shards.remove(&shard));
            return;
        }
        self.carry_on(id);
    }

    /// Looks at what is left to do for a database after a step.
    fn carry_on(&mut self, id: DatabaseId) {
        let step = next_slots(&self.map, id);
        let Some(database) = self.map.databases.get_mut(&id) else { return };
        if database.moving.is_some() {
            return;
        }
        let goes_to = |shard: ShardId| matches!(&step, Some(SlotStep::Move { to, .. }) if *to == shard);
        if let Some(filled) = database.next.take_if(|next| !goes_to(*next))
            && !database.slots.shards().contains(&filled)
        {
            // Fewer are wanted by now than when it was made.
            self.map.shards.remove(&filled);
        }
        if next_slots(&self.map, id).is_none() {
            self.settle(id);
        }
    }

    /// What is wished of a database is what it has.
    fn stay(&mut self, id: DatabaseId) {
        let Some(database) = self.map.databases.get_mut(&id) else { return };
        let shards = database.slots.shards();
        let infos: Vec<&ShardInfo> = shards.iter().filter_map(|shard| self.map.shards.get(shard)).collect();
        let is_own = infos.iter().all(|info| info.exclusive);
        database.next = None;
        database.spread = if is_own { u32::try_from(shards.len()).unwrap_or(u32::MAX) } else { 0 };
        if let Some(info) = infos.first() {
            database.placement = info.placement.clone();
        }
    }

    /// Takes the shards of a database, which it has for itself, to where it is to live.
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
            self.usage.forget(id);
            self.remove_shards(gone.uses().collect());
        }
    }

    /// Shards that were made for databases go with the last of them.
    pub(super) fn remove_shards(&mut self, unused: BTreeSet<ShardId>) {
        let used: BTreeSet<ShardId> =
            self.map.databases.values().flat_map(|database| database.uses()).collect();
        let stays =
            |shard: &ShardId| *shard == ShardId::META || used.contains(shard) || !unused.contains(shard);
        self.map.shards.retain(|shard, _| stays(shard));
    }
}

/// Whether an administrator moves the whole database, and not what is wished of it.
fn is_by_hand(database: &Database, moving: &Move) -> bool {
    are_all_slots(&moving.runs) && database.next != Some(moving.to)
}
