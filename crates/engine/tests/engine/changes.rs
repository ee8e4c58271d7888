//! Change records: their size, groups, limit and encoding, and replays to a point in time and across slot moves. The
//! tests in `tests/compat` compare their results for all commands.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_command::{EngineCommand, Protocol, rdb::RdbWriter, wire};
use meridian_engine::{
    ChangeBatch, CorruptChanges, DataChange, Dialect, FeedError, ImportState, Plain, RdbFile, RdbItem,
    RedisFeed, Replay, ReplayBase, ReplayError, ReplayStep, SectionResult, SlotMoveOrder, SlotMoveReply,
    entry::{Builder, Header, SectionHead},
};
use meridian_topology::{DatabaseId, Feature, ShardId, SlotMap, SlotRange, all_slots, have_slot, slot_of};
use proptest::prelude::*;

mod merging;

use crate::support::{Engine, apply, call, entry, unframed, words};

const SHOP: DatabaseId = DatabaseId(3);
const SHARDS: [ShardId; 2] = [ShardId(1), ShardId(2)];

/// A shard that records the database [`SHOP`].
struct Shard {
    engine: Engine,
    time_ms: u64,
    batches: Vec<ChangeBatch>,
}

impl Shard {
    fn new() -> Shard {
        let mut engine = Engine::new(7);
        engine.record_changes(SHOP, true);
        Shard { engine, time_ms: 1000, batches: Vec::new() }
    }

    /// Applies an entry with these commands. Returns its batch, and the last reply.
    fn execute(&mut self, calls: &[Vec<u8>]) -> (Option<ChangeBatch>, Vec<u8>) {
        let applied = apply(&mut self.engine, &entry(self.time_ms, 1, SHOP.0, calls));
        let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{applied:?}") };
        self.batches.extend(applied.changes.iter().cloned());
        (applied.changes.first().cloned(), unframed(replies).pop().unwrap_or_default())
    }

    /// Applies an entry with commands that are separated by semicolons.
    fn run(&mut self, lines: &str) -> Option<ChangeBatch> {
        self.execute(&calls(lines)).0
    }

    fn order(&mut self, order: &SlotMoveOrder<'_>) -> Vec<u8> {
        let (_, reply) = self.execute(&[internal(EngineCommand::MoveSlots, &[&order.encode()])]);
        assert!(!reply.starts_with(b"-"), "{order:?}: {}", reply.escape_ascii());
        reply
    }

    /// Imports all that the source of a move has to send now.
    fn import(&mut self, source: &mut Shard, version: u64) {
        while let ImportState::Importing(position) = self.engine.arrival(SHOP, version) {
            source.engine.resume_slot_copy((SHOP, version), position, position.sequence, 0).unwrap();
            let next = source.engine.next_slot_chunk((SHOP, version), position.sequence, 1 << 20).unwrap();
            let Some((_, chunk)) = next else { return };
            self.order(&SlotMoveOrder::Import { version, chunk: &chunk });
        }
    }
}

fn calls(lines: &str) -> Vec<Vec<u8>> {
    lines.split(';').filter(|line| !line.is_empty()).map(|line| call(&words(line))).collect()
}

fn internal(command: EngineCommand, args: &[&[u8]]) -> Vec<u8> {
    let mut record = Vec::new();
    wire::encode(
        &mut record,
        wire::Head { command, protocol: Protocol::Resp2, db_index: 0 },
        args.iter().copied(),
    );
    record
}

/// The commands for a Redis, without the first SELECT.
fn commands(batch: Option<ChangeBatch>) -> String {
    let mut feed = RedisFeed::new(Dialect::Redis);
    let mut lines = Vec::new();
    let emit = |words: &[&[u8]]| lines.push(words.join(&b' ').escape_ascii().to_string());
    feed.convert(&batch.unwrap(), false, emit).unwrap();
    lines.retain(|line| line != "SELECT 0");
    lines.join(";")
}

