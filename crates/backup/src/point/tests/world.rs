//! A cluster of two real engines with one database, whose backups and segments go to a store in memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock},
};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use meridian_cipher::MasterKeys;
use meridian_command::{Command, EngineCommand, Protocol, rdb::RdbWriter, resolve, wire};
use meridian_engine::{
    ArchiveSink, ArchiveTarget, Branch, ChangeRun, Engine, ImportState, Lineage, Plain, RdbFile, RdbItem,
    SectionResult, SlotMoveOrder, SlotMoveReply,
    entry::{Builder, Header, SectionHead},
};
use meridian_topology::{
    BackupChange, BackupJob, BackupResult, BackupSchedule, ClusterId, ClusterMap, Database, DatabaseId,
    Epoch, ListedDatabase, NodeId, Retention, ShardId, Slot, SlotMap, SlotRange, TestedBackup, Traffic,
    slot_of,
};
use meridian_transfer::BareEngine;
use object_store::{memory::InMemory, path::Path};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::{
    ArchiveObject, ArchiveWriter, BackupError, BackupEvent, BackupReporter, BackupStore, ByteThrottle,
    Manifest, SavedShard,
    create::{DatabaseCopier, Snapshot, SnapshotSource},
    name::scheduled_name,
    point::compare::test_archives,
};

pub(super) const START_MS: u64 = 1_000_000;
const SHARDS: [ShardId; 2] = [ShardId(1), ShardId(2)];

/// Values with their expiry, by numbered database and key. Libraries are keys of the numbered database 16.
pub(super) type Data = BTreeMap<(u64, String), (Plain, Option<u64>)>;

/// The data of `items` that has not expired by `time_ms`.
pub(super) fn data(items: Vec<RdbItem>, time_ms: u64) -> Data {
    let mut data = Data::new();
    let mut selected = 0;
    for item in items {
        let (db_index, key, value) = match item {
            RdbItem::Database(number) => {
                selected = number;
                continue;
            }
            RdbItem::Catalog(encoded) => (16, Vec::new(), (Plain::Text(encoded), None)),
            RdbItem::Library(code) => (16, code, (Plain::Text(Vec::new()), None)),
            RdbItem::Key { expires_at: Some(at_ms), .. } if at_ms <= time_ms => continue,
            RdbItem::Key { key, payload, expires_at } => {
                (selected, key, (Plain::of_payload(&payload).unwrap().normalized(), expires_at))
            }
            RdbItem::Piece { .. } => panic!("values are whole"),
        };
        assert!(
            data.insert((db_index, String::from_utf8(key).unwrap()), value).is_none(),
            "an item came twice"
        );
    }
    data
}

pub(super) struct Shard {
    pub(super) engine: Engine,
    pub(super) timeline: u64,
    pub(super) lineage: Lineage,
    /// The entries that are not uploaded.
    pub(super) run: ChangeRun,
    /// The newest database of the log, by the index of the entry after each run that was taken.
    newest_before: BTreeMap<u64, DatabaseId>,
}

/// A database's file, as the shards would send it.
struct Copied {
    shards: Vec<SavedShard>,
    file: Bytes,
    items: Vec<RdbItem>,
}

#[async_trait::async_trait]
impl SnapshotSource for Copied {
    async fn snapshot(&self, _: &ListedDatabase, _: &str) -> Result<Snapshot, BackupError> {
        let keys = self.items.iter().filter(|item| matches!(item, RdbItem::Key { .. })).count() as u64;
        Ok(Snapshot {
            shards: self.shards.clone(),
            chunks: stream::iter([Ok((self.file.clone(), keys))]).boxed(),
        })
    }
}

pub(super) struct World {
    pub(super) bucket: Arc<InMemory>,
    pub(super) store: BackupStore,
    pub(super) notes: Arc<Mutex<Vec<String>>>,
    writer: ArchiveWriter,
    pub(super) map: ClusterMap,
    /// The database that is named `shop` now.
    pub(super) id: DatabaseId,
    pub(super) shards: [Shard; 2],
    /// Whether the second half of the slots is on the second shard. The key `a` is in it, and `b` is not.
    is_spread: bool,
    pub(super) time_ms: u64,
    pub(super) wall_offset_ms: i64,
    copies: u64,
}

fn halves() -> [SlotRange; 2] {
    static HALVES: LazyLock<[SlotRange; 2]> =
        LazyLock::new(|| [0, 1].map(|half| SlotMap::spread(&SHARDS).ranges()[half].0));
    *HALVES
}

