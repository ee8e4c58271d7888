//! Trials and prepared transactions hold up other commands no more than they must.

use meridian_command::{
    EngineCommand,
    wire::{
        self, Decision, KeySelection, ParticipantReply, PrepareHead, PrepareKind, RunHead, TransactionId,
        TransactionOrder,
    },
};
use meridian_engine::{
    RealTime, SectionResult,
    entry::{Builder, Header, SectionHead},
};
use meridian_topology::{DatabaseId, ShardId};

use crate::support::{Engine, apply, call, entry, restored, set, unframed, words};

const NOW_MS: u64 = 1_000_000;

fn id(number: u64) -> TransactionId {
    TransactionId { age_ms: NOW_MS, number, expires_ms: NOW_MS + 60_000 }
}

fn execute(engine: &mut Engine, time_ms: u64, database: u32, record: &[u8]) -> Vec<u8> {
    let applied = apply(engine, &entry(time_ms, 1, database, &[record.to_vec()]));
    let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{applied:?}") };
    unframed(replies).remove(0)
}

/// Returns whether the shard has prepared the line in database 1.
fn prepare(engine: &mut Engine, number: u64, line: &str) -> bool {
    let shards = vec![ShardId(1), ShardId(2)];
    let head =
        PrepareHead { id: id(number), kind: PrepareKind::Commands, patience_ms: 300, epoch: 1, shards };
    let record = wire::record(EngineCommand::TxPrepare, &[&[], &call(&words(line)), &head.encode(), &[]]);
    match ParticipantReply::decode(&execute(engine, NOW_MS, 1, &record)) {
        Some(ParticipantReply::Prepared(..)) => true,
        Some(ParticipantReply::Busy) => false,
        other => panic!("{other:?}"),
    }
}

fn abort(engine: &mut Engine, time_ms: u64, id: TransactionId) {
    execute(
        engine,
        time_ms,
        1,
        &wire::record(EngineCommand::TxOrder, &[&TransactionOrder::Abort(id).encode()]),
    );
}

/// Applies a client's first records in database 1, and returns whether any is deferred.
fn is_deferred(engine: &mut Engine, records: &[u8]) -> bool {
    let mut entry = Builder::new(Header { time_ms: NOW_MS, seed: 1 });
    let count = wire::commands(records).count() as u32;
    entry.section(
        SectionHead {
            database: DatabaseId(1),
            session: 9,
            first_sequence: 1,
            lane: 1,
            count,
            ..SectionHead::default()
        },
        records,
    );
    let applied = apply(engine, &entry.finish());
    let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{applied:?}") };
    wire::deferred::find(replies).is_some()
}

#[test]
fn many_trials_of_a_small_write_to_a_large_value_fit_in_one_entry() {
    let mut engine = Engine::new(1);
    for first in (0..100_000).step_by(1000) {
        let members: Vec<String> = (first..first + 1000).map(|number| format!("0 member{number}")).collect();
        execute(&mut engine, NOW_MS, 1, &call(&words(&format!("ZADD z {}", members.join(" ")))));
    }
    let mut record =
        wire::record(EngineCommand::ExecuteAll, &[&[], &call(&words("ZINCRBY z 1 new"))]).to_vec();
    wire::ExecutionMode { is_trial: true, ..Default::default() }.note(&mut record);
    assert!(!is_deferred(&mut engine, &record.repeat(50)));
}

#[test]
fn no_transaction_overtakes_a_reader_of_new_entries() {
    for (line, is_overtaken) in [("XREAD STREAMS s 0", true), ("XREAD BLOCK 0 STREAMS s $", false)] {
        let mut engine = Engine::new(1);
        assert!(prepare(&mut engine, 1, "XADD s * f v"));
        assert!(is_deferred(&mut engine, &call(&words(line))));
        abort(&mut engine, NOW_MS, id(1));
        assert_eq!(prepare(&mut restored(&mut engine), 2, "XADD s * f v"), is_overtaken, "{line}");
    }
}

