//! The rule that merges calm shards of a database with an automatic spread.

use meridian_proto::meta::{ScalingAction, ScalingDecision, ScalingOutcome};
use meridian_topology::{Database, DatabaseId, ShardId, Weight};

use super::{
    Situation,
    databases::{calm_together, can_take},
    decision, percent,
};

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
    if situation.has_failed(from) {
        return None;
    }
    let memory_bytes = memory(to).and(memory(from))?;
    let moved = Weight { memory_bytes, ..situation.view.map.scaling_of(from).weight };
    let merge = decision(ScalingAction::MergeShards, ScalingOutcome::Running, from, reason);
    Some((
        ScalingDecision { database: Some(id.0), to_shard: to.0, weight: Some(moved.into()), ..merge },
        moved,
    ))
}

/// The merge of two calm shards with adjacent slots that copies the fewest bytes.
pub(super) fn merge_calm(situation: &Situation<'_>) -> Option<ScalingDecision> {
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
                .filter(|(_, moved)| can_take(situation, (from, to), *moved, false))
        });
        merges.min_by_key(|(_, moved)| moved.memory_bytes).map(|(merge, _)| merge)
    })
}