impl World {
    /// The schedule keeps one backup, and `window_ms` of changes.
    pub(super) fn new(is_encrypted: bool, window_ms: u64) -> World {
        let bucket = Arc::new(InMemory::new());
        let notes = Arc::<Mutex<Vec<String>>>::default();
        let objects = Arc::clone(&bucket);
        let noted = Arc::clone(&notes);
        let reporter = BackupReporter::new(move |event| {
            if let BackupEvent::Note(note) = event {
                noted.lock().push(note.to_owned());
            }
        });
        let keys = if is_encrypted { MasterKeys::parse("a".repeat(64).as_bytes()).ok() } else { None };
        let key = keys.as_ref().map(|keys| keys.current().to_string());
        let open = move || {
            BackupStore::in_bucket(
                "s3://b",
                Arc::<InMemory>::clone(&objects),
                Path::default(),
                reporter.clone(),
            )
            .with_keys(keys.clone())
        };
        let mut map = ClusterMap { cluster: ClusterId(7 << 120), epoch: Epoch(1), ..ClusterMap::default() };
        let destination = "s3://b".to_owned();
        let keep = Retention([1, 0, 0, 0]);
        let schedule = BackupSchedule {
            destination,
            every_ms: 1000,
            at_ms: None,
            keep,
            key,
            declines_key: false,
            archive_ms: Some(window_ms),
            marker: None,
        };
        map.backups.change(BackupChange::Schedule(Some(schedule)), 0).unwrap();
        let shard = || Shard {
            engine: Engine::new(7),
            timeline: 1,
            lineage: Lineage { branches: vec![Branch { first: 0, id: 1 }], fences: Vec::new() },
            run: ChangeRun { first: 1, ..ChangeRun::default() },
            newest_before: BTreeMap::new(),
        };
        let store = open();
        let writer = ArchiveWriter::new(move |_| Ok(open()));
        let id = DatabaseId(0);
        let shards = [shard(), shard()];
        let mut world = World {
            bucket,
            store,
            notes,
            writer,
            map,
            id,
            shards,
            is_spread: false,
            time_ms: START_MS,
            wall_offset_ms: 0,
            copies: 0,
        };
        world.create();
        world
    }

    /// Creates the next database named `shop`, on the first shard.
    pub(super) fn create(&mut self) {
        let before = self.map.clone();
        (self.id, self.is_spread) = (DatabaseId(self.id.0 + 1), false);
        self.map.databases.insert(self.id, Database::new("shop", SlotMap::spread(&SHARDS[..1])).into());
        self.map.update_backup_records(&before, self.time_ms);
        self.shards.iter_mut().for_each(|shard| shard.engine.record_changes(self.id, true));
        self.execute(0, &[]);
    }

    pub(super) async fn drop_database(&mut self) {
        self.map.drop_database("shop").unwrap();
        self.map.update_backup_records(&ClusterMap::default(), 0);
        for shard in self.owners() {
            self.shards[shard].run.dropped.insert(self.id);
        }
        self.upload().await;
        self.shards.iter_mut().for_each(|shard| shard.run.unrecorded.extend([self.id]));
    }

    fn owners(&self) -> std::ops::Range<usize> {
        0..1 + usize::from(self.is_spread)
    }

    /// Applies one entry with these commands, and returns the last reply.
    pub(super) fn execute(&mut self, shard: usize, calls: &[Vec<u8>]) -> Vec<u8> {
        let Shard { engine, run, .. } = &mut self.shards[shard];
        let mut entry = Builder::new(Header { time_ms: self.time_ms, seed: engine.index() });
        entry.section(
            SectionHead { database: self.id, count: calls.len() as u32, ..SectionHead::default() },
            &calls.concat(),
        );
        let applied = engine.apply(engine.index() + 1, &entry.finish()).unwrap();
        (run.last, run.time_ms) = (engine.index(), engine.time_ms());
        run.batches.extend(applied.changes.iter().map(|batch| (batch.index(), batch.bytes().clone())));
        let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{applied:?}") };
        let replies: Vec<&[u8]> = wire::Replies::new(replies).collect();
        assert!(!replies.iter().any(|reply| reply.starts_with(b"-")), "{replies:?}");
        replies.last().map_or(Vec::new(), |reply| reply.to_vec())
    }

