mod creation;
mod histories;
mod pruning;
mod world;

use meridian_command::{EngineCommand, wire};
use meridian_engine::{ChangeRun, Plain, RdbFile};
use meridian_topology::{ClusterId, User};
use object_store::ObjectStoreExt;

use super::*;
use crate::KeySource;
use world::{Data, START_MS, World, call, data};

const WEEK_MS: u64 = 7 * 86_400_000;
const LIBRARY: &[u8] = b"#!lua name=lib\nredis.register_function('f', function() return 1 end)";

async fn find(world: &World, point: PointInTime) -> Result<RestorePoint, BackupError> {
    Box::pin(RestorePoint::find(&world.store, "shop", point, None)).await
}

async fn restored(world: &World, point: PointInTime) -> Result<Data, BackupError> {
    Ok(data(find(world, point).await?.items(&world.store).await?, 0))
}

/// The names of the keys at a point, separated by spaces.
async fn names(world: &World, point: PointInTime) -> String {
    restored(world, point).await.unwrap().into_keys().map(|(_, key)| key).collect::<Vec<_>>().join(" ")
}

/// Asserts that a second of the world is refused, and that the nearest times do work. Returns them since the start.
async fn refused(world: &World, second: u64, complaint: &str) -> [Option<u64>; 2] {
    let error = restored(world, PointInTime::At(START_MS + second * 1000)).await.unwrap_err();
    assert!(error.to_string().contains(complaint), "{error}");
    let BackupError::Unrestorable { earlier_ms, later_ms, .. } = error else { panic!("{error}") };
    for time_ms in [earlier_ms, later_ms].into_iter().flatten() {
        keys_at(&world.store, "shop", time_ms).await.unwrap();
    }
    [earlier_ms, later_ms].map(|time_ms| time_ms.map(|time_ms| time_ms - START_MS))
}

/// A world with a backup at its start, whose key `b` has counted these seconds.
async fn counting(seconds: u64) -> World {
    let mut world = World::new(false, WEEK_MS);
    world.back_up().await;
    count(&mut world, seconds).await;
    world
}

async fn count(world: &mut World, seconds: u64) {
    for _ in 0..seconds {
        world.write("RPUSH b x");
        world.next_second().await;
    }
}

#[tokio::test]
async fn every_second_comes_back_through_a_slot_move_overlaps_and_passes() {
    for is_encrypted in [false, true] {
        let mut world = World::new(is_encrypted, WEEK_MS);
        let mut history = Vec::new();
        world.write("SET a 1;SET lease 1 PX 1500;SADD set x");
        world.back_up().await;
        world.execute(0, &[wire::record(EngineCommand::FunctionLoad, &[LIBRARY]).to_vec()]);
        for (second, lines) in [
            "INCR a;PEXPIRE lease 4500;XADD log * f v",
            "SADD set y z;SPOP set;MOVE a 1;RPUSH {a}list 1",
            "RPUSH {a}list 2;SWAPDB 0 1;INCR a",
            "SWAPDB 0 1;HSET b f v",
            "RPUSH {a}list 3;HSET b g v",
            "FLUSHDB;SET a 9",
        ]
        .into_iter()
        .enumerate()
        {
            match second {
                2 => world.spread(),
                4 => drop(world.back_up().await),
                _ => {}
            }
            // A deposed leader uploads a shorter segment with the same start.
            let earlier = world.take_run(0);
            let mut late = world.shards[0].run.clone();
            (late.first, late.batches) = (earlier.first, earlier.batches.clone());
            world.shards[0].run = late;
            world.upload_run(0, earlier).await;
            world.write(lines);
            history.push(world.next_second().await);
        }
        for (time_ms, wanted) in &history {
            assert_eq!(&data(keys_at(&world.store, "shop", *time_ms).await.unwrap(), 0), wanted, "{time_ms}");
        }
        let (time_ms, wanted) = &history[3];
        let mut point = find(&world, PointInTime::At(*time_ms)).await.unwrap();
        assert!(point.load_within(&world.store, u64::MAX).await);
        let in_memory = point.items(&world.store).await.unwrap();
        assert_eq!(&data(in_memory.clone(), 0), wanted);
        assert!(!point.load_within(&world.store, 1).await);
        let scratch = tempfile::tempdir().unwrap();
        world.store.scratch = scratch.path().to_owned();
        point.limit_memory(1);
        assert_eq!(
            point.items(&world.store).await.unwrap(),
            in_memory,
            "a repeated restore has the same order"
        );
        assert_eq!(scratch.path().read_dir().unwrap().count(), 1, "the keys are in a tree");
        drop(point);
        assert_eq!(scratch.path().read_dir().unwrap().count(), 0);
        assert_eq!(restored(&world, PointInTime::Latest).await.unwrap(), history[5].1);
        if is_encrypted {
            world.store.master_keys = None;
            assert!(matches!(restored(&world, PointInTime::Latest).await, Err(BackupError::Invalid(_))));
        }
    }
}

