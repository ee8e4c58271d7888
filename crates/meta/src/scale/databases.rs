//! The rules that move databases: off an overloaded shard, and back once they have calmed down.

use std::collections::{BTreeMap, BTreeSet};

use meridian_proto::meta::{ScalingAction, ScalingDecision, ScalingOutcome};
use meridian_topology::{
    BUSY_PERMILLE_MAX, Database, DatabaseId, NodeId, SHARD_MEMORY_PERMILLE_MAX, ShardId, ShardInfo, Weight,
};

use super::{Situation, decision, history::RecentLoad, nodes::BUSY_REPLICA_PERMILLE, percent};
use crate::{
    plan::{self, View},
    state::is_at_rest,
};

/// A load that has dipped below this is no lasting overload. Merged shards must stay below it at their peaks. In thousandths.
const NEAR_OVERLOAD_PERMILLE: u32 = 450;
/// Two shards are merged if they have together stayed below these shares of a core and of a voter's memory for a day.
const CALM_BUSY_PERMILLE: u32 = 200;
const CALM_MEMORY_PERMILLE: u32 = 100;
/// A shard with more databases is not emptied.
const MERGED_DATABASES_MAX: usize = 16;

/// The resource of which a shard takes too much.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Excess {
    Time,
    Memory,
}

/// A lasting excess of a shard.
pub(super) struct Overload {
    pub(super) load: RecentLoad,
    pub(super) excess: Excess,
    /// A clause that describes it.
    pub(super) state: String,
}

/// The first of `kinds` that a shard has; `None` if it is not overloaded, or figures are missing.
pub(super) fn overload(situation: &Situation<'_>, shard: ShardId, kinds: [Excess; 2]) -> Option<Overload> {
    let map = situation.view.map;
    let info = map.shards.get(&shard)?;
    let load = situation.history.recent(shard, situation.now)?;
    let memory = map.memory_permille(info, load.mean.memory_bytes);
    // If every node has a replica, the data take the same memory in any shard.
    let has_spare_node =
        situation.view.present.iter().any(|node| map.is_active(*node) && !info.replicas.contains_key(node));
    let busy = load.mean.busy_permille();
    let excess = kinds.into_iter().find(|kind| match kind {
        Excess::Time => busy >= BUSY_PERMILLE_MAX && load.least_busy_permille >= NEAR_OVERLOAD_PERMILLE,
        Excess::Memory => memory >= SHARD_MEMORY_PERMILLE_MAX && has_spare_node,
    })?;
    let state = match excess {
        Excess::Time => format!("shard {shard} was {} busy", percent(busy)),
        Excess::Memory => format!("shard {shard} took {} of a voter's memory", percent(memory)),
    };
    Some(Overload { load, excess, state })
}

/// A decision or a refusal for every overloaded shard. Without `by_weights`, as in the mode `basic`, the target is always a new
/// shard.
pub(super) fn relieve(situation: &Situation<'_>, by_weights: bool) -> Vec<ScalingDecision> {
    let overloaded = situation.shards().filter(|(_, info)| !info.exclusive).filter_map(|(shard, info)| {
let Overload { load, excess, state } = overload(situation, shard, [Excess::Time, Excess::Memory])?;
        let refusal = |why: &str| {
            decision(
                ScalingAction::MoveDatabase,
                ScalingOutcome::Refused,
                shard,
                format!("{state}, but {why}"),
            )
        };
        let parts = parts(situation, shard, &load)?;
        let is_short = info.replicas.keys().any(|node| situation.is_short(*node));
        let Some((id, share)) = leaving(situation, &parts, (&load, excess), is_short) else {
            return Some(refusal(
                "no move would help. If one database causes that, `db alter --spread auto` gives it more shards",
            ));
        };
        let about =
            |decision| ScalingDecision { database: Some(id.0), weight: Some(parts[&id].into()), ..decision };
        if situation.has_failed(shard) || by_weights && situation.is_cooling_down(id) {
            return None;
        }
        let target = if is_at_rest(situation.view.map, id, shard) { target(situation, (shard, &load, excess), (id, parts[&id]), by_weights) } else { Err("the database is being restored or migrated".to_owned()) };
        Some(about(match target {
            Ok(to) => {
                let reason = format!("{state}, and the database caused {} of that", percent(share));
                let to_shard = to.map_or(0, |to| to.0);
                ScalingDecision {
                    to_shard,
                    ..decision(ScalingAction::MoveDatabase, ScalingOutcome::Running, shard, reason)
                }
            }
            Err(why) => refusal(&why),
        }))
    });
    overloaded.collect()
}

