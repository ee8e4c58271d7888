//! Schedules for a replica that keeps its keys in a tree. Another that never spills gets the same entries, and must agree.

mod limits;
mod read_ahead;
mod readings;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use meridian_command::{
    EngineCommand,
    wire::{self, Decision, PrepareHead, PrepareKind, TransactionId, TransactionOrder},
};
use meridian_engine::{
    Checkpoint, CopyPosition, CorruptEntry, Engine, Evictor, MemoryTree, ReadError, Restorer, SlotMoveOrder,
    SpilledRecords,
};
use meridian_topology::{DatabaseId, RowChange, RowIter, RowKey, RowRange, Rows, ShardId, all_slots};
use siphasher::sip::SipHasher13;

use crate::support::{call, entry, only_reply, words};

const SEED: u128 = 7;
const DATABASE: DatabaseId = DatabaseId::DEFAULT;
const START_MS: u64 = 1_000_000;

/// A view whose rows can be made unreadable. It notes which were read.
#[derive(Debug)]
struct Fragile {
    rows: Arc<dyn Rows>,
    is_broken: Arc<AtomicBool>,
    read: Arc<Mutex<BTreeSet<RowKey>>>,
}

impl Rows for Fragile {
    fn get(&self, key: &RowKey) -> io::Result<Option<Vec<u8>>> {
        if self.is_broken.load(Ordering::Relaxed) {
            Err(io::ErrorKind::InvalidData.into())
        } else {
            self.read.lock().unwrap().insert(*key);
            self.rows.get(key)
        }
    }

    fn range(&self, first: &RowKey, range: RowRange) -> RowIter {
        if self.is_broken.load(Ordering::Relaxed) {
            return Box::new(std::iter::once(Err(io::ErrorKind::InvalidData.into())));
        }
        let read = Arc::clone(&self.read);
        let rows = self.rows.range(first, range);
        Box::new(rows.inspect(move |row| read.lock().unwrap().extend(row.iter().map(|(key, _)| *key))))
    }

    fn report(&self, error: &io::Error) {
        assert!(self.is_broken.load(Ordering::Relaxed), "{error}");
    }
}

struct Pair {
    spilled: Engine,
    plain: Engine,
    tree: MemoryTree,
    is_broken: Arc<AtomicBool>,
    read: Arc<Mutex<BTreeSet<RowKey>>>,
    now_ms: u64,
    checkpoints: u64,
    /// The file of the checkpoint that began last, and the bytes of the values in the last commit.
    file: Vec<Vec<u8>>,
    committed_bytes: usize,
}

impl Pair {
    fn new() -> Pair {
        let mut pair = Pair {
            spilled: Engine::new(SEED),
            plain: Engine::new(SEED),
            tree: MemoryTree::default(),
            is_broken: Arc::default(),
            read: Arc::default(),
            now_ms: START_MS,
            checkpoints: 0,
            file: Vec::new(),
            committed_bytes: 0,
        };
        let view = pair.commit(Vec::new());
        pair.spilled.spill_to(view);
        pair
    }

    /// With these keys, all of them cold.
    fn with(lines: &[&str]) -> Pair {
        let mut pair = Pair::new();
        for line in lines {
            pair.run(line);
        }
        pair.drop_keys();
        pair
    }

    fn commit(&mut self, rows: Vec<RowChange>) -> Arc<dyn Rows> {
        self.committed_bytes = rows.iter().flat_map(|(_, value)| value).map(Vec::len).sum();
        Arc::new(Fragile {
            rows: self.tree.commit(rows),
            is_broken: Arc::clone(&self.is_broken),
            read: Arc::clone(&self.read),
        })
    }

    fn apply(&mut self, records: &[Vec<u8>]) -> meridian_engine::Applied {
        let entry = entry(self.now_ms, 1, DATABASE.0, records);
        let index = self.plain.index() + 1;
        let [spilled, plain] =
            [&mut self.spilled, &mut self.plain].map(|engine| engine.apply(index, &entry).unwrap());
        assert_eq!(
            (&spilled.sections, &spilled.effects, spilled.work),
            (&plain.sections, &plain.effects, plain.work)
        );
        assert_eq!(self.spilled.rolling_hash(), self.plain.rolling_hash());
        assert_eq!(self.spilled.next_due_ms(), self.plain.next_due_ms());
        plain
    }

