mod destination;
pub(crate) mod faulty_store;
mod unchanged;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_cipher::MasterKeys;
use meridian_command::rdb::RdbWriter;
use meridian_engine::{Dialect, Plain};
use meridian_proto::admin::{ProbeBackupsRequest, ProbeStep};
use meridian_topology::{
    BackupChange, BackupSchedule, ClusterId, Database, NodeId, Retention, ShardId, SlotMap, Traffic, User,
};
use object_store::{ObjectStore, ObjectStoreExt, path::Path};
use proptest::prelude::*;

use super::*;
use crate::{
    BackupReporter, BackupState, SavedShard, export, probe, prune, rotate_keys, verify, while_protected,
};
use faulty_store::{Fault, FaultyStore};

const DAY_MS: u64 = 86_400_000;
const SHOP: DatabaseId = DatabaseId(1);
const SECRET: &[u8] = b"planted-secret";
/// The shard of a database with this recovery time objective has diverged.
const DIVERGED: u64 = 99;

/// The body of an RDB file and its number of keys, for each database that can be copied.
/// The second map has the revisions of those that have one.
struct Files(BTreeMap<DatabaseId, (Vec<u8>, u64)>, BTreeMap<DatabaseId, u64>);

#[async_trait::async_trait]
impl SnapshotSource for Files {
    async fn snapshot(&self, listed: &ListedDatabase, _: &str) -> Result<Snapshot, BackupError> {
        let (body, keys) =
            self.0.get(&listed.id).cloned().ok_or(BackupError::Shard("it is down".to_owned()))?;
        let mut writer = RdbWriter::new(0);
        let head = writer.begin(0, "7.4.0", &[]);
        writer.add(&body);
        let chunks = [head, body, writer.end()].map(|chunk| Ok((Bytes::from(chunk), keys)));
        let diverged = listed.database.limits.rto_seconds == DIVERGED;
        let shard = SavedShard {
            diverged,
            revision: self.1.get(&listed.id).copied().unwrap_or(0),
            ..SavedShard::default()
        };
        Ok(Snapshot { shards: vec![shard], chunks: stream::iter(chunks).boxed() })
    }
}

#[async_trait::async_trait]
impl JobSource for Files {
    async fn is_dropped(&self, listed: &ListedDatabase) -> bool {
        listed.database.dropped
    }

    async fn positions(&self, _: &[DatabaseId]) -> BTreeMap<DatabaseId, Vec<SavedShard>> {
        let shard = |revision| vec![SavedShard { revision, index: 77, ..SavedShard::default() }];
        self.1.iter().map(|(id, revision)| (*id, shard(*revision))).collect()
    }
}

fn item(value: &Plain) -> Vec<u8> {
    value.item(Dialect::Redis, 3, SECRET, Some(5000))
}

fn masters(digits: &str) -> MasterKeys {
    let lines: String = digits.chars().map(|digit| digit.to_string().repeat(64) + "\n").collect();
    MasterKeys::parse(lines.as_bytes()).unwrap()
}

/// A cluster with two databases, which keeps two daily backups.
struct World {
    bucket: FaultyStore,
    store: BackupStore,
    files: Files,
    map: ClusterMap,
}

impl World {
    fn new(keys: Option<MasterKeys>) -> World {
        let mut map = ClusterMap { cluster: ClusterId(7 << 120), ..ClusterMap::default() };
        for (id, name) in [(DatabaseId::DEFAULT, "default"), (SHOP, "shop")] {
            let mut database = Database::new(name, SlotMap::spread(&[ShardId(1)]));
            database.users.insert(name.into(), User { rules: vec![SECRET.to_vec()], ..User::default() });
            map.databases.insert(id, database.into());
        }
        let key = keys.as_ref().map(|keys| keys.current().to_string());
        let schedule = BackupSchedule {
            destination: "s3://b".to_owned(),
            every_ms: DAY_MS,
            at_ms: None,
            keep: Retention([0, 2, 0, 0]),
            key,
            declines_key: false,
            archive_ms: None,
            marker: None,
        };
        map.backups.change(BackupChange::Schedule(Some(schedule)), 0).unwrap();
        map.update_backup_records(&ClusterMap::default(), 0);
        let files = Files(
            map.databases.keys().map(|id| (*id, (item(&Plain::Text(SECRET.to_vec())), 1))).collect(),
            BTreeMap::new(),
        );
        let bucket = FaultyStore::default();
        World { store: World::open(Arc::new(bucket.clone()), keys), bucket, files, map }
    }