#[test]
fn an_aborted_load_leaves_the_scripts_as_they_were() {
    let [mut engine, mut other] = [1, 1].map(Engine::new);
    for (engine, lines) in
        [(&mut engine, ["SCRIPT LOAD return(1)", "SCRIPT LOAD return(2)"]), (&mut other, ["DEL a"; 2])]
    {
        execute(engine, NOW_MS, 1, &call(&words("SCRIPT LOAD return(1)")));
        for (number, line) in (1..).zip(lines) {
            assert!(prepare(engine, number, line));
            abort(engine, NOW_MS, id(number));
        }
    }
    assert_eq!(engine.digest(), other.digest());
    assert_eq!(engine.database_size(DatabaseId(1)).bytes, other.database_size(DatabaseId(1)).bytes);
}

#[test]
fn at_most_two_large_writes_are_prepared() {
    let mut engine = Engine::new(1);
    set(&mut engine, "maxmemory", "10mb");
    assert!(prepare(&mut engine, 1, "SETRANGE a 3000000 x"));
    assert!(prepare(&mut engine, 5, "SET small x"));
    assert!(prepare(&mut engine, 6, "SETRANGE d 3000000 x"));
    let mut engine = restored(&mut engine);
    assert!(!prepare(&mut engine, 2, "SETRANGE b 3000000 x"));
    assert!(prepare(&mut engine, 3, "DEL c"));
    abort(&mut engine, NOW_MS, id(1));
    assert!(prepare(&mut engine, 4, "SETRANGE b 3000000 x"));
}

#[test]
fn a_locked_key_that_has_expired_causes_no_entries_and_delays_no_other_database() {
    let mut engine = Engine::new(1);
    execute(&mut engine, NOW_MS, 1, &call(&words("SET locked x PX 10")));
    execute(&mut engine, NOW_MS, 2, &call(&words("SET free x PX 20")));
    assert!(prepare(&mut engine, 1, "DEL locked"));
    assert_eq!(engine.next_due_ms(), Some(NOW_MS + 20));
    execute(&mut engine, NOW_MS + 100, 3, &call(&words("DBSIZE")));
    assert_eq!(engine.next_due_ms(), None);
    assert_eq!(engine.held_back().collect::<Vec<_>>(), [DatabaseId(1)]);
    abort(&mut engine, NOW_MS + 100, id(1));
    assert_eq!(engine.next_due_ms(), Some(NOW_MS + 10));
}

#[test]
fn the_abort_of_a_coordinator_whose_clock_is_far_ahead_leaves_no_record() {
    let [mut engine, mut idle] = [1, 1].map(Engine::new);
    abort(&mut engine, NOW_MS, TransactionId { expires_ms: NOW_MS * 1000, ..id(1) });
    execute(&mut idle, NOW_MS, 1, &call(&words("DBSIZE")));
    assert_eq!(engine.digest(), idle.digest());
}

#[test]
fn a_query_waits_for_a_program_that_has_only_taken_its_locks() {
    for (kind, awaited) in [(PrepareKind::SharedLocks, None), (PrepareKind::ExclusiveLocks, Some(id(2)))] {
        let mut engine = Engine::new(1);
        let head = PrepareHead { id: id(2), kind, patience_ms: 300, epoch: 1, shards: vec![ShardId(1)] };
        let record =
            wire::record(EngineCommand::TxPrepare, &[&[], &call(&words("EXISTS a")), &head.encode(), &[]]);
        execute(&mut engine, NOW_MS, 1, &record);
        assert_eq!(engine.documents(DatabaseId(1)).possible_writers().next(), awaited);
    }
}