fn base(shard: usize, slots: SlotRange) -> ReplayBase {
    ReplayBase { shard: SHARDS[shard], index: 0, slot_version: 1, slots: vec![slots] }
}

fn replay_until(until_ms: u64) -> Replay {
    Replay::new(SHOP, &[all_slots()], &[base(0, all_slots())], until_ms, 9).unwrap()
}

/// The strings of a replay, sorted, each as `numbered database:key=value`.
fn strings(replay: &Replay, time_ms: u64) -> String {
    let mut found = BTreeSet::new();
    let mut selected = 0;
    for item in replay.items(time_ms).map(Result::unwrap) {
        match item {
            RdbItem::Database(number) => selected = number,
            RdbItem::Key { key, payload, .. } => {
                let Some(Plain::Text(text)) = Plain::of_payload(&payload) else { panic!("no string") };
                found.insert(format!("{selected}:{}={}", key.escape_ascii(), text.escape_ascii()));
            }
            other => panic!("{other:?}"),
        }
    }
    found.into_iter().collect::<Vec<_>>().join(" ")
}

/// The halves of the slots. The first has the key `b`, and the second has `a`.
fn halves() -> [SlotRange; 2] {
    let halves = [0, 1].map(|half| SlotMap::spread(&SHARDS).ranges()[half].0);
    assert!(have_slot(&halves[..1], slot_of(b"b")) && have_slot(&halves[1..], slot_of(b"a")));
    halves
}

