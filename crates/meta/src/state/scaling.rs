//! Applies the scaling mode, weights and decisions, and keeps the log of decisions.
//!
//! A decision only sets desired state, which the planner reaches also after a failover. Its outcome follows from the map.

use std::collections::VecDeque;

use meridian_proto::{
    admin::ListDecisionsRequest,
    meta::{CancelScaling, RecordWeights, ScalingAction, ScalingDecision, ScalingOutcome},
};
use meridian_topology::{
    ClusterMap, Database, DatabaseId, Feature, NodeId, Relocation, ScalingMode, ShardId, ShardScaling, Weight,
};

use super::{CommandRejection, MetaState, auto_spread, journal::shorten};

/// Older decisions are forgotten. This is part of the format.
const DECISIONS_MAX: usize = 1000;
pub(super) const OUTDATED: CommandRejection = CommandRejection::MapChanged;
pub(super) const BY_ADMINISTRATOR: &str = "an administrator has made another change";

/// The latest decisions, oldest first. At most one is running.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScalingLog {
    decisions: VecDeque<ScalingDecision>,
    /// The position of the running decision, counted from the oldest.
    running: Option<usize>,
}

impl ScalingLog {
    /// The decisions that a request asks for, the newest first.
    pub fn list(&self, request: &ListDecisionsRequest) -> Vec<ScalingDecision> {
        let is_wanted = |decision: &&ScalingDecision| {
            request.before.is_none_or(|before| decision.number < before)
                && request.database.as_ref().is_none_or(|name| decision.database_name == *name)
        };
        self.decisions.iter().rev().filter(is_wanted).take(request.limit as usize).cloned().collect()
    }

    pub(crate) fn running(&self) -> Option<&ScalingDecision> {
        self.decisions.get(self.running?)
    }

    /// Whether the log has this advice or refusal, with no action on its shard or node and no change of mode since.
    pub(crate) fn repeats(&self, new: &ScalingDecision) -> bool {
        let subject =
            |one: &ScalingDecision| (one.action, one.outcome, one.shard, one.from_node, one.database);
        let outdates = |old: &ScalingDecision| {
            old.action() == ScalingAction::SetMode
                || old.outcome() == ScalingOutcome::Done
                    && (old.shard == new.shard || new.from_node != 0 && old.from_node == new.from_node)
        };
        let mut current = self.decisions.iter().rev().take_while(|old| !outdates(old));
        current.any(|old| subject(old) == subject(new) && old.condition == new.condition)
    }

    /// When a decision about a shard was last cancelled, in Unix milliseconds.
    pub(crate) fn last_cancelled_ms(&self, shard: ShardId) -> Option<u64> {
        let mut decisions = self.decisions.iter().rev();
        decisions
            .find(|one| one.shard == shard.0 && one.outcome() == ScalingOutcome::Cancelled)
            .map(|one| one.ended_ms)
    }

    /// When a decision has last moved a database, in Unix milliseconds.
    pub(crate) fn last_moved_ms(&self, id: DatabaseId) -> Option<u64> {
        let mut decisions = self.decisions.iter().rev();
        decisions
            .find(|one| {
                one.database == Some(id.0)
                    && one.outcome() == ScalingOutcome::Done
                    && one.action() != ScalingAction::KeepSplit
            })
            .map(|one| one.ended_ms)
    }

    /// Removes the key names of a dropped database.
    pub(super) fn forget_calls(&mut self, id: DatabaseId) {
        self.decisions.iter_mut().filter(|one| one.database == Some(id.0)).for_each(|one| one.call.clear());
    }

    fn add(&mut self, mut decision: ScalingDecision, time_ms: u64) {
        let is_running = decision.outcome() == ScalingOutcome::Running;
        decision.number = self.decisions.back().map_or(0, |last| last.number) + 1;
        (decision.time_ms, decision.ended_ms) = (time_ms, if is_running { 0 } else { time_ms });
        decision.error.clear();
        [&mut decision.reason, &mut decision.condition, &mut decision.call].into_iter().for_each(shorten);
        if self.decisions.len() >= DECISIONS_MAX {
            self.decisions.remove(usize::from(self.running == Some(0)));
            self.running = self.running.map(|at| at.saturating_sub(1));
        }
        self.running = self.running.or(is_running.then_some(self.decisions.len()));
        self.decisions.push_back(decision);
    }

