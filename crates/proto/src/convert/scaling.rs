//! Converts the scaling state of the cluster and of a shard to and from its messages.

use meridian_topology::{NodeCapacity, NodeId, Relocation, Scaling, ScalingMode, ShardScaling, Weight};

use super::field::Field;
use crate::meta;

impl meta::NodeCapacity {
    /// Builds the message for a node.
    pub fn of(node: NodeId, NodeCapacity { cores, memory_bytes }: NodeCapacity) -> meta::NodeCapacity {
        meta::NodeCapacity { node: node.0, cores, memory_bytes }
    }

    /// The node and its capacity, of which no figure is 0.
    pub fn parsed(self) -> (NodeId, NodeCapacity) {
        (NodeId(self.node), NodeCapacity { cores: self.cores.max(1), memory_bytes: self.memory_bytes.max(1) })
    }
}

enum_twins! { ScalingMode = meta::ScalingMode { Basic = Basic, Advise, On, Paused } }
twins! { Weight = meta::Weight { memory_bytes, apply_permille, read_permille } }
twins! {
    Scaling = meta::Scaling { mode }
    encodes |scaling| {
        capacities: scaling.capacities.iter().map(|(node, one)| meta::NodeCapacity::of(*node, *one)).collect()
    }
    decodes |message| { capacities: message.capacities.into_iter().map(meta::NodeCapacity::parsed).collect() }
}
twins! {
    ShardScaling = meta::ShardScaling { weight, peak_ms, leader, is_overflow }
    encodes |scaling| {
        from: scaling.relocation.map_or(0, |relocation| relocation.from.0),
        to: scaling.relocation.map_or(0, |relocation| relocation.to.0),
    }
    decodes |meta::ShardScaling { from, to, .. }| {
        relocation: (to != 0).then_some(Relocation { from: NodeId(from), to: NodeId(to) })
    }
}
