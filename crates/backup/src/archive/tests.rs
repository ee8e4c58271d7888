use std::{sync::Arc, time::Duration};

use meridian_cipher::MasterKeys;
use meridian_command::{EngineCommand, wire};
use meridian_engine::{
    ArchiveSink, ArchiveTarget, Branch, ChangeRun, Engine, Lineage,
    entry::{Builder, Header, SectionHead},
};
use meridian_topology::{
    BackupSchedule, ClusterMap, Database, DatabaseId, Retention, ShardId, SlotMap, User,
};
use object_store::{
    ObjectStoreExt,
    memory::InMemory,
    path::Path,
    throttle::{ThrottleConfig, ThrottledStore},
};

use super::*;
use crate::{BackupError, BackupReporter, BackupStore};

const SHOP: DatabaseId = DatabaseId(1);
/// It has left the cluster map.
const FORGOTTEN: DatabaseId = DatabaseId(2);
const SECRET: &[u8] = b"planted-secret";

fn store(bucket: &Arc<InMemory>, is_encrypted: bool) -> BackupStore {
    let keys = if is_encrypted { MasterKeys::parse("a".repeat(64).as_bytes()).ok() } else { None };
    let objects = Arc::<InMemory>::clone(bucket);
    BackupStore::in_bucket("s3://b/p", objects, Path::from("p"), BackupReporter::new(|_| ())).with_keys(keys)
}

fn target(key: Option<String>) -> ArchiveTarget {
    let mut shop = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
    shop.users.insert(SECRET.into(), User::default());
    let mut map = ClusterMap { databases: [(SHOP, shop.into())].into(), ..ClusterMap::default() };
    let destination = "s3://b/p".to_owned();
    let keep = Retention([1, 0, 0, 0]);
    map.backups.schedule = Some(BackupSchedule {
        destination,
        every_ms: 1000,
        at_ms: None,
        keep,
        key,
        declines_key: false,
        archive_ms: Some(1000),
        marker: None,
    });
    let branches = [(0, 70), (3, 71), (5, 72)].map(|(first, id)| Branch { first, id }).into();
    let lineage = Lineage { branches, fences: Vec::new() };
    ArchiveTarget {
        map: Arc::new(map),
        shard: ShardId(1),
        timeline: 4,
        lineage,
        newest_database: None,
        wall_offset_ms: 0,
    }
}

/// The entries 1 to 3: a write to each database, and a flush of the first. An entry's time is its index in seconds.
fn run() -> ChangeRun {
    let mut engine = Engine::new(7);
    let mut run = ChangeRun { first: 1, last: 3, time_ms: 3000, ..ChangeRun::default() };
    let set = wire::record(EngineCommand::Set, &[SECRET, SECRET]);
    let entries = [(SHOP, set.clone()), (FORGOTTEN, set), (SHOP, wire::record(EngineCommand::Flushall, &[]))];
    for (index, (database, record)) in (1..).zip(entries) {
        engine.record_changes(database, true);
        let mut entry = Builder::new(Header { time_ms: index * 1000, seed: 0 });
        entry.section(SectionHead { database, count: 1, ..SectionHead::default() }, &record);
        run.batches.push((index, engine.apply(index, &entry.finish()).unwrap().changes[0].bytes().clone()));
    }
    run
}