    fn end(&mut self, result: Result<(), String>, time_ms: u64) {
        let Some(decision) = self.running.take().and_then(|at| self.decisions.get_mut(at)) else { return };
        decision.set_outcome(if result.is_ok() { ScalingOutcome::Done } else { ScalingOutcome::Cancelled });
        (decision.ended_ms, decision.error) = (time_ms, result.err().unwrap_or_default());
        shorten(&mut decision.error);
    }

    pub(super) fn encode(&self) -> Vec<ScalingDecision> {
        self.decisions.iter().cloned().collect()
    }
}

impl From<Vec<ScalingDecision>> for ScalingLog {
    fn from(decisions: Vec<ScalingDecision>) -> ScalingLog {
        let running = decisions.iter().position(|decision| decision.outcome() == ScalingOutcome::Running);
        ScalingLog { decisions: decisions.into(), running }
    }
}

/// Whether a database is open, and no slot move, restore or migration of it is requested or in progress.
pub(super) fn is_undisturbed(map: &ClusterMap, id: DatabaseId, database: &Database) -> bool {
    let is_restored =
        map.jobs.iter().any(|job| job.is_active() && job.target.is_some_and(|target| target.database == id));
    let is_idle = !database.dropped && database.moving.is_none() && database.next.is_none();
    is_idle && database.live.is_none() && !database.fence.is_closed() && !is_restored
}

/// Whether a database shares only this shard, is open, and has no change requested or in progress.
pub(crate) fn is_at_rest(map: &ClusterMap, id: DatabaseId, shard: ShardId) -> bool {
    map.databases.get(&id).zip(map.shards.get(&shard)).is_some_and(|(database, info)| {
        let is_shared = database.spread == 0 && !info.exclusive && database.placement == info.placement;
        is_undisturbed(map, id, database)
            && is_shared
            && !info.abandoned
            && database.slots.shards() == [shard]
    })
}

fn record(action: ScalingAction, reason: &str) -> ScalingDecision {
    let outcome = ScalingOutcome::Done.into();
    ScalingDecision {
        action: action.into(),
        outcome,
        reason: reason.to_owned(),
        ..ScalingDecision::default()
    }
}

impl MetaState {
    pub(super) fn set_scaling(&mut self, mode: ScalingMode, time_ms: u64) {
        if mode != self.map.scaling.mode {
            self.map.scaling.mode = mode;
            self.decisions.add(record(ScalingAction::SetMode, mode.into_str()), time_ms);
        }
    }

    /// Records that a shared shard was opened for a new database although its placement had one.
    pub(super) fn note_opened(&mut self, id: DatabaseId, shard: ShardId, time_ms: u64) {
        let opened =
            record(ScalingAction::OpenShard, "the other shared shards of its placement were half full");
        let database_name = self.map.databases[&id].name.clone();
        self.decisions
            .add(ScalingDecision { database: Some(id.0), database_name, shard: shard.0, ..opened }, time_ms);
    }

    pub(super) fn record_weights(&mut self, command: RecordWeights) {
        let capacities = command.capacities.into_iter().map(|capacity| capacity.parsed());
        let known: Vec<_> = capacities.filter(|(node, _)| self.map.nodes.contains_key(node)).collect();
        self.map.scaling.capacities.extend(known);
        command.quotas.iter().for_each(|division| self.divide_quota(division));
        for weight in command.weights {
            let Some(info) = self.map.shards.get_mut(&ShardId(weight.shard)) else { continue };
            let scaling = &mut info.scaling;
            (scaling.weight, scaling.peak_ms) = (weight.weight.unwrap_or_default().into(), weight.peak_ms);
            scaling.leader = if weight.is_heavy { scaling.leader.or(info.leader_hint) } else { None };
        }
    }

    /// Records a decision, and begins its action if it is to run.
    ///
    /// # Errors
    /// If the map or the mode no longer allows the action. Nothing has changed then.
    pub(super) fn decide(
        &mut self,
        mut decision: ScalingDecision,
        time_ms: u64,
    ) -> Result<(), CommandRejection> {
        let database = decision.database.and_then(|id| self.map.databases.get(&DatabaseId(id)));
        decision.database_name = database.map(|database| database.name.clone()).unwrap_or_default();
        match decision.outcome() {
            ScalingOutcome::Running if self.decisions.running.is_none() => {
                self.begin(&mut decision, time_ms)?
            }
            ScalingOutcome::Done if decision.action() == ScalingAction::KeepSplit => {
                self.keep_split(&decision)?
            }
            ScalingOutcome::Would | ScalingOutcome::Refused => {}
            _ => return Err(OUTDATED),
        }
        self.decisions.add(decision, time_ms);
        Ok(())
    }