    fn run(&mut self, line: &str) -> String {
        only_reply(&self.apply(&[call(&words(line))]))
    }

    fn fill(&mut self, count: usize, line: impl Fn(usize) -> String) {
        for first in (0..count).step_by(1000) {
            let records: Vec<_> = (first..count.min(first + 1000)).map(|n| call(&words(&line(n)))).collect();
            self.apply(&records);
        }
    }

    fn begin(&mut self) -> Checkpoint {
        self.checkpoints += 1;
        self.file.clear();
        self.spilled.begin_checkpoint(self.checkpoints << 32).unwrap()
    }

    fn walk(&mut self, checkpoint: &mut Checkpoint) {
        while let Some(mut chunk) = self.spilled.checkpoint_chunk(4096) {
            checkpoint.add(&mut chunk, &mut |rows| Ok(self.commit(rows))).unwrap();
            self.file.extend((!chunk.file.is_empty()).then_some(chunk.file));
        }
    }

    /// Finishes a checkpoint, and drops the keys that are clean then.
    fn finish(&mut self, mut checkpoint: Checkpoint) {
        self.walk(&mut checkpoint);
        let view = self.commit(checkpoint.last_rows().unwrap());
        self.spilled.finish_checkpoint(checkpoint, view);
        self.spilled.trim_cache(0, usize::MAX, self.now_ms);
    }

    fn drop_keys(&mut self) {
        let checkpoint = self.begin();
        self.finish(checkpoint);
    }

    /// The state of the last checkpoint.
    fn restored(&mut self) -> Engine {
        let mut restorer = Restorer::new(SEED);
        restorer.spill_to(self.commit(Vec::new()));
        for chunk in &self.file {
            restorer.feed(chunk).unwrap();
        }
        restorer.finish().unwrap()
    }

    fn restart(&mut self) {
        self.drop_keys();
        self.spilled = self.restored();
    }

    fn assert_equal(&self) {
        assert_eq!(self.spilled.digest(), self.plain.digest());
        assert_eq!(self.spilled.key_counts(), self.plain.key_counts());
    }

    /// Prepares a line as the part of a transaction over shards.
    fn prepare(&mut self, line: &str) -> TransactionId {
        let id = TransactionId { age_ms: self.now_ms, number: 1, expires_ms: self.now_ms + 60_000 };
        let shards = vec![ShardId(1), ShardId(2)];
        let head = PrepareHead { id, kind: PrepareKind::Commands, patience_ms: 300, epoch: 1, shards };
        self.apply(&[wire::record(
            EngineCommand::TxPrepare,
            &[&[], &call(&words(line)), &head.encode(), &[]],
        )
        .to_vec()]);
        assert!(self.spilled.has_prepared_writes(DATABASE));
        id
    }

    fn commit_prepared(&mut self, id: TransactionId) {
        let decision = Decision { stamp_ms: self.now_ms, writers: vec![(ShardId(1), self.spilled.index())] };
        self.apply(&[wire::record(
            EngineCommand::TxOrder,
            &[&TransactionOrder::Commit(id, decision).encode()],
        )
        .to_vec()]);
    }

    fn set(&mut self, name: &str, value: &str) {
        let record = wire::record(EngineCommand::Setting, &[name.as_bytes(), value.as_bytes()]);
        assert_eq!(only_reply(&self.apply(&[record.to_vec()])), "+OK\r\n");
    }
}

#[test]
fn a_late_fetch_brings_back_nothing() {
    let changes: [&[&str]; 5] =
        [&["SET k new"], &["DEL k"], &["FLUSHDB", "SET {k}other 1"], &["SWAPDB 0 1", "SET {k}other 1"], &[]];
    for lines in changes {
        for (is_checkpointed, is_replaced) in [(false, false), (true, false), (true, true)] {
            let mut pair = Pair::with(&["SET k old", "SET {k}other 0"]);
            let fetched = pair
                .spilled
                .plan_fetch(DATABASE, &call(&words("GET k")))
                .unwrap()
                .run(usize::MAX, usize::MAX);
            for line in lines {
                pair.run(line);
            }
            if is_replaced {
                pair.restart();
            } else if is_checkpointed {
                pair.drop_keys();
            }
            pair.spilled.lend(fetched);
            pair.run("GET k");
            pair.spilled.trim_cache(usize::MAX, usize::MAX, 0);
            pair.assert_equal();
        }
    }
}