/// The load of each database that is on this shard alone; `None` until the leader has reported the sizes of the busy ones.
fn parts(
    situation: &Situation<'_>,
    shard: ShardId,
    load: &RecentLoad,
) -> Option<BTreeMap<DatabaseId, Weight>> {
    let is_whole = |database: &Database| !database.dropped && database.slots.ranges().len() == 1;
    let mut parts = BTreeMap::new();
    for (id, _) in situation.view.map.databases.on(shard).filter(|(_, database)| is_whole(database)) {
        let times = load.parts.get(&id).copied();
        match situation.figures.memory_bytes(id, shard) {
            Some(memory_bytes) => {
                parts.insert(id, Weight { memory_bytes, ..times.unwrap_or_default() });
            }
            None if times.is_some() => return None,
            None => {}
        }
    }
    Some(parts)
}

/// The database whose departure splits the load most evenly, with its share of that load in thousandths. `None` if the load
/// is that of one database without active neighbours, or of very many and no node `is_short` of memory.
fn leaving(
    situation: &Situation<'_>,
    parts: &BTreeMap<DatabaseId, Weight>,
    (load, excess): (&RecentLoad, Excess),
    is_short: bool,
) -> Option<(DatabaseId, u32)> {
    let amount = |weight: Weight| match excess {
        Excess::Time => u64::from(weight.busy_permille()),
        Excess::Memory => weight.memory_bytes,
    };
    let sum = parts.values().map(|part| amount(*part)).fold(0, u64::saturating_add);
    // A shard's own memory would move with no database.
    let total = if excess == Excess::Time { sum.max(amount(load.mean)) } else { sum };
    let shares =
        parts.iter().map(|(id, part)| (*id, meridian_topology::permille(amount(*part), total).min(1000)));
    let (id, share) = shares.min_by_key(|(_, share)| (share.abs_diff(500), u32::MAX - share))?;
    let has_neighbours =
        |heavy: DatabaseId| parts.keys().any(|other| *other != heavy && situation.figures.is_active(*other));
    let least = if is_short && excess == Excess::Memory { 1 } else { 125 };
    if (least..=875).contains(&share) {
        Some((id, share))
    } else {
        // The move does not relieve such a database, but its neighbours no longer wait for it.
        let (id, part) =
            parts.iter().find(|(_, part)| excess == Excess::Time && amount(**part) > total / 2)?;
        has_neighbours(*id).then(|| (*id, meridian_topology::permille(amount(*part), total)))
    }
}

/// The shard that takes `part` from an overloaded one; `None` for a new shard.
///
/// # Errors
/// Names the condition that prevents the move.
fn target(
    situation: &Situation<'_>,
    (from, load, excess): (ShardId, &RecentLoad, Excess),
    (id, part): (DatabaseId, Weight),
    by_weights: bool,
) -> Result<Option<ShardId>, String> {
    let map = situation.view.map;
    let info = &map.shards[&from];
    // Memory is relieved only on the nodes that the target lacks.
    let relieves =
        |other: &ShardInfo| excess == Excess::Time || !other.replicas.keys().eq(info.replicas.keys());
    let others =
        map.shared_shards(&info.placement).filter(|(to, other)| by_weights && *to != from && relieves(other));
    let calm = others.filter_map(|(to, other)| {
        let weight =
            situation.history.recent(to, situation.now)?.mean.combine(other.scaling.weight, u64::max);
        let strain = map.strain(other, weight.combine(part, u64::saturating_add));
        (strain < 500 && can_take(situation, (from, to), part, true)).then_some((strain, to))
    });
    if let Some((_, to)) = calm.min() {
        return Ok(Some(to));
    }
    let (there, most) = map.shard_limit();
    if there >= most {
        return Err(format!("the cluster has the {most} shards that its nodes allow"));
    }
    if !by_weights {
        return Ok(None);
    }
    let nodes = nodes_of_new_shard(&situation.view, from, part);
    if nodes.len() < info.replicas.len() {
        return Err("a new shard would have fewer replicas".to_owned());
    }
    let stays_busy = load.mean.busy_permille().saturating_sub(part.busy_permille()) >= BUSY_REPLICA_PERMILLE;
    let is_divisible = map.databases[&id].limits.cross_shard.has_transactions();
    if let Some(node) = situation.first_without_room((from, part.memory_bytes), is_divisible, &nodes) {
        return Err(format!("node {node} has no memory for a replica of the database"));
    } else if excess == Excess::Memory && nodes.iter().all(|node| info.replicas.contains_key(node)) {
        return Err("a new shard would be on the same nodes".to_owned());
    }
    for node in nodes {
        let others = situation.busy_replicas(node, from)
            + usize::from(stays_busy && info.replicas.contains_key(&node));
        if part.busy_permille() >= BUSY_REPLICA_PERMILLE && others >= situation.cores(node) {
            return Err(format!("node {node} has no core for another busy replica"));
        }
    }
    Ok(None)
}

