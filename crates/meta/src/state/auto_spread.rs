//! Applies the splits and merges of databases with an automatic spread, and the divisions of their quotas.
//!
//! A decision changes [`Database::spread`] by one and sets a [`SlotTarget`]. If the target ends early, by an administrator's
//! placement or a lost shard, the planner reaches the spread as it does any other.

use std::collections::{BTreeMap, BTreeSet};

use meridian_proto::meta::{self, ScalingAction, ScalingDecision};
use meridian_topology::{
    ClusterMap, Database, DatabaseId, DatabaseScaling, Feature, Probation, ShardId, Slot, SlotTarget,
    WHOLE_QUOTA, are_all_slots,
};

use super::{
    CommandRejection, MetaState,
    scaling::{BY_ADMINISTRATOR, OUTDATED, is_undisturbed},
};

/// Whether a database has an automatic spread, and [is settled](is_settled).
pub(crate) fn may_reshard(map: &ClusterMap, id: DatabaseId) -> bool {
    is_settled(map, id) && map.databases[&id].limits.auto_spread.is_some()
}

/// Whether a database has the shards of its own that it should have, and nothing else happens to it.
pub(crate) fn is_settled(map: &ClusterMap, id: DatabaseId) -> bool {
    map.databases.get(&id).is_some_and(|database| {
        let shards = database.slots.shards();
        database.scaling.target.is_none()
            && is_undisturbed(map, id, database)
            && shards.len() == database.spread as usize
            && shards.iter().all(|shard| !map.is_shared(id, *shard) && !map.is_abandoned(*shard))
    })
}

/// The slots that a decision moves; `None` unless it is a split or a merge.
pub(super) fn target_of(decision: &ScalingDecision) -> Option<SlotTarget> {
    let first_slot = match decision.action() {
        ScalingAction::SplitShard => decision.first_slot,
        ScalingAction::MergeShards | ScalingAction::UndoSplit => 0,
        _ => return None,
    };
    meta::SlotTarget { from: decision.shard, to: decision.to_shard, first_slot }.try_into().ok()
}

/// The outcome of a split or a merge; `None` while it goes on.
pub(super) fn outcome(
    map: &ClusterMap,
    database: &Database,
    target: SlotTarget,
) -> Option<Result<(), &'static str>> {
    let is_lost = |shard| map.is_absent_or_abandoned(shard);
    if database.scaling.target == Some(target) {
        None
    } else if target.remaining(&database.slots).is_empty() && database.has_slots_on(target.to) {
        Some(Ok(()))
    } else if is_lost(target.from) || is_lost(target.to) {
        Some(Err("one of the shards is gone"))
    } else {
        Some(Err(BY_ADMINISTRATOR))
    }
}

impl MetaState {
    /// Begins a split or a merge, and names the new shard of a split in the decision.
    ///
    /// # Errors
    /// If the database, its bounds or the limit of shards do not allow it. Nothing has changed then.
    pub(super) fn begin_resharding(
        &mut self,
        decision: &mut ScalingDecision,
        mut target: SlotTarget,
        time_ms: u64,
    ) -> Result<(), CommandRejection> {
        let id =
            decision.database.map(DatabaseId).filter(|id| may_reshard(&self.map, *id)).ok_or(OUTDATED)?;
        let database = &self.map.databases[&id];
        let is_split = decision.action() == ScalingAction::SplitShard;
        let (spread, is_possible) = if is_split {
            let lowest: Option<Slot> = database.slots.runs_of(target.from).first().map(|run| run.first);
            (database.spread + 1, lowest.is_some_and(|lowest| lowest < target.first))
        } else {
            (database.spread - 1, target.from != target.to && database.has_slots_on(target.to))
        };
        if !is_possible || !is_within_bounds(database, spread) || target.remaining(&database.slots).is_empty()
        {
            return Err(OUTDATED);
        }
        if is_split {
            self.check_room(1, self.owed_shards(None))?;
            target.to = self.create_dedicated_shard(id, &[])?.ok_or(OUTDATED)?;
            decision.to_shard = target.to.0;
            // The planner places the replicas by this weight.
            let weight = decision.weight.unwrap_or_default().into();
            self.map.shards.entry(target.to).and_modify(|info| info.scaling.weight = weight);
        }
        let SlotTarget { from, to, .. } = target;
        let has_probation = !self.map.format.has(Feature::PlainScaling);
        self.map.databases.update(id, |database| {
            let shards = database.slots.shards().into_iter();
            let mut shares: BTreeMap<ShardId, u32> =
                shards.map(|shard| (shard, database.quota_share(shard))).collect();
            shares.insert(to, (database.quota_share(from) + database.quota_share(to)).min(WHOLE_QUOTA));
            database.spread = spread;
            let scaling = &mut database.scaling;
            (scaling.target, scaling.quota_shares) = (Some(target), shares);
            if is_split {
                let before = decision.before.unwrap_or_default().into();
                (scaling.probation, scaling.split_ms) =
                    (has_probation.then_some(Probation { from, to, before }), time_ms);
                database.next = Some(to);
            }
        });
        Ok(())
    }