#[test]
fn a_fetched_key_is_read_without_the_tree() {
    let mut pair = Pair::with(&["SET k value"]);
    let get = call(&words("GET k"));
    pair.spilled.lend(pair.spilled.plan_fetch(DATABASE, &get).unwrap().run(usize::MAX, usize::MAX));
    assert!(pair.spilled.plan_fetch(DATABASE, &get).is_none());
    pair.is_broken.store(true, Ordering::Relaxed);
    assert_eq!(pair.run("GET k"), "$5\r\nvalue\r\n");
}

#[test]
fn a_key_is_written_deleted_and_written_again_during_a_checkpoint() {
    for (is_walked_first, is_committed) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut pair = Pair::with(&["SET k first EX 100", "SET gone 1"]);
        pair.run("SET k second EX 200");
        pair.run("DEL gone");
        let at_begin = pair.plain.digest();
        let mut checkpoint = pair.begin();
        if is_walked_first {
            pair.walk(&mut checkpoint);
        }
        for line in ["SET k third", "DEL k", "SET k fourth EX 300", "SET gone 2", "GET k"] {
            pair.run(line);
            pair.spilled.trim_cache(0, usize::MAX, 0);
        }
        if is_committed {
            pair.finish(checkpoint);
            assert_eq!(pair.restored().digest(), at_begin);
        } else {
            pair.spilled.abandon_checkpoint();
        }
        pair.assert_equal();
        pair.restart();
        pair.assert_equal();
    }
}

#[test]
fn a_script_loads_flushes_and_is_stopped_during_a_checkpoint() {
    let mut pair = Pair::with(&["SET a 1 EX 100", "RPUSH b 1 2 3", "SET c 3"]);
    pair.set("script-max-instructions", "20000");
    pair.run("SET dirty 4");
    let at_begin = pair.plain.digest();
    let checkpoint = pair.begin();
    let script = "redis.call('del','a') redis.call('lpop','b') redis.call('incr','dirty') redis.call('flushall') \
        redis.call('set','c','new') while true do end";
    let slots = b"0-16383";
    let record = wire::record(EngineCommand::Eval, &[slots, script.as_bytes(), b"0"]);
    assert!(only_reply(&pair.apply(&[record.to_vec()])).starts_with('-'));
    pair.finish(checkpoint);
    assert_eq!(pair.restored().digest(), at_begin);
    assert_eq!(pair.run("EXISTS a b c dirty"), ":4\r\n");
    pair.restart();
    pair.assert_equal();
}

/// Half of the keys expire in one millisecond, and the others spread out.
fn expire_cold_keys(count: usize) {
    let mut pair = Pair::new();
    pair.fill(count, |n| format!("SET key{n} v PX {}", if n % 2 == 0 { 1000 } else { 500 + n % 1000 }));
    pair.fill(count / 50, |n| format!("HSETEX hash{n} PX {} FIELDS 1 f v", 600 + n % 700));
    pair.drop_keys();
    assert_eq!(pair.spilled.cache_use().resident, 0);
    let id = pair.prepare("APPEND key2 x");
    let mut entries = 0;
    while pair.plain.key_counts().0 > 0 {
        entries += 1;
        pair.now_ms += 40;
        pair.run(&format!("PEXPIRE key{} 300", (entries * 37 % count) | 1));
        assert_eq!(pair.spilled.key_counts(), pair.plain.key_counts());
        match entries {
            20 => pair.restart(),
            35 => pair.commit_prepared(id),
            36 => {
                let track = SlotMoveOrder::TrackChanges {
                    version: 2,
                    to: ShardId(2),
                    runs: vec![all_slots()],
                    have: 0,
                };
                pair.apply(&[wire::record(EngineCommand::MoveSlots, &[&track.encode()]).to_vec()]);
                let [spilled, plain] = [&mut pair.spilled, &mut pair.plain].map(|engine| {
                    engine.resume_slot_copy((DATABASE, 2), CopyPosition::default(), 0, 1 << 32).unwrap();
                    engine.next_slot_chunk((DATABASE, 2), 0, 1 << 16).unwrap().unwrap()
                });
                assert_eq!(spilled, plain);
            }
            _ if entries % 7 == 0 => pair.drop_keys(),
            _ => {}
        }
    }
    pair.restart();
    pair.assert_equal();
    assert!(entries > 36);
}