#[tokio::test]
async fn a_prepared_transaction_holds_back_only_its_own_database() {
    for is_own in [false, true] {
        let mut world = counting(1).await;
        let since_ms = world.time_ms;
        world.write("SET later x");
        world.time_ms += 5000;
        let held_back = [DatabaseId(world.id.0 + u32::from(!is_own))].into();
        let run = ChangeRun { time_ms: since_ms, lag_ms: 5000, held_back, ..world.take_run(0) };
        assert_eq!(ChangeRun::decode(&run.encode().into()).unwrap(), run);
        world.upload_run(0, run).await;
        assert_eq!(restored(&world, PointInTime::At(since_ms + 4000)).await.is_ok(), !is_own);
        assert_eq!(names(&world, PointInTime::Latest).await, if is_own { "b" } else { "b later" });

        // The end of the old timeline must not pass for the end of the archive.
        world.shards[0].timeline = 2;
        world.time_ms += 1000;
        let run = ChangeRun { time_ms: since_ms, lag_ms: 6000, ..world.take_run(0) };
        world.upload_run(0, run).await;
        assert!(restored(&world, PointInTime::Latest).await.is_err());
    }
}

#[tokio::test]
async fn a_segment_that_is_missing_damaged_or_foreign_ends_the_chain() {
    let mut world = counting(4).await;
    world.back_up().await;
    count(&mut world, 1).await;
    let (name, path) = world.segments(0).await.remove(2);
    let whole = world.bucket.get(&path).await.unwrap().bytes().await.unwrap();
    let nearest = [Some(1999), Some(4000)];

    world.bucket.put(&path, whole.slice(..whole.len() - 1).into()).await.unwrap();
    assert_eq!(refused(&world, 3, "its size differs").await, nearest);
    world.bucket.delete(&path).await.unwrap();
    assert_eq!(refused(&world, 2, "lacks the segment of shard 1").await, nearest);
    // Another history of the shard has the same log indexes.
    world.shards[0].timeline = 2;
    let foreign = ChangeRun {
        first: name.first,
        last: name.last,
        time_ms: name.resolved_ms + 1,
        ..ChangeRun::default()
    };
    world.upload_run(0, foreign).await;
    assert_eq!(refused(&world, 3, "lacks the segment").await, nearest);
    let (_, foreign) = world.segments(0).await.pop().unwrap();
    world.bucket.copy(&foreign, &path).await.unwrap();
    assert_eq!(refused(&world, 3, "belong under another name").await, nearest);
    world.upload().await;
    assert_eq!(refused(&world, 5, "was recovered").await, [Some(4999), None]);

    // Only the replay reads the blocks.
    let mut flipped = whole.to_vec();
    *flipped.last_mut().unwrap() ^= 1;
    world.bucket.put(&path, flipped.into()).await.unwrap();
    let mut point = find(&world, PointInTime::At(START_MS + 3000)).await.unwrap();
    assert!(matches!(point.items(&world.store).await, Err(BackupError::Segment { .. })));
}

