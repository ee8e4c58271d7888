//! The rules that merge shards of a database with an automatic spread: after a split that has done harm, and once they are calm.

use std::collections::BTreeMap;

use meridian_proto::meta::{ScalingAction, ScalingDecision, ScalingOutcome};
use meridian_rt::clock::Instant;
use meridian_topology::{
    ClientLatency, ClusterMap, Database, DatabaseId, NodeId, Probation, ShardId, Weight,
};

use super::{
    LoadHistory, Situation,
    databases::{calm_together, can_take},
    decision, percent,
};

/// A smaller rise of a latency is within the resolution of the histograms, in microseconds.
const RISE_MICROS_MIN: u32 = 50;

/// The bytes that each node keeps free for undoing the splits that are on probation.
pub(super) fn reserved(map: &ClusterMap, history: &LoadHistory, now: Instant) -> BTreeMap<NodeId, u64> {
    let mut reserved = BTreeMap::new();
    for Probation { from, to, .. } in map.databases.exceptional().filter_map(|(_, one)| one.scaling.probation)
    {
        let bytes = history.memory_bytes(to, now).unwrap_or(map.scaling_of(to).weight.memory_bytes);
        for node in map.shards.get(&from).into_iter().flat_map(|info| info.replicas.keys()) {
            let sum: &mut u64 = reserved.entry(*node).or_default();
            *sum = sum.saturating_add(bytes);
        }
    }
    reserved
}

/// The verdict on every split whose measurement is complete.
pub(super) fn measure(situation: &Situation<'_>) -> Vec<ScalingDecision> {
    situation.automatic().filter_map(|(id, database)| verdict(situation, id, database)).collect()
}

fn verdict(situation: &Situation<'_>, id: DatabaseId, database: &Database) -> Option<ScalingDecision> {
    let Situation { history, periods, now, .. } = *situation;
    let Probation { from: old, to: new, before } = database.scaling.probation?;
    let profile = history.profiles.of(id, now)?;
    let harm = match profile.has_lock_timeouts() {
        true => Some("commands have timed out on locks since the split".to_owned()),
        false => slowdown(before, profile.latency(periods.measurement(), now)?),
    };
    let Some(harm) = harm.filter(|_| may_shrink(database)) else {
        let busy = |shard| Some(history.recent(shard, now)?.mean.busy_permille());
        let reason = format!("measured {} busy", percent(busy(old)?.max(busy(new)?)));
        let kept = decision(ScalingAction::KeepSplit, ScalingOutcome::Done, old, reason);
        return Some(ScalingDecision { database: Some(id.0), to_shard: new.0, ..kept });
    };
    let (mut undo, _) = merge(situation, id, (new, old), harm)?;
    undo.set_action(ScalingAction::UndoSplit);
    let shards = &situation.view.map.shards;
    // The bytes that return are among the reserved ones.
    if !can_take(situation, &shards[&new], &shards[&old], Weight::default()) {
        undo.set_outcome(ScalingOutcome::Refused);
        undo.reason += &format!(", but the nodes of shard {old} have no memory to take the slots back");
        undo.condition = "no_room".to_owned();
    }
    Some(undo)
}

/// Describes a latency that has risen by a fifth, unless the traffic has risen by a tenth.
fn slowdown(before: ClientLatency, after: ClientLatency) -> Option<String> {
    if after.commands_per_second.saturating_sub(before.commands_per_second) > before.commands_per_second / 10
    {
        return None;
    }
    let latencies =
        [("median", before.median_micros, after.median_micros), ("p99", before.p99_micros, after.p99_micros)];
    let (name, old, new) = latencies
        .into_iter()
        .find(|(_, old, new)| *old > 0 && new.saturating_sub(*old) > RISE_MICROS_MIN.max(old / 5))?;
    let [old, new] = [old, new].map(|micros| f64::from(micros) / 1e3);
    Some(format!("the split has raised the {name} latency from {old:.2} to {new:.2} ms"))
}

fn may_shrink(database: &Database) -> bool {
    database.limits.auto_spread.is_some_and(|bounds| database.spread > bounds.min())
}

/// The decision to merge, and the load that it moves; `None` if figures are missing, or it has been cancelled lately.
fn merge(
    situation: &Situation<'_>,
    id: DatabaseId,
    (from, to): (ShardId, ShardId),
    reason: String,
) -> Option<(ScalingDecision, Weight)> {
    let memory = |shard| situation.history.memory_bytes(shard, situation.now);
    let memory_bytes = memory(to).and(memory(from)).filter(|_| !situation.has_failed(from))?;
    let moved = Weight { memory_bytes, ..situation.view.map.scaling_of(from).weight };
    let merge = decision(ScalingAction::MergeShards, ScalingOutcome::Running, from, reason);
    Some((
        ScalingDecision { database: Some(id.0), to_shard: to.0, weight: Some(moved.into()), ..merge },
        moved,
    ))
}

/// The merge of two calm shards with adjacent slots that copies the fewest bytes.
pub(super) fn merge_calm(situation: &Situation<'_>) -> Option<ScalingDecision> {
    let shards = &situation.view.map.shards;
    let mut ready = situation.automatic().filter(|(id, database)| {
        // An overload counts as a peak, even one that was too short for the weights.
        let split_ms = database.scaling.split_ms;
        let has_peaked = split_ms > 0 && situation.is_within(split_ms, situation.periods.peak());
        may_shrink(database) && !has_peaked && !situation.is_cooling_down(*id)
    });
    ready.find_map(|(id, database)| {
        let pairs = database
            .slots
            .ranges()
            .windows(2)
            .flat_map(|pair| [(pair[1].1, pair[0].1), (pair[0].1, pair[1].1)]);
        let merges = pairs.filter_map(|(from, to)| {
            let busy = percent(calm_together(situation, from, to)?);
            let reason = format!("they were together at most {busy} busy for a day");
            merge(situation, id, (from, to), reason)
                .filter(|(_, moved)| can_take(situation, &shards[&from], &shards[&to], *moved))
        });
        merges.min_by_key(|(_, moved)| moved.memory_bytes).map(|(merge, _)| merge)
    })
}