    /// Executes commands that are separated by semicolons, in one entry per shard.
    pub(super) fn write(&mut self, lines: &str) {
        for shard in self.owners() {
            let is_here = |line: &&str| match line.split(' ').collect::<Vec<_>>()[..] {
                ["FLUSHALL" | "FLUSHDB" | "SWAPDB", ..] => true,
                ref words => {
                    usize::from(self.is_spread && slot_of(words[1].as_bytes()) >= halves()[1].first) == shard
                }
            };
            let calls: Vec<Vec<u8>> = lines.split(';').filter(is_here).map(call).collect();
            self.execute(shard, &calls);
        }
    }

    fn order(&mut self, shard: usize, order: &SlotMoveOrder<'_>) -> Vec<u8> {
        self.execute(shard, &[wire::record(EngineCommand::MoveSlots, &[&order.encode()]).to_vec()])
    }

    /// Moves the second half of the slots to the second shard, unless it is there.
    pub(super) fn spread(&mut self) {
        if std::mem::replace(&mut self.is_spread, true) {
            return;
        }
        let version = 2;
        let runs = vec![halves()[1]];
        self.order(1, &SlotMoveOrder::Expect { version, from: SHARDS[0], runs: runs.clone(), joins: false });
        self.order(0, &SlotMoveOrder::TrackChanges { version, to: SHARDS[1], runs, have: 0 });
        let closed = self.order(0, &SlotMoveOrder::Close { version, have: u64::MAX });
        let copy = (self.id, version);
        while let ImportState::Importing(position) = self.shards[1].engine.arrival(self.id, version)
            && !position.has_ended
        {
            let source = &mut self.shards[0].engine;
            source.resume_slot_copy(copy, position, position.sequence, 0).unwrap();
            let (_, chunk) = source.next_slot_chunk(copy, position.sequence, 1 << 20).unwrap().unwrap();
            self.order(1, &SlotMoveOrder::Import { version, chunk: &chunk });
        }
        let SlotMoveReply::Rest(rest) = SlotMoveReply::read(&closed) else { panic!("not closed") };
        self.order(1, &SlotMoveOrder::Open { version, rest });
        self.order(0, &SlotMoveOrder::Drop { version, keeps: true });
        self.order(0, &SlotMoveOrder::Free);
    }

    fn target(&self, shard: usize) -> ArchiveTarget {
        ArchiveTarget {
            map: Arc::new(self.map.clone()),
            shard: SHARDS[shard],
            timeline: self.shards[shard].timeline,
            lineage: self.shards[shard].lineage.clone(),
            newest_database: None,
            wall_offset_ms: self.wall_offset_ms,
        }
    }

    /// Resolves a shard's time, and takes the entries that are not uploaded.
    pub(super) fn take_run(&mut self, shard: usize) -> ChangeRun {
        self.execute(shard, &[]);
        let Shard { engine, run, newest_before, .. } = &mut self.shards[shard];
        newest_before.insert(run.last + 1, engine.archive().newest_database);
        let next =
            ChangeRun { first: run.last + 1, unrecorded: run.unrecorded.clone(), ..ChangeRun::default() };
        std::mem::replace(run, next)
    }

    pub(super) async fn upload_run(&self, shard: usize, run: ChangeRun) {
        let newest_database = self.shards[shard].newest_before.get(&run.first).copied();
        self.writer.upload(&ArchiveTarget { newest_database, ..self.target(shard) }, run, 0).await.unwrap();
    }

    pub(super) async fn upload(&mut self) {
        for shard in 0..2 {
            let run = self.take_run(shard);
            self.upload_run(shard, run).await;
        }
    }

    /// Records a gap instead of the first shard's next segment.
    pub(super) async fn lose(&mut self) {
        let ChangeRun { first, last, time_ms, .. } = self.take_run(0);
        self.writer.record_gap(&self.target(0), first, last, time_ms).await.unwrap();
    }

    /// Ends the current second: returns its time and data, and uploads its changes.
    pub(super) async fn next_second(&mut self) -> (u64, Data) {
        let ended = (self.time_ms, self.data());
        self.time_ms += 1000;
        self.upload().await;
        ended
    }

    pub(super) fn data(&mut self) -> Data {
        data(self.copy().items, self.time_ms)
    }

