//! Commands under an idempotency key: executed once, whoever sends them again, and on whichever replica.

use crate::support::{Engine, apply, call, call_in, entry, restored, run, set, unframed, words};
use meridian_command::{EngineCommand, Protocol, wire, wire::AttemptStep};
use meridian_engine::SectionResult;

const HOUR_MS: u64 = 3_600_000;

/// A record under a key that counts for an hour.
fn once(key: &str, mut record: Vec<u8>) -> Vec<u8> {
    wire::put_under_key(&mut record, 0, key.as_bytes(), HOUR_MS);
    record
}

fn send(engine: &mut Engine, time_ms: u64, record: Vec<u8>) -> String {
    let applied = apply(engine, &entry(time_ms, 1, 0, &[record]));
    let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{applied:?}") };
    String::from_utf8(unframed(replies).remove(0)).unwrap()
}

fn run_once(engine: &mut Engine, time_ms: u64, key: &str, line: &str) -> String {
    send(engine, time_ms, once(key, call(&words(line))))
}

fn internal(command: EngineCommand, args: &[&[u8]]) -> Vec<u8> {
    let mut record = Vec::new();
    let head = wire::Head { command, protocol: Protocol::Resp2, db_index: 0 };
    wire::encode(&mut record, head, args.iter().copied());
    record
}

fn transaction(conditions: &[u8], lines: &[&str]) -> Vec<u8> {
    let records: Vec<u8> = lines.iter().flat_map(|line| call(&words(line))).collect();
    internal(EngineCommand::ExecuteAll, &[conditions, &records])
}

#[test]
fn a_command_is_answered_as_the_first_time_until_its_time_is_over() {
    let mut engine = Engine::new(7);
    assert_eq!(run_once(&mut engine, 1, "k", "INCR a"), ":1\r\n");
    run(&mut engine, 2, "INCR a");
    assert_eq!(run_once(&mut engine, 3, "k", "INCR a"), ":1\r\n");
    assert_eq!(run_once(&mut engine, 3, "other", "INCR a"), ":3\r\n");
    assert!(run_once(&mut engine, 3, "k", "INCR b").starts_with("-IDEMPOTENCY not executed"));
    assert!(run_once(&mut engine, 3, "k", "INCRBY a 1").starts_with("-IDEMPOTENCY not executed"));
    // It is no key of the data.
    run(&mut engine, 4, "FLUSHALL");
    let mut second = restored(&mut engine);
    for engine in [&mut engine, &mut second] {
        assert_eq!(run_once(engine, HOUR_MS, "k", "INCR a"), ":1\r\n");
        assert_eq!(run(engine, HOUR_MS, "EXISTS a"), ":0\r\n");
        assert_eq!(run_once(engine, HOUR_MS + 1, "k", "INCR b"), ":1\r\n");
    }
    assert_eq!(engine.digest(), second.digest());
}

/// Sends a record of the request 1, and returns whether it was admitted.
fn attempt(engine: &mut Engine, time_ms: u64, step: AttemptStep, stamp: u64, mut record: Vec<u8>) -> bool {
    let attempt = Some(wire::Attempt { request: 1, stamp, step });
    wire::ExecutionMode { attempt, ..Default::default() }.finish(&mut record, 0);
    !send(engine, time_ms, record).starts_with("-TIMEOUT")
}

fn first(engine: &mut Engine, time_ms: u64, stamp: u64) -> bool {
    attempt(engine, time_ms, AttemptStep::First, stamp, call(&words("INCR a")))
}

fn retry(engine: &mut Engine, time_ms: u64, step: AttemptStep, stamp: u64) -> bool {
    attempt(engine, time_ms, step, stamp, internal(EngineCommand::Answer, &[b"+OK\r\n"]))
}

#[test]
fn first_attempts_all_run_and_exclude_a_retry_also_after_a_snapshot() {
    let mut engine = Engine::new(7);
    assert!(first(&mut engine, 1, 10) && first(&mut engine, 1, 11));
    let mut second = restored(&mut engine);
    for engine in [&mut engine, &mut second] {
        assert!(!retry(engine, HOUR_MS / 3, AttemptStep::Look, 20));
        assert!(!retry(engine, HOUR_MS / 3, AttemptStep::ClaimOwn, 20));
        assert!(first(engine, HOUR_MS / 3, 12), "a refused retry claims nothing");
        assert_eq!(run(engine, HOUR_MS / 3, "GET a"), "$1\r\n3\r\n");
        assert!(retry(engine, HOUR_MS, AttemptStep::Claim, 30));
    }
    assert_eq!(engine.digest(), second.digest());
}