#[tokio::test]
async fn a_time_outside_the_archive_or_in_a_gap_is_refused_with_the_nearest() {
    let mut world = World::new(false, WEEK_MS);
    assert!(
        restored(&world, PointInTime::Latest).await.unwrap_err().to_string().contains("there is no archive")
    );
    count(&mut world, 1).await;
    world.back_up().await;
    assert_eq!(names(&world, PointInTime::Latest).await, "b", "a base needs no segment");
    count(&mut world, 2).await;
    assert_eq!(refused(&world, 0, "or its oldest backup").await, [None, Some(1000)]);
    assert_eq!(refused(&world, 3, "has not uploaded").await, [Some(2999), None]);

    world.write("RPUSH b lost");
    world.lose().await;
    count(&mut world, 2).await;
    world.back_up().await;
    count(&mut world, 1).await;
    assert_eq!(refused(&world, 4, "were lost").await, [Some(2999), Some(5000)]);

    world.shards[0].engine.limit_changes(0);
    world.write(&format!("SET b {}", "x".repeat(500)));
    world.write("COPY b {b}copy");
    world.next_second().await;
    assert_eq!(refused(&world, 6, "too large").await, [Some(5999), None]);

    world.back_up().await;
    world.next_second().await;
    world.shards[0].run.unrecorded.insert(world.id);
    world.next_second().await;
    assert_eq!(refused(&world, 8, "archive was off").await, [Some(7999), None]);
}

#[tokio::test]
async fn the_latest_time_is_refused_behind_a_hole() {
    let mut world = counting(4).await;
    let (_, path) = world.segments(0).await.remove(2);
    let whole = world.bucket.get(&path).await.unwrap().bytes().await.unwrap();
    let nearest = async |world: &World| match find(world, PointInTime::Latest).await.unwrap_err() {
        BackupError::Unrestorable { earlier_ms, .. } => earlier_ms.unwrap() - START_MS,
        error => panic!("{error}"),
    };
    world.bucket.delete(&path).await.unwrap();
    assert_eq!(nearest(&world).await, 1999);
    world.bucket.put(&path, whole.slice(1..).into()).await.unwrap();
    assert_eq!(nearest(&world).await, 1999);
    world.bucket.put(&path, whole.into()).await.unwrap();
    assert_eq!(find(&world, PointInTime::Latest).await.unwrap().time_ms(), START_MS + 3999);
    world.lose().await;
    assert_eq!(nearest(&world).await, 3999);
}

#[tokio::test]
async fn moved_slots_need_the_segments_of_their_new_shard() {
    let mut world = counting(2).await;
    world.spread();
    world.write("SET a 1");
    count(&mut world, 2).await;
    let segments = world.segments(1).await;
    world.bucket.delete(&segments[0].1).await.unwrap();
    world.bucket.delete(&segments[3].1).await.unwrap();
    assert_eq!(refused(&world, 3, "shard 2 has not uploaded").await, [Some(2999), None]);
    world.bucket.delete(&segments[2].1).await.unwrap();
    assert_eq!(refused(&world, 2, "slots have moved").await, [Some(1999), None]);
}

#[tokio::test]
async fn the_time_before_a_slot_move_is_restored_although_a_transaction_has_stamped_it_ahead() {
    let mut world = counting(1).await;
    let now_ms = world.time_ms;
    let head = wire::PrepareHead {
        id: wire::TransactionId { age_ms: now_ms, number: 2, expires_ms: now_ms + 60_000 },
        kind: wire::PrepareKind::Commands,
        patience_ms: 300,
        epoch: 1,
        shards: vec![meridian_topology::ShardId(1)],
    };
    // The writes of a program that has run at the time of a faster shard.
    let terms = [0, now_ms + 500, 0, 0, 0, 0].map(u64::to_le_bytes).concat();
    let prepare = wire::record(EngineCommand::TxPrepare, &[b"", &call("SET a 1"), &head.encode(), &terms]);
    world.execute(0, &[prepare.to_vec()]);
    world.spread();
    world.upload().await;
    assert_eq!(names(&world, PointInTime::At(now_ms + 499)).await, "b");
}