/// The replies of a prepare of two shards; `None` if it has failed.
fn prepare_as(engine: &mut Engine, number: u64, kind: PrepareKind, records: &[u8]) -> Option<Vec<Vec<u8>>> {
    let shards = vec![ShardId(1), ShardId(2)];
    let head = PrepareHead { id: id(number), kind, patience_ms: 300, epoch: 1, shards };
    let record = wire::record(EngineCommand::TxPrepare, &[&[], records, &head.encode(), &[]]);
    match ParticipantReply::decode(&execute(engine, NOW_MS, 1, &record)) {
        Some(ParticipantReply::Prepared(_, replies)) => Some(unframed(replies)),
        _ => None,
    }
}

#[test]
fn a_pause_of_writes_lets_reads_pass() {
    let mut engine = Engine::new(1);
    assert!(prepare_as(&mut engine, 1, PrepareKind::WritePause, &call(&words("DBSIZE"))).is_some());
    let mut engine = restored(&mut engine);
    for (line, waits) in [("GET a", false), ("DBSIZE", false), ("SET a 1", true), ("FLUSHALL", true)] {
        assert_eq!(engine.meets_lock(DatabaseId(1), &call(&words(line))), waits, "{line}");
    }
    assert!(!prepare(&mut engine, 2, "SET a 1"));
    abort(&mut engine, NOW_MS, id(1));
    assert!(prepare(&mut engine, 3, "SET a 1"));
}

#[test]
fn only_the_commit_of_a_batch_stores_the_replies_to_its_idempotency_keys() {
    let keyed = |key: &str, line| {
        let mut record = call(&words(line));
        wire::put_under_key(&mut record, 0, key.as_bytes(), 60_000);
        record
    };
    let batch = [keyed("first", "INCR n"), keyed("second", "INCR n"), keyed("third", "DEL n")].concat();
    let expected = Some([b":1\r\n", b":2\r\n", b":1\r\n"].map(Vec::from).to_vec());
    let mut engine = Engine::new(1);
    assert_eq!(prepare_as(&mut engine, 1, PrepareKind::Batch, &batch.repeat(2)), None);
    assert_eq!(prepare_as(&mut engine, 2, PrepareKind::Batch, &batch), expected);
    assert!(is_deferred(&mut engine, &keyed("first", "INCR n")));
    abort(&mut engine, NOW_MS, id(2));
    assert_eq!(execute(&mut engine, NOW_MS, 1, &keyed("second", "GETSET other 1")), b"$-1\r\n");

    let mut engine = Engine::new(1);
    assert_eq!(prepare_as(&mut engine, 1, PrepareKind::Batch, &batch), expected);
    let decision = Decision { stamp_ms: NOW_MS, writers: vec![(ShardId(1), engine.index())] };
    let mut engine = restored(&mut engine);
    let commit = wire::record(EngineCommand::TxOrder, &[&TransactionOrder::Commit(id(1), decision).encode()]);
    assert_eq!(
        ParticipantReply::decode(&execute(&mut engine, NOW_MS, 1, &commit)),
        Some(ParticipantReply::Done)
    );
    execute(&mut engine, NOW_MS, 1, &call(&words("SET n 7")));
    assert_eq!(execute(&mut engine, NOW_MS, 1, &keyed("second", "INCR n")), b":2\r\n");
    assert_eq!(prepare_as(&mut engine, 2, PrepareKind::Batch, &batch), expected);
    assert!(!engine.has_prepared_writes(DatabaseId(1)));
}

/// Logs that the shard's time has this lead at [`NOW_MS`].
fn lead(engine: &mut Engine, lead_ms: u64) {
    let mut tick = Builder::new(Header { time_ms: NOW_MS, seed: 1 });
    tick.real_time(RealTime::of(NOW_MS, NOW_MS - lead_ms));
    apply(engine, &tick.finish());
}