#[test]
fn cold_keys_expire_while_one_is_locked_their_slots_move_and_the_replica_restarts() {
    expire_cold_keys(20_000);
}

mod long_running {
    #[test]
    fn a_million_cold_keys_expire() {
        super::expire_cold_keys(1_000_000);
    }
}

/// Two keys of one slot whose hashes are equal.
fn colliding_keys() -> [String; 2] {
    let mut seen = BTreeMap::new();
    let mut keys = (0..).map(|n| format!("{{tag}}{n}"));
    let hash = |key: &str| SipHasher13::new_with_keys(SEED as u64, 0).hash(key.as_bytes()) >> 32;
    keys.find_map(|key| Some([seen.insert(hash(&key), key.clone())?, key])).unwrap()
}

#[test]
fn two_keys_share_a_location_and_one_is_deleted_or_expires() {
    let [one, other] = colliding_keys();
    for removal in [format!("DEL {one}"), format!("PEXPIRE {one} 10"), format!("RENAME {one} {other}")] {
        let large = format!("SET {other} {} PX 100", "x".repeat(100_000));
        let mut pair = Pair::with(&[&format!("SET {one} 1 PX 100"), &large]);
        assert!(pair.run("SCAN 0 COUNT 1").contains("\r\n*2\r\n"), "they are returned together");
        pair.run(&removal);
        for (elapsed_ms, keys) in [(50, ":1\r\n"), (100, ":0\r\n")] {
            pair.restart();
            pair.now_ms += elapsed_ms;
            assert_eq!(pair.run("DBSIZE"), keys);
            pair.run(&format!("STRLEN {other}"));
            pair.assert_equal();
        }
    }
}

#[test]
fn an_unreadable_row_is_never_an_absent_key() {
    let script =
        |text: &str| wire::record(EngineCommand::Eval, &[b"0-16383", text.as_bytes(), b"0"]).to_vec();
    let mut records = ["GET k", "SETNX k 2", "KEYS *", "RANDOMKEY", "SORT list BY k*"]
        .map(|line| call(&words(line)))
        .to_vec();
    records.extend(["return redis.pcall('get','k')", "pcall(redis.call,'get','k') return 1"].map(script));
    for record in records {
        let mut pair = Pair::with(&["SET k 1", "SET k1 1"]);
        // `SORT` is to fail at its pattern, not at its own key.
        if record.ends_with(b"k*") {
            pair.run("RPUSH list 1");
        }
        pair.is_broken.store(true, Ordering::Relaxed);
        let index = pair.spilled.index() + 1;
        let applied = pair.spilled.apply(index, &entry(START_MS, 1, 0, &[record]));
        assert_eq!(applied.unwrap_err(), CorruptEntry::Unreadable);
    }
    let mut pair = Pair::with(&["SET k 1"]);
    let export = pair.spilled.begin_export(DATABASE, 1).unwrap();
    // It stays failed, although the tree could be read again.
    for is_broken in [true, false] {
        pair.is_broken.store(is_broken, Ordering::Relaxed);
        let mut replies = Vec::new();
        let read = pair.spilled.read(DATABASE, START_MS, &call(&words("GET k")), &mut replies);
        assert_eq!((read, replies.len()), (Err(ReadError::Unreadable), 0));
        assert!(pair.spilled.copied(&export, 100).is_err());
    }
}

#[test]
fn a_prepared_transaction_commits_after_its_keys_have_left_memory_and_a_restart() {
    let mut pair = Pair::with(&["SET k 1"]);
    let id = pair.prepare("INCR k");
    pair.restart();
    pair.commit_prepared(id);
    assert_eq!(pair.run("GET k"), "$1\r\n2\r\n");
    pair.restart();
    pair.assert_equal();
}

