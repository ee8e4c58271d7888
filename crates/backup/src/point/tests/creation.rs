//! A database without a backup is restored from its creation.

use meridian_topology::Format;

use super::*;

/// A world whose only backup has an earlier `shop`. The present one was created at its fourth second, and has the key `new`.
async fn recreated(is_encrypted: bool) -> World {
    let mut world = World::new(is_encrypted, WEEK_MS);
    world.map.format = Format::NEWEST;
    world.back_up().await;
    count(&mut world, 2).await;
    world.drop_database().await;
    world.time_ms += 2000;
    world.create();
    world.write("SET new 1");
    world
}

#[tokio::test]
async fn every_second_since_the_creation_comes_back_through_a_slot_move() {
    for is_encrypted in [false, true] {
        let mut world = recreated(is_encrypted).await;
        let mut history = vec![world.next_second().await];
        world.spread();
        for lines in ["INCR a;RPUSH b x", "INCR a;DEL new"] {
            world.write(lines);
            history.push(world.next_second().await);
        }
        for (time_ms, wanted) in &history {
            assert_eq!(&restored(&world, PointInTime::At(*time_ms)).await.unwrap(), wanted, "{time_ms}");
        }
        let ambiguous = find(&world, PointInTime::Latest).await.unwrap_err().to_string();
        assert!(ambiguous.contains("created-1004000-2"), "{ambiguous}");
        let latest =
            RestorePoint::find(&world.store, "shop", PointInTime::Latest, Some("created-1004000-2")).await;
        assert_eq!(data(latest.unwrap().items(&world.store).await.unwrap(), 0), history[2].1);
        assert_eq!(names(&world, PointInTime::At(START_MS + 1000)).await, "b", "the earlier database");
    }
}

#[tokio::test]
async fn a_creation_is_no_base_without_the_segment_of_its_first_write() {
    let mut world = recreated(false).await;
    world.next_second().await;
    let (_, first) = world.segments(0).await.pop().unwrap();
    world.map.databases.update(world.id, |database| database.limits.connections = 1);
    count(&mut world, 2).await;
    world.bucket.delete(&first).await.unwrap();
    let outcome = restored(&world, PointInTime::At(START_MS + 6000)).await;
    assert!(outcome.is_err(), "{outcome:?}");
}

#[tokio::test]
async fn the_contents_of_a_destination_have_the_databases_that_only_its_archive_knows() {
    let mut world = recreated(false).await;
    world.next_second().await;
    let finder = PointFinder::new(&world.store, world.store.list().await.unwrap());
    let contents = finder.contents(None).await.unwrap();
    let [earlier, present] = &contents.databases[..] else { panic!("{contents:?}") };
    assert!(earlier.copies.is_ok() && earlier.dropped_ms.is_some(), "{earlier:?}");
    assert!(present.copies.is_err() && present.dropped_ms.is_none(), "{present:?}");
    let base = finder.creation_of(present).await.unwrap().unwrap();
    assert_eq!(base.manifest.databases[0].id, Some(world.id.0));
}

#[tokio::test]
async fn a_database_whose_first_segment_is_lost_or_damaged_is_not_passed_over() {
    for (is_damaged, wanted) in [(false, &["shop", "shop"][..]), (true, &["shop", "shop", "(unknown)"])] {
        let mut world = recreated(false).await;
        world.next_second().await;
        let (_, first) = world.segments(0).await.pop().unwrap();
        count(&mut world, 1).await;
        if is_damaged {
            drop(world.bucket.put(&first, vec![0; 100].into()).await.unwrap())
        } else {
            world.bucket.delete(&first).await.unwrap()
        }
        let finder = PointFinder::new(&world.store, world.store.list().await.unwrap());
        let databases = finder.contents(None).await.unwrap().databases;
        assert_eq!(databases.iter().map(|one| one.name.as_str()).collect::<Vec<_>>(), wanted);
        assert!(databases[1].copies.is_err() && finder.creation_of(&databases[1]).await.unwrap().is_none());
    }
}
