//! Decides when databases, replicas and leaders move because of load or memory. Pure.
//!
//! The [`Scaler`] only judges: it records weights and decisions in the meta log, and the planner carries them out. One decision
//! runs at a time. Missing or stale figures cause none.
//!
//! | rule | when | action |
//! |---|---|---|
//! | memory | a node's memory is above 80 %, and it is no cache | a replica leaves it |
//! | overload | a shared shard is 60 % busy, or has a quarter of a voter's memory | a database leaves it |
//! | split | the same for a shard of a database with an automatic spread | it is split in two |
//! | balance | two nodes differ by 20 points of processor time or memory | a leader moves, or a replica |
//! | calm | a shard from the overload rule and another are nearly idle | its databases move there |
//! | merge | two shards of a database with an automatic spread are nearly idle | they are merged |

mod advice;
mod databases;
mod history;
mod memory;
mod merges;
mod nodes;
mod profiles;
mod quotas;
mod splits;
mod weights;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_proto::{
    admin::NodeShortage,
    meta::{CancelScaling, RecordWeights, ScalingAction, ScalingDecision, ScalingOutcome, command::Kind},
};
use meridian_rt::clock::Instant;
use meridian_topology::{
    ClusterMap, Database, DatabaseId, NodeId, ScalingMode, ShardId, ShardInfo, permille, slot_count,
};

use crate::{
    plan::{self, NextStep, NodeRoom, View, is_relief},
    state::{ScalingLog, may_reshard},
};
pub(crate) use history::LoadHistory;

/// All periods of the rules, as multiples of the setting `rebalance_after`. The comments give them for its default.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Periods(pub(crate) Duration);

impl Periods {
    /// The periods for a value of the setting. Without one, the weights are still recorded at the default pace.
    pub(crate) fn of(rebalance_after: Option<Duration>) -> Periods {
        Periods(rebalance_after.unwrap_or(meridian_topology::REBALANCE_AFTER))
    }

    /// Between two looks at the figures: 10 seconds.
    pub(crate) fn step(self) -> Duration {
        (self.0 / 30).max(Duration::from_millis(100))
    }

    /// A node is short of memory, or cannot take a replica: 1 minute.
    fn shortage(self) -> Duration {
        self.0 / 5
    }

    /// A shard is overloaded: 5 minutes.
    fn overload(self) -> Duration {
        self.0
    }

    /// A load counts as sustained, and nodes as uneven: 10 minutes.
    fn sustained(self) -> Duration {
        self.0.saturating_mul(2)
    }

    /// Calls that rule out a split by load are remembered: 7 days and an hour, so that a weekly job counts.
    fn hazard(self) -> Duration {
        self.hours(7 * 24 + 1)
    }

    /// A database or shard is left alone after a change: 30 minutes.
    fn cooldown(self) -> Duration {
        self.0.saturating_mul(6)
    }

    fn hours(self, hours: u32) -> Duration {
        self.0.saturating_mul(12 * hours)
    }

    /// A peak is remembered: 8 days, so that a weekly wave counts.
    fn peak(self) -> Duration {
        self.hours(8 * 24)
    }
}

/// The figures of single databases.
pub(crate) trait DatabaseFigures {
    /// The memory that a database takes in one replica of a shard; `None` if its leader has not reported it.
    fn memory_bytes(&self, database: DatabaseId, shard: ShardId) -> Option<u64>;

    /// Whether a database has had commands lately.
    fn is_active(&self, database: DatabaseId) -> bool;
}

/// The input of the rules at one moment.
#[derive(Clone, Copy)]
struct Situation<'s> {
    /// Its map has the capacities that nodes report now.
    view: View<'s>,
    history: &'s LoadHistory,
    figures: &'s dyn DatabaseFigures,
    log: &'s ScalingLog,
    /// The databases whose slots or placement have changed within the cooldown.
    changed: &'s BTreeMap<DatabaseId, Instant>,
    periods: Periods,
    now: Instant,
    /// The cluster time, in Unix milliseconds.
    now_ms: u64,
}

