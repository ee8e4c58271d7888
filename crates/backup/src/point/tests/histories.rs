//! A restore gives one history of one database, or refuses.

use futures_util::TryStreamExt;
use meridian_engine::{Branch, FenceMark};
use object_store::ObjectStore;

use super::*;
use crate::Manifest;

/// Two worlds with one past, which ends after a backup and a second. The second goes on ten seconds later, as a cluster
/// whose disks were rolled back. Without `has_branches`, both are of format 5.
async fn twins(has_branches: bool) -> [World; 2] {
    let mut worlds = [(); 2].map(|()| World::new(false, WEEK_MS));
    for world in &mut worlds {
        world.shards.iter_mut().for_each(|shard| shard.lineage.branches.retain(|_| has_branches));
        world.back_up().await;
        world.write("SET common 1");
        world.next_second().await;
    }
    worlds[1].time_ms += 10_000;
    if has_branches {
        for shard in worlds[1].shards.iter_mut() {
            shard.lineage.branches.push(Branch { first: shard.engine.index() + 1, id: 2 });
        }
    }
    worlds
}

/// Uploads one segment for each count, with that many entries that set the key.
async fn live(world: &mut World, key: &str, counts: &[usize]) {
    for count in counts {
        (0..*count).for_each(|_| world.write(&format!("INCR {key}")));
        world.next_second().await;
    }
}

/// Copies the objects of one world into the destination of another.
async fn share(from: &World, to: &World) {
    for object in from.bucket.list(None).try_collect::<Vec<_>>().await.unwrap() {
        let bytes = from.bucket.get(&object.location).await.unwrap().bytes().await.unwrap();
        to.bucket.put(&object.location, bytes.into()).await.unwrap();
    }
}

fn second(number: u64) -> PointInTime {
    PointInTime::At(START_MS + number * 1000)
}

async fn complaint(world: &World, point: PointInTime) -> String {
    find(world, point).await.unwrap_err().to_string()
}

async fn edit(world: &World, backup: &str, change: impl FnOnce(&mut Manifest)) {
    let mut manifest = world.store.manifest(backup).await.unwrap().unwrap();
    change(&mut manifest);
    world.store.complete(backup, &manifest).await.unwrap();
}

#[tokio::test]
async fn two_histories_in_one_timeline_are_never_mixed() {
    let lengths: [&[usize]; 4] = [&[5], &[1, 1, 9], &[2, 2, 2, 2], &[20]];
    for has_branches in [true, false] {
        for (of_lost, of_current) in lengths.into_iter().flat_map(|one| lengths.map(|other| (one, other))) {
            let [mut lost, mut current] = Box::pin(twins(has_branches)).await;
            live(&mut lost, "undone", of_lost).await;
            live(&mut current, "current", of_current).await;
            share(&lost, &current).await;
            assert_eq!(names(&current, second(0)).await, "common");
            for point in [second(1), second(11), PointInTime::Latest] {
                let complaint = complaint(&current, point).await;
                assert!(complaint.contains("another history"), "{of_lost:?} {of_current:?}: {complaint}");
            }
        }
    }
}

#[tokio::test]
async fn the_lost_history_of_one_shard_is_not_joined_to_the_next_of_another() {
    let [mut lost, mut current] = [(); 2].map(|()| World::new(false, WEEK_MS));
    for world in [&mut lost, &mut current] {
        world.spread();
        world.back_up().await;
        world.write("SET b 0");
        world.next_second().await;
    }
    // The second shard, which has `a`, uploads nothing of the lost history.
    lost.write("SET a lost;SET b lost");
    lost.time_ms += 2000;
    let run = lost.take_run(0);
    lost.upload_run(0, run).await;
    current.time_ms += 10_000;
    current.shards[0].timeline = 2;
    for shard in &mut current.shards {
        shard.lineage.branches.push(Branch { first: shard.engine.index() + 1, id: 2 });
    }
    current.next_second().await;
    share(&lost, &current).await;
    assert_eq!(names(&current, second(0)).await, "b");
    assert!(complaint(&current, second(2)).await.contains("another history"));
}

