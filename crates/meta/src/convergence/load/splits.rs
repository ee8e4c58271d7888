//! Runs a database with an automatic spread against load curves. The forecasts of its leaders are given.

use ScalingAction::{MergeShards, SplitShard};
use meridian_proto::admin::{ShardProfile, SplitForecast, SplitObjection};
use meridian_topology::Database;

use super::*;

const SHOP: DatabaseId = DatabaseId(1);

/// The reports of leaders about the commands of such a database.
#[derive(Default)]
pub(super) struct Commands {
    objection: Option<SplitObjection>,
    hazard: Option<SplitObjection>,
    /// The minutes for which the leaders had watched them at the start.
    watched: u64,
    /// The slot version of the forecasts, if it is not the current one.
    version: Option<u64>,
}

fn objection(condition: &str) -> Option<SplitObjection> {
    Some(SplitObjection {
        condition: condition.into(),
        reason: "a test says so".into(),
        call: "INCR hot".into(),
    })
}

impl LoadModel {
    fn automatic(nodes: usize, max: u32) -> LoadModel {
        let mut model = LoadModel::new(&vec![0; nodes], 1, 1);
        let limits = meta::DatabaseLimits {
            auto_spread: Some(meta::AutoSpread { min: 1, max }),
            total_memory_bytes: Some(80 * GB),
            ..Default::default()
        };
        assert!(model.cluster.apply(Kind::SetDatabaseLimits(meta::SetDatabaseLimits {
            name: "db1".into(),
            limits: Some(limits)
        })));
        model.commands.watched = 7 * DAY;
        model
    }

    pub(super) fn profile(&self, shard: ShardId) -> Option<ShardProfile> {
        let shop = self.cluster.map().databases.get(&SHOP).filter(|one| one.limits.auto_spread.is_some())?;
        let run = *shop.slots.runs_of(shard).first()?;
        let forecast = SplitForecast {
            first_slot: (run.first.number() + slot_count(&[run]) / 2).into(),
            moved_work_permille: 500,
            moved_memory_permille: 500,
            busiest_permille: 500,
            objection: self.commands.objection.clone(),
        };
        Some(ShardProfile {
            database: SHOP.0,
            version: self.commands.version.unwrap_or(shop.version_on(shard)),
            watched_ms: (self.commands.watched + self.minute) * 1000,
            hazard: self.commands.hazard.clone(),
            hazard_age_ms: 0,
            by_work: Some(forecast.clone()),
            by_memory: Some(forecast),
        })
    }

    fn shop(&self) -> &Database {
        &self.cluster.map().databases[&SHOP]
    }

    /// The actions on the database that are done.
    fn actions(&self) -> Vec<ScalingAction> {
        let done = self
            .summary()
            .into_iter()
            .filter(|(_, outcome, id)| *outcome == ScalingOutcome::Done && id.is_some());
        done.map(|(action, ..)| action).collect()
    }

    fn refusals(&self) -> Vec<&str> {
        self.scaler.refused_splits.iter().map(|one| &*one.condition).collect()
    }
}

#[test]
fn splits_end_at_the_bound_or_when_the_cores_are_used() {
    for (nodes, max, spread, condition) in [(3, 8, 2, "no_room"), (9, 3, 3, "most_shards")] {
        let mut model = LoadModel::automatic(nodes, max);
        model.run(240, |_, _| busy(1800));
        assert_eq!((model.shop().spread, model.refusals()[0]), (spread, condition));
    }
}

#[test]
fn a_large_database_is_split_only_onto_other_nodes() {
    for (nodes, spread) in [(3, 1), (6, 2)] {
        let mut model = LoadModel::automatic(nodes, 8);
        model.run(120, |_, _| sized(40 * GB));
        assert_eq!(model.shop().spread, spread, "{:?}", model.decisions());
        assert_eq!(model.memory_shares().into_iter().max(), Some(400 / spread));
    }
}

#[test]
fn spikes_old_forecasts_other_modes_and_a_fixed_spread_cause_no_split() {
    let mut model = LoadModel::automatic(3, 8);
    model.run(120, |_, minute| busy(if minute % 15 < 4 { 900 } else { 10 }));
    model.commands.version = Some(0);
    model.run(30, |_, _| busy(900));
    model.commands.version = None;
    for mode in [ScalingMode::Basic, ScalingMode::Paused, ScalingMode::Advise] {
        model.set_mode(mode);
        model.run(30, |_, _| busy(900));
    }
    assert_eq!(model.summary(), [(SplitShard, ScalingOutcome::Would, Some(SHOP.0))]);
    let mut fixed = LoadModel::new(&[0, 0, 0], 1, 1);
    fixed.run(30, |_, _| busy(900));
    assert_eq!(fixed.summary(), []);
}

