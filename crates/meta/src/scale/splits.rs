//! The rule that splits an overloaded shard of a database with an automatic spread.
//!
//! A shard is split by size unless one key is the size. It is split by load if its commands of the last week would not have crossed
//! shards.

use meridian_proto::{
    admin::{SplitForecast, SplitObjection},
    meta::{ScalingAction, ScalingDecision, ScalingOutcome},
};
use meridian_topology::{Database, DatabaseId, ShardId, Weight};

use super::{
    Situation,
    databases::{Excess, Overload, nodes_of_new_shard, overload},
    decision, percent,
};

/// A split or a refusal for every overloaded shard of such a database.
pub(super) fn split(situation: &Situation<'_>) -> Vec<ScalingDecision> {
    let ready = situation.automatic().filter(|(id, _)| !situation.is_cooling_down(*id));
    let decisions = ready.flat_map(|(id, database)| {
        let shards = database.slots.shards().into_iter().filter(|shard| !situation.has_failed(*shard));
        shards.filter_map(move |shard| judge(situation, id, database, shard))
    });
    decisions.collect()
}

fn judge(
    situation: &Situation<'_>,
    id: DatabaseId,
    database: &Database,
    shard: ShardId,
) -> Option<ScalingDecision> {
    let Situation { history, periods, now, .. } = *situation;
    let Overload { load, excess, state } = overload(situation, shard, [Excess::Memory, Excess::Time])?;
    let profile = history.profiles.of(id, now)?;
    let forecasts = profile.shard(shard, database.version_on(shard), now)?;
    let forecast = if excess == Excess::Time { &forecasts.by_work } else { &forecasts.by_memory }.as_ref()?;
    let moved = moved(Weight { memory_bytes: history.memory_bytes(shard, now)?, ..load.mean }, forecast);
    let predicted = load.mean.busy_permille().saturating_mul(forecast.busiest_permille) / 1000;
    let is_by_size = excess == Excess::Memory && may_outgrow_nodes(situation, database, shard);
    let of_commands = || {
        let unwatched = || objection("unwatched", "its commands have not been watched for seven days yet");
        profile.hazard(now).cloned().or_else(|| (profile.watched() < periods.hours(7 * 24)).then(unwatched))
    };
    let has_most = database.limits.auto_spread.is_some_and(|bounds| database.spread >= bounds.max());
    let objection = forecast
        .objection
        .clone()
        .or_else(|| {
            has_most
                .then(|| objection("most_shards", "the database has the most shards that its spread allows"))
        })
        .or_else(|| if is_by_size { None } else { of_commands() })
        .or_else(|| of_nodes(situation, shard, moved, excess));
    let about = |outcome, reason| ScalingDecision {
        database: Some(id.0),
        ..decision(ScalingAction::SplitShard, outcome, shard, reason)
    };
    Some(match objection {
        Some(SplitObjection { condition, reason, call }) => {
            let reason = format!("{state}, but is not split, as {reason}");
            ScalingDecision { condition, call, ..about(ScalingOutcome::Refused, reason) }
        }
        None => ScalingDecision {
            first_slot: forecast.first_slot,
            weight: Some(moved.into()),
            ..about(ScalingOutcome::Running, format!("{state}; predicted {} busy", percent(predicted)))
        },
    })
}

/// False while a database's quota fits into the memory that the nodes of a shard have left for it.
fn may_outgrow_nodes(situation: &Situation<'_>, database: &Database, shard: ShardId) -> bool {
    let quota = database.limits.total_memory_bytes;
    let growth = quota.saturating_sub(situation.view.size(shard));
    let mut nodes = situation.view.map.shards[&shard].replicas.keys();
    quota == 0
        || nodes
            .any(|node| situation.is_short(*node) || situation.memory_permille(*node, growth) > Some(1000))
}

/// The part of a shard's load that goes to the new shard.
fn moved(load: Weight, forecast: &SplitForecast) -> Weight {
    let share = |amount: u64, permille: u32| amount.saturating_mul(permille.min(1000).into()) / 1000;
    Weight {
        memory_bytes: share(load.memory_bytes, forecast.moved_memory_permille),
        ..load.combine(load, |time, _| share(time, forecast.moved_work_permille))
    }
}

fn objection(condition: &str, reason: impl Into<String>) -> SplitObjection {
    SplitObjection { condition: condition.to_owned(), reason: reason.into(), call: String::new() }
}

fn of_nodes(
    situation: &Situation<'_>,
    shard: ShardId,
    moved: Weight,
    excess: Excess,
) -> Option<SplitObjection> {
    let map = situation.view.map;
    let info = &map.shards[&shard];
    let (there, most) = map.shard_limit();
    let nodes = nodes_of_new_shard(&situation.view, shard, moved);
    let lacks_core = |node| {
        let busy = situation.busy_replicas(node, shard) + usize::from(info.replicas.contains_key(&node));
        excess == Excess::Time && busy >= situation.cores(node)
    };
    let reason = if there >= most {
        format!("the cluster has the {most} shards that its nodes allow")
    } else if nodes.len() < info.replicas.len() {
        "a new shard would have fewer replicas".to_owned()
    } else if excess == Excess::Memory && nodes.iter().all(|node| info.replicas.contains_key(node)) {
        "a new shard would be on the same nodes".to_owned()
    } else if let Some(node) = situation.first_without_room((shard, moved.memory_bytes), true, &nodes) {
        format!("node {node} has no memory for the new shard")
    } else {
        format!("node {} has no core for another busy replica", nodes.iter().find(|node| lacks_core(**node))?)
    };
    Some(objection("no_room", reason))
}
