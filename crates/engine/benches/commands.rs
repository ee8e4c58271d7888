//! What commands cost in the engine alone: `cargo bench -p meridian-engine`, or `… -- EVAL` for some of them.
//!
//! Every run is an entry, or a read, of 64 commands, on 100,000 keys in a scattered order.

#![expect(clippy::expect_used, reason = "a measurement may stop where it fails")]

use std::{hint::black_box, time::Duration};

use bytes::Bytes;
use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use meridian_command::{Command, Protocol, resolve, wire};
use meridian_engine::{
    ChangeBatch, Engine, Replay, ReplayBase,
    entry::{Builder, Header, SectionHead},
};
use meridian_topology::{DatabaseId, ShardId, all_slots};

// Links the allocator of the product.
use meridian_process as _;

const KEYS: usize = 100_000;
/// Commands per entry or read.
const BATCH: usize = 64;
const NOW_MS: u64 = 1;

const LIBRARY: &str = "#!lua name=bench\nredis.register_function('put', function(keys, args) return redis.call('SET', keys[1], args[1]) end)";
const PUT: &str = "return redis.call('SET', KEYS[1], ARGV[1])";
const LIMIT: &str = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end \
    return n <= tonumber(ARGV[2])";

/// Name, and words: `%` is a number that differs from word to word and from command to command.
type Row = (&'static str, &'static [&'static str]);

const FILL: &[Row] = &[
    ("", &["SET", "string:%", "some value"]),
    ("", &["HSET", "hash:%", "a", "1", "b", "2", "c", "3"]),
    ("", &["RPUSH", "list", "element:%"]),
    ("", &["ZADD", "sorted", "%", "member:%"]),
];

const WRITES: &[Row] = &[
    ("SET", &["SET", "string:%", "other value"]),
    ("SET PX", &["SET", "expiring:%", "some value", "PX", "100000"]),
    ("INCR", &["INCR", "counter:%"]),
    ("HSET", &["HSET", "hash:%", "b", "%"]),
    ("HSETEX", &["HSETEX", "expiring fields", "EX", "1000", "FIELDS", "1", "field:%", "value"]),
    ("SADD", &["SADD", "set:%", "%"]),
    ("ZADD", &["ZADD", "sorted", "%", "member:%"]),
    ("LPUSH", &["LPUSH", "pushed", "element:%"]),
    ("XADD", &["XADD", "stream", "MAXLEN", "~", "10000", "*", "field", "value:%"]),
    ("EVAL, one SET", &["EVAL", "0-16383", PUT, "1", "string:%", "some value"]),
    ("EVAL, a rate limit", &["EVAL", "0-16383", LIMIT, "1", "limit:%", "100000", "10"]),
    ("FCALL, one SET", &["FCALL", "0-16383", "put", "1", "string:%", "some value"]),
];

const READS: &[Row] = &[
    ("GET", &["GET", "string:%"]),
    ("MGET of 5", &["MGET", "string:%", "string:%", "string:%", "string:%", "string:%"]),
    ("HGETALL", &["HGETALL", "hash:%"]),
    ("LRANGE of 100", &["LRANGE", "list", "0", "99"]),
    ("ZRANGE of 100", &["ZRANGE", "sorted", "0", "99"]),
    ("ZRANK", &["ZRANK", "sorted", "member:%"]),
];

fn encode(batch: &mut Vec<u8>, words: &[impl AsRef<[u8]>]) {
    let words: Vec<&[u8]> = words.iter().map(AsRef::as_ref).collect();
    let (Command::Engine(command), used) = resolve(&words).expect("a command") else {
        panic!("not a command of the engine: {words:?}")
    };
    let head = wire::Head { command, protocol: Protocol::Resp2, db_index: 0 };
    wire::encode(batch, head, words[used..].iter().copied());
}

/// Commands of one row over all keys, in batches.
fn batches(words: &[&str]) -> Vec<Vec<u8>> {
    let mut number = 0;
    let batch = |_| {
        let mut batch = Vec::new();
        for _ in 0..BATCH {
            number = (number + 7_368_787) % KEYS;
            let mut drawn = number;
            let mut draw = |word: &&str| {
                let word = word.replace('%', &format!("{drawn:06}"));
                drawn = (drawn + 20_011) % KEYS;
                word
            };
            encode(&mut batch, &words.iter().map(&mut draw).collect::<Vec<_>>());
        }
        batch
    };
    (0..KEYS.div_ceil(BATCH)).map(batch).collect()
}

fn entry(batch: &[u8], count: usize) -> Bytes {
    entry_at(NOW_MS, batch, count)
}

fn entry_at(time_ms: u64, batch: &[u8], count: usize) -> Bytes {
    let mut builder = Builder::new(Header { time_ms, seed: 1 });
    let head = SectionHead { database: DatabaseId::DEFAULT, count: count as u32, ..SectionHead::default() };
    builder.section(head, batch);
    builder.finish()
}

fn apply(engine: &mut Engine, entry: &Bytes) {
    let applied = engine.apply(engine.index() + 1, entry).expect("well formed");
    black_box(applied);
}

fn filled() -> Engine {
    let mut engine = Engine::new(7);
    let mut load = Vec::new();
    encode(&mut load, &["FUNCTION", "LOAD", LIBRARY]);
    apply(&mut engine, &entry(&load, 1));
    for (_, words) in FILL {
        for batch in batches(words).iter() {
            apply(&mut engine, &entry(batch, BATCH));
        }
    }
    engine
}

fn commands(criterion: &mut Criterion) {
    let mut engine = filled();
    let mut group = criterion.benchmark_group("engine");
    group.throughput(Throughput::Elements(BATCH as u64));
    for (name, words) in WRITES {
        let entries: Vec<Bytes> = batches(words).iter().map(|batch| entry(batch, BATCH)).collect();
        let mut next = entries.iter().cycle();
        group.bench_function(*name, |bencher| {
            bencher.iter(|| apply(&mut engine, next.next().expect("endless")));
        });
    }
    for (name, words) in READS {
        let batches = batches(words);
        let mut next = batches.iter().cycle();
        let mut replies = Vec::new();
        group.bench_function(*name, |bencher| {
            bencher.iter(|| {
                replies.clear();
                let batch = next.next().expect("endless");
                engine.read(DatabaseId::DEFAULT, NOW_MS, batch, &mut replies).expect("reads");
                black_box(&replies);
            });
        });
    }
    group.finish();
}

/// As many keys, or fields of 10,000 hashes with 40 each, are written per entry as fall due.
fn expiry(criterion: &mut Criterion) {
    const HASHES: usize = 10_000;
    const FIELDS: usize = 40;
    // Every entry is a millisecond later than the last.
    const LASTS_MS: usize = HASHES * FIELDS / BATCH;
    let key = |number: usize| format!("SET due:{number} v PX {LASTS_MS}");
    let field =
        |number: usize| format!("HSETEX due:{} PX {LASTS_MS} FIELDS 1 field:{number} value", number % HASHES);
    let mut group = criterion.benchmark_group("expiry");
    group.throughput(Throughput::Elements(BATCH as u64));
    let write_of: [fn(usize) -> String; 2] = [key, field];
    for (name, write) in ["keys", "fields"].into_iter().zip(write_of) {
        let mut engine = Engine::new(7);
        let mut number = 0;
        let mut next = || {
            let mut batch = Vec::new();
            for _ in 0..BATCH {
                encode(&mut batch, &write(number).split(' ').collect::<Vec<_>>());
                number += 1;
            }
            entry_at((number / BATCH) as u64, &batch, BATCH)
        };
        (0..LASTS_MS).for_each(|_| apply(&mut engine, &next()));
        group.bench_function(name, |bencher| {
            bencher.iter_batched(&mut next, |entry| apply(&mut engine, &entry), BatchSize::SmallInput);
        });
    }
    group.finish();
}

/// Commands while their changes are recorded, and the decoding and replay of those records into an empty keyspace.
fn changes(criterion: &mut Criterion) {
    const ROWS: [&str; 5] = ["SET", "HSET", "ZADD", "LPUSH", "XADD"];
    let mut engine = filled();
    engine.record_changes(DatabaseId::DEFAULT, true);
    let mut group = criterion.benchmark_group("changes");
    for (name, words) in WRITES.iter().filter(|(name, _)| ROWS.contains(name)) {
        let entries: Vec<Bytes> = batches(words).iter().map(|batch| entry(batch, BATCH)).collect();
        let mut next = entries.iter().cycle();
        group.throughput(Throughput::Elements(BATCH as u64));
        group.bench_function(format!("recorded {name}"), |bencher| {
            bencher.iter(|| apply(&mut engine, next.next().expect("endless")));
        });
        let mut origin = Engine::new(7);
        origin.record_changes(DatabaseId::DEFAULT, true);
        let applied =
            (1..).zip(&entries).map(|(index, entry)| origin.apply(index, entry).expect("well formed"));
        let recorded: Vec<ChangeBatch> = applied.flat_map(|applied| applied.changes).collect();
        let count: usize = recorded.iter().map(|batch| batch.records().count()).sum();
        group.throughput(Throughput::Elements(count as u64));
        group.bench_function(format!("replayed {name}"), |bencher| {
            bencher.iter_with_large_drop(|| replayed(&recorded));
        });
    }
    group.finish();
}

fn replayed(recorded: &[ChangeBatch]) -> Replay {
    let base = ReplayBase { shard: ShardId(1), index: 0, slot_version: 0, slots: vec![all_slots()] };
    let mut replay =
        Replay::new(DatabaseId::DEFAULT, &[all_slots()], &[base], u64::MAX, 7).expect("all slots");
    let decoded =
        recorded.iter().map(|batch| ChangeBatch::decode(batch.bytes().clone()).expect("well formed"));
    replay.apply_all([(ShardId(1), &decoded.collect::<Vec<_>>()[..])]).expect("complete");
    replay
}

criterion_group! {
    name = benches;
    config = Criterion::default()
        .warm_up_time(Duration::from_millis(300))
        .measurement_time(Duration::from_secs(1))
        .sample_size(20)
        .without_plots();
    targets = commands, expiry, changes
}
criterion_main!(benches);