#[tokio::test]
async fn a_base_takes_the_segments_of_its_own_history() {
    let [mut lost, mut current] = Box::pin(twins(true)).await;
    for (world, key) in [(&mut lost, "undone"), (&mut current, "current")] {
        world.write(&format!("SET {key} 0"));
        world.back_up().await;
    }
    live(&mut lost, "undone", &[2, 9]).await;
    live(&mut current, "current", &[5, 1]).await;
    share(&lost, &current).await;
    assert_eq!(names(&current, second(2)).await, "common undone");
    assert_eq!(names(&current, second(12)).await, "common current");
}

#[tokio::test]
async fn a_backup_of_a_lost_history_is_passed_over() {
    let [mut lost, mut current] = Box::pin(twins(true)).await;
    lost.write("SET undone 1");
    lost.back_up().await;
    live(&mut current, "current", &[5]).await;
    share(&lost, &current).await;
    assert_eq!(names(&current, second(11)).await, "common current");
    assert!(complaint(&current, PointInTime::Latest).await.contains("another history"));
}

#[tokio::test]
async fn a_database_with_the_id_and_the_name_of_a_lost_one_is_another() {
    let mut world = World::new(false, WEEK_MS);
    let mut backups = Vec::new();
    for (uid, user) in [(1, "lost"), (2, "current")] {
        world.map.databases.update(world.id, |database| {
            (database.uid, database.users) = (uid, [(user.into(), User::default())].into());
        });
        backups.push(world.back_up().await);
        count(&mut world, 2).await;
    }
    let listing = complaint(&world, PointInTime::Latest).await;
    assert!(backups.iter().all(|name| listing.contains(name)), "{listing}");
    for (point, user) in [(second(1), "lost"), (second(3), "current")] {
        assert_eq!(last_users(&world, point).await, [user]);
    }
    assert!(RestorePoint::find(&world.store, "shop", second(3), Some(&backups[0])).await.is_err());
}

#[tokio::test]
async fn the_latest_of_several_clusters_or_databases_is_chosen_by_a_backup() {
    for is_other_cluster in [false, true] {
        let mut world = counting(1).await;
        let first = world.back_up().await;
        if is_other_cluster {
            world.map.cluster = ClusterId(8 << 120);
        } else {
            world.drop_database().await;
            world.create();
        }
        world.write("SET new 1");
        let last = world.back_up().await;
        world.next_second().await;
        let listing = complaint(&world, PointInTime::Latest).await;
        assert!(listing.contains(&first) && listing.contains(&last), "{listing}");
        let mut point =
            RestorePoint::find(&world.store, "shop", PointInTime::Latest, Some(&first)).await.unwrap();
        assert_eq!(data(point.items(&world.store).await.unwrap(), 0).len(), 1);
        if is_other_cluster {
            assert!(complaint(&world, second(1)).await.contains(&first), "its upload may only be late");
        }
    }
}

#[tokio::test]
async fn the_latest_data_is_a_backup_after_the_end_of_the_archive_unless_it_has_diverged() {
    let mut world = counting(2).await;
    world.shards[0].timeline = 0;
    world.time_ms += 1000;
    world.write("SET late 1");
    let name = world.back_up().await;
    assert_eq!(names(&world, PointInTime::Latest).await, "b late");
    edit(&world, &name, |manifest| manifest.databases[0].diverged = true).await;
    assert_eq!(names(&world, PointInTime::Latest).await, "b");
    assert!(
        world.notes.lock().pop().unwrap().contains(&format!("warning: the backup {name} has a newer copy"))
    );
}

#[tokio::test]
async fn a_backup_that_a_wrong_clock_has_named_is_not_the_newest() {
    let mut world = counting(1).await;
    world.time_ms += 4 * WEEK_MS;
    world.back_up().await;
    world.time_ms -= 4 * WEEK_MS;
    live(&mut world, "later", &[1]).await;
    assert_eq!(find(&world, PointInTime::Latest).await.unwrap().time_ms(), START_MS + 1999);
    let name = world.back_up().await;
    assert_eq!(find(&world, PointInTime::Latest).await.unwrap().base().name, name);
    assert_eq!(names(&world, PointInTime::Latest).await, "b later");
}

