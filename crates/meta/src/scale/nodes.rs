//! The rules that move replicas and leaders between nodes: off a node that is short of memory, and to even out the nodes.
//!
//! Evening out works on the weights in the map, and every move lowers [`Usages::unevenness`], so the moves end.

use std::collections::BTreeMap;

use meridian_proto::{
    admin::NodeShortage,
    meta::{ScalingAction, ScalingDecision, ScalingOutcome},
};
use meridian_topology::{
    NODE_MEMORY_PERMILLE_MAX, NodeCapacity, NodeId, Region, Relocation, ShardId, ShardInfo, Weight,
};

use super::{Situation, decision, percent};
use crate::plan::{self, NodeUsage};

/// A node is short of memory above this share, in thousandths.
pub(super) const SHORT_PERMILLE: u32 = 800;
/// Two nodes are uneven if their shares of a resource differ by more than this, in thousandths.
const UNEVEN_PERMILLE: u32 = 200;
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
        plan::may_relocate(&self.view, shard, relocation)
            && !self.has_failed(shard)
            && self
                .history
                .memory_bytes(shard, self.now)
                .is_some_and(|bytes| self.has_room(relocation.to, bytes))
            && (!is_busy || self.busy_replicas(relocation.to, shard) < self.cores(relocation.to))
    }

    /// The replicas that could leave a node, each with its size and a node that has room for it.
    fn ways_out(&self, from: NodeId) -> impl Iterator<Item = (u64, ShardId, NodeId)> {
        let held = self.shards().filter(move |(_, info)| info.replicas.contains_key(&from));
        held.filter_map(move |(shard, info)| {
            let bytes = self.history.memory_bytes(shard, self.now)?;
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

/// The nodes whose replicas take too much of their memory now.
pub(super) fn short_of_memory<'s>(situation: &'s Situation<'_>) -> impl Iterator<Item = NodeId> + 's {
    let is_short =
        |node: &NodeId| situation.memory_permille(*node, 0).is_some_and(|used| used > SHORT_PERMILLE);
    situation.view.present.iter().copied().filter(is_short)
}

/// Whether the memory of every present node is known. One without a figure may have room.
fn knows_all_memory(situation: &Situation<'_>) -> bool {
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

/// The regions in which some of the `short` nodes can give no replica away, with the number of nodes that each lacks.
pub(super) fn shortages(situation: &Situation<'_>, short: &[NodeId]) -> Vec<NodeShortage> {
    let mut regions: BTreeMap<&Region, (Vec<u64>, u32)> = BTreeMap::new();
    for node in
        short.iter().filter(|node| knows_all_memory(situation) && situation.ways_out(**node).next().is_none())
    {
        let Some((info, used)) = situation.view.map.nodes.get(node).zip(situation.memory_permille(*node, 0))
        else {
            continue;
        };
        let (nodes, excess) = regions.entry(&info.region).or_default();
        nodes.push(node.0);
        *excess = excess.saturating_add(used.saturating_sub(NODE_MEMORY_PERMILLE_MAX));
    }
    let shortages = regions.into_iter().map(|(region, (nodes, excess))| NodeShortage {
        region: region.to_string(),
        nodes,
        missing: excess.div_ceil(NODE_MEMORY_PERMILLE_MAX),
    });
    shortages.collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Resource {
    Memory,
    Processor,
}

impl Resource {
    fn permille(self, usage: NodeUsage, capacity: NodeCapacity) -> u32 {
        match self {
            Resource::Memory => usage.memory_permille(capacity),
            Resource::Processor => usage.processor_permille(capacity),
        }
    }

    fn size(self, capacity: NodeCapacity) -> f64 {
        match self {
            Resource::Memory => capacity.memory_bytes as f64,
            Resource::Processor => capacity.cores.into(),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Resource::Memory => "memory",
            Resource::Processor => "processor time",
        }
    }
}

/// The usage and the capacity of every active node that is present.
#[derive(Clone, Debug)]
struct Usages(BTreeMap<NodeId, (NodeUsage, NodeCapacity)>);

impl Usages {
    fn permille(&self, node: NodeId, resource: Resource) -> u32 {
        self.0.get(&node).map_or(0, |(usage, capacity)| resource.permille(*usage, *capacity))
    }

    /// The mean of `of` over the shares of a resource, in which larger nodes count more.
    fn mean(&self, resource: Resource, of: impl Fn(f64) -> f64) -> f64 {
        let sizes = self.0.values().map(|(_, capacity)| resource.size(*capacity));
        let shares = self.0.keys().map(|node| of(self.permille(*node, resource).into()));
        shares.zip(sizes.clone()).map(|(share, size)| share * size).sum::<f64>() / sizes.sum::<f64>()
    }

    /// Lowest if all nodes have the same shares.
    fn unevenness(&self) -> f64 {
        [Resource::Memory, Resource::Processor]
            .map(|resource| self.mean(resource, |share| share * share))
            .iter()
            .sum()
    }

    fn after(&self, moved: NodeUsage, Relocation { from, to }: Relocation) -> Usages {
        let mut after = self.clone();
        after.0.entry(from).and_modify(|(usage, _)| *usage = usage.minus(moved));
        after.0.entry(to).and_modify(|(usage, _)| *usage = usage.plus(moved));
        after
    }
}

/// The next move between two uneven nodes, beginning with the widest gap.
pub(super) fn balance(situation: &Situation<'_>) -> Option<ScalingDecision> {
    let map = situation.view.map;
    let used = NodeUsage::of_nodes(map);
    let active = situation.view.present.iter().filter(|node| map.is_active(**node));
    let usages = active.map(|node| {
        Some((*node, (used.get(node).copied().unwrap_or_default(), *map.scaling.capacities.get(node)?)))
    });
    let usages = Usages(usages.collect::<Option<_>>()?);
    let mut gaps = Vec::new();
    for resource in [Resource::Memory, Resource::Processor] {
        for (from, to) in usages.0.keys().flat_map(|from| usages.0.keys().map(move |to| (*from, *to))) {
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

/// The move of this kind that narrows the gap between two nodes by about as much as is needed.
fn narrow(
    situation: &Situation<'_>,
    usages: &Usages,
    action: ScalingAction,
    resource: Resource,
    between: Relocation,
) -> Option<ScalingDecision> {
    let Relocation { from, to } = between;
    let [high, low] = [from, to].map(|node| usages.permille(node, resource));
    let mean = usages.mean(resource, |share| share) as u32;
    let needed = high.saturating_sub(mean).max(mean.saturating_sub(low)).saturating_sub(UNEVEN_PERMILLE / 2);
    let heavy = situation.shards().filter(|(_, info)| info.scaling.leader.is_some());
    let moves = heavy.filter_map(|(shard, info)| {
        let weight = info.scaling.weight;
        let leading = if info.scaling.leader == Some(from) {
            NodeUsage::of_leader(weight)
        } else {
            NodeUsage::default()
        };
        let (moved, is_possible) = match action {
            ScalingAction::MoveLeader => {
                let is_possible =
                    info.leader_hint == Some(from) && plan::may_pin_leader(&situation.view, shard, to);
                (leading, is_possible && !situation.has_failed(shard))
            }
            _ => (NodeUsage::of_replica(weight).plus(leading), info.voters().any(|voter| voter == from)),
        };
        let after = is_possible.then(|| usages.after(moved, between))?;
        let relief = high - after.permille(from, resource);
        let helps = relief > 0
            && after.permille(from, resource) >= after.permille(to, resource)
            && after.unevenness() < usages.unevenness();
        let fits = || {
            after.permille(to, Resource::Memory) <= NODE_MEMORY_PERMILLE_MAX
                && situation.may_relocate(shard, info, between)
        };
        (helps && (action == ScalingAction::MoveLeader || fits())).then_some((
            relief.abs_diff(needed),
            weight.memory_bytes,
            shard,
        ))
    });
    let (.., shard) = moves.min()?;
    let reason = format!(
        "node {from} used {} of its {}, and node {to} {}",
        percent(high),
        resource.name(),
        percent(low)
    );
    let weight = Some(situation.view.map.shards[&shard].scaling.weight.into());
    Some(ScalingDecision {
        from_node: from.0,
        to_node: to.0,
        weight,
        ..decision(action, ScalingOutcome::Running, shard, reason)
    })
}
