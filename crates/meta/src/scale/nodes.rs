//! The rules that move replicas and leaders between nodes: off a node that is short of memory, and to even out the nodes.
//!
//! Every move that evens out lowers the [imbalance](NodeUsages::imbalance_change), so the moves end.

use meridian_proto::meta::{ScalingAction, ScalingDecision, ScalingOutcome};
use meridian_topology::{NODE_MEMORY_PERMILLE_MAX, NodeId, Relocation, ShardId, ShardInfo, Weight};

use super::{Situation, decision, percent};
use crate::plan::{self, NodeUsage, NodeUsages, Resource};

/// A node is short of memory above this share, in thousandths.
pub(super) const SHORT_PERMILLE: u32 = 800;
/// Two nodes are uneven if their shares of a resource differ by more than this, in thousandths.
const UNEVEN_PERMILLE: u32 = 200;
/// A move that shifts less of the resource is not worth a decision, in thousandths.
const GAIN_PERMILLE_MIN: u32 = 10;
/// A replica needs a core of its own from this share of one, in thousandths.
pub(super) const BUSY_REPLICA_PERMILLE: u32 = 300;

impl Situation<'_> {
    /// The number of busy replicas on a node, besides that of `except`.
    pub(super) fn busy_replicas(&self, node: NodeId, except: ShardId) -> usize {
        let held =
            self.shards().filter(|(shard, info)| *shard != except && info.replicas.contains_key(&node));
        held.filter(|(_, info)| info.scaling.weight.apply_permille >= BUSY_REPLICA_PERMILLE).count()
    }

    pub(super) fn cores(&self, node: NodeId) -> usize {
        self.view.map.scaling.capacities.get(&node).map_or(0, |capacity| capacity.cores as usize)
    }

    /// Whether a move of the shard has been cancelled lately.
    pub(super) fn has_failed(&self, shard: ShardId) -> bool {
        self.log
            .last_cancelled_ms(shard)
            .is_some_and(|time_ms| self.is_within(time_ms, self.periods.cooldown()))
    }

    /// Whether a replica may move: its shard stays as well spread, and the target has memory and a core for it.
    fn may_relocate(&self, shard: ShardId, info: &ShardInfo, relocation: Relocation) -> bool {
        let is_busy = info.scaling.weight.apply_permille >= BUSY_REPLICA_PERMILLE;
        let before = self.memory_permille(relocation.from, 0).unwrap_or(0);
        !self.has_failed(shard)
            && self.has_room(relocation.to, self.view.size(shard), before)
            && (!is_busy || self.busy_replicas(relocation.to, shard) < self.cores(relocation.to))
            && plan::may_relocate(&self.view, shard, relocation)
    }

    /// The replicas that could leave a node, each with its size and a node that has room for it.
    fn ways_out(&self, from: NodeId) -> impl Iterator<Item = (u64, ShardId, NodeId)> {
        let held = self.shards().filter(move |(_, info)| info.replicas.contains_key(&from));
        held.filter_map(move |(shard, info)| {
            let bytes = self.view.size(shard);
            // A replica of less than a hundredth of the node would not help.
            let capacity = self
                .view
                .map
                .scaling
                .capacities
                .get(&from)
                .filter(|capacity| bytes >= capacity.memory_bytes / 100);
            let fits = |to: &NodeId| {
                capacity.is_some() && self.may_relocate(shard, info, Relocation { from, to: *to })
            };
            let to = self
                .view
                .present
                .iter()
                .copied()
                .filter(fits)
                .min_by_key(|to| self.memory_permille(*to, bytes))?;
            Some((bytes, shard, to))
        })
    }
}

/// Whether the memory of every present node is known. One without a figure may have room.
pub(super) fn knows_all_memory(situation: &Situation<'_>) -> bool {
    situation.view.present.iter().all(|node| situation.memory_permille(*node, 0).is_some())
}