#[tokio::test]
async fn a_restore_before_an_event_loses_nothing_that_the_event_has_deleted() {
    let mut world = World::new(false, WEEK_MS);
    world.back_up().await;
    world.write("SET a 1;SET b 1;FLUSHALL;SET c 1;FLUSHDB;SET d 1");
    world.time_ms += 1;
    world.spread();
    // The second shard flushes later, and takes a write until then.
    world.execute(0, &[call("SET b 2"), call("FLUSHALL"), call("SET {b}after 1")]);
    world.time_ms += 50;
    let all = [call("SET {a}undone 1"), call("FLUSHALL")].concat();
    world.execute(1, &[call("SET a 2"), wire::record(EngineCommand::ExecuteAll, &[b"", &all]).to_vec()]);
    world.time_ms += 1;
    let run = world.take_run(0);
    world.upload_run(0, run).await;
    let partial = list_events(&world.store, None, 0).await.unwrap().pop().unwrap().id();
    assert!(
        find(&world, PointInTime::Before(partial)).await.is_err(),
        "the second shard's part is not uploaded"
    );
    world.next_second().await;
    world.back_up().await;
    world.write("SWAPDB 0 3");
    world.next_second().await;

    let events = list_events(&world.store, Some("shop"), 0).await.unwrap();
    let found: Vec<_> =
        events.iter().map(|event| (event.kind, event.keys.unwrap(), event.time_ms - START_MS)).collect();
    let all = EventKind::FlushAll;
    let swap = EventKind::SwapDb([0, 3]);
    assert_eq!(found, [(all, 2, 0), (EventKind::FlushDb(0), 1, 0), (all, 4, 1), (swap, 1, 1052)]);
    assert_eq!((events[1].id().to_string(), events[2].id()), ("e1.1.2.2".to_owned(), partial));
    for (event, wanted) in events.iter().zip(["a b", "c", "a b d", "{b}after"]) {
        assert_eq!(names(&world, PointInTime::Before(event.id().to_string().parse().unwrap())).await, wanted);
    }
    assert_eq!(list_events(&world.store, None, START_MS + 1000).await.unwrap(), events[3..]);
    let unknown = find(&world, PointInTime::Before("e1.1.1".parse().unwrap())).await.unwrap_err();
    assert!(unknown.to_string().contains("has no event e1.1.1"), "{unknown}");
    for malformed in ["", "e41", "1.1.1", "e1.1.1.1", "e1.1.1.0", "e1.1.+1", "e1.1.1.2.3"] {
        assert!(malformed.parse::<EventId>().is_err(), "{malformed}");
    }
}

#[tokio::test]
async fn a_dropped_database_comes_back_beside_its_successor_without_revoked_users() {
    let mut world = World::new(true, WEEK_MS);
    let edit = |world: &mut World, user: &str, connections| {
        world.map.databases.update(world.id, |database| {
            database.users = [(user.into(), User::default())].into();
            database.limits.connections = connections;
        });
    };
    edit(&mut world, "revoked", 1);
    world.back_up().await;
    edit(&mut world, "revoked", 2);
    count(&mut world, 2).await;
    edit(&mut world, "kept", 3);
    count(&mut world, 1).await;
    world.spread();
    world.write("SET a 1");
    edit(&mut world, "last", 3);
    // From this format on, a drop leaves the last users in the archive.
    world.map.format = meridian_topology::Format::NEWEST;
    world.drop_database().await;
    assert_eq!(names(&world, PointInTime::Latest).await, "a b");
    world.time_ms += 2000;
    world.create();
    world.back_up().await;
    world.write("SET new 1");
    world.next_second().await;

    let events = list_events(&world.store, Some("shop"), 0).await.unwrap();
    assert_eq!(
        events.iter().map(|event| (event.kind, event.keys)).collect::<Vec<_>>(),
        [(EventKind::Drop, None)]
    );
    assert_eq!(names(&world, PointInTime::Before(events[0].id())).await, "a b");
    assert_eq!(names(&world, PointInTime::At(START_MS + 5000)).await, "new");
    assert_eq!(refused(&world, 4, "it was dropped at").await, [Some(3000), Some(5000)]);
    let saved =
        find(&world, PointInTime::At(START_MS + 1000)).await.unwrap().described(&world.store).await.unwrap();
    assert_eq!(saved.settings.check().unwrap().spec.limits.connections, 2);
    assert_eq!(last_users(&world, PointInTime::At(START_MS + 1000)).await, ["last"]);
}

/// The names of the users that a restore to a point takes.
async fn last_users(world: &World, point: PointInTime) -> Vec<String> {
    let point = find(world, point).await.unwrap();
    let finder = PointFinder::new(&world.store, world.store.list().await.unwrap());
    let last = finder.last_users(point.base(), &point.base().manifest.databases[0]).await.unwrap();
    last.users.iter().map(|user| String::from_utf8(user.change().name).unwrap()).collect()
}

