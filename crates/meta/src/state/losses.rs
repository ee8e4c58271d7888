//! Handles shards that have lost all their replicas.
//!
//! Such a shard is *abandoned*: it has no replicas any more, so the lost nodes can leave the map. Its slots stay
//! unavailable until an administrator drops their database or accepts the loss, because an empty replacement would
//! answer reads wrongly.

use meridian_proto::meta;
use meridian_topology::{ChangeDatabaseError, Feature, ShardId, ShardInfo, SlotMoveError};

use super::{CommandRejection, MetaState};

impl MetaState {
    pub(super) fn abandon_shards(&mut self, command: &meta::AbandonShards) -> Result<(), CommandRejection> {
        // A missing shard was abandoned by an earlier attempt, and removed because no database used it.
        let shards = command.shards.iter().map(|shard| ShardId(*shard));
        let shards: Vec<ShardId> = shards.filter(|shard| self.map.shards.contains_key(shard)).collect();
        let is_lost = |info: &ShardInfo| {
            let lost = info.voters().filter(|node| self.map.is_decommissioned(*node)).count();
            info.abandoned || lost > 0 && 2 * lost >= info.voters().count()
        };
        let may_go = |shard: &&ShardId| **shard != ShardId::META && is_lost(&self.map.shards[shard]);
        if let Some(alive) = shards.iter().find(|shard| !may_go(shard)) {
            return Err(CommandRejection::NotLost(*alive));
        }
        for shard in shards.into_iter() {
            self.abandon(shard);
        }
        Ok(())
    }

    fn abandon(&mut self, shard: ShardId) {
        if let Some(info) = self.map.shards.get_mut(&shard) {
            info.replicas.clear();
            (info.leader_hint, info.abandoned) = (None, true);
        }
        for (id, before) in self.map.databases.clone().using(shard) {
            // Only the target's log knows whether the slots have arrived. Without a target, the source must reopen them
            // before the map gives them back: it hides their keys until then.
            let can_end = before.moving.as_ref().is_some_and(|moving| {
                !self.map.is_abandoned(moving.to)
                    || self.map.format.has(Feature::StaleSurvivors) && !self.map.is_abandoned(moving.from)
            });
            self.map.databases.update(id, |database| {
                database.next.take_if(|next| *next == shard);
                match database.moving.as_mut().filter(|moving| [moving.from, moving.to].contains(&shard)) {
                    Some(moving) if can_end => moving.given_up = true,
                    Some(_) => database.cancel_slot_move(),
                    None => {}
                }
            });
        }
    }

    pub(super) fn accept_loss(&mut self, name: &str, time_ms: u64) -> Result<(), CommandRejection> {
        let unknown = || ChangeDatabaseError::Unknown(name.to_owned());
        let (id, database) = self.map.database_named(name).ok_or_else(unknown)?;
        let shards = database.slots.shards();
        let lost: Vec<ShardId> =
            shards.iter().copied().filter(|shard| self.map.is_abandoned(*shard)).collect();
        if let Some(moving) = database.moving.as_ref()
            && !lost.is_empty()
        {
            return Err(SlotMoveError::Moving(name.to_owned(), moving.to).into());
        }
        // A shard that ever took part in a move of this database would reject its slots.
        let may_share = database.spread == 0 && database.version == 1 && shards.len() == 1;
        for from in lost {
            let ShardInfo { placement, exclusive, .. } = self.map.shards[&from].clone();
            let shared = if may_share { self.map.shared_shard(&placement, 0) } else { None };
            let to = shared.unwrap_or_else(|| {
                self.insert_shard(ShardInfo { placement, exclusive, ..ShardInfo::default() })
            });
            self.map.databases.update(id, |database| database.replace_shard(from, to));
            self.map.backups.note_gap(time_ms);
        }
        Ok(())
    }
}
