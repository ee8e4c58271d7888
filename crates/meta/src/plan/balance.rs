//! Plans leadership transfers that move the leaders of data shards to their home region and balance them over the
//! voters there.
//!
//! A leader outside its home region moves there, and one with a slow disk moves to a faster node that is as close to
//! home. Any other leader moves only from a node that leads at least two more shards than the target. Each such
//! transfer lowers the sum of the squared counts, so balancing terminates, and small differences cause no transfer.

use std::collections::{BTreeMap, BTreeSet};

use meridian_topology::{NodeId, ShardId};

use super::{Step, View};

/// These gains outrank any difference in leader counts.
const GAIN_OF_GOING_HOME: usize = usize::MAX;
const GAIN_OF_LEAVING_SLOW_DISK: usize = GAIN_OF_GOING_HOME - 1;

/// Plans leadership transfers for shards that are neither busy nor `unsettled`.
pub(super) fn leaders(view: &View<'_>, unsettled: &BTreeSet<ShardId>) -> Vec<Step> {
    let mut leads = current(view);
    let mut counts: BTreeMap<NodeId, usize> = view.present.iter().map(|node| (*node, 0)).collect();
    for leader in leads.values() {
        *counts.entry(*leader).or_default() += 1;
    }
    let mut steps = Vec::new();
    let movable = |shard: &ShardId| !view.busy.contains_key(shard) && !unsettled.contains(shard);
    while let Some((shard, target)) = best_move(view, &leads, &counts, movable) {
        let leader = leads.remove(&shard).expect("the best move is among the leaders");
        *counts.entry(leader).or_default() -= 1;
        *counts.entry(target).or_default() += 1;
        steps.push(Step::MoveLeader { shard, leader, target });
    }
    steps
}

/// The leader of each data shard, counting transfers in flight as done.
fn current(view: &View<'_>) -> BTreeMap<ShardId, NodeId> {
    let data = view.map.shards.iter().filter(|(shard, _)| **shard != ShardId::META);
    data.filter_map(|(shard, info)| {
        let moving_to = view.busy.get(shard).copied().flatten();
        Some((*shard, moving_to.or(info.leader_hint)?))
    })
    .collect()
}

/// The transfer with the greatest gain, as shard and target, if any is worthwhile.
fn best_move(
    view: &View<'_>,
    leads: &BTreeMap<ShardId, NodeId>,
    counts: &BTreeMap<NodeId, usize>,
    movable: impl Fn(&ShardId) -> bool,
) -> Option<(ShardId, NodeId)> {
    let mut best: Option<(usize, ShardId, NodeId)> = None;
    for (shard, leader) in
        leads.iter().filter(|(shard, leader)| movable(shard) && view.present.contains(leader))
    {
        // A node that has just come back is not asked to lead before it has opened its replica.
        let can_lead = |node: &NodeId| {
            view.may_lead(*node) && view.open.contains(&(*node, *shard)) && view.map.is_active(*node)
        };
        let candidates = view.map.shards[shard].voters().filter(can_lead);
        let is_away = |node: &NodeId| !view.is_at_home(*shard, *node);
        let is_slow = |node: &NodeId| view.slow.contains(node);
        let rank = |node: &NodeId| (is_away(node), is_slow(node), counts[node], *node);
        let Some(target) = candidates.min_by_key(rank) else {
            continue;
        };
        let gain = match (is_away(leader), is_away(&target)) {
            (true, false) => GAIN_OF_GOING_HOME,
            (false, true) => 0,
            _ if is_slow(leader) && !is_slow(&target) => GAIN_OF_LEAVING_SLOW_DISK,
            _ if is_slow(&target) && !is_slow(leader) => 0,
            _ => counts[leader].saturating_sub(counts[&target]),
        };
        if gain >= 2 && best.is_none_or(|(most, _, _)| gain > most) {
            best = Some((gain, *shard, target));
        }
    }
    best.map(|(_, shard, target)| (shard, target))
}