#[tokio::test]
async fn clusters_that_share_a_destination_are_told_apart_by_a_backup() {
    let mut world = World::new(false, WEEK_MS);
    let own = world.map.cluster;
    let other = ClusterId(8 << 120);
    let name = world.back_up().await;
    world.map.cluster = other;
    world.back_up().await;
    world.time_ms += 1;
    let run = world.take_run(0);
    for cluster in [own, other] {
        world.map.cluster = cluster;
        world.upload_run(0, run.clone()).await;
    }
    let point = PointInTime::At(START_MS);
    assert!(find(&world, point).await.unwrap_err().to_string().contains("several clusters"));
    assert_eq!(RestorePoint::find(&world.store, "shop", point, Some(&name)).await.unwrap().base().name, name);
}

#[tokio::test]
async fn a_file_has_the_matching_keys_and_a_cluster_gets_large_ones_in_pieces() {
    let mut world = counting(0).await;
    world.write(&format!(
        "SET other 1;HSET user:1 f v;HEXPIRE user:1 99 FIELDS 1 f;RPUSH user:2{}",
        " x".repeat(9000)
    ));
    let (time_ms, mut wanted) = world.next_second().await;
    let mut point = find(&world, PointInTime::At(time_ms)).await.unwrap();
    let mut throttle = ByteThrottle::new(0);
    let store = &world.store;
    let base = point.base().clone();
    let mut file = Vec::new();
    let mut pieces = 0;
    let count = async |items: Vec<RdbItem>| {
        pieces += items.iter().filter(|item| matches!(item, RdbItem::Piece { .. })).count();
        Ok(())
    };
    point.read(store, true, &mut throttle, count).await.unwrap();
    assert_eq!(pieces, 2);
    let saved = &base.manifest.databases[0];
    let point = Some(&mut point);
    let pattern = Some(&b"user:*"[..]);
    let mut source = KeySource { store, backup: &base.name, saved, point, pattern, throttle: &mut throttle };
    assert_eq!(source.write_file(&mut file).await.unwrap(), 2);
    assert!(file.starts_with(b"REDIS0012"), "a field has an expiry");
    let mut file = RdbFile::open(&file[..]).unwrap();
    wanted.retain(|_, (value, _)| !matches!(value, Plain::Text(_)));
    assert_eq!(data(std::iter::from_fn(|| file.next_item().unwrap()).collect(), 0), wanted);
}

#[tokio::test(start_paused = true)]
async fn a_job_fails_a_wrong_archive_but_not_a_late_one() {
    let mut world = counting(1).await;
    world.write("SET a 1 PX 500;SADD set x y;XADD log * f v;XGROUP CREATE log g 0");
    world.spread();
    world.time_ms += 600;
    world.write("INCR b2");
    let name = world.back_up().await;
    assert_eq!(world.test_archive(&name).await, None);
    assert!(world.notes.lock().pop().unwrap().contains("was not tested"));
    world.write("INCR later");
    world.next_second().await;
    assert_eq!((world.test_archive(&name).await, world.notes.lock().pop()), (None, None));
    let idle = world.back_up().await;
    assert_eq!((world.test_archive(&idle).await, world.notes.lock().pop()), (None, None));

    // A change that leaves no record.
    let before_ms = world.time_ms;
    world.write("RPUSH b planted-secret");
    world.shards[0].run.batches.clear();
    world.next_second().await;
    let name = world.back_up().await;
    world.next_second().await;
    let error = world.test_archive(&name).await.unwrap();
    assert!(error.contains("differ") && !error.contains("planted"), "{error}");
    find(&world, PointInTime::At(before_ms)).await.unwrap();
    assert!(world.notes.lock().pop().unwrap().contains("has failed"));
    assert_eq!(
        crate::prune(&world.store, &world.map, true).await.unwrap().ranges[&world.id].from_ms,
        before_ms + 1000
    );

    count(&mut world, 2).await;
    let name = world.back_up().await;
    let (_, path) = world.segments(0).await.into_iter().nth_back(1).unwrap();
    world.bucket.delete(&path).await.unwrap();
    assert!(world.test_archive(&name).await.unwrap().contains("lacks the segment"));
    world.lose().await;
    let name = world.back_up().await;
    assert_eq!(world.test_archive(&name).await, None, "a gap has its own alert");
}
