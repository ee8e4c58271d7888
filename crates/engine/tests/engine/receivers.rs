//! A script gets the receivers of its messages from the log, and runs once.

use meridian_command::{
    EngineCommand,
    wire::{self, ChannelCounts, ExecutionMode, ReceiverCounts, SubscriptionKind, deferred},
};
use meridian_engine::{
    Effect, SectionResult,
    entry::{Builder, Header, SectionHead},
};
use meridian_topology::{DatabaseId, Format};

use crate::support::{Engine, apply, unframed};

const COUNTS: &str = "local n = redis.call('incr', 'n') return {n, redis.call('publish', 'a', n)}";

fn eval(script: &str) -> Vec<u8> {
    let mut record = wire::record(EngineCommand::Eval, &[b"0-16383", script.as_bytes(), b"0"]).to_vec();
    ExecutionMode { counts_receivers: true, ..ExecutionMode::default() }.note(&mut record);
    record
}

fn channels(counts: &[(&str, u64)]) -> ChannelCounts {
    let mut all = ChannelCounts::default();
    for (name, count) in counts {
        let kind = if name.ends_with('*') { SubscriptionKind::Pattern } else { SubscriptionKind::Channel };
        all.add(kind, name.as_bytes(), *count);
    }
    all
}

fn asked(counts: &[(&str, u64)]) -> ReceiverCounts {
    ReceiverCounts { asked: channels(counts), ..ReceiverCounts::default() }
}

/// The reply with the number of published messages, or the channels that the shard asks for.
type Outcome = Result<(String, usize), ChannelCounts>;

fn run_in(format: Format, engine: &mut Engine, counts: Option<ReceiverCounts>, record: &[u8]) -> Outcome {
    let given = counts.map(|counts| wire::record(EngineCommand::Receivers, &[&counts.encode()]));
    let records = [&given.unwrap_or_default()[..], record].concat();
    let count = wire::commands(&records).count() as u32;
    let session = engine.index() + 1;
    let head = SectionHead {
        database: DatabaseId(1),
        session,
        first_sequence: 1,
        lane: 1,
        count,
        ..SectionHead::default()
    };
    let mut entry = Builder::with_format(format, Header { time_ms: 1_000_000, seed: 1 });
    entry.section(head, &records);
    engine.collect_effects(true);
    let applied = apply(engine, &entry.finish());
    let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{applied:?}") };
    let published =
        applied.effects.iter().filter(|effect| matches!(effect, Effect::Published { .. })).count();
    if let Some(cut) = deferred::find(replies) {
        assert_eq!(published, 0);
        return Err(deferred::uncounted(&replies[cut.bytes..]).unwrap());
    }
    let reply = String::from_utf8(unframed(replies).pop().unwrap()).unwrap();
    Ok((reply.replace("\r\n", " ").trim().to_owned(), published))
}

fn run(engine: &mut Engine, counts: Option<ReceiverCounts>, record: &[u8]) -> Outcome {
    run_in(Format::NEWEST, engine, counts, record)
}

#[test]
fn a_script_that_lacks_a_count_leaves_no_trace() {
    let alone = eval(COUNTS);
    let transaction = wire::record(EngineCommand::ExecuteAll, &[&[], &alone]).to_vec();
    let mut once = alone.clone();
    wire::put_under_key(&mut once, 0, b"key", 1000);
    for (record, reply) in [(alone, "*2 :1 :7"), (transaction, "*1 *2 :1 :7"), (once, "*2 :1 :7")] {
        let engine = &mut Engine::new(1);
        assert_eq!(run(engine, None, &record), Err(channels(&[("a", 0)])));
        assert_eq!(run(engine, Some(asked(&[("b", 1)])), &record), Err(channels(&[("a", 0)])));
        assert_eq!(run(engine, Some(asked(&[("a", 7)])), &record), Ok((reply.to_owned(), 1)));
        assert!(run(engine, None, &eval(COUNTS)).is_err(), "counts end with their section");
    }
}

#[test]
fn only_a_call_whose_result_is_taken_needs_a_count() {
    for (script, needs_count) in [
        ("redis.call('publish', 'a', 'm')", false),
        ("redis.pcall('spublish', 'a', 'm') return 1", false),
        ("local function send() return redis.call('publish', 'a', 'm') end send()", false),
        (
            "local function f() return redis.call('publish', 'a', 'm') end local function g() return f() end g()",
            false,
        ),
        ("return redis.call('publish', 'a', 'm')", true),
        ("local n = redis.pcall('spublish', 'a', 'm')", true),
        ("local function send() return redis.call('publish', 'a', 'm') end return 1 + send()", true),
        ("local function keep(n) end keep(redis.call('publish', 'a', 'm'))", true),
        ("return select(2, pcall(redis.call, 'publish', 'a', 'm'))", true),
        ("return coroutine.wrap(function() return redis.call('publish', 'a', 'm') end)()", true),
    ] {
        assert_eq!(run(&mut Engine::new(1), None, &eval(script)).is_err(), needs_count, "{script}");
    }
}

#[test]
fn one_run_finds_the_channels_of_a_loop() {
    let engine = &mut Engine::new(1);
    let all = Err(channels(&[("1", 0), ("2", 0), ("3", 0)]));
    let until =
        |end| eval(&format!("for i = 1, 3 do if redis.call('publish', i, 'm') {end} then break end end"));
    assert_eq!(run(engine, None, &until("== 0")), all);
    assert_eq!(run(engine, Some(asked(&[("1", 0)])), &until("> 0")), all);
}

#[test]
fn all_subscriptions_answer_for_any_channel() {
    let counts = ReceiverCounts { all: Some(channels(&[("ab", 1), ("a*", 2), ("*", 4)])), ..asked(&[]) };
    let script = "return {redis.call('publish', 'ab', 1), redis.call('publish', 'b', 1), redis.call('spublish', 'ab', 1)}";
    assert_eq!(run(&mut Engine::new(1), Some(counts), &eval(script)), Ok(("*3 :7 :4 :0".to_owned(), 3)));
}

#[test]
fn a_script_beyond_the_bounds_fails_without_effect() {
    let engine = &mut Engine::new(1);
    let last = ReceiverCounts { is_last: true, ..asked(&[]) };
    let caught = eval("redis.call('incr', 'n') local n = redis.pcall('publish', 'a', 1)");
    let (error, published) = run(engine, Some(last), &caught).unwrap();
    assert!(error.contains("its channels change") && published == 0, "{error}");
    let endless = eval("for i = 1, 1e9 do redis.call('incr', 'n') local n = redis.call('publish', i, 1) end");
    let counts = ReceiverCounts { asked: run(engine, None, &endless).unwrap_err(), ..asked(&[]) };
    let (error, published) = run(engine, Some(counts), &endless).unwrap();
    assert!(error.contains("exceed 256 KB") && published == 0, "{error}");
    assert_eq!(engine.key_counts().0, 0);
}

#[test]
fn older_entries_and_proxies_get_0() {
    let zero = Ok(("*2 :1 :0".to_owned(), 1));
    assert_eq!(run_in(Format::from(7), &mut Engine::new(1), None, &eval(COUNTS)), zero);
    let unmarked = wire::record(EngineCommand::Eval, &[b"0-16383", COUNTS.as_bytes(), b"0"]);
    assert_eq!(run(&mut Engine::new(1), None, &unmarked), zero);
}