#[test]
fn a_commit_converts_times_as_its_trial_did() {
    let mut engine = Engine::new(1);
    lead(&mut engine, 500_000);
    assert!(prepare(&mut engine, 1, "SET k v PXAT 600000"));
    let decision = Decision { stamp_ms: NOW_MS, writers: vec![(ShardId(1), engine.index())] };
    lead(&mut engine, 0);
    let mut engine = restored(&mut engine);
    let commit = wire::record(EngineCommand::TxOrder, &[&TransactionOrder::Commit(id(1), decision).encode()]);
    execute(&mut engine, NOW_MS, 1, &commit);
    assert_eq!(execute(&mut engine, NOW_MS, 1, &call(&words("PTTL k"))), b":99000\r\n");
}

#[test]
fn a_script_sees_the_real_time() {
    let mut engine = Engine::new(1);
    lead(&mut engine, 500_000);
    let reply =
        execute(&mut engine, NOW_MS, 1, &call(&words("EVAL 0-16383 return(redis.call('TIME')[1]) 0")));
    assert!(reply.ends_with(b"$3\r\n500\r\n"), "{}", reply.escape_ascii());
}

#[test]
fn a_program_at_the_time_of_another_shard_expires_no_key_early() {
    let mut engine = Engine::new(1);
    execute(&mut engine, NOW_MS, 1, &call(&words("SET k v EX 10")));
    assert!(prepare(&mut engine, 1, "GET k"));
    let selection = KeySelection { keys: [b"k".to_vec()].into(), ..KeySelection::default() }.encode();
    for (ahead_ms, is_refused) in [(0, false), (5000, false), (60_000, true)] {
        let head = RunHead {
            id: id(1),
            time_ms: NOW_MS + ahead_ms,
            fill: 0,
            is_batch: false,
            is_long: false,
            frames_replies: false,
            scans_ranges: false,
            host: ShardId(2),
            slots: vec![(16383, ShardId(1))],
        };
        let fetch = wire::record(EngineCommand::TxFetch, &[&head.encode(), &selection]);
        let mut replies = Vec::new();
        engine.read(DatabaseId(1), NOW_MS, &fetch, &mut replies).unwrap();
        assert_eq!(unframed(&replies)[0].starts_with(b"-ERR the shards"), is_refused, "{ahead_ms}");
    }
}

#[test]
fn a_key_that_is_renamed_to_a_shard_with_a_later_time_keeps_its_time_to_live() {
    const AHEAD_MS: u64 = 5000;
    let mut source = Engine::new(1);
    execute(&mut source, NOW_MS, 1, &call(&words("SET b v EX 10")));
    assert!(prepare(&mut source, 1, "DEL a b"));
    let selection = KeySelection { keys: [b"a".to_vec(), b"b".to_vec()].into(), ..KeySelection::default() };
    let head = RunHead {
        id: id(1),
        time_ms: NOW_MS + AHEAD_MS,
        fill: 0,
        is_batch: false,
        is_long: false,
        frames_replies: false,
        scans_ranges: false,
        host: ShardId(1),
        slots: vec![(8191, ShardId(1)), (16383, ShardId(2))],
    };
    let run = |line| {
        let args: [&[u8]; 4] = [&head.encode(), &selection.encode(), b"", &call(&words(line))];
        let mut replies = Vec::new();
        source.read(DatabaseId(1), NOW_MS, &wire::record(EngineCommand::TxRun, &args), &mut replies).unwrap();
        unframed(&replies).remove(0)
    };
    let reply = run("RENAME b a");
    let Some(ParticipantReply::Data(result)) = ParticipantReply::decode(&reply) else { panic!("{reply:?}") };
    let writes = wire::ProgramResult::decode(result).unwrap().writes;
    let share = writes.iter().find(|share| share.shard == ShardId(2)).unwrap();
    let mut target = Engine::new(1);
    execute(&mut target, head.time_ms, 1, &share.records);
    assert_eq!(execute(&mut target, head.time_ms, 1, &call(&words("PTTL a"))), b":10000\r\n");
    assert!(run("EVAL 0-16383 return(redis.call('RENAME','b','a')) 0").starts_with(b"-ERR the shards"));
}