#[test]
fn a_retry_takes_the_place_of_one_first_attempt_and_of_all_other_retries() {
    for (step, late) in [(AttemptStep::Claim, 19), (AttemptStep::ClaimOwn, 21)] {
        let mut engine = Engine::new(7);
        assert!(retry(&mut engine, 1, step, 20) && retry(&mut engine, 1, step, 20));
        let engine = &mut restored(&mut engine);
        assert!(!retry(engine, 2, step, 30));
        assert!(step == AttemptStep::ClaimOwn || first(engine, 2, 25), "another client has sent it later");
        assert!(!first(engine, 2, late) && !first(engine, 3, late));
        assert!(first(engine, 3, 18));
    }
}

#[test]
fn an_error_of_a_command_is_its_answer_too() {
    let mut engine = Engine::new(7);
    run(&mut engine, 1, "SET a x");
    let refused = run_once(&mut engine, 1, "k", "INCR a");
    assert!(refused.starts_with("-ERR value is not an integer"), "{refused}");
    run(&mut engine, 1, "SET a 1");
    assert_eq!(run_once(&mut engine, 1, "k", "INCR a"), refused);
}

#[test]
fn a_command_refused_before_execution_does_not_consume_the_idempotency_key() {
    let mut engine = Engine::new(7);
    let full = internal(EngineCommand::MemoryFull, &[]);
    for record in [call(&words("SET a 1")), transaction(b"", &["SET a 1"])] {
        let applied = apply(&mut engine, &entry(1, 1, 0, &[full.clone(), once("k", record)]));
        let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{applied:?}") };
        assert!(String::from_utf8_lossy(&unframed(replies)[1]).contains("OOM"), "{replies:?}");
    }
    assert_eq!(run_once(&mut engine, 2, "k", "SET b 1"), "+OK\r\n");
    // A script that the shard does not know is sent again with its text.
    let sha = b"e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    let by_sha = || once("script", internal(EngineCommand::Evalsha, &[b"0-16383", sha, b"0"]));
    assert!(send(&mut engine, 2, by_sha()).starts_with("-NOSCRIPT"));
    let text = internal(EngineCommand::Eval, &[b"0-16383", b"return 1", b"0"]);
    assert_eq!(send(&mut engine, 2, once("script", text)), ":1\r\n");
}

#[test]
fn a_transaction_is_one_command() {
    let mut engine = Engine::new(7);
    let watch = |engine: &mut Engine| {
        let moment = send(engine, 1, internal(EngineCommand::WatchKeys, &[b"a"]));
        let moment: u8 = moment.trim_start_matches(':').trim().parse().unwrap();
        vec![0, moment, 1, b'a']
    };
    let lines = ["INCR a", "INCR b"];
    let watched = watch(&mut engine);
    run(&mut engine, 1, "SET a 5");
    assert_eq!(send(&mut engine, 1, once("k", transaction(&watched, &lines))), "*-1\r\n");
    // It was read anew, and is tried again.
    let watched = watch(&mut engine);
    let first = send(&mut engine, 1, once("k", transaction(&watched, &lines)));
    assert_eq!(first, "*2\r\n:6\r\n:1\r\n");
    let watched = watch(&mut engine);
    assert_eq!(send(&mut engine, 1, once("k", transaction(&watched, &lines))), first);
    assert_eq!(run(&mut engine, 1, "GET a"), "$1\r\n6\r\n");
    assert!(run_once(&mut engine, 1, "k", "INCR a").starts_with("-IDEMPOTENCY not executed"));
    let own = transaction(b"", &["SET a 1", "OBJECT IDLETIME a"]);
    assert!(send(&mut engine, 1, once("own", own)).contains("every replica has its own answer"));
}

#[test]
fn a_replayed_reply_uses_the_protocol_of_the_retry() {
    let mut engine = Engine::new(7);
    let add = |protocol| once("k", call_in(0, protocol, &words("ZINCRBY a 1.5 x")));
    assert_eq!(send(&mut engine, 1, add(Protocol::Resp3)), ",1.5\r\n");
    assert_eq!(send(&mut engine, 1, add(Protocol::Resp2)), "$3\r\n1.5\r\n");
    assert_eq!(send(&mut engine, 1, add(Protocol::Resp3)), ",1.5\r\n");
}

#[test]
fn of_a_long_reply_it_is_known_that_there_was_one() {
    let mut engine = Engine::new(7);
    let long = "x".repeat(2 << 20);
    run(&mut engine, 1, &format!("SET a {long}"));
    assert_eq!(run_once(&mut engine, 1, "k", "GETDEL a").len(), long.len() + 12);
    let again = run_once(&mut engine, 1, "k", "GETDEL a");
    assert!(again.starts_with("-IDEMPOTENCY executed before"), "{again}");
}

#[test]
fn blocking_commands_do_not_block_under_an_idempotency_key() {
    let mut engine = Engine::new(7);
    set(&mut engine, "notify-keyspace-events", "KEA");
    assert_eq!(run_once(&mut engine, 1, "k", "BLPOP a 0"), "*-1\r\n");
    let malformed = internal(EngineCommand::ExecuteOnce, &[b"k", b"", b"x"]);
    assert!(send(&mut engine, 1, malformed).starts_with("-ERR internal"));
}
