//! Converts the scaling state of the cluster and of a shard to and from its messages.

use meridian_topology::{NodeCapacity, NodeId, Relocation, Scaling, ScalingMode, ShardScaling, Weight};

use crate::meta;

impl From<ScalingMode> for meta::ScalingMode {
    fn from(mode: ScalingMode) -> Self {
        match mode {
            ScalingMode::Basic => meta::ScalingMode::Basic,
            ScalingMode::Advise => meta::ScalingMode::Advise,
            ScalingMode::On => meta::ScalingMode::On,
            ScalingMode::Paused => meta::ScalingMode::Paused,
        }
    }
}

impl From<meta::ScalingMode> for ScalingMode {
    fn from(mode: meta::ScalingMode) -> Self {
        match mode {
            meta::ScalingMode::Basic => ScalingMode::Basic,
            meta::ScalingMode::Advise => ScalingMode::Advise,
            meta::ScalingMode::On => ScalingMode::On,
            meta::ScalingMode::Paused => ScalingMode::Paused,
        }
    }
}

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

impl From<&Scaling> for meta::Scaling {
    fn from(scaling: &Scaling) -> Self {
        meta::Scaling {
            mode: meta::ScalingMode::from(scaling.mode).into(),
            capacities: scaling
                .capacities
                .iter()
                .map(|(node, one)| meta::NodeCapacity::of(*node, *one))
                .collect(),
        }
    }
}

impl From<meta::Scaling> for Scaling {
    fn from(scaling: meta::Scaling) -> Self {
        Scaling {
            mode: scaling.mode().into(),
            capacities: scaling.capacities.into_iter().map(meta::NodeCapacity::parsed).collect(),
        }
    }
}

impl From<Weight> for meta::Weight {
    fn from(Weight { memory_bytes, apply_permille, read_permille }: Weight) -> Self {
        meta::Weight { memory_bytes, apply_permille, read_permille }
    }
}

impl From<meta::Weight> for Weight {
    fn from(meta::Weight { memory_bytes, apply_permille, read_permille }: meta::Weight) -> Self {
        Weight { memory_bytes, apply_permille, read_permille }
    }
}

impl From<ShardScaling> for meta::ShardScaling {
    fn from(ShardScaling { weight, peak_ms, leader, relocation, is_overflow }: ShardScaling) -> Self {
        let (from, to) = relocation.map_or((0, 0), |relocation| (relocation.from.0, relocation.to.0));
        let leader = leader.map_or(0, |node| node.0);
        meta::ShardScaling { weight: Some(weight.into()), peak_ms, leader, from, to, is_overflow }
    }
}

impl From<meta::ShardScaling> for ShardScaling {
    fn from(
        meta::ShardScaling { weight, peak_ms, leader, from, to, is_overflow }: meta::ShardScaling,
    ) -> Self {
        ShardScaling {
            weight: weight.unwrap_or_default().into(),
            peak_ms,
            leader: (leader != 0).then_some(NodeId(leader)),
            relocation: (to != 0).then_some(Relocation { from: NodeId(from), to: NodeId(to) }),
            is_overflow,
        }
    }
}