impl<'s> Situation<'s> {
    /// The data shards that databases use.
    fn shards(&self) -> impl Iterator<Item = (ShardId, &'s ShardInfo)> + use<'s> {
        let map = self.view.map;
        let used =
            map.shards.iter().filter(|(id, info)| !info.abandoned && map.databases.count_using(**id) > 0);
        used.map(|(id, info)| (*id, info))
    }

    /// The databases with an automatic spread that may be split or merged now.
    fn automatic(&self) -> impl Iterator<Item = (DatabaseId, &'s Database)> + use<'s> {
        let map = self.view.map;
        map.databases
            .exceptional()
            .filter(|(id, one)| one.limits.auto_spread.is_some() && may_reshard(map, *id))
    }

    /// The share of a node's memory that its replicas take now, with `more` bytes, in thousandths. `None` if a figure is missing.
    fn memory_permille(&self, node: NodeId, more: u64) -> Option<u32> {
        let held = self.shards().filter(|(_, info)| info.replicas.contains_key(&node));
        let bytes: Option<Vec<u64>> =
            held.map(|(shard, _)| self.view.memory.sizes.get(&shard).copied()).collect();
        let capacity = self.view.memory.capacities.get(&node)?;
        Some(permille(bytes?.into_iter().fold(more, u64::saturating_add), capacity.memory_bytes))
    }

    /// Whether a node's replicas take too much of its memory now. A cache is meant to be full.
    fn is_short(&self, node: NodeId) -> bool {
        !self.view.memory.evicts_any_key && self.memory_permille(node, 0) > Some(nodes::SHORT_PERMILLE)
    }

    /// Whether a node can take `more` bytes, and then has memory to spare or [relieves](is_relief) one with the share `before`.
    fn has_room(&self, node: NodeId, more: u64, before: u32) -> bool {
        self.view.may_get_replicas(node)
            && self.memory_permille(node, more).is_some_and(|after| is_relief(before, after))
    }

    /// The first of `nodes` that should not take `bytes` of slots from a shard, judged by the state after the move.
    fn first_without_room(
        &self,
        (from, bytes): (ShardId, u64),
        is_divisible: bool,
        nodes: &BTreeSet<NodeId>,
    ) -> Option<NodeId> {
        let holders = self.view.map.shards[&from].replicas.keys();
        let before = holders.filter_map(|node| self.memory_permille(*node, 0)).max().unwrap_or(0);
        let mut new = nodes.iter().copied().filter(|node| !self.view.holds(*node, from));
        new.find(|node| !self.has_room(*node, bytes, before)).or_else(|| {
            NodeRoom::of(&self.view).first_without_room((from, bytes), is_divisible, nodes.iter().copied())
        })
    }

    /// Whether the time from `time_ms` is shorter than `period`. A clock that has jumped far ends the period.
    fn is_within(&self, time_ms: u64, period: Duration) -> bool {
        u128::from(self.now_ms.abs_diff(time_ms)) < period.as_millis()
    }

    /// Whether a database is left alone after a change. Of those before this term, only the log's moves are known.
    fn is_cooling_down(&self, id: DatabaseId) -> bool {
        self.changed.contains_key(&id)
            || self
                .log
                .last_moved_ms(id)
                .is_some_and(|time_ms| self.is_within(time_ms, self.periods.cooldown()))
    }

    /// Whether every node with a replica is present, no node has a fault, and every shard has its members.
    fn is_calm(&self) -> bool {
        let view = &self.view;
        view.map.shards.values().flat_map(|info| info.replicas.keys()).all(|node| view.present.contains(node))
            && view.troubles.is_empty()
            && view.stopped.is_empty()
            && view.lost_acked_data.is_empty()
            && view.busy.is_empty()
            && plan::assess(view).values().all(|next| *next == NextStep::Done)
    }

    /// Whether some data are being copied, for any reason.
    fn is_copying(&self) -> bool {
        let mut databases = self.view.map.databases.exceptional();
        databases.any(|(_, one)| one.moving.is_some() || one.next.is_some() && one.refusal.is_none())
            || plan::assess(&self.view).values().any(|next| matches!(next, NextStep::Step(_)))
    }
}

/// The meta leader's judge of load and memory, for one term.
#[derive(Debug)]
pub(crate) struct Scaler {
    pub(crate) periods: Periods,
    /// Without it, the scaler only records weights and cancels decisions, as in the mode `paused`.
    pub(crate) decides: bool,
    /// The map of the previous step.
    seen: ClusterMap,
    changed: BTreeMap<DatabaseId, Instant>,
    /// Since when each node has been short of memory.
    short_since: BTreeMap<NodeId, Instant>,
    /// Since when the balance rule has had a move to make.
    uneven_since: Option<Instant>,
    /// Since when the running decision has had an obstacle.
    blocked_since: Option<Instant>,
    /// The regions that need more nodes, as of the last step.
    pub(crate) shortages: Vec<NodeShortage>,
    /// The splits that are needed and refused, as of the last step.
    pub(crate) refused_splits: Vec<ScalingDecision>,
}

impl Scaler {
    pub(crate) fn new(periods: Periods, map: &ClusterMap) -> Scaler {
        Scaler {
            periods,
            decides: true,
            seen: map.clone(),
            changed: BTreeMap::new(),
            short_since: BTreeMap::new(),
            uneven_since: None,
            blocked_since: None,
            shortages: Vec::new(),
            refused_splits: Vec::new(),
        }
    }

    /// The next command to propose. To be called once per [step](Periods::step). `now_ms` is the cluster time.
    pub(crate) fn step(
        &mut self,
        view: &View<'_>,
        (history, figures): (&mut LoadHistory, &dyn DatabaseFigures),
        log: &ScalingLog,
        (now, now_ms): (Instant, u64),
    ) -> Option<Kind> {
        self.follow(view.map, history, now);
        history.note_peaks(view.map, now);
        let mode = view.map.scaling.mode;
        let mut map = view.map.clone();
        map.scaling.capacities.clone_from(&view.memory.capacities);
        let changed = self.changed.clone();
        let periods = self.periods;
        let situation = Situation {
            view: View { map: &map, ..*view },
            history,
            figures,
            log,
            changed: &changed,
            periods,
            now,
            now_ms,
        };
        let short = view.present.iter().copied().filter(|node| situation.is_short(*node));
        self.short_since =
            short.map(|node| (node, self.short_since.get(&node).copied().unwrap_or(now))).collect();
        let short = self.short_since.iter().filter(|(_, since)| now >= **since + periods.shortage());
        let short: Vec<NodeId> = short.map(|(node, _)| *node).collect();
        if mode == ScalingMode::Basic || short.is_empty() {
            self.shortages.clear();
        } else if !situation.is_copying() {
            self.shortages = advice::shortages(&situation, &short);
        }
        let weights =
            (mode != ScalingMode::Basic).then(|| weights::due(&situation, &view.map.scaling)).flatten();
        if let Some(cancel) = self.cancellation(&situation) {
            return Some(Kind::CancelScaling(cancel));
        }
        let quotas = quotas::due(&situation);
        let has_weights = weights.is_none();
        let records = if quotas.is_empty() {
            weights
        } else {
            Some(RecordWeights { quotas, ..weights.unwrap_or_default() })
        };
        self.next_decision(&situation, &short, has_weights)
            .map(Kind::DecideScaling)
            .or(records.map(Kind::RecordWeights))
    }

    /// The most urgent decision of the cluster's mode that the log lacks.
    fn next_decision(
        &mut self,
        situation: &Situation<'_>,
        short: &[NodeId],
        has_weights: bool,
    ) -> Option<ScalingDecision> {
        let Situation { view, log, .. } = *situation;
        let mode = view.map.scaling.mode;
        self.refused_splits.clear();
        if !self.decides || mode == ScalingMode::Paused {
            self.uneven_since = None;
            return None;
        }
        if log.running().is_some() || situation.is_copying() {
            return None;
        }
        let is_new = |decision: &ScalingDecision| {
            matches!(decision.outcome(), ScalingOutcome::Running | ScalingOutcome::Done)
                || !log.repeats(decision)
        };
        let basic =
            (mode != ScalingMode::On && situation.is_calm()).then(|| databases::relieve(situation, false));
        let mut decisions = basic.unwrap_or_default();
        if mode != ScalingMode::Basic {
            let mut advised = view.map.clone();
            advised.scaling.mode = ScalingMode::On;
            let situation = Situation { view: View { map: &advised, ..view }, ..*situation };
            let first = decisions.len();
            decisions.extend(self.decisions(&situation, short, has_weights));
            if mode == ScalingMode::Advise {
                for decision in decisions[first..].iter_mut() {
                    if decision.outcome() == ScalingOutcome::Running {
                        decision.set_outcome(ScalingOutcome::Would);
                    }
                }
            }
        }
        self.refused_splits.extend(decisions.iter().filter(|one| !one.condition.is_empty()).cloned());
        decisions.into_iter().find(is_new)
    }

    /// The decisions and refusals of the mode `on`, the most urgent first. `has_weights`: those in the map are current.
    fn decisions(
        &mut self,
        situation: &Situation<'_>,
        short: &[NodeId],
        has_weights: bool,
    ) -> Vec<ScalingDecision> {
        let mut decisions: Vec<ScalingDecision> =
            short.iter().filter_map(|node| nodes::free_memory(situation, *node)).collect();
        if !situation.is_calm() {
            self.uneven_since = None;
            return decisions;
        }
        decisions.extend(databases::relieve(situation, true));
        decisions.extend(splits::split(situation));
        let balancing = nodes::balance(situation);
        self.uneven_since = balancing.as_ref().map(|_| self.uneven_since.unwrap_or(situation.now));
        if has_weights {
            let is_due =
                self.uneven_since.is_some_and(|since| situation.now >= since + self.periods.sustained());
            decisions.extend(if is_due { balancing } else { None });
            decisions.extend(databases::bring_back(situation));
            decisions.extend(merges::merge_calm(situation));
        }
        decisions
    }

    /// Notes the databases that have changed, and discards the figures from before a slot move.
    fn follow(&mut self, map: &ClusterMap, history: &mut LoadHistory, now: Instant) {
        for id in map.databases.changed_since(&self.seen.databases) {
            let Some((old, new)) = self.seen.databases.get(&id).zip(map.databases.get(&id)) else { continue };
            if (old.version, &old.placement, old.spread) != (new.version, &new.placement, new.spread) {
                self.changed.insert(id, now);
            }
            if old.slots != new.slots {
                new.slots.shards().into_iter().for_each(|shard| history.restart(shard));
                let shrunk = |shard: &ShardId| {
                    slot_count(&new.slots.runs_of(*shard)) < slot_count(&old.slots.runs_of(*shard))
                };
                old.slots.shards().into_iter().filter(shrunk).for_each(|shard| history.forget(shard));
            }
        }
        self.changed.retain(|_, at| now < *at + self.periods.cooldown());
        self.seen = map.clone();
    }

    /// Gives up the running decision once an obstacle has lasted.
    fn cancellation(&mut self, situation: &Situation<'_>) -> Option<CancelScaling> {
        let running = situation.log.running();
        let obstacle = running.and_then(|decision| Some((decision.number, obstacle(situation, decision)?)));
        self.blocked_since = obstacle.as_ref().map(|_| self.blocked_since.unwrap_or(situation.now));
        let patience = self.periods.shortage().max(Duration::from_secs(10));
        self.blocked_since.take_if(|since| situation.now >= *since + patience)?;
        obstacle.map(|(number, error)| CancelScaling { number, error })
    }
}

/// The reason why a running decision makes no progress, or should make none.
fn obstacle(situation: &Situation<'_>, decision: &ScalingDecision) -> Option<String> {
    let map = situation.view.map;
    let to = NodeId(decision.to_node);
    match decision.action() {
        ScalingAction::MoveReplica => {
            let is_placed = map.shards.get(&ShardId(decision.shard))?.replicas.contains_key(&to);
            let is_full = situation.memory_permille(to, 0).is_some_and(|used| used > 1000);
            if !is_placed || is_full || !situation.view.may_get_replicas(to) {
                return Some(format!("node {to} cannot take the replica"));
            }
            let is_settled =
                plan::assess(&situation.view).get(&ShardId(decision.shard)) == Some(&NextStep::Done);
            is_settled.then(|| format!("node {to} has replaced another replica"))
        }
        ScalingAction::MoveLeader => Some(format!("node {to} has not become the leader")),
        ScalingAction::MoveDatabase
        | ScalingAction::SplitShard
        | ScalingAction::MergeShards
        | ScalingAction::UndoSplit => {
            let database =
                map.databases.get(&DatabaseId(decision.database?)).filter(|one| one.moving.is_none())?;
            // A database without a spread must not stay on two shards.
            if database.spread == 0 && database.is_spread() {
                return None;
            }
            Some(
                database
                    .refusal
                    .clone()
                    .unwrap_or_else(|| format!("shard {} is not ready", decision.to_shard)),
            )
        }
        ScalingAction::KeepSplit
        | ScalingAction::OpenShard
        | ScalingAction::SetMode
        | ScalingAction::Unspecified => None,
    }
}

/// A decision about a shard, with its reason.
fn decision(
    action: ScalingAction,
    outcome: ScalingOutcome,
    shard: ShardId,
    reason: String,
) -> ScalingDecision {
    ScalingDecision {
        action: action.into(),
        outcome: outcome.into(),
        shard: shard.0,
        reason,
        ..ScalingDecision::default()
    }
}

/// Thousandths as a percentage for a sentence.
fn percent(permille: u32) -> String {
    format!("{} %", permille.saturating_add(5) / 10)
}