#[test]
fn only_one_key_or_a_quota_that_fits_keeps_a_large_database_from_being_split() {
    for (quota, big_key, expected) in
        [(0, false, None), (0, true, Some("big_key")), (80 * GB, false, Some("crossing"))]
    {
        let mut model = LoadModel::automatic(6, 2);
        let limits = meta::DatabaseLimits {
            total_memory_bytes: Some(quota),
            auto_spread: Some(meta::AutoSpread { min: 1, max: 2 }),
            ..Default::default()
        };
        assert!(model.cluster.apply(Kind::SetDatabaseLimits(meta::SetDatabaseLimits {
            name: "db1".into(),
            limits: Some(limits)
        })));
        let objection_by_size = if big_key { objection("big_key") } else { None };
        model.commands =
            Commands { objection: objection_by_size, hazard: objection("crossing"), ..Commands::default() };
        model.run(45, |_, _| sized(40 * GB));
        assert_eq!(
            (model.refusals().first().copied(), model.shop().is_spread()),
            (expected, expected.is_none())
        );
    }
}

#[test]
fn a_split_whose_copy_cannot_keep_up_is_cancelled() {
    let mut model = LoadModel::automatic(3, 8);
    model.cluster.refuses_slot_moves = true;
    model.run(30, |_, _| busy(800));
    assert_eq!(model.summary(), [(SplitShard, ScalingOutcome::Cancelled, Some(SHOP.0))]);
    assert_eq!((model.shop().spread, model.shop().next), (1, None));
}

#[test]
fn a_new_quota_and_the_end_of_the_automatic_spread_wait_for_a_division_by_size() {
    let mut model = LoadModel::automatic(3, 8);
    model.run(60, |_, _| busy(800));
    let limits = Some(meta::DatabaseLimits {
        auto_spread: Some(meta::AutoSpread::default()),
        total_memory_bytes: Some(20 * GB),
        ..Default::default()
    });
    assert!(
        model.cluster.apply(Kind::SetDatabaseLimits(meta::SetDatabaseLimits { name: "db1".into(), limits }))
    );
    assert_eq!((model.shop().limits.auto_spread, model.shop().shard_memory_limit()), (None, 20 * GB));
    model.run(3, |_, _| busy(800));
    assert_eq!((model.shop().divides_quota_by_size(), model.shop().shard_memory_limit() / GB), (true, 10));
}

mod long_running {
    use super::*;

    #[test]
    fn a_busy_database_is_split_keeps_its_quota_and_is_merged_a_week_after_its_peak() {
        let mut model = LoadModel::automatic(3, 8);
        model.run(8, |_, _| busy(800));
        assert_eq!(model.actions(), [SplitShard]);
        assert_eq!(model.shop().version, 5, "half of the slots move in eighths");
        let limits = |shop: &Database| {
            shop.slots.shards().iter().map(|shard| shop.memory_limit_on(*shard) / GB).collect::<Vec<_>>()
        };
        assert_eq!(limits(model.shop()), [80, 80]);
        model.change_meta_leader();
        model.run(60, |_, _| busy(800));
        assert_eq!(limits(model.shop()), [40, 40]);
        model.run(7 * DAY, |_, _| busy(50));
        assert_eq!(model.actions(), [SplitShard]);
        model.run(2 * DAY, |_, _| busy(50));
        assert_eq!(model.actions(), [SplitShard, MergeShards]);
        assert_eq!(limits(model.shop()), [80]);
    }

    #[test]
    fn daily_and_weekly_waves_split_a_database_once() {
        for (every, days) in [(1, 3), (7, 8)] {
            let mut model = LoadModel::automatic(3, 8);
            model.run(days * DAY, |id, minute| {
                let peak = if (minute / DAY).is_multiple_of(every) { 700.0 } else { 50.0 };
                busy((peak * daylight(minute) * noise(minute, id)) as u32)
            });
            assert_eq!(model.actions(), [SplitShard]);
        }
    }

    #[test]
    fn a_refusal_is_logged_once_and_a_hazard_counts_for_a_week() {
        let mut model = LoadModel::automatic(3, 8);
        model.commands = Commands { objection: objection("hot_key"), ..Commands::default() };
        for wandering in 0..3 {
            model.commands.objection.as_mut().unwrap().call = format!("INCR hot:{wandering}");
            model.run(10, |_, _| busy(800));
        }
        assert_eq!(model.scaler.refused_splits[0].call, "INCR hot:2");
        model.commands.objection = None;
        model.run(10, |_, _| busy(800));
        model.commands.hazard = objection("crossing");
        model.run(1, |_, _| busy(800));
        model.commands.hazard = None;
        model.run(7 * DAY, |_, _| busy(800));
        let logged: Vec<String> =
            model.decisions().iter().map(|one| format!("{} {}", one.condition, one.call)).collect();
        assert_eq!(logged, ["hot_key INCR hot:0", "unwatched ", "crossing INCR hot"]);
        model.run(65, |_, _| busy(800));
        assert_eq!(model.actions(), [SplitShard]);
        assert!(model.cluster.apply(Kind::DropDatabase(meta::DropDatabase { name: "db1".into() })));
        model.cluster.settle();
        assert!(model.decisions().iter().all(|one| one.call.is_empty()));
    }
}
