//! EXEC and WATCH as proxies send them.

use crate::support::{
    Engine, Restorer, apply, call, call_in, entry, rest_of_snapshot, restored, run, unframed, words,
};
use meridian_command::{EngineCommand, Protocol, wire};
use meridian_engine::SectionResult;

fn internal(command: EngineCommand, db_index: u8, args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let head = wire::Head { command, protocol: Protocol::Resp2, db_index };
    wire::encode(&mut bytes, head, args.iter().copied());
    bytes
}

fn send(engine: &mut Engine, time_ms: u64, record: Vec<u8>) -> String {
    let applied = apply(engine, &entry(time_ms, 1, 0, &[record]));
    let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{applied:?}") };
    String::from_utf8(unframed(replies).remove(0)).unwrap()
}

fn watch(engine: &mut Engine, time_ms: u64, key: &str) -> u8 {
    let reply = send(engine, time_ms, internal(EngineCommand::WatchKeys, 0, &[key.as_bytes()]));
    reply.trim_start_matches(':').trim().parse().unwrap()
}

fn exec(engine: &mut Engine, time_ms: u64, watched: &[(&str, u8)], lines: &[&str]) -> String {
    let mut conditions = Vec::new();
    for (key, moment) in watched {
        conditions.extend([0, *moment, key.len() as u8]);
        conditions.extend_from_slice(key.as_bytes());
    }
    let records: Vec<u8> = lines.iter().flat_map(|line| call(&words(line))).collect();
    send(engine, time_ms, internal(EngineCommand::ExecuteAll, 0, &[&conditions, &records]))
}

#[test]
fn a_transaction_answers_an_array_and_errors_do_not_end_it() {
    let mut engine = Engine::new(7);
    let reply = exec(&mut engine, 1, &[], &["SET a x", "INCR a", "GET a"]);
    assert_eq!(reply, "*3\r\n+OK\r\n-ERR value is not an integer or out of range\r\n$1\r\nx\r\n");
    assert_eq!(exec(&mut engine, 1, &[], &[]), "*0\r\n");
    let cut = &call(&words("SET a x"))[..5];
    let reply = send(&mut engine, 1, internal(EngineCommand::ExecuteAll, 0, &[b"", cut]));
    assert!(reply.starts_with("-ERR internal"), "{reply}");
}

#[test]
fn a_watch_begins_before_its_entry_once_changes_are_recorded() {
    let moment = |engine: &Engine| -> u8 {
        let mut replies = Vec::new();
        let command = internal(EngineCommand::WatchMoment, 0, &[b"a"]);
        engine.read(meridian_topology::DatabaseId::DEFAULT, 1, &command, &mut replies).unwrap();
        String::from_utf8_lossy(&replies[5..]).trim().parse().unwrap()
    };
    for (between, entry_ms, holds) in
        [("SET b 1", 1, true), ("SET a 1", 1, false), ("SWAPDB 0 1", 1, false), ("SET b 1", 20_000, false)]
    {
        let mut engine = Engine::new(7);
        assert_eq!(moment(&engine), 0);
        watch(&mut engine, 1, "other");
        let begun = moment(&engine);
        run(&mut engine, 1, between);
        run(&mut engine, entry_ms / 2, "SET c 1");
        watch(&mut engine, entry_ms, "a");
        // From its entry on, the watch outlasts the recent changes.
        (3..6).for_each(|step| drop(run(&mut engine, step * 10_000, "SET c 1")));
        assert_eq!(
            exec(&mut engine, 60_000, &[("a", begun)], &[]) == "*0\r\n",
            holds,
            "{between} at {entry_ms}"
        );
    }
}

