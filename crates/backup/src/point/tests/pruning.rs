//! Pruning keeps every time of the window restorable, and spares a restore that is running.

mod between_jobs;

use proptest::prelude::*;

use super::*;
use crate::{prune, while_protected};

const WINDOW_MS: u64 = 4000;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A second with a write, whose changes are uploaded or not yet.
    Second {
        uploads: bool,
    },
    Job,
    Gap,
    Spread,
    Recover,
    Recreate,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        10 => prop::bool::weighted(0.8).prop_map(|uploads| Step::Second { uploads }),
        5 => Just(Step::Job),
        1 => Just(Step::Gap),
        1 => Just(Step::Spread),
        1 => Just(Step::Recover),
        1 => Just(Step::Recreate),
    ]
}

/// The data of every second of the window that can be restored.
async fn restorable(world: &World) -> Vec<(u64, Data)> {
    let mut found = Vec::new();
    for time_ms in (world.time_ms - WINDOW_MS..=world.time_ms).step_by(1000) {
        match restored(world, PointInTime::At(time_ms)).await {
            Ok(data) => found.push((time_ms, data)),
            Err(error) => assert!(matches!(error, BackupError::Unrestorable { .. }), "{error}"),
        }
    }
    found
}

async fn follow(steps: Vec<Step>) {
    // Both take the same steps, but only the first is pruned.
    let mut worlds = [(); 2].map(|()| World::new(false, WINDOW_MS));
    for step in steps {
        for world in &mut worlds {
            match step {
                Step::Second { uploads } => {
                    world.write("INCR a;RPUSH b x");
                    world.time_ms += 1000;
                    if uploads {
                        world.upload().await;
                    }
                }
                Step::Job => drop(world.back_up().await),
                Step::Gap => world.lose().await,
                Step::Spread => world.spread(),
                Step::Recover => {
                    world.take_run(0);
                    world.shards[0].timeline += 1;
                }
                Step::Recreate => {
                    world.drop_database().await;
                    world.time_ms += 1000;
                    world.create();
                }
            }
        }
        let [world, twin] = &worlds;
        if matches!(step, Step::Job) {
            let ranges = prune(&world.store, &world.map, false).await.unwrap().ranges;
            let found = restorable(world).await;
            assert_eq!(found, restorable(twin).await);
            let range = ranges[&world.id];
            for time_ms in (range.from_ms..=range.until_ms).step_by(1000) {
                find(world, PointInTime::At(time_ms)).await.unwrap();
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, ..ProptestConfig::default() })]

    #[test]
    fn pruning_never_removes_what_the_window_needs(steps in prop::collection::vec(step(), 30)) {
        tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(follow(steps));
    }
}

#[tokio::test]
async fn pruning_bounds_the_archive_but_spares_a_restore() {
    let mut world = World::new(false, WINDOW_MS);
    for _ in 0..20 {
        world.back_up().await;
        count(&mut world, 1).await;
    }
    let wanted = PointInTime::At(START_MS + 2000);
    let data_before = restored(&world, wanted).await.unwrap();
    let mut point = find(&world, wanted).await.unwrap();
    let base = point.base().clone();
    let restore = async {
        point.check_not_pruned(&world.store).await.unwrap();
        assert_eq!(prune(&world.store, &world.map, false).await.unwrap().segments, 2);
        point.items(&world.store).await.unwrap()
    };
    assert_eq!(data(while_protected(&world.store, &base, Box::pin(restore)).await.unwrap(), 0), data_before);

    let planned = prune(&world.store, &world.map, true).await.unwrap();
    let pruned = prune(&world.store, &world.map, false).await.unwrap();
    assert_eq!((planned.backups, planned.segments), (pruned.backups, pruned.segments));
    // The window begins at second 15, and the last base before it was at second 15 too.
    assert_eq!((world.store.names().await.unwrap().len(), world.segments(0).await.len()), (3, 6));
    assert_eq!(pruned.ranges[&world.id].from_ms, START_MS + 15_000);
    assert!(point.check_not_pruned(&world.store).await.is_err());
    assert_eq!(refused(&world, 14, "or its oldest backup").await, [None, Some(15_000)]);
}
