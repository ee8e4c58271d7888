//! Gives shards weights and moves databases, so that the real scaler and the planner act among the scenario's faults. Simulated
//! commands take no time, so no load would arise by itself.

use std::sync::Arc;

use meridian_proto::meta::{self, ScalingAction, ScalingOutcome, command::Kind};
use meridian_topology::{ClusterMap, ScalingMode, ShardId};

use super::{operator::ask, world::World};
use crate::draw::Draw;

/// Proposes one or two scaling commands at the meta leader. `number` is that of the operator's command.
pub(super) async fn disturb(world: Arc<World>, map: Arc<ClusterMap>, number: usize) {
    let draw = &mut Draw::new(world.scenario.seed, 100 + number as u64);
    let Some(control) = world.meta_leader() else { return };
    for kind in [weigh(draw, &map), if draw.percent(25) { set_mode(draw) } else { move_database(draw, &map) }]
    {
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
        meta::ShardWeight { shard: shard.0, weight: Some(weight), peak_ms: 0, is_heavy: true }
    });
    Kind::RecordWeights(meta::RecordWeights { capacities: Vec::new(), weights: weights.collect() })
}

fn set_mode(draw: &mut Draw) -> Kind {
    Kind::SetScaling(meta::SetScaling { mode: meta::ScalingMode::from(*draw.pick(&ScalingMode::ALL)).into() })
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
