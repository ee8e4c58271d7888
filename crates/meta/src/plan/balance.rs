//! Plans leadership transfers that move the leaders of data shards to their home region and balance them over the
//! voters there.
//!
//! A leader outside its home region moves there, and one with a slow disk moves to a faster node that is as close to
//! home. Any other leader moves only from a node that leads at least two more shards than the target. Each such
//! transfer lowers the sum of the squared counts, so balancing terminates, and small differences cause no transfer.
//!
//! A shard without a home that a restart or a failure has taken to another region returns to the region of its former leader, and
//! counts for that node meanwhile. Its applications would otherwise wait for another region from then on.
//!
//! A transfer to a replica that is building search indexes is postponed.
//!
//! The target of a decision leads if it is as close to home and as fast as any other node. No transfer by numbers raises the
//! [imbalance](NodeUsages::imbalance_change).
//!
//! Among equally good transfers, the one is chosen that lowers the imbalance most, and then best spreads the leaders of the shard's own databases. Otherwise
//! one node could end up leading all shards of a database that was spread to use several.

use std::{
    cell::LazyCell,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use meridian_proto::meta::GroupRecord;
use meridian_topology::{ClusterMap, NodeId, Relocation, ShardId};

use super::{NodeUsage, NodeUsages, Step, View};

/// A smaller difference in leader counts would only be reversed by a transfer.
const GAIN_MIN: usize = 2;
/// These gains outrank any difference in leader counts.
const GAIN_OF_GOING_HOME: usize = usize::MAX;
const GAIN_OF_LEAVING_SLOW_DISK: usize = GAIN_OF_GOING_HOME - 1;
const GAIN_OF_PINNED_LEADER: usize = GAIN_OF_GOING_HOME - 2;

/// A leadership transfer that the planner has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PlannedTransfer {
    /// The term of the leader that was asked.
    pub(crate) term: u64,
    pub(crate) target: NodeId,
}

/// Adds the [former leader](meridian_topology::ShardInfo::former_leader) to a leader's report. `planned` is the shard's last
/// transfer.
pub(crate) fn note_former_leader(
    map: &ClusterMap,
    group: &mut GroupRecord,
    planned: Option<PlannedTransfer>,
) {
    let shard = ShardId(group.shard);
    let Some(info) = map.shards.get(&shard) else {
        return;
    };
    let leader = NodeId(group.leader);
    let is_planned = planned == Some(PlannedTransfer { term: info.leader_term, target: leader });
    let region = |node: &NodeId| map.nodes.get(node).map(|node| &node.region);
    let may_return = |former: &NodeId| {
        shard != ShardId::META
            && info.placement.home.is_none()
            && group.voters.contains(&former.0)
            && map.is_active(*former)
            && region(former) != region(&leader)
    };
    let former = info.former_leader.or(if !is_planned { info.leader_hint } else { None }).filter(may_return);
    group.former_leader = Some(former.map_or(0, |node| node.0));
}

/// Whether a node is outside the region in which the shard's leader belongs. Without such a region, all are.
fn is_away(view: &View<'_>, shard: ShardId, node: NodeId) -> bool {
    let region = |node: NodeId| view.map.nodes.get(&node).map(|node| &node.region);
    let returns_there =
        view.map.shards[&shard].former_leader.is_some_and(|former| region(former) == region(node));
    !view.is_at_home(shard, node) && !returns_there
}

/// The voters that can lead a shard now. A node that has just come back is not asked before it has opened its replica.
fn candidates<'v>(view: &'v View<'_>, shard: ShardId) -> impl Iterator<Item = NodeId> + 'v {
    let can_lead = move |node: &NodeId| {
        view.may_lead(*node) && view.open.contains(&(*node, shard)) && view.map.is_active(*node)
    };
    view.map.shards[&shard].voters().filter(can_lead)
}

/// Whether a node is away from the shard's home, and whether its disk is slow. Lower is better.
fn drawbacks(view: &View<'_>, shard: ShardId, node: NodeId) -> (bool, bool) {
    (is_away(view, shard, node), view.slow.contains(&node))
}

/// Whether the planner would keep the leadership of a shard on this node.
pub(crate) fn may_pin_leader(view: &View<'_>, shard: ShardId, node: NodeId) -> bool {
    let best = candidates(view, shard).min_by_key(|other| (drawbacks(view, shard, *other), *other != node));
    best == Some(node)
}