/// The nodes on which the planner would place a new shard that takes this weight from the shard `from`.
pub(super) fn nodes_of_new_shard(view: &View<'_>, from: ShardId, weight: Weight) -> BTreeSet<NodeId> {
    let mut map = view.map.clone();
    let mut new = ShardInfo { placement: map.shards[&from].placement.clone(), ..ShardInfo::default() };
    new.scaling.weight = weight;
    map.shards.insert(ShardId(u32::MAX), new);
    let members = plan::wanted(&View { map: &map, ..*view }).remove(&ShardId(u32::MAX)).unwrap_or_default();
    &members.voters | &members.readers
}

/// Whether `part` may move between two shards, `at_once` or in steps: the target has as many voters, and its nodes have the memory.
pub(super) fn can_take(
    situation: &Situation<'_>,
    (from, to): (ShardId, ShardId),
    part: Weight,
    at_once: bool,
) -> bool {
    let shards = &situation.view.map.shards;
    let nodes = shards[&to].replicas.keys().copied().collect();
    shards[&to].voters().count() >= shards[&from].voters().count()
        && situation.first_without_room((from, part.memory_bytes), !at_once, &nodes).is_none()
}

/// The highest load of two shards together in the last day, in thousandths, if it and their peaks allow `to` to take over `from`.
pub(super) fn calm_together(situation: &Situation<'_>, from: ShardId, to: ShardId) -> Option<u32> {
    let Situation { view: View { map, .. }, history, periods, now, .. } = *situation;
    let of_day = |shard| history.peak(shard, periods.hours(24), now);
    let day = of_day(from)?.combine(of_day(to)?, u64::saturating_add);
    let target = map.shards.get(&to)?;
    let peak = target.scaling.weight.combine(map.shards.get(&from)?.scaling.weight, u64::saturating_add);
    let is_calm = day.busy_permille() < CALM_BUSY_PERMILLE
        && peak.busy_permille() < NEAR_OVERLOAD_PERMILLE
        && map.memory_permille(target, day.combine(peak, u64::max).memory_bytes) < CALM_MEMORY_PERMILLE;
    is_calm.then_some(day.busy_permille())
}

/// The move of a database from a calm shard that relief has created, to another calm shard.
pub(super) fn bring_back(situation: &Situation<'_>) -> Option<ScalingDecision> {
    let map = situation.view.map;
    let is_small = |shard: ShardId| map.databases.count_using(shard) <= MERGED_DATABASES_MAX;
    let overflows = situation
        .shards()
        .filter(|(shard, info)| info.scaling.is_overflow && !info.exclusive && is_small(*shard));
    overflows.into_iter().find_map(|(from, info)| {
        let mut there = map.databases.using(from).map(|(id, _)| id);
        let is_free =
            |id: &DatabaseId| is_at_rest(situation.view.map, *id, from) && !situation.is_cooling_down(*id);
        let id = there.find(is_free)?;
        let part = match map.databases.count_using(from) {
            1 => info.scaling.weight,
            _ => Weight::default(),
        };
        let part = Weight { memory_bytes: situation.figures.memory_bytes(id, from)?, ..part };
        // Databases move only towards older shards, so two such shards cannot exchange them.
        let others =
            map.shared_shards(&info.placement).filter(|(to, other)| !other.scaling.is_overflow || *to < from);
        let calm = others.filter(|(to, _)| map.databases.count_using(*to) > 0).filter_map(|(to, _)| {
            let busy = calm_together(situation, from, to)?;
            can_take(situation, (from, to), part, true).then_some((busy, to))
        });
        let (busy, to) = calm.min()?;
        let reason = format!("shards {from} and {to} were together at most {} busy for a day", percent(busy));
        let decision = decision(ScalingAction::MoveDatabase, ScalingOutcome::Running, from, reason);
        Some(ScalingDecision { database: Some(id.0), to_shard: to.0, weight: Some(part.into()), ..decision })
    })
}