    fn begin(&mut self, decision: &mut ScalingDecision, time_ms: u64) -> Result<(), CommandRejection> {
        let shard = ShardId(decision.shard);
        let mode = self.map.scaling.mode;
        if decision.action() == ScalingAction::MoveDatabase && mode != ScalingMode::Paused {
            return self.begin_database_move(decision);
        }
        if let Some(target) = auto_spread::target_of(decision)
            && mode == ScalingMode::On
        {
            return self.begin_resharding(decision, target, time_ms);
        }
        let relocation @ Relocation { from, to } =
            Relocation { from: NodeId(decision.from_node), to: NodeId(decision.to_node) };
        let is_allowed = mode == ScalingMode::On
            && shard != ShardId::META
            && self.map.is_active(from)
            && self.map.is_active(to);
        let info = if is_allowed { self.map.shards.get_mut(&shard) } else { None };
        let info = info.ok_or(OUTDATED)?;
        let votes = |node: NodeId| info.voters().any(|voter| voter == node);
        match decision.action() {
            ScalingAction::MoveReplica
                if info.replicas.contains_key(&from) && !info.replicas.contains_key(&to) =>
            {
                info.scaling.relocation = Some(relocation);
                // In replayed entries, this keeps the shard from being balanced by numbers.
                info.scaling.leader = info.scaling.leader.or(info.leader_hint);
            }
            ScalingAction::MoveLeader if votes(to) && info.leader_hint == Some(from) && from != to => {
                info.scaling.leader = Some(to)
            }
            _ => return Err(OUTDATED),
        }
        Ok(())
    }

    fn begin_database_move(&mut self, decision: &mut ScalingDecision) -> Result<(), CommandRejection> {
        let from = ShardId(decision.shard);
        let to = ShardId(decision.to_shard);
        let id = decision
            .database
            .map(DatabaseId)
            .filter(|id| is_at_rest(&self.map, *id, from))
            .ok_or(OUTDATED)?;
        let next = if to == ShardId::META {
            if !self.map.is_shared(id, from) {
                return Err(OUTDATED);
            }
            let new = self.create_dedicated_shard(id, &[])?.ok_or(OUTDATED)?;
            // The planner places the replicas by this weight.
            let weight = decision.weight.unwrap_or_default().into();
            let scaling = ShardScaling { weight, is_overflow: true, ..ShardScaling::default() };
            self.map.shards.entry(new).and_modify(|info| info.scaling = scaling);
            new
        } else {
            if !self.map.shared_shards(&self.map.shards[&from].placement).any(|(shard, _)| shard == to) {
                return Err(OUTDATED);
            }
            self.map.begin_slot_move(id, to, &[])?;
            to
        };
        self.map.databases.update(id, |database| database.next = Some(next));
        decision.to_shard = next.0;
        Ok(())
    }

    pub(super) fn cancel_scaling(
        &mut self,
        command: CancelScaling,
        time_ms: u64,
    ) -> Result<(), CommandRejection> {
        let decision = self
            .decisions
            .running()
            .filter(|running| running.number == command.number)
            .ok_or(OUTDATED)?
            .clone();
        if let Some(id) = decision.database.map(DatabaseId) {
            if self.map.databases.get(&id).is_some_and(|database| database.moving.is_some()) {
                return Err(OUTDATED);
            }
            self.stay(id);
        }
        self.end_decision(&decision, Err(command.error), time_ms);
        Ok(())
    }

    fn end_decision(&mut self, decision: &ScalingDecision, result: Result<(), String>, time_ms: u64) {
        let from = NodeId(decision.from_node);
        let to = NodeId(decision.to_node);
        let moved = Weight::from(decision.weight.unwrap_or_default());
        if let Some(info) = self.map.shards.get_mut(&ShardId(decision.shard)) {
            let scaling = &mut info.scaling;
            scaling.relocation = None;
            match (decision.action(), result.is_ok()) {
                (ScalingAction::MoveReplica, true) if scaling.leader == Some(from) => {
                    scaling.leader = Some(to)
                }
                (ScalingAction::MoveLeader, false) if scaling.leader == Some(to) => {
                    scaling.leader = Some(from)
                }
                (ScalingAction::MoveDatabase | ScalingAction::SplitShard, true) => {
                    scaling.weight = scaling.weight.combine(moved, u64::saturating_sub)
                }
                _ => {}
            }
        }
        let is_merge = matches!(decision.action(), ScalingAction::MergeShards | ScalingAction::UndoSplit);
        let is_alone = !is_merge && self.map.databases.count_using(ShardId(decision.to_shard)) == 1;
        let target = self.map.shards.get_mut(&ShardId(decision.to_shard));
        if let Some(info) = target
            && result.is_ok()
            && decision.database.is_some()
        {
            // The target has not seen the peak that caused the move. Without it, the database would return before its next one.
            let how = if is_alone { u64::max } else { u64::saturating_add };
            (info.scaling.weight, info.scaling.peak_ms) = (info.scaling.weight.combine(moved, how), time_ms);
        }
        self.decisions.end(result, time_ms);
    }