/// Plans leadership transfers for shards that are neither busy nor `unsettled`.
pub(super) fn leaders(view: &View<'_>, unsettled: &BTreeSet<ShardId>) -> Vec<Step> {
    let mut leads = current(view);
    let siblings = LazyCell::new(|| siblings(view));
    let mut counts: BTreeMap<NodeId, usize> = view.present.iter().map(|node| (*node, 0)).collect();
    let counted_at = |shard: &ShardId, leader: NodeId| view.map.shards[shard].former_leader.unwrap_or(leader);
    for (shard, leader) in &leads {
        *counts.entry(counted_at(shard, *leader)).or_default() += 1;
    }
    let mut usages = NodeUsages::of(view);
    let mut steps = Vec::new();
    let is_movable = |shard: &ShardId| !view.busy.contains_key(shard) && !unsettled.contains(shard);
    let mut movable: BTreeSet<ShardId> = leads.keys().copied().filter(is_movable).collect();
    loop {
        let transfers = best_transfers(view, &leads, (&counts, &usages), &movable);
        // `max_by_key` takes the last of equals, and the lowest shard is to go first.
        let best = transfers
            .into_iter()
            .rev()
            .max_by_key(|one| (Reverse(one.imbalance), one.spread(&leads, &siblings)));
        let Some(Transfer { shard, leader, target, .. }) = best else { return steps };
        usages.remove(leader, NodeUsage::of_leader(view.weight(shard)));
        usages.add(target, NodeUsage::of_leader(view.weight(shard)));
        movable.remove(&shard);
        leads.insert(shard, target);
        *counts.entry(counted_at(&shard, leader)).or_default() -= 1;
        *counts.entry(target).or_default() += 1;
        steps.push(Step::MoveLeader { shard, leader, target });
    }
}

/// A candidate for a leadership transfer.
struct Transfer {
    shard: ShardId,
    leader: NodeId,
    target: NodeId,
    /// Its change of the imbalance.
    imbalance: i128,
}

impl Transfer {
    /// Ranks the transfer by the shard's siblings: how many more of them the leader leads than the target, and then how
    /// many the leader keeps.
    fn spread(&self, leads: &BTreeMap<ShardId, NodeId>, siblings: &Siblings) -> (isize, isize) {
        let led_by = |node: NodeId| {
            let shards = siblings.get(&self.shard).into_iter().flatten();
            shards.filter(|shard| leads.get(shard) == Some(&node)).count().cast_signed()
        };
        let kept = led_by(self.leader);
        (kept - led_by(self.target), kept)
    }
}

/// For each shard, the other shards of its databases.
type Siblings = BTreeMap<ShardId, BTreeSet<ShardId>>;

fn siblings(view: &View<'_>) -> Siblings {
    let mut siblings = Siblings::new();
    for shards in view.map.databases.exceptional().map(|(_, database)| database.slots.shards()) {
        for shard in &shards {
            siblings.entry(*shard).or_default().extend(shards.iter().filter(|other| *other != shard));
        }
    }
    siblings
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

/// The worthwhile transfers that share the greatest gain, ordered by shard.
fn best_transfers(
    view: &View<'_>,
    leads: &BTreeMap<ShardId, NodeId>,
    (counts, usages): (&BTreeMap<NodeId, usize>, &NodeUsages),
    movable: &BTreeSet<ShardId>,
) -> Vec<Transfer> {
    let mut best = Vec::new();
    let mut best_gain = GAIN_MIN;
    for (shard, leader) in
        leads.iter().filter(|(shard, leader)| movable.contains(shard) && view.present.contains(leader))
    {
        let pinned = view.map.scaling_of(*shard).leader.filter(|node| may_pin_leader(view, *shard, *node));
        let is_away = |node: &NodeId| is_away(view, *shard, *node);
        let is_slow = |node: &NodeId| view.slow.contains(node);
        let is_indexing = |node: &NodeId| view.indexing.contains(&(*node, *shard));
        let moved = NodeUsage::of_leader(view.weight(*shard));
        let imbalance = |node: &NodeId| {
            if node == leader {
                0
            } else {
                usages.imbalance_change(moved, Relocation { from: *leader, to: *node })
            }
        };
        let rank = |node: &NodeId| {
            (drawbacks(view, *shard, *node), is_indexing(node), imbalance(node) > 0, counts[node], *node)
        };
        let Some(target) = pinned.or_else(|| candidates(view, *shard).min_by_key(rank)) else {
            continue;
        };
        let gain = match (is_away(leader), is_away(&target)) {
            _ if is_indexing(&target) => 0,
            (true, false) => GAIN_OF_GOING_HOME,
            (false, true) => 0,
            _ if is_slow(leader) && !is_slow(&target) => GAIN_OF_LEAVING_SLOW_DISK,
            _ if is_slow(&target) && !is_slow(leader) => 0,
            _ if pinned.is_some() && target != *leader => GAIN_OF_PINNED_LEADER,
            _ if imbalance(&target) > 0 || view.map.shards[shard].former_leader.is_some() => 0,
            _ => counts[leader].saturating_sub(counts[&target]),
        };
        if gain > best_gain {
            (best, best_gain) = (Vec::new(), gain);
        }
        if gain == best_gain {
            best.push(Transfer { shard: *shard, leader: *leader, target, imbalance: imbalance(&target) });
        }
    }
    best
}