    fn open(objects: Arc<dyn ObjectStore>, keys: Option<MasterKeys>) -> BackupStore {
        BackupStore::in_bucket("s3://b", objects, Path::default(), BackupReporter::new(|_| ()))
            .with_keys(keys)
    }

    /// The store without faults.
    fn sound(&self) -> BackupStore {
        World::open(Arc::clone(&self.bucket.objects) as _, self.store.master_keys.clone())
    }

    /// Assigns the next job, a day after the last one, and gives up any that is running.
    fn assign(&mut self) -> BackupJob {
        let number = self.map.backups.last_job + 1;
        let job = BackupJob { number, node: NodeId(1), generation: 1, begun_ms: number * DAY_MS };
        self.record(BackupOutcome { job: number - 1, ..BackupOutcome::default() });
        self.map.backups.change(BackupChange::Begin(job), 0).unwrap();
        job
    }

    fn record(&mut self, outcome: BackupOutcome) {
        self.map.backups.change(BackupChange::End(outcome), 0).unwrap();
    }

    async fn run(&self, job: BackupJob, stop: &CancellationToken) -> BackupOutcome {
        let listed = self.map.databases.iter().map(|(id, database)| ListedDatabase {
            id: *id,
            database: Database::clone(database),
            connections: 0,
            rate: 0,
            size: meridian_topology::Measured::Current(Default::default()),
            total: Traffic::default(),
            today: Traffic::default(),
            last_used_ms: BTreeMap::new(),
        });
        JobRun { store: &self.store, source: &self.files, map: &self.map, job, stop }
            .run(&listed.collect::<Vec<_>>())
            .await
    }

    async fn next_day(&mut self) -> BackupOutcome {
        let job = self.assign();
        let outcome = self.run(job, &CancellationToken::new()).await;
        self.record(outcome.clone());
        outcome
    }

    /// The job numbers of all backups, complete or not.
    async fn jobs(&self) -> Vec<u64> {
        let names = self.sound().names().await.unwrap();
        names.iter().map(|name| name.rsplit('-').next().unwrap().parse().unwrap()).collect()
    }

    /// Asserts that the last good backup of every database can be read whole, and that no manifest lacks a file.
    async fn check(&self) {
        let store = self.sound();
        for (id, record) in self.map.backups.databases.iter() {
            let Some(tested) = &record.tested else { continue };
            let backup = store.find(Some(&tested.name)).await.unwrap();
            let saved = backup.manifest.databases.iter().find(|saved| saved.id == Some(id.0)).unwrap();
            test_restore(&store, &backup.name, saved).await.unwrap();
        }
        let listed = store.list().await.unwrap();
        assert!(!listed.iter().any(|one| matches!(one.state, BackupState::Damaged(..))), "{listed:?}");
    }

    async fn objects(&self) -> Vec<(Path, Bytes)> {
        let objects = &self.bucket.objects;
        let read = |meta: object_store::ObjectMeta| async move {
            Ok((meta.location.clone(), objects.get(&meta.location).await?.bytes().await?))
        };
        objects.list(None).and_then(read).try_collect().await.unwrap()
    }
}

fn is_good(outcome: &BackupOutcome) -> [bool; 2] {
    [DatabaseId::DEFAULT, SHOP].map(|id| matches!(outcome.databases.get(&id), Some(BackupResult::Tested(_))))
}

#[tokio::test]
async fn a_database_that_fails_for_a_month_keeps_its_backups_and_discards_no_other() {
    let mut world = World::new(None);
    for _ in 1..=3 {
        assert_eq!(is_good(&world.next_day().await), [true, true]);
    }
    world.files.0.remove(&SHOP);
    for _ in 4..=33 {
        assert_eq!(is_good(&world.next_day().await), [true, false]);
    }
    assert_eq!(world.jobs().await, [2, 3, 32, 33]);
    let newest = world.store.find(None).await.unwrap();
    assert!(matches!(newest.check_has(&[]), Err(BackupError::Partial { .. })));
    assert!(newest.check_has(&["default".to_owned()]).is_ok());
    world.bucket.inject(|_| Some(Fault::Fail));
    assert!(world.next_day().await.error.is_some_and(|error| error.contains("injected fault")));
    world.check().await;
}