    /// Ends the running decision if the map shows its outcome, and keeps the scaling state valid. Follows every change of the
    /// map `before`.
    pub(super) fn follow_scaling(&mut self, before: &ClusterMap, time_ms: u64) {
        if let Some(decision) = self.decisions.running().cloned()
            && let Some(result) = outcome(&decision, before, &self.map)
        {
            self.end_decision(&decision, result.map_err(str::to_owned), time_ms);
        }
        let running = self.decisions.running().map(|decision| ShardId(decision.shard));
        let is_plain = self.map.format.has(Feature::PlainScaling);
        let moves_leader =
            self.decisions.running().is_some_and(|decision| decision.action() == ScalingAction::MoveLeader);
        for (shard, info) in &mut self.map.shards {
            info.scaling.leader.take_if(|_| is_plain && !(moves_leader && Some(*shard) == running));
            // A recovery may have adopted a map whose decision is not in the log.
            info.scaling.relocation.take_if(|_| Some(*shard) != running);
            let votes = |node: &NodeId| info.voters().any(|voter| voter == *node);
            if info.scaling.relocation.is_none() && info.scaling.leader.is_some_and(|node| !votes(&node)) {
                info.scaling.leader = info.leader_hint.filter(votes).or_else(|| info.voters().next());
            }
        }
        if self.map.scaling.capacities.keys().any(|node| !self.map.nodes.contains_key(node)) {
            self.map.scaling.capacities.retain(|node, _| self.map.nodes.contains_key(node));
        }
    }
}

/// The outcome of a running decision under `map`; `None` while it goes on.
fn outcome(
    decision: &ScalingDecision,
    before: &ClusterMap,
    map: &ClusterMap,
) -> Option<Result<(), &'static str>> {
    if let Some(id) = decision.database.map(DatabaseId) {
        let to = ShardId(decision.to_shard);
        let Some(database) = map.databases.get(&id).filter(|database| !database.dropped) else {
            return Some(Err("the database was dropped"));
        };
        if let Some(target) = auto_spread::target_of(decision) {
            return auto_spread::outcome(map, database, target);
        }
        let is_altered = before
            .databases
            .get(&id)
            .is_some_and(|old| (&old.placement, old.spread) != (&database.placement, database.spread));
        return match database.next == Some(to) {
            _ if database.slots.shards() == [to] => Some(Ok(())),
            _ if is_altered => Some(Err(BY_ADMINISTRATOR)),
            true => None,
            false => Some(Err("the slots did not move")),
        };
    }
    const REPLACED: &str = "the replica was replaced in another way";
    let shard = ShardId(decision.shard);
    let from = NodeId(decision.from_node);
    let to = NodeId(decision.to_node);
    let Some(info) = map.shards.get(&shard).filter(|info| !info.abandoned) else {
        return Some(Err("the shard is gone"));
    };
    let has_arrived = info.voters().any(|voter| voter == to);
    let has_voted = before.shards.get(&shard).is_some_and(|old| old.voters().any(|voter| voter == from));
    let is_altered = !map.scaling.mode.uses_weights()
        || !map.is_active(to)
        || before.shards.get(&shard).is_some_and(|old| old.placement != info.placement);
    match decision.action() {
        ScalingAction::MoveLeader if info.leader_hint == Some(to) => Some(Ok(())),
        ScalingAction::MoveLeader if !has_arrived => Some(Err("the node no longer has a voter")),
        ScalingAction::MoveReplica if has_voted && !info.voters().any(|voter| voter == from) => {
            Some(if has_arrived { Ok(()) } else { Err(REPLACED) })
        }
        // A read replica has left.
        ScalingAction::MoveReplica if !info.replicas.contains_key(&from) => {
            Some(if info.replicas.contains_key(&to) { Ok(()) } else { Err(REPLACED) })
        }
        _ => is_altered.then_some(Err(BY_ADMINISTRATOR)),
    }
}