/// The move of a replica off a node that is short of memory: the smallest that is enough, or else the largest.
pub(super) fn free_memory(situation: &Situation<'_>, from: NodeId) -> Option<ScalingDecision> {
    let used = situation.memory_permille(from, 0)?;
    let capacity = situation.view.map.scaling.capacities.get(&from)?;
    let excess =
        u64::from(used.saturating_sub(NODE_MEMORY_PERMILLE_MAX)).saturating_mul(capacity.memory_bytes / 1000);
    let state = format!("the replicas on node {from} took {} of its memory", percent(used));
    let best = situation.ways_out(from).min_by_key(|(bytes, ..)| (*bytes < excess, bytes.abs_diff(excess)));
    let Some((memory_bytes, shard, to)) = best else {
        if !knows_all_memory(situation) {
            return None;
        }
        let reason = format!("{state}, but no other node can take one of them");
        let refusal = decision(ScalingAction::MoveReplica, ScalingOutcome::Refused, ShardId::META, reason);
        return Some(ScalingDecision { from_node: from.0, ..refusal });
    };
    let weight = Weight { memory_bytes, ..situation.view.map.shards[&shard].scaling.weight };
    let decision = decision(ScalingAction::MoveReplica, ScalingOutcome::Running, shard, state);
    Some(ScalingDecision { from_node: from.0, to_node: to.0, weight: Some(weight.into()), ..decision })
}

/// The next move between two uneven nodes, beginning with the widest gap.
pub(super) fn balance(situation: &Situation<'_>) -> Option<ScalingDecision> {
    let view = &situation.view;
    let usages = NodeUsages::of(view);
    let active = || view.present.iter().copied().filter(|node| view.map.is_active(*node));
    if !active().all(|node| view.memory.capacities.contains_key(&node)) {
        return None;
    }
    let mut gaps = Vec::new();
    for resource in Resource::ALL {
        for (from, to) in active().flat_map(|from| active().map(move |to| (from, to))) {
            let gap = usages.permille(from, resource).saturating_sub(usages.permille(to, resource));
            gaps.extend((gap > UNEVEN_PERMILLE).then_some((gap, resource, Relocation { from, to })));
        }
    }
    gaps.sort_by_key(|(gap, ..)| std::cmp::Reverse(*gap));
    // A leader moves without copying data.
    let actions = [ScalingAction::MoveLeader, ScalingAction::MoveReplica].into_iter();
    let mut tries = actions
        .flat_map(|action| gaps.iter().map(move |(_, resource, between)| (action, *resource, *between)));
    tries.find_map(|(action, resource, between)| narrow(situation, &usages, action, resource, between))
}

/// The move of this kind between two nodes that lowers the imbalance most, and copies the fewest bytes for that.
fn narrow(
    situation: &Situation<'_>,
    usages: &NodeUsages,
    action: ScalingAction,
    resource: Resource,
    between: Relocation,
) -> Option<ScalingDecision> {
    let Relocation { from, to } = between;
    let [high, low] = [from, to].map(|node| usages.permille(node, resource));
    let held = situation.shards().filter(|(_, info)| info.voters().any(|voter| voter == from));
    let moves = held.filter_map(|(shard, info)| {
        let weight = situation.view.weight(shard);
        let leads = info.leader_hint == Some(from);
        let leading = if leads { NodeUsage::of_leader(weight) } else { NodeUsage::default() };
        let is_leader_move = action == ScalingAction::MoveLeader;
        let moved = if is_leader_move { leading } else { NodeUsage::of_replica(weight).plus(leading) };
        let imbalance = usages.imbalance_change(moved, between);
        let after = usages.permille_with(to, resource, moved);
        let helps = imbalance < 0 && after >= low + GAIN_PERMILLE_MIN && after + UNEVEN_PERMILLE / 2 <= high;
        let is_possible = || {
            if is_leader_move {
                plan::may_pin_leader(&situation.view, shard, to) && !situation.has_failed(shard)
            } else {
                usages.has_spare_memory(moved, between) && situation.may_relocate(shard, info, between)
            }
        };
        (helps && is_possible()).then_some((imbalance, weight.memory_bytes, shard))
    });
    let (.., shard) = moves.min()?;
    let reason = format!(
        "node {from} used {} of its {}, and node {to} {}",
        percent(high),
        resource.name(),
        percent(low)
    );
    Some(ScalingDecision {
        from_node: from.0,
        to_node: to.0,
        weight: Some(situation.view.weight(shard).into()),
        ..decision(action, ScalingOutcome::Running, shard, reason)
    })
}