#[tokio::test]
async fn a_database_that_is_dropped_during_a_job_keeps_its_last_backup() {
    let mut world = World::new(None);
    world.next_day().await;
    world.map.drop_database("shop").unwrap();
    world.map.update_backup_records(&ClusterMap::default(), 0);
    for _ in 2..=3 {
        assert_eq!(world.next_day().await.databases.len(), 1);
    }
    let newest = world.store.find(None).await.unwrap();
    assert!(newest.manifest.databases.len() == 1 && newest.check_has(&[]).is_ok());
    assert_eq!(world.jobs().await, [1, 2, 3]);
}

#[tokio::test]
async fn the_test_finds_damage_and_values_that_do_not_restore() {
    let mut world = World::new(None);
    let members = |range: std::ops::Range<u32>| range.map(|number| number.to_string().into_bytes()).collect();
    // Large enough for pieces, in an order that is not the engine's.
    let large = item(&Plain::Set(members(0..9000)));
    let text = item(&Plain::Text(Vec::new()));
    world.files.0.insert(SHOP, (large, 1));
    assert_eq!(is_good(&world.next_day().await), [true, true]);
    for (body, keys, fault, complaint) in [
        (item(&Plain::Text(vec![7; 500])), 1, Some(Fault::Damage), "checksum is wrong"),
        (text.clone(), 2, None, "1 keys instead of 2"),
        (text.repeat(2), 2, None, "after 1 keys: BUSYKEY"),
        (item(&Plain::Set(vec![Vec::new(); 2])), 1, None, "after 0 keys: ERR"),
        ([&[99, 14], SECRET].concat(), 1, None, "a key cannot be parsed"),
    ] {
        world.files.0.insert(SHOP, (body, keys));
        world.bucket.inject(move |request| if request.ends_with("shop.rdb") { fault } else { None });
        let outcome = world.next_day().await;
        let result = &outcome.databases[&SHOP];
        assert!(matches!(result, BackupResult::TestFailed(error) if error.contains(complaint)), "{result:?}");
        assert!(is_good(&outcome)[0] && !format!("{result:?}").contains("planted"));
    }
    assert_eq!(world.jobs().await, [1, 5, 6]);
    world.check().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_lost_its_job_harms_nothing() {
    for is_told in [false, true] {
        let mut world = World::new(None);
        let old = world.assign();
        let new = world.assign();
        world.bucket.inject(|request| {
            (request.starts_with("PUT") && request.ends_with("-1/shop.rdb"))
                .then_some(Fault::Delay(Duration::from_secs(3600)))
        });
        let stop = CancellationToken::new();
        let (late, outcome) = tokio::join!(world.run(old, &stop), async {
            tokio::time::sleep(Duration::from_secs(60)).await;
            if is_told {
                stop.cancel();
            }
            world.run(new, &CancellationToken::new()).await
        });
        assert_eq!(is_good(&outcome), [true, true]);
        world.record(late);
        world.record(outcome);
        assert!(world.map.backups.databases[&SHOP].tested.as_ref().unwrap().name.ends_with("-2"));
        assert!(world.store.find(None).await.unwrap().name.ends_with("-2"));
        // The late job's backup has lost a file to pruning. Its other copy is good, and expires like any other.
        assert_eq!(world.jobs().await, if is_told { vec![2] } else { vec![1, 2] });
        world.next_day().await;
        assert_eq!(world.jobs().await, [2, 3], "told: {is_told}");
        world.check().await;
    }
}

#[tokio::test(start_paused = true)]
async fn pruning_spares_a_restore_whenever_it_begins() {
    for delay_s in [0, 2, 4] {
        let mut world = World::new(None);
        world.next_day().await;
        let first = world.store.find(None).await.unwrap();
        world.next_day().await;
        // Pruning reads the markers at second 1, deletes the manifest at second 3, and reads them again.
        world
            .bucket
            .inject(|request| request.starts_with("DELETE").then_some(Fault::Delay(Duration::from_secs(2))));
        let job = world.assign();
        let reader = world.sound();
        let pause = |seconds| tokio::time::sleep(Duration::from_secs(seconds));
        let restore = async {
            pause(delay_s).await;
            let read = async {
                pause(7200).await;
                verify(&reader, &first, &mut ByteThrottle::new(0)).await.unwrap()
            };
            let short = while_protected(&reader, &first, pause(0));
            tokio::join!(while_protected(&reader, &first, read), short).0.ok()
        };
        let (read, _) = tokio::join!(restore, async {
            pause(1).await;
            world.run(job, &CancellationToken::new()).await
        });
        assert_eq!(read, (delay_s < 3).then(|| vec![None, None]), "begun at second {delay_s}");
        assert_eq!(prune(&reader, &world.map, true).await.unwrap().backups.len(), usize::from(delay_s < 3));
        prune(&reader, &world.map, false).await.unwrap();
        assert_eq!(world.jobs().await, [2, 3]);
    }
}

#[tokio::test]
async fn pruning_leaves_manual_backups_and_those_of_other_clusters() {
    let mut world = World::new(None);
    let others = ["1970-01-01T00-00-00Z", "1970-01-01T00-00-00Z-08000000-1"];
    for name in others {
        world.store.put(&[name, "default.rdb"], Vec::new()).await.unwrap();
    }
    world.store.put(&["restoring.1970-01-02T00-00-00Z-07000000-1.5"], Vec::new()).await.unwrap();
    for _ in 0..3 {
        world.next_day().await;
    }
    let names = world.store.names().await.unwrap();
    assert!(names.len() == 4 && names[..2] == others, "{names:?}");
    let left = world.store.objects_in(&[]).await.unwrap();
    assert!(!left.iter().any(|name| name.starts_with("restoring.")), "a stale marker stays");
}

#[tokio::test]
async fn a_cluster_whose_disks_were_rolled_back_keeps_its_new_backups() {
    let mut world = World::new(None);
    let rolled_back = world.map.clone();
    for _ in 1..=4 {
        world.next_day().await;
    }
    world.map = rolled_back;
    for number in 1..=7 {
        let job = BackupJob { begun_ms: (10 + number) * DAY_MS, ..world.assign() };
        let outcome = world.run(job, &CancellationToken::new()).await;
        assert_eq!(is_good(&outcome), [true, true]);
        world.record(outcome);
        world.check().await;
    }
    assert_eq!(world.jobs().await, [6, 7]);
}

#[tokio::test]
async fn a_probe_finds_a_destination_that_is_not_shared_and_leaves_nothing() {
    let world = World::new(None);
    let elsewhere = World::new(None);
    let step = async |store: &BackupStore, node, step: ProbeStep| {
        let request = ProbeBackupsRequest {
            node,
            nodes: vec![1, 2],
            step: step.into(),
            ..ProbeBackupsRequest::default()
        };
        probe(store, &request).await
    };
    step(&world.store, 1, ProbeStep::Write).await.unwrap();
    step(&elsewhere.store, 2, ProbeStep::Write).await.unwrap();
    let error = step(&world.store, 1, ProbeStep::Read).await.unwrap_err();
    assert!(error.to_string().contains("node 2 has written is not there"), "{error}");
    step(&world.store, 2, ProbeStep::Write).await.unwrap();
    step(&world.store, 1, ProbeStep::Read).await.unwrap();
    for node in [1, 2] {
        step(&world.store, node, ProbeStep::Delete).await.unwrap();
    }
    assert!(world.objects().await.is_empty());
}

#[tokio::test]
async fn encrypted_backups_reveal_nothing_and_survive_a_new_master_key() {
    let mut world = World::new(Some(masters("a")));
    world.next_day().await;
    let first = world.store.find(None).await.unwrap();
    let with = |world: &World, digits| world.sound().with_keys(Some(masters(digits)));
    world.store = with(&world, "b");
    assert!(
        world.next_day().await.error.is_some_and(|error| error.contains("lacks the schedule's backup key"))
    );
    world.store = with(&world, "ba");
    assert_eq!(is_good(&world.next_day().await), [true, true]);
    let objects = world.objects().await;
    assert!(!objects.iter().any(|(_, bytes)| bytes.windows(SECRET.len()).any(|window| window == SECRET)));

    let new = with(&world, "b");
    let mut throttle = ByteThrottle::new(0);
    for store in [&new, &world.sound().with_keys(None)] {
        assert!(matches!(verify(store, &first, &mut throttle).await, Err(BackupError::Invalid(_))));
    }
    assert_eq!(rotate_keys(&new).await.unwrap().failed.len(), 2);
    let rotation = rotate_keys(&world.store).await.unwrap();
    assert_eq!((rotation.keys, rotation.rewrapped, rotation.failed.len()), (4, 2, 0));
    assert_eq!(verify(&new, &first, &mut throttle).await.unwrap(), [None, None]);
    let shop = &first.manifest.databases[1];
    assert_eq!(new.users(&first.name, shop).await.unwrap()[0].change().rules, Some(vec![SECRET.to_vec()]));
    let full = export(&new, &first.name, shop, Box::new(std::io::Cursor::new([0; 20]))).await;
    assert!(matches!(full, Err(BackupError::Output(_))), "{full:?}");

    // Deleting a database's keys erases it, and nothing else.
    for (path, _) in objects.iter().filter(|(path, _)| path.as_ref().starts_with("keys/shop.")) {
        world.bucket.objects.delete(path).await.unwrap();
    }
    let damage = verify(&new, &first, &mut throttle).await.unwrap();
    assert!(
        damage[0].is_none() && damage[1].as_ref().is_some_and(|why| why.contains("missing")),
        "{damage:?}"
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn no_faults_of_the_store_cost_the_last_good_backup(
        encrypt in any::<bool>(),
        faults in prop::collection::vec(
            prop::option::weighted(0.08, prop::sample::select(vec![
                Fault::Fail, Fault::LoseAnswer, Fault::Damage, Fault::Delay(Duration::from_millis(2)),
            ])),
            200,
        ),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            let mut world = World::new(encrypt.then(|| masters("a")));
            let mut faults = faults.into_iter();
            // A damaged manifest is never pruned, which would spoil the count below.
            world.bucket.inject(move |request| faults.next()?.filter(|fault| *fault != Fault::Damage || !request.ends_with(".json")));
            for _ in 0..8 {
                world.next_day().await;
                world.check().await;
            }
            world.bucket.inject(|_| None);
            for _ in 0..2 {
                let outcome = world.next_day().await;
                assert_eq!((is_good(&outcome), outcome.error), ([true, true], None));
            }
            assert_eq!(world.jobs().await, [9, 10]);
        });
    }
}

