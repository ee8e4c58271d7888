//! Estimates the memory and the processor time that each node spends, from the weights of its shards.

use std::collections::BTreeMap;

use meridian_topology::{ClusterMap, NodeCapacity, NodeId, Weight, permille};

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

    /// The usage of the nodes that have replicas. Zero in the modes that ignore weights.
    pub(crate) fn of_nodes(map: &ClusterMap) -> BTreeMap<NodeId, NodeUsage> {
        let mut usages: BTreeMap<NodeId, NodeUsage> = BTreeMap::new();
        for (shard, info) in &map.shards {
            let scaling = map.scaling_of(*shard);
            let replicas = info.replicas.keys().map(|node| (*node, NodeUsage::of_replica(scaling.weight)));
            for (node, more) in
                replicas.chain(scaling.leader.map(|node| (node, NodeUsage::of_leader(scaling.weight))))
            {
                let usage = usages.entry(node).or_default();
                *usage = usage.plus(more);
            }
        }
        usages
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

    /// The share of a node's memory, in thousandths.
    pub(crate) fn memory_permille(self, capacity: NodeCapacity) -> u32 {
        permille(self.memory_bytes, capacity.memory_bytes)
    }

    /// The share of a node's cores, in thousandths.
    pub(crate) fn processor_permille(self, capacity: NodeCapacity) -> u32 {
        permille(self.time_permille, 1000 * u64::from(capacity.cores))
    }
}