    /// Ends the probation of a split that has done no harm. Only replayed entries have one.
    pub(super) fn keep_split(&mut self, decision: &ScalingDecision) -> Result<(), CommandRejection> {
        let is_due = |id: &DatabaseId| {
            may_reshard(&self.map, *id) && self.map.databases[id].scaling.probation.is_some()
        };
        let id = decision.database.map(DatabaseId).filter(is_due).ok_or(OUTDATED)?;
        self.map
            .databases
            .update(id, |database| (database.scaling.probation, database.scaling.undone) = (None, 0));
        Ok(())
    }

    /// Ignores a division that is out of date, or whose shares exceed the quota.
    pub(super) fn divide_quota(&mut self, division: &meta::QuotaDivision) {
        let id = DatabaseId(division.database);
        let shares: BTreeMap<ShardId, u32> =
            division.shares.iter().map(|one| (ShardId(one.shard), one.millionths)).collect();
        let is_current = |one: &Database| one.version == division.version && one.divides_quota_by_size();
        let fits = shares.values().copied().fold(0, u32::saturating_add) <= WHOLE_QUOTA;
        if fits && is_settled(&self.map, id) && is_current(&self.map.databases[&id]) {
            self.map.databases.update(id, |database| database.scaling.quota_shares = shares);
        }
    }

    /// Removes the targets that are reached, or cannot be reached any more.
    pub(super) fn end_slot_targets(&mut self) {
        let map = &self.map;
        let ended = map.databases.exceptional().filter_map(|(id, database)| {
            let target = database.scaling.target?;
            let is_reached = target.remaining(&database.slots).is_empty();
            let is_possible = !database.dropped
                && database.uses().any(|shard| shard == target.to)
                && !database.uses().any(|shard| map.is_abandoned(shard));
            let is_undone =
                is_reached && database.scaling.probation.is_some_and(|split| split.to == target.from);
            (is_reached || !is_possible).then_some((id, is_undone))
        });
        for (id, is_undone) in ended.collect::<Vec<_>>() {
            self.map.databases.update(id, |database| {
                database.scaling.target = None;
                database.scaling.undone = database.scaling.undone.saturating_add(is_undone.into());
            });
        }
    }

    /// Fits the state of a changed database to its settings and shards. A spread outside the bounds, which only an administrator
    /// can cause, ends the automatic one.
    pub(super) fn tidy_auto_spread(&mut self, id: DatabaseId, before: &ClusterMap) {
        let is_plain = self.map.format.has(Feature::PlainScaling);
        // Shares by slots would make a shard evict whose keys are larger than average.
        let is_resharding = |one: &Database| {
            let moves_part = one.moving.as_ref().is_some_and(|moving| !are_all_slots(&moving.runs));
            let has_total = one.limits.total_memory_bytes > 0 && one.limits.memory_bytes == 0;
            let is_between_steps = one.is_spread()
                && (one.next.is_some() || one.spread == 0)
                && !one.scaling.quota_shares.is_empty();
            is_plain && has_total && one.scaling.target.is_none() && (moves_part || is_between_steps)
        };
        let has_state = |one: &Database| {
            one.limits.auto_spread.is_some()
                || one.scaling != DatabaseScaling::default()
                || is_resharding(one)
        };
        if !self.map.databases.get(&id).is_some_and(|database| has_state(database)) {
            return;
        }
        self.map.databases.update(id, |database| {
            if !is_within_bounds(database, database.spread) {
                database.limits.auto_spread = None;
                let DatabaseScaling { target, quota_shares, .. } = std::mem::take(&mut database.scaling);
                database.scaling = DatabaseScaling { target, quota_shares, ..DatabaseScaling::default() };
            }
            let is_divided = database.divides_quota_by_size();
            let is_resharding = is_resharding(database);
            let total = database.limits.total_memory_bytes;
            let has_new_total =
                before.databases.get(&id).is_some_and(|old| old.limits.total_memory_bytes != total);
            let used: BTreeSet<ShardId> = database.uses().collect();
            let DatabaseScaling { target, probation, quota_shares, .. } = &mut database.scaling;
            probation.take_if(|split| is_plain || !used.contains(&split.from) || !used.contains(&split.to));
            quota_shares.retain(|shard, _| used.contains(shard));
            let is_resharded = target.is_none() && used.len() != database.spread as usize;
            let lacks_share = !quota_shares.is_empty() && quota_shares.len() < used.len();
            if !is_divided && !is_resharding || used.len() == 1 {
                quota_shares.clear();
            } else if database.fence.is_closed()
                || is_resharded
                || is_resharding
                || lacks_share
                || has_new_total
            {
                // The next division will know the sizes. Until then, no shard must evict for a wrong guess.
                *quota_shares = used.into_iter().map(|shard| (shard, WHOLE_QUOTA)).collect();
            }
        });
    }
}

fn is_within_bounds(database: &Database, spread: u32) -> bool {
    database.limits.auto_spread.is_some_and(|bounds| bounds.nearest(spread) == spread)
}
