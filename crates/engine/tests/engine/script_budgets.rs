//! The work that scripts and transactions get, and what their trials cost.

use meridian_command::{EngineCommand, wire};
use meridian_engine::{
    SectionResult,
    entry::{Builder, Header, SectionHead},
};
use meridian_topology::{DatabaseId, Format};

use crate::support::{
    Engine, LAST_WITHOUT_STOPS, apply, call, entry, only_reply, reply_in, restored, run, set, unframed, words,
};

fn eval(script: &str) -> Vec<u8> {
    call(&[b"EVAL", b"0-16383", script.as_bytes(), b"0"])
}

/// Combines a long string with so many others that it is refused for its price, and takes no time.
fn too_much_work() -> String {
    format!("BITOP OR result text{}", " none".repeat(7000))
}

/// The limit that stops a script.
fn limit_of_scripts(format: Format, engine: &mut Engine) -> u64 {
    let script = format!("EVAL 0-16383 redis.call(unpack(ARGV)) 0 {}", too_much_work());
    let reply = reply_in(format, engine, &call(&words(&script)));
    let number = reply.split_once("limit of ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    number.unwrap_or_else(|| panic!("{reply}"))
}

fn engine_with_text() -> Engine {
    let mut engine = Engine::new(7);
    run(&mut engine, 2, "SETRANGE text 8000000 x");
    engine
}

fn set_work_limit(engine: &mut Engine, units: u64) {
    let record = wire::record(EngineCommand::WorkLimit, &[&units.to_le_bytes()]);
    assert_eq!(reply_in(Format::NEWEST, engine, &record), "+OK\r\n");
}

#[test]
fn a_script_gets_more_work_than_a_command_unless_an_operator_has_chosen_a_limit() {
    let mut engine = engine_with_text();
    assert_eq!(limit_of_scripts(Format::NEWEST, &mut engine), 500_000_000);
    assert_eq!(limit_of_scripts(LAST_WITHOUT_STOPS, &mut engine), 50_000_000);
    assert!(run(&mut engine, 2, &too_much_work()).contains("limit of 50000000 "));
    set(&mut engine, "command-max-work", "70000000");
    assert_eq!(limit_of_scripts(Format::NEWEST, &mut engine), 70_000_000);
    set(&mut engine, "script-max-instructions", "20000");
    assert!(
        reply_in(Format::NEWEST, &mut engine, &eval("for i = 1, 1e5 do end")).contains("limit of 20000 ")
    );
}

#[test]
fn the_limit_of_a_database_overrides_the_settings_and_survives_a_snapshot() {
    let mut engine = engine_with_text();
    set(&mut engine, "command-max-work", "5000000");
    set(&mut engine, "script-max-instructions", "20000");
    for units in [2_000_000, 900_000_000] {
        set_work_limit(&mut engine, units);
        let mut copy = restored(&mut engine);
        assert_eq!(copy.digest(), engine.digest());
        assert_eq!(limit_of_scripts(Format::NEWEST, &mut copy), units);
        assert_eq!(reply_in(Format::NEWEST, &mut copy, &eval("for i = 1, 1e5 do end")), "$-1\r\n");
        assert!(run(&mut copy, 2, &too_much_work()).contains(&format!("limit of {units} ")));
        let neighbour = apply(&mut copy, &entry(2, 1, 1, &[eval("for i = 1, 1e5 do end")]));
        assert!(only_reply(&neighbour).contains("limit of 20000 "));
    }
    set_work_limit(&mut engine, 0);
    assert_eq!(engine.max_work_of(DatabaseId::DEFAULT), 0);
}

#[test]
fn a_stopped_script_leaves_its_idempotency_key_unused() {
    let mut engine = Engine::new(7);
    set_work_limit(&mut engine, 1_000_000);
    let mut record = eval("for i = 1, 2e6 do end return redis.call('INCR', 'n')");
    wire::put_under_key(&mut record, 0, b"key", 60_000);
    assert!(reply_in(Format::NEWEST, &mut engine, &record).contains("exceeded its limit"));
    set_work_limit(&mut engine, 0);
    for _ in 0..2 {
        assert_eq!(reply_in(Format::NEWEST, &mut engine, &record), ":1\r\n");
    }
}

#[test]
fn a_transaction_that_only_reads_is_stopped_like_any_other() {
    let mut engine = Engine::new(7);
    set_work_limit(&mut engine, 100_000);
    let records =
        [call(&words("GET a")), call(&[b"EVAL_RO", b"0-16383", b"while true do end", b"0"])].concat();
    let transaction = wire::record(EngineCommand::ExecuteAll, &[b"", &records]);
    let reply = reply_in(Format::NEWEST, &mut engine, &transaction);
    assert!(reply.contains("-EXECABORT") && reply.contains("limit of 100000 "), "{reply}");
}

#[test]
fn a_long_repetition_ends_at_the_limit_and_a_pattern_that_is_too_complex_undoes_its_script() {
    let mut engine = Engine::new(7);
    set_work_limit(&mut engine, 1_000_000);
    // The whole string would exceed the memory of Lua.
    for (last, error) in [
        ("string.rep('x', 2^31 - 1)", "limit of 1000000 "),
        ("string.match(('a'):rep(300), ('a?'):rep(300))", "pattern too complex"),
    ] {
        let reply =
            reply_in(Format::NEWEST, &mut engine, &eval(&format!("redis.call('SET', 'k', 1) {last}")));
        assert!(reply.contains(error), "{reply}");
        assert_eq!(reply_in(Format::NEWEST, &mut engine, &call(&words("EXISTS k"))), ":0\r\n");
    }
}

#[test]
fn a_resting_database_runs_its_cheap_writes_but_no_script_or_transaction() {
    let mut engine = Engine::new(7);
    let transaction = |record: Vec<u8>| wire::record(EngineCommand::ExecuteAll, &[b"", &record]).to_vec();
    let records = [
        (call(&words("SET a 1")), false),
        (transaction(call(&words("INCR a"))), true),
        (eval("return 1"), true),
        (transaction(eval("return 1")), true),
        (call(&words("SORT list STORE sorted")), true),
    ];
    let mut sessions = 1..;
    for rests in [true, false] {
        let mut builder = Builder::new(Header { time_ms: 2, seed: 1 });
        let first =
            if rests { wire::record(EngineCommand::Rest, &[]).to_vec() } else { call(&words("DBSIZE")) };
        builder.section(SectionHead { count: 1, ..SectionHead::default() }, &first);
        for ((record, _), session) in records.iter().zip(&mut sessions) {
            let head =
                SectionHead { session, first_sequence: 1, count: 1, lane: 1, ..SectionHead::default() };
            builder.section(head, record);
        }
        for (section, (_, waits)) in apply(&mut engine, &builder.finish()).sections[1..].iter().zip(&records)
        {
            let SectionResult::Done(replies) = section else { panic!("{section:?}") };
            assert_eq!(wire::deferred::find(replies).is_some(), rests && *waits, "{:?}", unframed(replies));
        }
    }
}

#[test]
fn the_trial_of_a_small_write_costs_little_however_large_its_value_is() {
    let mut engine = Engine::new(7);
    let job = "j".repeat(600);
    let deliver = "'XADD', 'k', i .. '-1', 'f', 1) redis.pcall('XGROUP', 'CREATE', 'k', 'g', 0) \
                   redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', 'k', '>'";
    for (fill, write) in [
        (format!("'RPUSH', 'k', '{job}' .. i"), "LPOP k"),
        (format!("'ZADD', 'k', i, '{job}' .. i"), "ZPOPMIN k"),
        (format!("'HSET', 'k', i, '{job}'"), "HINCRBY k n 1"),
        (format!("'XADD', 'k', '*', 'f', '{job}'"), "XADD k * f v"),
        ("'HSETEX', 'k', 'EX', 100, 'FIELDS', 1, i, 1".to_owned(), "HINCRBY k 7 1"),
        (deliver.to_owned(), "XACK k g 7-1"),
        (format!("'APPEND', 'k', '{job}'"), "SETBIT k 7 0"),
        (format!("'APPEND', 'k', '{job}'"), "EXPIRE k 100"),
    ] {
        run(&mut engine, 2, "DEL k");
        let filled = reply_in(
            Format::NEWEST,
            &mut engine,
            &eval(&format!("for i = 1, 5e4 do redis.call({fill}) end")),
        );
        assert_eq!(filled, "$-1\r\n");
        let transaction = wire::record(EngineCommand::ExecuteAll, &[b"", &call(&words(write))]);
        let applied = apply(&mut engine, &entry(2, 1, 0, &[transaction.to_vec()]));
        // A copy of all 30 MB would take 230,000 units.
        assert!(
            only_reply(&applied).starts_with("*1\r\n") && applied.work < 80_000,
            "{write}: {}",
            applied.work
        );
    }
}

#[test]
fn similar_strings_cost_no_more_than_different_ones_from_format_7_on() {
    let work = |format: Format, job: fn(usize) -> String| {
        let mut engine = Engine::new(7);
        let jobs: Vec<String> = (100_000..102_000).map(job).collect();
        run(&mut engine, 2, &format!("RPUSH k {}", jobs.join(" ")));
        let reply =
            reply_in(format, &mut engine, &eval("redis.call('LRANGE', 'k', 0, -1) return os.clock() * 1e8"));
        reply.trim_matches([':', '\r', '\n']).parse::<u64>().unwrap_or_else(|_| panic!("{reply}"))
    };
    let similar = |number| format!("{}{number}{}", "x".repeat(1380), "y".repeat(14));
    let different = |number: usize| number.to_string().repeat(234)[..1400].to_owned();
    assert!(work(LAST_WITHOUT_STOPS, similar) > 2 * work(LAST_WITHOUT_STOPS, different));
    assert!(work(Format::NEWEST, similar) < work(Format::NEWEST, different) * 11 / 10);
}
