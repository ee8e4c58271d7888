//! Defines the part of the map by which the cluster balances itself: the mode, the capacities of nodes and the weights of
//! shards.

use std::{collections::BTreeMap, str::FromStr};

use crate::{ClusterMap, NodeId, ShardId, ShardInfo, units::variant_named};

/// A shared shard is overloaded if its leader is busy for this share of the time, in thousandths.
pub const BUSY_PERMILLE_MAX: u32 = 600;
/// It is also overloaded if its data take this share of its smallest voter's memory.
pub const SHARD_MEMORY_PERMILLE_MAX: u32 = 250;
/// A node has memory to spare up to this share.
pub const NODE_MEMORY_PERMILLE_MAX: u32 = 700;

/// How far the cluster acts by itself on load and memory.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    derive_more::Display,
    strum::IntoStaticStr,
    strum::VariantArray,
)]
#[display(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum ScalingMode {
    /// Replicas and leaders are balanced by their numbers, and an overloaded shard sheds a database to a new one.
    #[default]
    Basic,
    /// As `Basic`, and the log also says what `On` would do.
    Advise,
    /// Databases, replicas and leaders move by load and memory.
    On,
    /// The replicas stay where they are, and no new decision is taken.
    Paused,
}

impl ScalingMode {
    /// Whether the placement follows the weights of shards.
    pub fn uses_weights(self) -> bool {
        matches!(self, ScalingMode::On | ScalingMode::Paused)
    }
}

/// The text names no [`ScalingMode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the scaling mode is basic, advise, on or paused")]
pub struct ParseScalingModeError;

impl FromStr for ScalingMode {
    type Err = ParseScalingModeError;

    fn from_str(text: &str) -> Result<ScalingMode, ParseScalingModeError> {
        variant_named(text).ok_or(ParseScalingModeError)
    }
}

/// The resources of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeCapacity {
    /// Its processor cores; at least 1.
    pub cores: u32,
    /// The memory for its data; at least 1.
    pub memory_bytes: u64,
}

/// The cluster's scaling mode, and the capacities that the meta leader has recorded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scaling {
    /// The mode.
    pub mode: ScalingMode,
    /// Empty until a shard has a weight.
    pub capacities: BTreeMap<NodeId, NodeCapacity>,
}

/// The resources that a shard, or a database in it, takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Weight {
    /// The memory of one replica.
    pub memory_bytes: u64,
    /// The time in which each replica applies entries, in thousandths of a core.
    pub apply_permille: u32,
    /// The time in which the leader serves reads, in thousandths of a core.
    pub read_permille: u32,
}

impl Weight {
    /// The share of the time in which the leader is busy, in thousandths.
    pub fn busy_permille(self) -> u32 {
        self.apply_permille.saturating_add(self.read_permille)
    }

    /// Combines two weights figure by figure. Times beyond `u32` saturate.
    #[must_use]
    pub fn combine(self, other: Weight, how: impl Fn(u64, u64) -> u64) -> Weight {
        let time = |one: u32, other: u32| u32::try_from(how(one.into(), other.into())).unwrap_or(u32::MAX);
        Weight {
            memory_bytes: how(self.memory_bytes, other.memory_bytes),
            apply_permille: time(self.apply_permille, other.apply_permille),
            read_permille: time(self.read_permille, other.read_permille),
        }
    }
}

/// The move of one voter of a shard to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Relocation {
    /// The node that gives up its replica.
    pub from: NodeId,
    /// The node that gets one.
    pub to: NodeId,
}

/// The scaling state of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardScaling {
    /// Its recent peak. It rises at once, and falls only after days, so that a daily wave leaves it unchanged.
    pub weight: Weight,
    /// When the load last came near `weight`, to the day, in Unix milliseconds.
    pub peak_ms: u64,
    /// The node that a running decision wants to lead the shard. In replayed entries, it outlasts the decision.
    pub leader: Option<NodeId>,
    /// The move that a decision has asked for, until it has ended.
    pub relocation: Option<Relocation>,
    /// The shard was created to relieve another, and is removed when its databases have calmed down.
    pub is_overflow: bool,
}

/// `part` as a share of `whole`, in thousandths.
pub fn permille(part: u64, whole: u64) -> u32 {
    u32::try_from(u128::from(part) * 1000 / u128::from(whole.max(1))).unwrap_or(u32::MAX)
}

impl ClusterMap {
    /// The scaling state that a shard's placement follows: none in the modes that ignore weights.
    pub fn scaling_of(&self, shard: ShardId) -> ShardScaling {
        let info = if self.scaling.mode.uses_weights() { self.shards.get(&shard) } else { None };
        info.map(|info| info.scaling).unwrap_or_default()
    }

    /// The share of a shard's smallest voter's memory that `bytes` take, in thousandths; 0 without capacities.
    pub fn memory_permille(&self, shard: &ShardInfo, bytes: u64) -> u32 {
        let capacities = shard.voters().filter_map(|node| self.scaling.capacities.get(&node));
        capacities.map(|capacity| permille(bytes, capacity.memory_bytes)).max().unwrap_or(0)
    }

    /// The [strain](ClusterMap::strain) of a shard that will hold `bytes`. One without voters may get the smallest node.
    pub(crate) fn future_strain(&self, shard: &ShardInfo, bytes: u64) -> u32 {
        let may_vote =
            |node: &NodeId| shard.replicas.is_empty() || shard.voters().any(|voter| voter == *node);
        let capacities = self.scaling.capacities.iter().filter(|(node, _)| may_vote(node));
        let memory = capacities.map(|(_, capacity)| permille(bytes, capacity.memory_bytes)).max();
        permille(memory.unwrap_or(0).into(), SHARD_MEMORY_PERMILLE_MAX.into())
    }

    /// The larger of a weight's shares of the two limits of a shared shard, in thousandths.
    pub fn strain(&self, shard: &ShardInfo, weight: Weight) -> u32 {
        let memory = self.memory_permille(shard, weight.memory_bytes);
        let time = permille(weight.busy_permille().into(), BUSY_PERMILLE_MAX.into());
        time.max(permille(memory.into(), SHARD_MEMORY_PERMILLE_MAX.into()))
    }
}