#[test]
fn a_path_of_format_5_is_replayed_beyond_the_limits_of_format_6() {
    let mut shard = Shard::new();
    let calls = calls(r#"JSON.SET j $ [1,2,"a"];JSON.DEL j $[?(@==1||@=~"t{99999}")]"#);
    let mut builder = Builder::with_format(Feature::Archive.format(), Header { time_ms: 1, seed: 1 });
    builder.section(SectionHead { database: SHOP, count: 2, ..SectionHead::default() }, &calls.concat());
    let applied = apply(&mut shard.engine, &builder.finish());
    let mut replay = replay_until(2);
    assert_eq!(replay.apply(SHARDS[0], &applied.changes[0]), Ok(ReplayStep::Done));
    let Some(RdbItem::Key { payload, .. }) = replay.items(2).map(Result::unwrap).last() else {
        panic!("no key")
    };
    assert!(String::from_utf8_lossy(&payload).contains(r#"[2,"a"]"#), "{}", payload.escape_ascii());
}

#[test]
fn small_changes_of_large_values_take_few_bytes() {
    let mut shard = Shard::new();
    shard.run("JSON.SET j $ {\"a\":[],\"n\":1};XGROUP CREATE x g 0 MKSTREAM;PFADD p;PFDEBUG TODENSE p");
    for n in 1..=300 {
        shard.run(&format!(
            "HSET h f{n} {n};SADD {{e}} m{n};ZADD z {n} m{n};RPUSH l m{n};XADD x {n}-1 f v;APPEND s text;\
             JSON.ARRAPPEND j $.a {n};ARINSERT a m{n}"
        ));
    }
    let changes = "HSET h f1 x;HSETNX h new x;HDEL h f2;HINCRBY h f3 1;HINCRBYFLOAT h f4 0.5;HGETDEL h FIELDS 1 f5;\
        HPEXPIRE h 10 FIELDS 1 f6;HGETEX h EX 9 FIELDS 1 f7;HPERSIST h FIELDS 1 f7;HSETEX h EX 9 FIELDS 1 f8 x;\
        SADD {e} new;SREM {e} m1;SMOVE {e} other m2;SPOP {e};RENAME {e} {e}2;EXPIRE {e}2 9;PERSIST {e}2;\
        ZADD z 0 new;ZINCRBY z 1 m1;ZREM z m2;ZPOPMIN z;BZPOPMAX z 0;ZREMRANGEBYSCORE z 0 100;GEOADD z 1 1 place;\
        LPUSH l x;RPOP l 100;LMOVE l l LEFT RIGHT;RPOPLPUSH l active;LREM l 1 m9;LSET l 0 x;LTRIM l 1 -1;\
        APPEND s x;SETRANGE s 9 x;SETBIT s 8 1;BITFIELD s INCRBY u8 0 1;GETEX s EX 9;PFADD p a;PFCOUNT p;\
        XADD x MAXLEN ~ 200 * f v;XREADGROUP GROUP g c COUNT 3 STREAMS x >;XREADGROUP GROUP g c STREAMS x 0;\
        XACK x g 101-1;XCLAIM x g d 0 102-1;XAUTOCLAIM x g e 0 0;XNACK x g FAIL IDS 1 102-1;XDEL x 200-1;\
        XREADGROUP GROUP g c COUNT 1 CLAIM 0 STREAMS x >;XTRIM x MAXLEN 190 ACKED;XGROUP CREATE x h $;\
        XREADGROUP GROUP h c CLAIM 9 BLOCK 0 STREAMS x >;XGROUP SETID x h 0;XADD x IDMP p m * f v;\
        JSON.SET j $.n 2;JSON.MSET j $.n 3;JSON.NUMINCRBY j $.n 1;JSON.ARRPOP j $.a;JSON.DEL j $.a[0];ARSET a 5 x";
    for line in changes.split(';') {
        let bytes = shard.run(line).unwrap_or_else(|| panic!("{line} has no records")).bytes().len();
        assert!(bytes < 140, "{line} takes {bytes} bytes");
    }
    shard.time_ms += 500;
    assert_eq!(commands(shard.run("")), "HDEL h f6");
    let no_changes = "HDEL h none;HPERSIST h FIELDS 1 f9;SADD {e}2 new m9;SREM {e}2 none;SPOP {e}2 0;ZADD z NX 1 m200;\
        ZREMRANGEBYSCORE z -9 -8;LREM l 0 none;LMOVE l l LEFT LEFT;PFADD p a;XADD x 1-1 f v;XTRIM x MAXLEN 999;\
        XGROUP CREATE x g 0;XADD x IDMP p m * f v;JSON.TOGGLE j $.n;ARDEL a 999;SET s x NX;LPUSH h x";
    shard.run("SADD {e}2 new m9");
    for line in no_changes.split(';') {
        assert_eq!(shard.run(line), None, "{line}");
    }
}

#[test]
fn records_state_outcomes_in_atomic_groups() {
    let mut shard = Shard::new();
    assert_eq!(commands(shard.run("SET a 1 EX 2;INCR a")), "SET a 1 PXAT 3000;SET a 2 PXAT 3000");
    assert_eq!(commands(shard.run("XADD x * f v")), "MULTI;DEL x;XADD x 1000-0 f v;EXEC");
    let all = internal(EngineCommand::ExecuteAll, &[b"", &calls("INCR b;GET b;MOVE b 1").concat()]);
    assert_eq!(commands(shard.execute(&[all]).0), "MULTI;SET b 1;DEL b;SELECT 1;SET b 1;EXEC");
    let script = b"redis.call('set', 'c', 1) redis.call('set', 'd', 2) error('half way')";
    let eval = internal(EngineCommand::Eval, &[b"0-16383", script, b"0"]);
    assert_eq!(commands(shard.execute(&[eval]).0), "MULTI;SET c 1;SET d 2;EXEC");

    let mut blocks = Builder::new(Header { time_ms: 1000, seed: 1 });
    let head =
        SectionHead { database: SHOP, session: 1, first_sequence: 1, count: 1, ..SectionHead::default() };
    blocks.section(head, &call(&words("BLPOP l 0")));
    assert_eq!(apply(&mut shard.engine, &blocks.finish()).changes, []);
    assert_eq!(commands(shard.run("RPUSH l x y")), "MULTI;DEL l;RPUSH l x y;EXEC;LPOP l");

    shard.time_ms = 3000;
    assert_eq!(commands(shard.run("")), "DEL a");
    let batch = shard.run("SWAPDB 0 1;FLUSHDB;FLUSHALL").unwrap();
    assert_eq!((batch.database(), batch.index(), batch.time_ms()), (SHOP, shard.engine.index(), 3000));
    let slots = || vec![all_slots()];
    let wanted = [
        DataChange::Swap { db_indexes: [0, 1], keys: 5, slots: slots() },
        DataChange::Flush { db_index: Some(0), keys: 1, slots: slots() },
        DataChange::Flush { db_index: None, keys: 4, slots: slots() },
    ];
    assert_eq!(batch.records().map(|record| record.change).collect::<Vec<_>>(), wanted);
    let spread = RedisFeed::new(Dialect::Redis).convert(&batch, true, |_| panic!("nothing is emitted"));
    assert_eq!(spread, Err(FeedError::SomeSlots));
    shard.engine.record_changes(SHOP, false);
    assert_eq!(shard.run("SET a 1"), None);
}

#[test]
fn only_the_database_with_too_many_records_gets_a_gap() {
    let mut shard = Shard::new();
    shard.engine.record_changes(DatabaseId(4), true);
    shard.engine.limit_changes(2000);
    let large = "x".repeat(5000);
    assert!(!shard.run(&format!("SET large {large}")).unwrap().is_gap(), "the entry is as large");
    shard.run(&format!("SET medium {};RPUSH list {large}", &large[..1800]));
    let other = format!("SET b {}", &large[..100]);
    let other =
        format!("{other};COPY b c;COPY b d;COPY b e;COPY b f;COPY b g;COPY b h;COPY b i;COPY b j;COPY b k");
    for (own, own_first) in
        [("COPY large l2", true), ("COPY list l3", false), ("COPY medium m2;SET a 1", true)]
    {
        let mut sections =
            [(SHOP, own), (DatabaseId(5), "SET a 1"), (DatabaseId(4), "FLUSHDB"), (DatabaseId(4), &other)];
        sections.rotate_left(usize::from(!own_first));
        shard.time_ms += 1;
        let mut builder = Builder::new(Header { time_ms: shard.time_ms, seed: 1 });
        for (database, lines) in sections {
            let calls = calls(lines);
            builder.section(
                SectionHead { database, count: calls.len() as u32, ..SectionHead::default() },
                &calls.concat(),
            );
        }
        let mut batches = apply(&mut shard.engine, &builder.finish()).changes;
        batches.sort_by_key(|batch| batch.database().0);
        let found: Vec<_> = batches.iter().map(|batch| (batch.is_gap(), batch.records().count())).collect();
        assert_eq!(found, [(true, 1), (false, 11)], "{own}");
        shard.batches.push(batches.remove(0));
    }
    assert_eq!(commands(shard.run("SET a 2")), "SET a 2");
    let all = [(SHARDS[0], &shard.batches[..])];
    assert_eq!(replay_until(1000).apply_all(all), Ok(()));
    let gap = ReplayError::Gap { shard: SHARDS[0], index: 3, time_ms: 1001 };
    assert_eq!(replay_until(1001).apply_all(all), Err(gap));
    let later = ReplayBase { index: 5, ..base(0, all_slots()) };
    assert_eq!(Replay::new(SHOP, &[all_slots()], &[later], 2000, 9).unwrap().apply_all(all), Ok(()));
    assert_eq!(RedisFeed::new(Dialect::Redis).convert(&shard.batches[2], false, |_| {}), Err(FeedError::Gap));
}

#[test]
fn a_replay_gives_the_data_of_any_time_and_expires_nothing_by_itself() {
    let mut shard = Shard::new();
    let history = [
        (1000, "SET lease 1 PX 1500;SET brief 1 PX 1500", "0:brief=1 0:lease=1"),
        (2000, "PEXPIRE lease 600000;APPEND brief 2", "0:brief=12 0:lease=1"),
        (3000, "APPEND lease 2", "0:lease=12"),
        (4000, "FLUSHALL;SET after 1", "0:after=1"),
    ];
    for (time_ms, lines, _) in history {
        shard.time_ms = time_ms;
        shard.run(lines);
    }
    for (time_ms, _, wanted) in history {
        let mut replay = replay_until(time_ms + 400);
        // The segments of an archive may overlap.
        let twice = [&shard.batches[..2], &shard.batches[..]].concat();
        replay.apply_all([(SHARDS[0], &twice[..])]).unwrap();
        assert_eq!(strings(&replay, time_ms + 400), wanted);
    }
    let mut replay = replay_until(2600);
    replay.apply_all([(SHARDS[0], &shard.batches[..])]).unwrap();
    assert_eq!(strings(&replay, 2600), "0:lease=1");
}

#[test]
fn a_replay_loads_a_backup_in_pieces_and_rejects_records_that_do_not_fit() {
    let elements: Vec<Vec<u8>> = (0..9000).map(|n: u32| n.to_string().into_bytes()).collect();
    let item = Plain::List(elements.clone()).item(Dialect::Redis, 0, b"a", Some(9000));
    let mut writer = RdbWriter::new(10);
    let head = writer.begin(0, "7.0.0", &[]);
    writer.add(&item);
    let file = [head, item, writer.end()].concat();
    let mut file = RdbFile::open(&file[..]).unwrap().in_pieces(true);
    let mut replay = replay_until(u64::MAX);
    let items: Vec<RdbItem> = std::iter::from_fn(|| file.next_item().unwrap()).collect();
    assert!(matches!(items[..], [_, RdbItem::Piece { .. }, RdbItem::Piece { .. }]));
    for item in items.iter() {
        replay.load(item).unwrap();
    }
    let payload = Plain::List(elements).payload(Dialect::Redis);
    assert!(replay.data_bytes() > payload.len() / 2);
    assert_eq!(
        replay.items(0).map(Result::unwrap).last(),
        Some(RdbItem::Key { key: b"a".into(), payload, expires_at: Some(9000) })
    );

    let mut shard = Shard::new();
    shard.run("SADD a 1");
    let rejected = replay.apply(SHARDS[0], &shard.run("SADD a 2").unwrap()).unwrap_err();
    assert!(rejected.to_string().contains("\"a\": WRONGTYPE"), "{rejected}");
    let damaged = RdbItem::Key { key: b"a".into(), payload: b"junk".into(), expires_at: None };
    assert_eq!(replay.load(&damaged), Err(ReplayError::Value(b"a".into())));
    assert_eq!(replay.load(&RdbItem::Database(16)), Err(ReplayError::Numbered(16)));
    let mut other = Replay::new(DatabaseId(4), &[all_slots()], &[base(0, all_slots())], 0, 9).unwrap();
    assert_eq!(other.apply(SHARDS[0], &shard.batches[0]), Err(ReplayError::Database(SHOP)));
    for bases in [&[base(0, halves()[0])][..], &[base(0, all_slots()), base(1, halves()[1])]] {
        assert_eq!(Replay::new(SHOP, &[all_slots()], bases, 0, 9).err(), Some(ReplayError::Slots));
    }
}

/// A shard deletes a dropped database with ordinary commands.
#[test]
fn a_dropped_database_is_replayed_up_to_its_drop() {
    let mut shard = Shard::new();
    let library = b"#!lua name=lib\nredis.register_function('f', function() end)";
    shard.execute(&[internal(EngineCommand::FunctionLoad, &[library])]);
    shard.run("SET a 1;MOVE a 1;SET b 2");
    shard.time_ms = 2000;
    let drop = shard.run("FLUSHALL;SCRIPT FLUSH;FUNCTION FLUSH").unwrap();
    assert!(!shard.engine.holds(SHOP));
    let flush = DataChange::Flush { db_index: None, keys: 2, slots: vec![all_slots()] };
    assert_eq!(drop.records().next().unwrap().change, flush);
    let kept = |until_ms| {
        let mut replay = replay_until(until_ms);
        replay.apply_all([(SHARDS[0], &shard.batches[..])]).unwrap();
        replay
            .items(until_ms)
            .map(Result::unwrap)
            .filter(|item| !matches!(item, RdbItem::Database(_)))
            .collect::<Vec<_>>()
    };
    assert!(matches!(kept(1999)[..], [RdbItem::Library(_), RdbItem::Key { .. }, RdbItem::Key { .. }]));
    assert_eq!(kept(2000), []);
}

/// The logs of such shards say nothing about slots.
#[test]
fn a_flush_or_swap_of_a_database_created_on_two_shards_spares_the_other_shard() {
    let mut one = Shard::new();
    let mut other = Shard::new();
    one.run("SET b 1;SWAPDB 0 1;SET b 2;FLUSHDB");
    other.run("SET a 1;SWAPDB 0 1;SET a 2;FLUSHDB;SET a 3");
    let bases = [0, 1].map(|shard| base(shard, halves()[shard]));
    let mut replay = Replay::new(SHOP, &[all_slots()], &bases, u64::MAX, 9).unwrap();
    replay.apply_all([(SHARDS[1], &other.batches[..]), (SHARDS[0], &one.batches[..])]).unwrap();
    assert_eq!(strings(&replay, 0), "0:a=3 1:a=1 1:b=1");
}

#[test]
fn a_shard_takes_no_writes_for_slots_that_it_has_refused_without_expecting_them() {
    let mut target = Shard::new();
    target.run("SET b 1");
    target.order(&SlotMoveOrder::Refuse {
        version: 2,
        from: SHARDS[0],
        runs: vec![halves()[1]],
        joins: true,
    });
    assert_eq!([b"a", b"b"].map(|key| target.engine.serves(SHOP, slot_of(key))), [false, true]);
}

#[test]
fn a_replay_follows_slots_to_a_shard_whose_clock_is_behind_or_ahead() {
    move_and_replay(1000);
    // The key `a` expires before its slot is opened, and the target records that afterwards.
    move_and_replay(1700);
}

fn move_and_replay(target_ms: u64) {
    let mut source = Shard::new();
    let mut target = Shard::new();
    let version = 2;
    let runs = vec![halves()[1]];
    source.run("SET a old PX 500;SET {a}kept 1;SET b 1");
    target.order(&SlotMoveOrder::Expect { version, from: SHARDS[0], runs: runs.clone(), joins: false });
    source.order(&SlotMoveOrder::TrackChanges { version, to: SHARDS[1], runs, have: 0 });
    target.import(&mut source, version);
    source.run("APPEND {a}kept 2");
    source.time_ms = 1200;
    let closed = source.order(&SlotMoveOrder::Close { version, have: u64::MAX });
    let SlotMoveReply::Rest(rest) = SlotMoveReply::read(&closed) else { panic!("not closed") };
    source.time_ms = 2000;
    assert_eq!(source.run(""), None, "the key that expires is hidden");
    let evict = internal(EngineCommand::Evict, &[b"{a}kept"]);
    assert_eq!(source.execute(&[evict]).0, None, "a hidden key is not evicted");
    target.import(&mut source, version);
    assert_eq!(target.batches, [], "imported keys are no changes");
    target.time_ms = target_ms;
    target.order(&SlotMoveOrder::Open { version, rest });
    assert_eq!((target.batches[0].time_ms(), target.batches[0].slot_version()), (target_ms.max(1200), 2));
    source.order(&SlotMoveOrder::Drop { version, keeps: true });
    source.order(&SlotMoveOrder::Free);
    assert_eq!(source.batches.len(), 3, "two entries with writes and the mark; freed keys are no changes");
    let flushed = source.run("FLUSHALL;SET b 2").unwrap();
    let flush = DataChange::Flush { db_index: None, keys: 1, slots: vec![halves()[0]] };
    assert_eq!(flushed.records().next().unwrap().change, flush);
    target.time_ms = 2000;
    let written = target.run("SETRANGE a 0 n;APPEND {a}kept 3").unwrap();
    assert_eq!(written.records().count(), 3, "the expiry of `a` and both writes");

    let mut replay = replay_until(u64::MAX);
    assert_eq!(replay.apply(SHARDS[1], &target.batches[0]), Ok(ReplayStep::Waits));
    let both = [(SHARDS[1], &target.batches[..]), (SHARDS[0], &source.batches[..])];
    replay.apply_all(both).unwrap();
    assert_eq!(strings(&replay, 2000), "0:a=n 0:b=2 0:{a}kept=123");
    let mut replay = replay_until(1100);
    replay.apply_all(both).unwrap();
    assert_eq!(strings(&replay, 1100), "0:a=old 0:b=1 0:{a}kept=12");
    for incomplete in
        [[both[0], (SHARDS[0], &source.batches[..2])], [both[1], (SHARDS[1], &target.batches[1..])]]
    {
        let replayed = replay_until(u64::MAX).apply_all(incomplete);
        assert!(
            matches!(replayed, Err(ReplayError::Missing { shard, .. }) if shard == SHARDS[1]),
            "{replayed:?}"
        );
    }
}

/// A batch of version 1. Archives hold such bytes, so every later build must read them.
const VERSION_1: &[u8] = b"\x01\x03\x01\xe8\x07\x00\x02\x00\x01a\xed\x07\x011E\x00\x01bd\x02x\x00\
    \x03\x00\x01c\x00\x0e\x02\x01\x01x\n\x00\xff\xe8\x80\xbav\x0c/\t\x04\x00\x01b\
    \x08\x00\x01\x02\x01\x00\x00\xff?\x06\x00\x00\x01\x00\x00\xff?\t\x00\x00\x00";
const VERSION_1_LINES: &str = "SET a 1 PX 5;SADD b x;COPY b c;DEL b;SWAPDB 0 1;FLUSHDB;FUNCTION FLUSH";

#[test]
fn the_encoding_is_stable_and_versioned() {
    let batch = Shard::new().run(VERSION_1_LINES).unwrap();
    assert_eq!(batch.bytes().escape_ascii().to_string(), VERSION_1.escape_ascii().to_string());
    assert_eq!(ChangeBatch::decode(Bytes::from_static(VERSION_1)), Ok(batch));
    for cut in 0..VERSION_1.len() {
        assert_eq!(
            ChangeBatch::decode(Bytes::from_static(&VERSION_1[..cut])),
            Err(CorruptChanges::Malformed)
        );
    }
    assert_eq!(ChangeBatch::decode([VERSION_1, b"\0"].concat().into()), Err(CorruptChanges::Malformed));
    assert_eq!(
        ChangeBatch::decode([b"\x03", &VERSION_1[1..]].concat().into()),
        Err(CorruptChanges::Version(3))
    );
}

proptest! {
    #[test]
    fn damaged_batches_are_refused_or_harmless(damage in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..3)) {
        let lines = format!("{VERSION_1_LINES};XADD x * f v;XGROUP CREATE x g 0;XREADGROUP GROUP g c STREAMS x >");
        let mut bytes = Shard::new().run(&lines).unwrap().bytes().to_vec();
        for (at, byte) in damage {
            *at.get_mut(&mut bytes) = byte;
        }
        if let Ok(batch) = ChangeBatch::decode(bytes.into()) {
            let mut count = 0;
            let converted = RedisFeed::new(Dialect::Valkey).convert(&batch, false, |_| count += 1);
            prop_assert!(converted.is_ok() || count == 0);
            let mut replay = replay_until(u64::MAX);
            if replay.apply(SHARDS[0], &batch).is_ok() {
                prop_assert!(replay.items(0).map(Result::unwrap).count() <= 2 * batch.records().count());
            }
        }
    }
}