#[test]
fn a_spilled_database_that_gets_an_eviction_policy_returns_to_memory() {
    let mut pair = Pair::new();
    pair.fill(3000, |n| format!("SET {{{}}}{n} value EX {}", n % 3, 100 + n));
    pair.drop_keys();
    let checkpoint = pair.begin();
    pair.set("maxmemory-policy", "volatile-ttl");
    pair.spilled.trim_cache(0, usize::MAX, 0);
    pair.finish(checkpoint);
    assert!(pair.spilled.spaces().is_empty());
    pair.is_broken.store(true, Ordering::Relaxed);
    let victims = |engine: &Engine| engine.victims(&mut Evictor::new(1), START_MS, usize::MAX, usize::MAX);
    assert_eq!(victims(&pair.spilled), victims(&pair.plain));
    assert_eq!(victims(&pair.spilled).len(), 3000);
    pair.restart();
    pair.assert_equal();
}

#[test]
fn a_checkpoint_writes_only_the_new_pieces_of_a_large_value_and_deletes_the_old() {
    let mut pair = Pair::with(&["SET other 1"]);
    let empty = pair.tree.size();
    pair.fill(200_000, |n| format!("RPUSH queue job-{}", n * 7919 % 1_000_003 * 1_000_000_007));
    pair.drop_keys();
    let whole = pair.committed_bytes;
    pair.run("RPUSH queue last");
    pair.drop_keys();
    assert!(whole > 3_000_000 && pair.committed_bytes < 140_000, "{} of {whole}", pair.committed_bytes);
    pair.assert_equal();
    pair.run("DEL queue");
    pair.drop_keys();
    assert_eq!(pair.tree.size(), empty);
}

#[test]
fn loading_and_dropping_change_no_size_and_the_hand_spares_keys_in_use() {
    let mut pair = Pair::new();
    pair.fill(4000, |n| format!("APPEND key{} {}", n % 2000, "x".repeat(200)));
    pair.restart();
    let size = pair.spilled.data_bytes();
    let read = |pair: &Pair, now_ms, count: usize| {
        let reads: Vec<u8> = (0..count).flat_map(|n| call(&words(&format!("GET key{n}")))).collect();
        pair.spilled.read(DATABASE, now_ms, &reads, &mut Vec::new()).unwrap();
        reads
    };
    read(&pair, START_MS, 2000);
    let hot = read(&pair, START_MS + 60_000, 200);
    pair.spilled.trim_cache(usize::MAX, usize::MAX, 0);
    let all = pair.spilled.cache_use().resident;
    pair.spilled.trim_cache(all / 2, usize::MAX, START_MS + 60_000);
    assert!((all * 45 / 100..=all / 2).contains(&pair.spilled.cache_use().resident));
    assert!(pair.spilled.plan_fetch(DATABASE, &hot).is_none(), "the keys in use have stayed");
    pair.run("SET other 1");
    pair.run("DEL other");
    assert_eq!(pair.spilled.data_bytes(), size);
}

#[test]
fn a_checkpoint_expands_to_an_ordinary_snapshot_that_spills_while_it_is_read() {
    let mut pair = Pair::with(&[&format!("SET large {}", "x".repeat(200_000)), "SWAPDB 0 3"]);
    pair.fill(3000, |n| format!("SET {{{}}}{n} value EX {}", n % 5, 100 + n));
    pair.drop_keys();
    let rows = pair.commit(Vec::new());
    let mut records = SpilledRecords::new(&pair.file[0], rows).unwrap();
    let mut chunks: Vec<_> =
        pair.file[1..].iter().take_while(|chunk| !records.takes_over_at(chunk)).cloned().collect();
    chunks.extend(std::iter::from_fn(|| records.next_chunk(2000).unwrap()).map(|(chunk, _)| chunk));

    let mut tree = MemoryTree::default();
    let mut restorer = Restorer::new(SEED);
    restorer.spill_to(tree.commit(Vec::new()));
    for (number, chunk) in (1..).zip(&chunks) {
        restorer.feed(chunk).unwrap();
        restorer.write_rows(number << 32, &mut |rows| Ok(tree.commit(rows))).unwrap();
    }
    let restored = restorer.finish().unwrap();
    assert_eq!((restored.digest(), restored.cache_use().resident), (pair.plain.digest(), 0));
    assert_eq!(restored.next_due_ms(), pair.plain.next_due_ms());
}
