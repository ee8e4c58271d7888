//! Estimates the memory and the processor time that each node spends, and judges moves between nodes by the state after them.
//!
//! No move that evens out nodes raises the [imbalance](NodeUsages::imbalance_change): those by numbers keep it or lower it, and
//! those by load lower it. So neither kind undoes the other, and both end.

use std::collections::BTreeMap;

use meridian_topology::{NODE_MEMORY_PERMILLE_MAX, NodeCapacity, NodeId, Relocation, Weight, permille};

use super::View;

/// Nodes within this many thousandths of the mean share of a resource are even.
const EVEN_PERMILLE: u32 = 100;

/// Whether a move is worth making that leaves its target with `after` thousandths of its memory, and relieves a node with `before`.
pub(crate) fn is_relief(before: u32, after: u32) -> bool {
    after <= NODE_MEMORY_PERMILLE_MAX || after.saturating_add(EVEN_PERMILLE) <= before
}

/// The resources that replicas take on a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeUsage {
    memory_bytes: u64,
    /// In thousandths of a core.
    time_permille: u64,
}

impl NodeUsage {
    /// The usage of any replica of a shard.
    pub(crate) fn of_replica(weight: Weight) -> NodeUsage {
        NodeUsage { memory_bytes: weight.memory_bytes, time_permille: weight.apply_permille.into() }
    }

    /// The further usage of its leader: the reads, and proposing, which is estimated as half of applying.
    pub(crate) fn of_leader(weight: Weight) -> NodeUsage {
        NodeUsage {
            memory_bytes: 0,
            time_permille: u64::from(weight.read_permille) + u64::from(weight.apply_permille) / 2,
        }
    }

    pub(crate) fn plus(self, other: NodeUsage) -> NodeUsage {
        NodeUsage {
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
            time_permille: self.time_permille.saturating_add(other.time_permille),
        }
    }

    pub(crate) fn minus(self, other: NodeUsage) -> NodeUsage {
        NodeUsage {
            memory_bytes: self.memory_bytes.saturating_sub(other.memory_bytes),
            time_permille: self.time_permille.saturating_sub(other.time_permille),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    Memory,
    Processor,
}

impl Resource {
    pub(crate) const ALL: [Resource; 2] = [Resource::Memory, Resource::Processor];

    /// The amount that `usage` takes, and the amount that a node has.
    fn amounts(self, usage: NodeUsage, capacity: NodeCapacity) -> (u64, u64) {
        match self {
            Resource::Memory => (usage.memory_bytes, capacity.memory_bytes),
            Resource::Processor => (usage.time_permille, 1000 * u64::from(capacity.cores)),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Resource::Memory => "memory",
            Resource::Processor => "processor time",
        }
    }
}

/// The usage of every node whose capacity is known.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeUsages {
    nodes: BTreeMap<NodeId, (NodeUsage, NodeCapacity)>,
    /// For each resource, the amount that the active nodes have together, and the share of it that they use, in thousandths.
    totals: [(u64, u32); 2],
}

impl NodeUsages {
    pub(crate) fn of(view: &View<'_>) -> NodeUsages {
        let known = view
            .map
            .nodes
            .keys()
            .filter_map(|node| Some((*node, (NodeUsage::default(), view.capacity(*node)?))));
        let mut usages = NodeUsages { nodes: known.collect(), totals: [(0, 0); 2] };
        let mut total = NodeUsage::default();
        for (shard, info) in &view.map.shards {
            let weight = view.weight(*shard);
            info.replicas.keys().for_each(|node| usages.add(*node, NodeUsage::of_replica(weight)));
            let leader = view.busy.get(shard).copied().flatten().or(info.leader_hint);
            for node in leader.into_iter() {
                usages.add(node, NodeUsage::of_leader(weight));
            }
            // A replica that is being replaced counts once.
            let most = view.map.requested_voters(&info.placement) + info.placement.read_regions.len();
            let replicas = std::iter::repeat_n(NodeUsage::of_replica(weight), info.replicas.len().min(most));
            total = replicas.fold(total.plus(NodeUsage::of_leader(weight)), NodeUsage::plus);
        }
        let active = || {
            usages.nodes.iter().filter(|(node, _)| view.map.is_active(**node) && view.present.contains(node))
        };
        usages.totals = Resource::ALL.map(|resource| {
            let amounts = active().map(|(_, (_, capacity))| resource.amounts(total, *capacity));
            let (used, all) =
                amounts.fold((0, 0_u64), |(_, all), (used, more)| (used, all.saturating_add(more)));
            (all, permille(used, all))
        });
        usages
    }

    pub(super) fn add(&mut self, node: NodeId, more: NodeUsage) {
        self.nodes.entry(node).and_modify(|(usage, _)| *usage = usage.plus(more));
    }

    pub(super) fn remove(&mut self, node: NodeId, less: NodeUsage) {
        self.nodes.entry(node).and_modify(|(usage, _)| *usage = usage.minus(less));
    }

    fn permille_if(
        &self,
        node: NodeId,
        resource: Resource,
        change: impl FnOnce(NodeUsage) -> NodeUsage,
    ) -> u32 {
        self.nodes.get(&node).map_or(0, |(usage, capacity)| {
            let (used, all) = resource.amounts(change(*usage), *capacity);
            permille(used, all)
        })
    }

    /// The share of a resource that a node uses, in thousandths; 0 without its capacity.
    pub(crate) fn permille(&self, node: NodeId, resource: Resource) -> u32 {
        self.permille_with(node, resource, NodeUsage::default())
    }

    /// The same with `more`.
    pub(crate) fn permille_with(&self, node: NodeId, resource: Resource, more: NodeUsage) -> u32 {
        self.permille_if(node, resource, |usage| usage.plus(more))
    }

    /// Whether the target of a move has the memory to spare, or [relieves](is_relief) a fuller node.
    pub(crate) fn has_spare_memory(&self, moved: NodeUsage, Relocation { from, to }: Relocation) -> bool {
        let after = self.permille_with(to, Resource::Memory, moved);
        after == self.permille(to, Resource::Memory)
            || is_relief(self.permille(from, Resource::Memory), after)
    }

    /// How a move changes the imbalance: the sum of the squares by which the nodes' shares lie outside the even ones. Larger nodes
    /// count more.
    pub(crate) fn imbalance_change(&self, moved: NodeUsage, Relocation { from, to }: Relocation) -> i128 {
        let of_node = |node: NodeId, change: &dyn Fn(NodeUsage) -> NodeUsage| -> i128 {
            let Some((usage, capacity)) = self.nodes.get(&node) else { return 0 };
            let squares = Resource::ALL.into_iter().zip(self.totals).map(|(resource, (all, mean))| {
                let excess =
                    self.permille_if(node, resource, change).abs_diff(mean).saturating_sub(EVEN_PERMILLE);
                let size = permille(resource.amounts(*usage, *capacity).1, all);
                i128::from(excess).pow(2) * i128::from(size.max(1))
            });
            squares.sum()
        };
        let now = of_node(from, &|usage| usage) + of_node(to, &|usage| usage);
        of_node(from, &|usage| usage.minus(moved)) + of_node(to, &|usage| usage.plus(moved)) - now
    }
}