#[tokio::test]
async fn many_small_databases_are_copied_together_and_listed_in_order() {
    let mut world = World::new(Some(masters("a")));
    let before = world.map.clone();
    for id in 2..100 {
        let database = Database::new(&format!("db{id}"), SlotMap::spread(&[ShardId(1)]));
        world.map.databases.insert(DatabaseId(id), database.into());
        // Every tenth cannot be copied.
        world
            .files
            .0
            .extend((id % 10 != 0).then(|| (DatabaseId(id), (item(&Plain::Text(SECRET.to_vec())), 1))));
    }
    world.map.update_backup_records(&before, 0);
    let outcome = world.next_day().await;
    let failed = outcome.databases.iter().filter(|(_, result)| !matches!(result, BackupResult::Tested(_)));
    assert_eq!(failed.map(|(id, _)| id.0).collect::<Vec<_>>(), (10..100).step_by(10).collect::<Vec<_>>());
    let name = &world.map.backups.databases[&SHOP].tested.as_ref().unwrap().name;
    let manifest = world.sound().find(Some(name)).await.unwrap().manifest;
    assert!(manifest.databases.is_sorted_by_key(|saved| saved.id));
    assert_eq!((manifest.databases.len(), manifest.missing.len()), (91, 9));
    world.check().await;
}
