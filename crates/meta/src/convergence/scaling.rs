//! Arbitrary modes, weights and decisions among the other events. They are no wiser than chance, so the planner and the state
//! machine alone must keep the cluster safe.

use meridian_proto::meta::{self, ScalingAction, ScalingOutcome, command::Kind};
use meridian_topology::{ScalingMode, ShardId};
use proptest::prelude::*;

use super::{ClusterModel, NAMES};
use crate::state::MetaState;

#[derive(Clone, Copy, Debug)]
pub(super) enum ScalingEvent {
    Mode(usize),
    /// A shard takes this many tenths of every node's memory.
    Weigh(usize, u64, bool),
    /// A database, and its target among the shards. The meta group stands for a new one.
    MoveDatabase(usize, usize),
    /// A shard, one of its voters, and a node.
    MoveReplica(usize, usize, usize),
    MoveLeader(usize, usize),
    Cancel,
}

pub(super) fn event() -> impl Strategy<Value = ScalingEvent> {
    let index = || 0_usize..12;
    prop_oneof![
        1 => index().prop_map(ScalingEvent::Mode),
        3 => (index(), 0_u64..9, any::<bool>()).prop_map(|(shard, tenths, is_heavy)| ScalingEvent::Weigh(shard, tenths, is_heavy)),
        4 => (0_usize..3, index()).prop_map(|(name, to)| ScalingEvent::MoveDatabase(name, to)),
        4 => (index(), index(), index()).prop_map(|(shard, from, to)| ScalingEvent::MoveReplica(shard, from, to)),
        2 => (index(), index()).prop_map(|(shard, to)| ScalingEvent::MoveLeader(shard, to)),
        2 => Just(ScalingEvent::Cancel),
    ]
}

/// Asserts that only the running decision has a relocation, and that a heavy shard names one of its voters as its leader.
pub(super) fn check(state: &MetaState) {
    let running = state.decisions().running().map(|decision| ShardId(decision.shard));
    for (shard, info) in &state.map().shards {
        match (info.scaling.relocation, info.scaling.leader) {
            (Some(_), _) => assert_eq!(Some(*shard), running),
            (None, Some(leader)) => assert!(info.voters().any(|voter| voter == leader)),
            (None, None) => {}
        }
    }
}

fn pick<T>(all: impl Iterator<Item = T> + Clone, index: usize) -> Option<T> {
    all.cycle().nth(index)
}

impl ClusterModel {
    pub(super) fn happen_to_scaling(&mut self, event: ScalingEvent) {
        self.scaling_command(event).into_iter().for_each(|kind| _ = self.apply(kind));
    }

    fn scaling_command(&self, event: ScalingEvent) -> Option<Kind> {
        let map = self.map();
        let running = |action: ScalingAction, shard: &ShardId| meta::ScalingDecision {
            action: action.into(),
            outcome: ScalingOutcome::Running.into(),
            shard: shard.0,
            ..Default::default()
        };
        Some(match event {
            ScalingEvent::Mode(index) => {
                let mode = ScalingMode::ALL.get(index).copied().unwrap_or(ScalingMode::On);
                Kind::SetScaling(meta::SetScaling { mode: meta::ScalingMode::from(mode).into() })
            }
            ScalingEvent::Weigh(shard, tenths, is_heavy) => {
                let weight = Some(meta::Weight { memory_bytes: 100 * tenths, ..Default::default() });
                let shard = pick(map.shards.keys().skip(1), shard)?.0;
                Kind::RecordWeights(meta::RecordWeights {
                    capacities: map
                        .nodes
                        .keys()
                        .map(|node| meta::NodeCapacity { node: node.0, cores: 2, memory_bytes: 1000 })
                        .collect(),
                    weights: vec![meta::ShardWeight { shard, weight, peak_ms: 0, is_heavy }],
                })
            }
            ScalingEvent::MoveDatabase(name, to) => {
                let (id, database) = map.database_named(NAMES[name])?;
                let decision = running(ScalingAction::MoveDatabase, database.slots.shards().first()?);
                let voters = |shard: u32| map.shards[&ShardId(shard)].voters().count();
                let to_shard = pick(map.shards.keys(), to)
                    .filter(|to| to.0 == 0 || voters(to.0) >= voters(decision.shard))?
                    .0;
                Kind::DecideScaling(meta::ScalingDecision { database: Some(id.0), to_shard, ..decision })
            }
            ScalingEvent::MoveReplica(shard, from, to) => {
                let (shard, info) = pick(map.shards.iter(), shard)?;
                let from_node = pick(info.voters(), from)?.0;
                let to_node = pick(map.nodes.keys(), to)?.0;
                Kind::DecideScaling(meta::ScalingDecision {
                    from_node,
                    to_node,
                    ..running(ScalingAction::MoveReplica, shard)
                })
            }
            ScalingEvent::MoveLeader(shard, to) => {
                let (shard, info) = pick(map.shards.iter(), shard)?;
                let from_node = info.leader_hint?.0;
                let to_node = pick(info.voters(), to)?.0;
                Kind::DecideScaling(meta::ScalingDecision {
                    from_node,
                    to_node,
                    ..running(ScalingAction::MoveLeader, shard)
                })
            }
            ScalingEvent::Cancel => Kind::CancelScaling(meta::CancelScaling {
                number: self.state.decisions().running()?.number,
                error: "late".to_owned(),
            }),
        })
    }
}
