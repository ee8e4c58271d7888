//! The scaling state follows from the log alone.

use meridian_proto::meta::{ScalingAction, ScalingOutcome};

use super::*;

/// A command about a database with an automatic spread, or the next step of its slots.
fn random_resharding(state: &MetaState, draw: &mut impl FnMut(u64) -> u64) -> Kind {
    use ScalingAction::{KeepSplit, MergeShards, SplitShard, UndoSplit};
    let name = "auto".to_owned();
    let limits = Some(meta::DatabaseLimits {
        auto_spread: Some(meta::AutoSpread { min: 1, max: 2 + draw(3) as u32 }),
        total_memory_bytes: Some(draw(4) << 20),
        ..Default::default()
    });
    let Some((id, known)) = state.map.database_named(&name) else {
        return Kind::CreateDatabase(meta::CreateDatabase { name, limits, spread: 1, ..Default::default() });
    };
    let database = id.0;
    let shards = known.slots.shards();
    match (draw(8), &known.moving, next_slots(&state.map, id)) {
        (0, ..) => Kind::SetDatabaseLimits(meta::SetDatabaseLimits { name, limits }),
        (_, Some(moving), _) => Kind::EndMove(meta::EndMove {
            database,
            version: moving.version,
            arrived: draw(8) > 0,
            ..Default::default()
        }),
        (_, _, Some(SlotStep::Move { to, runs })) => {
            let runs = convert::runs_of(&runs, to);
            Kind::BeginMove(meta::BeginMove { database, to: to.0, runs })
        }
        (1, ..) => {
            let shares = shards
                .iter()
                .map(|shard| meta::QuotaShare { shard: shard.0, millionths: draw(600_000) as u32 });
            let quotas =
                vec![meta::QuotaDivision { database, version: known.version, shares: shares.collect() }];
            Kind::RecordWeights(meta::RecordWeights { quotas, ..Default::default() })
        }
        _ => {
            let action = [SplitShard, KeepSplit, UndoSplit, MergeShards][draw(4) as usize];
            Kind::DecideScaling(meta::ScalingDecision {
                action: action.into(),
                outcome: if action == KeepSplit { ScalingOutcome::Done } else { ScalingOutcome::Running }
                    .into(),
                database: Some(database),
                shard: shards[draw(shards.len() as u64) as usize].0,
                to_shard: shards[0].0,
                first_slot: draw(17_000) as u32,
                before: Some(meta::ClientLatency {
                    commands_per_second: draw(9),
                    median_micros: 1,
                    p99_micros: 2,
                }),
                ..Default::default()
            })
        }
    }
}

/// A command about scaling, or about the databases and groups that it moves. Many are refused.
fn random_command(state: &MetaState, step: u64, draw: &mut impl FnMut(u64) -> u64) -> meta::Command {
    let shard = 1 + draw(state.map.shards.len() as u64) as u32;
    let database = draw(6) as u32;
    let weight = Some(meta::Weight {
        memory_bytes: draw(4) << 30,
        apply_permille: draw(900) as u32,
        read_permille: 1,
    });
    let kind = match draw(10) {
        0 => Kind::SetScaling(meta::SetScaling { mode: [0, 1, 2, 2, 2, 3][draw(6) as usize] }),
        1 => Kind::RecordWeights(meta::RecordWeights {
            capacities: vec![meta::NodeCapacity { node: draw(5), cores: 2, memory_bytes: draw(16) << 30 }],
            weights: vec![meta::ShardWeight { shard, weight, peak_ms: step, is_heavy: draw(2) == 0 }],
            quotas: Vec::new(),
        }),
        2 => {
            Kind::CreateDatabase(meta::CreateDatabase { name: format!("d{database}"), ..Default::default() })
        }
        3 => Kind::CancelScaling(meta::CancelScaling {
            number: state.decisions.running().map_or(0, |running| running.number),
            error: "test".into(),
        }),
        4 | 5 => {
            let voters = [[1, 2], [2, 3], [3, 1]][draw(3) as usize];
            let group = meta::GroupRecord { only: true, ..record_of(shard, step, voters[0], &voters) };
            Kind::RecordGroups(meta::RecordGroups { groups: vec![group] })
        }
        _ => {
            let actions =
                [ScalingAction::MoveDatabase, ScalingAction::MoveReplica, ScalingAction::MoveLeader];
            let action = actions[draw(3) as usize];
            Kind::DecideScaling(meta::ScalingDecision {
                action: action.into(),
                outcome: if draw(8) == 0 { ScalingOutcome::Would } else { ScalingOutcome::Running }.into(),
                database: (action == ScalingAction::MoveDatabase).then_some(database),
                shard,
                to_shard: draw(3) as u32,
                from_node: 1 + draw(3),
                to_node: 1 + draw(3),
                weight,
                ..Default::default()
            })
        }
    };
    meta::Command { time_ms: step * 1000, ..command(kind) }
}

mod long_running {
    use super::*;

    #[test]
    fn a_replica_that_restores_a_snapshot_at_any_step_has_the_same_scaling_state() {
        let mut outcomes = std::collections::BTreeSet::new();
        for seed in 0..30 {
            let mut count = seed << 32;
            let mut draw = |below: u64| {
                count += 1;
                meridian_rt::random::mix(count) % below
            };
            let mut state = three_nodes();
            let format = if seed % 3 == 0 { Feature::PlainScaling } else { Feature::Scaling }.format();
            state.apply(raise(format.number(), state.map.epoch)).unwrap();
            let mut replica = MetaState::decode(&state.encode()).unwrap();
            for step in 1..400 {
                let mut command = random_command(&state, step, &mut draw);
                // Only in some runs, because a split or a merge keeps all other decisions waiting.
                if seed >= 20 && draw(4) > 0 {
                    command.kind = Some(random_resharding(&state, &mut draw));
                }
                assert_eq!(state.apply(command.clone()).is_ok(), replica.apply(command).is_ok());
                assert_eq!(replica, state, "seed {seed}, step {step}");
                replica = MetaState::decode(&replica.encode()).unwrap();
            }
            outcomes.extend(
                state.decisions.encode().iter().map(|decision| (decision.action(), decision.outcome())),
            );
        }
        use ScalingAction as A;
        for action in
            [A::MoveReplica, A::MoveLeader, A::SplitShard, A::KeepSplit, A::UndoSplit, A::MergeShards]
        {
            assert!(outcomes.contains(&(action, ScalingOutcome::Done)), "{outcomes:?}");
        }
        assert!(outcomes.contains(&(ScalingAction::MoveDatabase, ScalingOutcome::Cancelled)), "{outcomes:?}");
    }
}