#[tokio::test]
async fn a_segment_is_read_by_database_and_no_damage_passes() {
    for is_encrypted in [false, true] {
        let bucket = Arc::new(InMemory::new());
        let reader = store(&bucket, is_encrypted);
        let own = Arc::clone(&bucket);
        let writer = ArchiveWriter::new(move |_| Ok(store(&own, is_encrypted)));
        let target = target(reader.master_keys.as_ref().map(|keys| keys.current().to_string()));
        let cluster = target.map.cluster.to_string();
        let drop =
            ChangeRun { first: 4, last: 6, time_ms: 6000, dropped: [SHOP].into(), ..ChangeRun::default() };
        assert_eq!(writer.upload(&target, run(), 0).await, Ok(false));
        writer.upload(&target, drop, 0).await.unwrap();
        writer.record_gap(&target, 7, 9, 9000).await.unwrap();
        assert_eq!(writer.stored_after(&target, 0).await, Ok(Some((6, 5999))));
        assert_eq!(writer.stored_after(&target, 6).await, Ok(None));
        assert_eq!(writer.last_stored(&target, 0).await, Ok(Some((6, 72))));
        assert_eq!(writer.last_stored(&target, 6).await, Ok(None));

        let listed = reader.list_archive(&cluster).await.unwrap();
        let names = listed.iter().map(|ListedObject { name, .. }| (name.first, name.last, name.is_gap));
        assert!(names.eq([(1, 3, false), (4, 6, false), (7, 9, true)]));
        let second = reader.segment_index(&cluster, &listed[1]).await.unwrap().databases.remove(0);
        assert_eq!((&second.events[0].change, second.description), (&ArchiveChange::Dropped, None));
        let read = async |object: &ListedObject| -> Result<_, BackupError> {
            let index = reader.segment_index(&cluster, object).await?;
            let mut all = Vec::new();
            for blocks in &index.databases {
                let key = reader.block_key(blocks).await?;
                let batches = reader.segment_changes(&index, blocks, key.as_ref()).await?;
                all.push((batches, reader.segment_description(&index, blocks, key.as_ref()).await?));
            }
            Ok((index, all))
        };
        let (index, all) = read(&listed[0]).await.unwrap();
        assert_eq!(index.branches, [[0, 70], [3, 71]]);
        let change = ArchiveChange::Flush { db_index: None, keys: 1 };
        assert_eq!(index.databases[0].events, [ArchiveEvent { index: 3, record: 0, time_ms: 3000, change }]);
        assert_eq!((index.databases[0].times_ms, &index.databases[1].name), (Some([1000, 3000]), &None));
        let batches = all.iter().flat_map(|(batches, _)| batches).map(|batch| batch.bytes().clone());
        assert!(batches.eq([0, 2, 1].map(|at| run().batches[at].1.clone())));
        assert_eq!(all[0].1.as_ref().map(|described| described.users.len()), Some(1));

        let path = |name: ArchiveObject| Path::from(format!("p/{}", name.path(&cluster)));
        let whole = bucket.get(&path(listed[0].name)).await.unwrap().bytes().await.unwrap().to_vec();
        assert_eq!(whole.windows(SECRET.len()).any(|text| text == SECRET), !is_encrypted);
        let mut damaged = vec![(ArchiveObject { timeline: 5, ..listed[0].name }, whole.clone())];
        for at in (0..whole.len()).step_by(7) {
            let mut flipped = whole.clone();
            flipped[at] ^= 1;
            damaged.extend([(listed[0].name, flipped), (listed[0].name, whole[..at].to_vec())]);
        }
        for (name, contents) in damaged {
            let object = ListedObject { name, bytes: contents.len() as u64 };
            bucket.put(&path(name), contents.into()).await.unwrap();
            assert!(matches!(read(&object).await, Err(BackupError::Segment { .. })), "{object:?}");
        }
    }
}

#[tokio::test]
async fn an_encrypting_schedule_uploads_nothing_without_its_key() {
    let bucket = Arc::new(InMemory::new());
    let reader = store(&bucket, false);
    let writer = ArchiveWriter::new(move |_| Ok(store(&bucket, true)));
    let target = target(Some("other".to_owned()));
    assert!(
        writer.upload(&target, run(), 0).await.unwrap_err().contains("lacks the schedule's backup key other")
    );
    assert_eq!(reader.list_archive(&target.map.cluster.to_string()).await.unwrap(), []);
}

/// How long the first segment of a new leader takes, which describes 2,000 databases, if each read takes `latency`.
async fn first_upload(latency: Duration) -> Duration {
    let config = ThrottleConfig { wait_get_per_call: latency, ..ThrottleConfig::default() };
    let bucket = Arc::new(ThrottledStore::new(InMemory::new(), config));
    let masters = || MasterKeys::parse("a".repeat(64).as_bytes()).unwrap();
    let mut target = target(Some(masters().current().to_string()));
    for id in 10..2010 {
        let database = Database::new(&format!("db{id}"), SlotMap::spread(&[ShardId(1)]));
        Arc::make_mut(&mut target.map).databases.insert(DatabaseId(id), database.into());
    }
    let open = move |_: &BackupSchedule| {
        let store =
            BackupStore::in_bucket("s3://b/p", bucket.clone(), Path::from("p"), BackupReporter::new(|_| ()));
        Ok(store.with_keys(Some(masters())))
    };
    ArchiveWriter::new(open.clone()).upload(&target, run(), 0).await.unwrap();
    let begun = tokio::time::Instant::now();
    ArchiveWriter::new(open).upload(&target, ChangeRun { last: 4, ..run() }, 0).await.unwrap();
    begun.elapsed()
}

#[tokio::test(start_paused = true)]
async fn the_data_keys_of_many_databases_neither_delay_nor_stop_the_archive() {
    let usual = first_upload(Duration::from_millis(50)).await;
    assert!((Duration::from_millis(50)..Duration::from_secs(5)).contains(&usual), "{usual:?}");
    // Longer than the limit of a request.
    assert!(first_upload(Duration::from_secs(5)).await > Duration::from_secs(120));
}