#[test]
fn a_watched_key_that_changes_ends_the_transaction() {
    let changes: [(&str, &[&str]); 6] = [
        ("SET", &["SET a 2"]),
        ("DEL", &["DEL a"]),
        ("expiry", &["PEXPIRE a 100000"]),
        ("rename", &["RENAME b a"]),
        ("flush", &["FLUSHALL"]),
        ("swap", &["SWAPDB 0 1"]),
    ];
    for (what, lines) in changes {
        let mut engine = Engine::new(7);
        run(&mut engine, 1, "SET a 1");
        run(&mut engine, 1, "SET b 1");
        let other = watch(&mut engine, 1, "b");
        let moment = watch(&mut engine, 1, "a");
        for line in lines {
            run(&mut engine, 2, line);
        }
        let mut second = restored(&mut engine);
        for engine in [&mut engine, &mut second] {
            let reply = exec(engine, 3, &[("b", other), ("a", moment)], &["SET c 1"]);
            assert_eq!(reply, "*-1\r\n", "{what}");
            assert_eq!(run(engine, 3, "EXISTS c"), ":0\r\n", "{what}");
        }
        assert_eq!(engine.digest(), second.digest());
    }
}

#[test]
fn commands_that_do_not_modify_a_watched_key_do_not_abort_exec() {
    let mut engine = Engine::new(7);
    run(&mut engine, 1, "SET a 1");
    let moment = watch(&mut engine, 1, "a");
    let absent = watch(&mut engine, 1, "none");
    for line in ["GET a", "SET other 1", "DEL none", "PERSIST a", "SWAPDB 2 3"] {
        run(&mut engine, 2, line);
    }
    let mut second = restored(&mut engine);
    for engine in [&mut engine, &mut second] {
        let reply = exec(engine, 3, &[("a", moment), ("none", absent)], &["SET c 1"]);
        assert_eq!(reply, "*1\r\n+OK\r\n");
    }
    assert_eq!(exec(&mut engine, 3, &[("a", moment)], &["SET c 1"]), "*-1\r\n", "a watch is used up");
}

#[test]
fn expiry_of_a_watched_key_is_a_change_and_of_one_gone_before_is_not() {
    let mut engine = Engine::new(7);
    run(&mut engine, 1, "SET a 1 PX 10");
    let moment = watch(&mut engine, 1, "a");
    assert_eq!(exec(&mut engine, 11, &[("a", moment)], &["PING"].map(|_| "GET a")), "*-1\r\n");
    run(&mut engine, 20, "SET a 1 PX 10");
    let moment = watch(&mut engine, 30, "a");
    assert_eq!(exec(&mut engine, 31, &[("a", moment)], &["EXISTS a"]), "*1\r\n:0\r\n");
}

#[test]
fn a_change_between_the_end_of_a_watch_and_a_new_one_counts() {
    let mut engine = Engine::new(7);
    let moment = watch(&mut engine, 1, "a");
    send(&mut engine, 1, internal(EngineCommand::UnwatchKeys, 0, &[b"a"]));
    run(&mut engine, 1, "SET a 1");
    watch(&mut engine, 1, "a");
    assert_eq!(exec(&mut engine, 1, &[("a", moment)], &[]), "*-1\r\n");
}

#[test]
fn a_snapshot_taken_across_a_swap_is_the_state_before() {
    let mut engine = Engine::new(7);
    for n in 0..50 {
        run(&mut engine, 1, &format!("SET zero:{n} 0"));
        let set = call_in(1, Protocol::Resp2, &[b"SET", format!("one:{n}").as_bytes(), b"1", b"PX", b"1000"]);
        send(&mut engine, 1, set);
    }
    let digest = engine.digest();
    for swapped_after in [0, 1, 3, 10] {
        engine.begin_snapshot();
        let mut chunks = Vec::new();
        for _ in 0..swapped_after {
            chunks.extend(engine.snapshot_chunk(64));
        }
        run(&mut engine, 1, "SWAPDB 0 1");
        run(&mut engine, 1, "SET one:3 changed");
        run(&mut engine, 1, "DEL one:4");
        run(&mut engine, 1, "SWAPDB 1 2");
        rest_of_snapshot(&mut engine, 64, &mut chunks);
        let mut restorer = Restorer::new(7);
        for chunk in chunks.iter() {
            restorer.feed(chunk).unwrap();
        }
        engine = restorer.finish().unwrap();
        assert_eq!(engine.digest(), digest, "after {swapped_after}");
    }
}