    fn copy(&mut self) -> Copied {
        static SLOTS: LazyLock<[BTreeSet<Slot>; 3]> = LazyLock::new(|| {
            let (first, second) = Slot::all().partition(|slot| *slot <= halves()[0].last);
            [first, second, Slot::all().collect()]
        });
        let mut shards = Vec::new();
        let mut body = Vec::new();
        let mut libraries = Vec::new();
        for at in self.owners() {
            self.copies += 1;
            let slots = &SLOTS[if self.is_spread { at } else { 2 }];
            let Shard { engine, timeline, lineage, .. } = &mut self.shards[at];
            let export = engine.begin_copy(self.id, 0, &BTreeSet::new(), self.copies).unwrap();
            while let Some(mut chunk) = engine.copied(&export, 1 << 20).unwrap() {
                body.extend(
                    std::iter::from_fn(|| chunk.next_items(slots)).flat_map(|items| items.unwrap().0),
                );
            }
            engine.end_copy(self.copies);
            if at == 0 {
                libraries.extend(export.libraries.iter().cloned().map(Bytes::from));
            }
            shards.push(SavedShard {
                shard: SHARDS[at].0,
                index: engine.index(),
                time_ms: engine.time_ms(),
                timeline: *timeline,
                branch: lineage.branch_at(engine.index()),
                slot_version: 1 + u64::from(self.is_spread),
                slots: vec![[slots.first(), slots.last()].map(|slot| slot.unwrap().number())],
                ..SavedShard::default()
            });
        }
        let mut writer = RdbWriter::new(14);
        let head = writer.begin(0, "7.4.0", &libraries);
        writer.add(&body);
        let file = Bytes::from([head, body, writer.end()].concat());
        let mut parsed = RdbFile::open(&file[..]).unwrap();
        let items = std::iter::from_fn(|| parsed.next_item().unwrap()).collect();
        Copied { shards, file, items }
    }

    /// Makes a scheduled backup, and returns its name.
    pub(super) async fn back_up(&mut self) -> String {
        self.map.backups.last_job += 1;
        let job = BackupJob {
            number: self.map.backups.last_job,
            node: NodeId(1),
            generation: 1,
            begun_ms: self.time_ms,
        };
        let name = scheduled_name(self.map.cluster, job);
        let source = self.copy();
        let stop = CancellationToken::new();
        let mut manifest =
            Manifest { scheduled_ms: Some(self.time_ms), ..Manifest::begin(self.map.cluster.to_string()) };
        let store = &self.store;
        let mut copier = DatabaseCopier { store, source: &source, backup: &name, keys: None, stop: &stop };
        copier.begin(&mut manifest, store.master_keys.is_some()).await.unwrap();
        let listed = ListedDatabase {
            id: self.id,
            database: Database::clone(&self.map.databases[&self.id]),
            connections: 0,
            rate: 0,
            size: meridian_topology::Measured::Unknown,
            total: Traffic::default(),
            today: Traffic::default(),
            last_used_ms: BTreeMap::new(),
        };
        manifest.databases.push(copier.copy(&listed, "shop", &mut ByteThrottle::new(0)).await.unwrap().0);
        manifest.databases[0].test_ms = Some(1);
        store.complete(&name, &manifest).await.unwrap();
        name
    }

    /// Tests the archive as the job of this backup does, and returns the failure.
    pub(super) async fn test_archive(&self, name: &str) -> Option<String> {
        self.test_archive_in(&self.store, name).await
    }

    pub(super) async fn test_archive_in(&self, store: &BackupStore, name: &str) -> Option<String> {
        let tested = TestedBackup { name: name.to_owned(), taken_ms: 0, test_ms: 0, archive_error: None };
        let mut results = BTreeMap::from([(self.id, BackupResult::Tested(tested))]);
        Box::pin(test_archives(store, &self.map, name, &mut results)).await.unwrap();
        let Some(BackupResult::Tested(tested)) = results.remove(&self.id) else { panic!("the copy is good") };
        assert_eq!(
            self.store.find(Some(name)).await.unwrap().manifest.databases[0].archive_error,
            tested.archive_error
        );
        tested.archive_error
    }

    /// The names and paths of a shard's segments and gaps.
    pub(super) async fn segments(&self, shard: usize) -> Vec<(ArchiveObject, Path)> {
        let cluster = self.map.cluster.to_string();
        let listed = self.store.list_archive(&cluster).await.unwrap().into_iter().map(|object| object.name);
        listed
            .filter(|name| name.shard == SHARDS[shard])
            .map(|name| (name, Path::from(name.path(&cluster))))
            .collect()
    }
}

/// Encodes a command whose words are separated by spaces.
pub(super) fn call(line: &str) -> Vec<u8> {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let (Command::Engine(command), used) = resolve(&words).unwrap() else { panic!("not the engine's") };
    BareEngine::record(command, Protocol::Resp2, 0, &words[used..])
}
