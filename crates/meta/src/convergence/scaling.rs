//! Arbitrary modes, weights and decisions among the other events. They are no wiser than chance, so the planner and the state
//! machine alone must keep the cluster safe.

use ScalingAction::{MergeShards, SplitShard};
use meridian_proto::meta::{self, ScalingAction, ScalingOutcome, command::Kind};
use meridian_topology::{NodeCapacity, ScalingMode, ShardId};
use proptest::prelude::*;

use super::{ClusterModel, NAMES};
use crate::state::MetaState;

#[derive(Clone, Copy, Debug)]
pub(super) enum ScalingEvent {
    Mode(usize),
    /// A shard takes this many tenths of every node's memory, as recorded and perhaps as reported.
    Weigh(usize, u64, bool),
    /// A database, and its target among the shards. The meta group stands for a new one.
    MoveDatabase(usize, usize),
    /// A shard, one of its voters, and a node.
    MoveReplica(usize, usize, usize),
    MoveLeader(usize, usize),
    /// Gives a database an automatic spread from 1 to this number, or with 0 ends it.
    Bound(usize, u32),
    /// A database, one of its shards, and the first slot to move.
    Split(usize, usize, u32),
    /// A database, and two of its shards.
    Merge(usize, usize, usize),
    Cancel,
}

pub(super) fn event() -> impl Strategy<Value = ScalingEvent> {
    let index = || 0_usize..12;
    prop_oneof![
        1 => index().prop_map(ScalingEvent::Mode),
        3 => (index(), 0_u64..9, any::<bool>()).prop_map(|(shard, tenths, is_reported)| ScalingEvent::Weigh(shard, tenths, is_reported)),
        4 => (0_usize..3, index()).prop_map(|(name, to)| ScalingEvent::MoveDatabase(name, to)),
        4 => (index(), index(), index()).prop_map(|(shard, from, to)| ScalingEvent::MoveReplica(shard, from, to)),
        2 => (index(), index()).prop_map(|(shard, to)| ScalingEvent::MoveLeader(shard, to)),
        6 => (0_usize..3, 0_u32..6).prop_map(|(name, max)| ScalingEvent::Bound(name, max)),
        6 => (0_usize..3, index(), 0_u32..17_000).prop_map(|(name, shard, slot)| ScalingEvent::Split(name, shard, slot)),
        4 => (0_usize..3, index(), index()).prop_map(|(name, from, to)| ScalingEvent::Merge(name, from, to)),
        2 => Just(ScalingEvent::Cancel),
    ]
}

/// Asserts that only the running decision has a relocation or names a leader.
/// A database is within its bounds, and has a target only while its decision runs.
pub(super) fn check(state: &MetaState) {
    let running = state.decisions().running().map(|decision| ShardId(decision.shard));
    for (id, database) in state.map().databases.exceptional() {
        assert!(
            database
                .limits
                .auto_spread
                .is_none_or(|bounds| bounds.nearest(database.spread) == database.spread)
        );
        let is_running = state.decisions().running().is_some_and(|decision| decision.database == Some(id.0));
        assert!(database.scaling.target.is_none() || is_running, "{database:?}");
    }
    for (shard, info) in &state.map().shards {
        if info.scaling.relocation.is_some() || info.scaling.leader.is_some() {
            assert_eq!(Some(*shard), running);
        }
    }
}

fn bound(name: &str, max: u32) -> Kind {
    let limits = meta::DatabaseLimits {
        auto_spread: Some(meta::AutoSpread { min: max.min(1), max }),
        ..Default::default()
    };
    Kind::SetDatabaseLimits(meta::SetDatabaseLimits { name: name.to_owned(), limits: Some(limits) })
}

fn pick<T>(all: impl Iterator<Item = T> + Clone, index: usize) -> Option<T> {
    all.cycle().nth(index)
}

impl ClusterModel {
    /// Settles a database with an automatic spread, and begins to split it or to merge it, so that the next events meet that.
    pub(super) fn begin_resharding(&mut self, is_split: bool) {
        self.happen(super::ClusterEvent::Create(1, Default::default(), 2));
        self.settle();
        self.happen_to_scaling(ScalingEvent::Bound(1, 4));
        self.happen_to_scaling(if is_split {
            ScalingEvent::Split(1, 0, 3000)
        } else {
            ScalingEvent::Merge(1, 0, 1)
        });
        assert!(self.state.decisions().running().is_some());
    }

    pub(super) fn happen_to_scaling(&mut self, event: ScalingEvent) {
        let is_automatic = |name: &&str| {
            self.map()
                .database_named(name)
                .is_some_and(|(_, one)| one.limits.auto_spread.is_some() || one.scaling.target.is_some())
        };
        let automatic: Vec<&str> = NAMES.into_iter().filter(is_automatic).collect();
        if let ScalingEvent::Weigh(shard, tenths, true) = event
            && let Some(&shard) = pick(self.map().shards.keys().skip(1), shard)
        {
            let capacity = NodeCapacity { cores: 2, memory_bytes: 1000 };
            self.memory.capacities = self.map().nodes.keys().map(|node| (*node, capacity)).collect();
            self.memory.sizes.insert(shard, 100 * tenths);
        }
        self.scaling_command(event).into_iter().for_each(|kind| _ = self.apply(kind));
        // The number of shards of any other database must stay.
        for name in automatic {
            self.desired.get_mut(name).unwrap().1 = self.map().database_named(name).unwrap().1.spread;
        }
    }

    fn resharding(
        &self,
        action: ScalingAction,
        name: usize,
        [from, to]: [usize; 2],
        first_slot: u32,
    ) -> Option<Kind> {
        let (id, database) = self.map().database_named(NAMES[name])?;
        let shards = database.slots.shards();
        Some(Kind::DecideScaling(meta::ScalingDecision {
            action: action.into(),
            outcome: ScalingOutcome::Running.into(),
            database: Some(id.0),
            shard: pick(shards.iter(), from)?.0,
            to_shard: pick(shards.iter(), to)?.0,
            first_slot,
            ..Default::default()
        }))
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
                let mode = <ScalingMode as strum::VariantArray>::VARIANTS
                    .get(index)
                    .copied()
                    .unwrap_or(ScalingMode::On);
                Kind::SetScaling(meta::SetScaling { mode: meta::ScalingMode::from(mode).into() })
            }
            ScalingEvent::Weigh(shard, tenths, _) => {
                let weight = Some(meta::Weight { memory_bytes: 100 * tenths, ..Default::default() });
                let shard = pick(map.shards.keys().skip(1), shard)?.0;
                Kind::RecordWeights(meta::RecordWeights {
                    capacities: map
                        .nodes
                        .keys()
                        .map(|node| meta::NodeCapacity { node: node.0, cores: 2, memory_bytes: 1000 })
                        .collect(),
                    weights: vec![meta::ShardWeight { shard, weight, ..Default::default() }],
                    quotas: Vec::new(),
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
            ScalingEvent::Bound(name, max) => bound(NAMES[name], max),
            ScalingEvent::Split(name, at, slot) => self.resharding(SplitShard, name, [at; 2], slot)?,
            ScalingEvent::Merge(name, from, to) => self.resharding(MergeShards, name, [from, to], 0)?,
            ScalingEvent::Cancel => Kind::CancelScaling(meta::CancelScaling {
                number: self.state.decisions().running()?.number,
                error: "late".to_owned(),
            }),
        })
    }
}
