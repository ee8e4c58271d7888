//! The rule that splits an overloaded shard of a database with an automatic spread.
//!
//! The shard's leader has judged the commands in its forecast. The conditions here are those on the database and the nodes.

use meridian_proto::{
    admin::{SplitForecast, SplitObjection},
    meta::{ScalingAction, ScalingDecision, ScalingOutcome},
};
use meridian_topology::{Database, DatabaseId, ReadLevel, ShardId, Weight};

use super::{
    Situation,
    databases::{Excess, NEAR_OVERLOAD_PERMILLE, Overload, nodes_of_new_shard, overload},
    decision, percent,
    profiles::{DatabaseProfile, weak_reads},
};

/// The wait after an undone split doubles at most this often, to 64 days.
const DOUBLINGS_MAX: u32 = 6;

/// A split or a refusal for every overloaded shard of such a database.
pub(super) fn split(situation: &Situation<'_>) -> Vec<ScalingDecision> {
    let ready = situation
        .automatic()
        .filter(|(id, database)| database.scaling.probation.is_none() && !situation.is_cooling_down(*id));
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
    let Overload { load, excess, state } =
        overload(situation, shard, situation.view.map.shards.get(&shard)?)?;
    let profile = history.profiles.of(id, now)?;
    let forecasts = profile.shard(shard, database.version_on(shard), now)?;
    let forecast = if excess == Excess::Time { &forecasts.by_work } else { &forecasts.by_memory }.as_ref()?;
    let before = profile.latency(periods.measurement() / 2, now)?;
    let moved = moved(Weight { memory_bytes: history.memory_bytes(shard, now)?, ..load.mean }, forecast);
    let busy = load.mean.busy_permille();
    let predicted = busy.saturating_mul(forecast.busiest_permille) / 1000;
    let more_work = || {
        let reason = format!("transactions over shards would keep a half {} busy", percent(predicted));
        (predicted > busy.max(NEAR_OVERLOAD_PERMILLE)).then(|| objection("crossing_work", reason))
    };
    let objection = forecast
        .objection
        .clone()
        .or_else(|| profile.hazard(now).cloned())
        .or_else(more_work)
        .or_else(|| of_database(situation, database, profile))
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
            before: Some(before.into()),
            ..about(ScalingOutcome::Running, format!("{state}; predicted {} busy", percent(predicted)))
        },
    })
}

/// The part of a shard's load that goes to the new shard.
fn moved(load: Weight, forecast: &SplitForecast) -> Weight {
    let share = |amount: u64, permille: u32| amount.saturating_mul(permille.min(1000).into()) / 1000;
    Weight {
        memory_bytes: share(load.memory_bytes, forecast.moved_memory_permille),
        ..load.combine(load, |time, _| share(time, forecast.moved_work_permille))
    }
}

pub(super) fn objection(condition: &str, reason: impl Into<String>) -> SplitObjection {
    SplitObjection { condition: condition.to_owned(), reason: reason.into(), call: String::new() }
}

fn of_database(
    situation: &Situation<'_>,
    database: &Database,
    profile: &DatabaseProfile,
) -> Option<SplitObjection> {
    let periods = situation.periods;
    let wait =
        database.scaling.undone.checked_sub(1).map(|again| periods.hours(24 << again.min(DOUBLINGS_MAX)));
    if database.reads != ReadLevel::Linearizable {
        Some(weak_reads())
    } else if database.limits.auto_spread.is_some_and(|bounds| database.spread >= bounds.max()) {
        Some(objection("most_shards", "the database has the most shards that its spread allows"))
    } else if wait.is_some_and(|wait| situation.is_within(database.scaling.split_ms, wait)) {
        Some(objection("undone", "the last split made the database slower"))
    } else if profile.watched() < periods.hours(24) {
        Some(objection("unwatched", "its commands have not been watched for a day yet"))
    } else {
        None
    }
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
    let nodes = nodes_of_new_shard(&situation.view, info, moved);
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
    } else if let Some(node) = nodes.iter().find(|node| !situation.has_room(**node, moved.memory_bytes)) {
        format!("node {node} has no memory for the new shard")
    } else {
        format!("node {} has no core for another busy replica", nodes.iter().find(|node| lacks_core(**node))?)
    };
    Some(objection("no_room", reason))
}