#[tokio::test]
async fn no_time_is_restored_at_which_a_restore_was_filling_the_database() {
    let fence = |world: &mut World, token, is_closed| {
        world.execute(0, &[]);
        let index = world.shards[0].engine.index();
        let mark = FenceMark { database: world.id, index, time_ms: world.time_ms, token, is_closed };
        world.shards[0].lineage.fences.push(mark);
    };
    let mut world = counting(2).await;
    fence(&mut world, 5, true);
    world.write("FLUSHALL;SET half 1");
    world.next_second().await;
    assert!(complaint(&world, PointInTime::Latest).await.contains("had not finished filling it"));
    fence(&mut world, 6, true);
    world.write("FLUSHALL;SET half 1");
    world.next_second().await;
    assert_eq!(refused(&world, 9, "has not uploaded").await, [Some(1999), None]);
    let range = crate::prune(&world.store, &world.map, true).await.unwrap().ranges[&world.id];
    assert_eq!((range.until_ms, range.is_growing), (START_MS + 1999, true));
    world.write("SET whole 1");
    fence(&mut world, 7, false);
    world.next_second().await;
    assert_eq!(refused(&world, 3, "had not finished filling it").await, [Some(1999), Some(4000)]);
    assert_eq!(names(&world, PointInTime::Latest).await, "half whole");
    let flushes = list_events(&world.store, None, 0).await.unwrap();
    assert_eq!(flushes[0].words().0, "rewind");
    assert_eq!(names(&world, PointInTime::Before(flushes[0].id())).await, "b");
    assert!(
        complaint(&world, PointInTime::Before(flushes[1].id())).await.contains("had not finished filling it")
    );
}

#[tokio::test]
async fn a_time_comes_with_a_warning_from_the_last_equal_check_to_the_backup_after_a_repair() {
    let mut world = World::new(false, WEEK_MS);
    world.back_up().await;
    let mut backups = Vec::new();
    for _ in 0..3 {
        live(&mut world, "n", &[1; 4]).await;
        backups.push(world.back_up().await);
    }
    let warned = async |copies: [(u64, u64, bool); 3]| {
        for (name, (equal_ms, repaired_ms, diverged)) in backups.iter().zip(copies) {
            edit(&world, name, |manifest| {
                manifest.databases[0].diverged = diverged;
                let shard = &mut manifest.databases[0].shards[0];
                (shard.equal_ms, shard.repaired_ms, shard.diverged) = (equal_ms, repaired_ms, diverged);
            })
            .await;
        }
        let mut seconds = Vec::new();
        for number in [1, 3, 5, 7, 9] {
            find(&world, second(number)).await.unwrap();
            if world.notes.lock().drain(..).any(|note| note.contains("had diverged")) {
                seconds.push(number);
            }
        }
        seconds
    };
    let equal = (START_MS + 2000, 0, false);
    let repaired = (START_MS + 7500, START_MS + 6000, false);
    assert_eq!(warned([equal; 3]).await, [0; 0]);
    assert_eq!(warned([equal, repaired, repaired]).await, [3, 5, 7]);
    assert_eq!(warned([equal, equal, (equal.0, 0, true)]).await, [3, 5, 7, 9]);
}

#[tokio::test]
async fn a_time_comes_with_a_warning_if_the_cluster_time_was_off_the_clocks() {
    let mut world = counting(1).await;
    world.wall_offset_ms = 20_000;
    count(&mut world, 1).await;
    find(&world, second(0)).await.unwrap();
    assert_eq!(world.notes.lock().pop(), None);
    find(&world, second(1)).await.unwrap();
    let warning = world.notes.lock().pop().unwrap();
    assert!(
        warning.contains("20000 ms ahead") && warning.contains(&crate::format_time(START_MS + 21_000)),
        "{warning}"
    );
}
