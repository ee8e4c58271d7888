//! Writes that change nothing have the same reply outside the log as in it.

use meridian_command::{EngineCommand, Protocol, wire};
use meridian_engine::SectionResult;
use meridian_topology::DatabaseId;

use crate::support::{Engine, apply, call, entry, run, words};

/// The reply of a dry run, which must be that of the log.
fn dry_run(engine: &mut Engine, record: Vec<u8>) -> Option<String> {
    let mut early = Vec::new();
    let answered = engine.dry_run(DatabaseId::DEFAULT, 1, &record, &mut early);
    let keys = engine.key_counts();
    let applied = apply(engine, &entry(1, 1, 0, &[record]));
    let [SectionResult::Done(logged)] = &applied.sections[..] else { panic!("{applied:?}") };
    assert!(answered.is_none() && early.is_empty() || early == logged[..] && keys == engine.key_counts());
    answered.map(|_| String::from_utf8_lossy(&early[4..]).into_owned())
}

fn engine_with_keys() -> Engine {
    let mut engine = Engine::new(7);
    for line in ["SET text 1", "RPUSH list a b c d e f"] {
        run(&mut engine, 1, line);
    }
    engine
}

#[test]
fn a_pop_is_answered_only_if_it_finds_nothing() {
    let engine = &mut engine_with_keys();
    let mut is_answered = |line| dry_run(engine, call(&words(line))).is_some();
    let empty = [
        "RPOP none",
        "LPOP none 2",
        "SPOP none 2",
        "ZPOPMIN none",
        "GETDEL none",
        "LMPOP 2 none other LEFT",
        "ZMPOP 1 none MAX",
        "RPOPLPUSH none list",
        "LMOVE none text LEFT LEFT",
        "SMOVE none text member",
        "HGETDEL none FIELDS 1 field",
    ];
    assert_eq!(empty.into_iter().filter(|line| !is_answered(line)).collect::<Vec<_>>(), [""; 0]);
    let logged = [
        "RPOP list",
        "LMPOP 2 none list LEFT",
        "RPOP text",
        "LPOP none x",
        "RENAME none other",
        "SET none 1",
    ];
    assert_eq!(logged.into_iter().filter(|line| is_answered(line)).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn a_script_is_answered_only_if_it_is_known_short_and_does_not_try_to_write() {
    let engine = &mut engine_with_keys();
    let mut eval = |text: &str| {
        let head = wire::Head { command: EngineCommand::Eval, protocol: Protocol::Resp2, db_index: 0 };
        let record =
            wire::record_as(head, wire::ExecutionMode::default(), &[b"0-16383", text.as_bytes(), b"0"]);
        assert!(engine.has_new_script(DatabaseId::DEFAULT, &record));
        assert_eq!(dry_run(engine, record.clone()), None, "the log teaches it to all replicas");
        dry_run(engine, record)
    };
    assert_eq!(eval("return redis.call('GET', 'text')").as_deref(), Some("$1\r\n1\r\n"));
    assert_eq!(
        eval("#!lua\nif redis.call('LLEN', 'none') > 0 then redis.call('DEL', 'x') end return 5").as_deref(),
        Some(":5\r\n")
    );
    for text in [
        "return redis.call('INCR', 'counter')",
        "redis.pcall('INCR', 'counter') return 1",
        "pcall(redis.call, 'PUBLISH', 'news', 'x') return 1",
        "redis.pcall('LLEN', 'text') return 1",
        "for i = 1, 1e6 do end return 1",
        "return redis.pcall('TIME')",
        "error('no')",
    ] {
        assert_eq!(eval(text), None, "{text}");
    }
}
