//! Gives shards weights, and moves, splits and merges databases, so that the real scaler and the planner act among the
//! scenario's faults. Simulated commands take no time, so no load would arise by itself.

use std::sync::Arc;

use meridian_proto::meta::{self, ScalingAction, ScalingOutcome, command::Kind};
use meridian_topology::{ClusterMap, ScalingMode, ShardId};

use super::{operator::ask, world::World};
use crate::draw::Draw;

/// Proposes a few scaling commands at the meta leader. `number` is that of the operator's command.
pub(super) async fn disturb(world: Arc<World>, map: Arc<ClusterMap>, number: usize) {
    let draw = &mut Draw::new(world.scenario.seed, 100 + number as u64);
    let Some(control) = world.meta_leader() else { return };
    let mut kinds =
        vec![weigh(draw, &map), if draw.percent(25) { set_mode(draw) } else { move_database(draw, &map) }];
    if world.scenario.seed.is_multiple_of(2) {
        kinds.insert(1, reshard(draw, &map));
    }
    for kind in kinds {
        let text = format!("{kind:?}");
        let outcome = ask(control.propose(kind)).await.map(drop);
        world.note(format!("{text}: {outcome:?}"));
    }
}

fn weigh(draw: &mut Draw, map: &ClusterMap) -> Kind {
    let weights = map.serving_shards().map(|shard| {
        let apply_permille = draw.between(0, 280) as u32;
        let weight = meta::Weight {
            memory_bytes: draw.between(0, 4) << 30,
            apply_permille,
            read_permille: draw.between(0, 700) as u32,
        };
        meta::ShardWeight { shard: shard.0, weight: Some(weight), ..Default::default() }
    });
    Kind::RecordWeights(meta::RecordWeights { weights: weights.collect(), ..Default::default() })
}

/// Creates a database with an automatic spread, or splits or merges it.
fn reshard(draw: &mut Draw, map: &ClusterMap) -> Kind {
    let name = "automatic".to_owned();
    let Some((id, database)) = map.database_named(&name) else {
        let limits = meta::DatabaseLimits {
            auto_spread: Some(meta::AutoSpread { min: 1, max: 3 }),
            total_memory_bytes: Some(1 << 30),
            ..Default::default()
        };
        let spread = draw.between(1, 2) as u32;
        return Kind::CreateDatabase(meta::CreateDatabase {
            name,
            limits: Some(limits),
            spread,
            ..Default::default()
        });
    };
    let (run, from) = *draw.pick(database.slots.ranges());
    let found = database.slots.shards().into_iter().find(|shard| *shard != from);
    let other = if found.is_some() && draw.percent(60) { found } else { None };
    Kind::DecideScaling(meta::ScalingDecision {
        action: if other.is_some() { ScalingAction::MergeShards } else { ScalingAction::SplitShard }.into(),
        outcome: ScalingOutcome::Running.into(),
        reason: "of the scenario".to_owned(),
        database: Some(id.0),
        shard: from.0,
        to_shard: other.map_or(0, |shard| shard.0),
        first_slot: run.first.number().midpoint(run.last.number()).into(),
        ..Default::default()
    })
}

fn set_mode(draw: &mut Draw) -> Kind {
    Kind::SetScaling(meta::SetScaling {
        mode: meta::ScalingMode::from(*draw.pick(<ScalingMode as strum::VariantArray>::VARIANTS)).into(),
    })
}

/// The move of a database to a new shard, or to a shared one with as many voters. The state machine refuses most of the others.
fn move_database(draw: &mut Draw, map: &ClusterMap) -> Kind {
    let databases: Vec<_> = map.databases.iter().collect();
    let (id, database) = *draw.pick(&databases);
    let from = database.slots.shards()[0];
    let voters = map.shards[&from].voters().count();
    let shared = map
        .shared_shards(&database.placement)
        .filter(|(_, info)| info.leader_term > 0 && info.voters().count() >= voters);
    let targets: Vec<ShardId> = shared.map(|(shard, _)| shard).chain([ShardId::META]).collect();
    Kind::DecideScaling(meta::ScalingDecision {
        action: ScalingAction::MoveDatabase.into(),
        outcome: ScalingOutcome::Running.into(),
        reason: "of the scenario".to_owned(),
        database: Some(id.0),
        shard: from.0,
        to_shard: draw.pick(&targets).0,
        ..Default::default()
    })
}
