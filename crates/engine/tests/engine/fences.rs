//! A closed database refuses its clients, and admits only the restore that closed it last.

use std::collections::BTreeSet;

use meridian_command::{EngineCommand, ReplyError, wire};
use meridian_engine::{
    SectionResult, Waiting, encode_fence,
    entry::{Builder, Header, SectionHead},
};
use meridian_topology::{DatabaseId, DatabaseMode, Fence, slot_of};

use crate::support::{Engine, apply, call, entry, read, restored, run, unframed, words};

const LOADING: &str = "-LOADING Redis is loading the dataset in memory\r\n";

pub(crate) fn set_fence(mode: DatabaseMode, token: u64) -> Vec<u8> {
    wire::record(EngineCommand::SetFence, &[&encode_fence(Fence::new(mode, token))]).into()
}

fn fenced(token: u64, line: &str) -> Vec<u8> {
    wire::fenced(token, &call(&words(line)))
}

/// The fence of an open database that a restore writes.
pub(crate) fn set_run(token: u64, run: u64) -> Vec<u8> {
    let fence = Fence { run, ..Fence::new(DatabaseMode::Open, token) };
    wire::record(EngineCommand::SetFence, &[&encode_fence(fence)]).into()
}

/// A write of a restore, as the key with this number in the slot of `k`.
pub(crate) fn numbered(token: u64, [previous, number]: [u64; 2], line: &str) -> Vec<u8> {
    let key = Some(wire::KeyNumber { slot: slot_of(b"k"), previous, number });
    wire::FencePass { token, key }.wrap(&call(&words(line)))
}

pub(crate) fn execute(engine: &mut Engine, database: u32, records: &[Vec<u8>]) -> Vec<String> {
    let applied = apply(engine, &entry(1, 1, database, records));
    let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{applied:?}") };
    unframed(replies).into_iter().map(|reply| String::from_utf8(reply).unwrap()).collect()
}

#[test]
fn a_closed_database_refuses_every_command_of_its_clients() {
    let mut engine = Engine::new(7);
    let set = |value: &[u8]| call(&[b"SET", b"k", value]);
    let replies = execute(&mut engine, 0, &[set(b"a"), set_fence(DatabaseMode::Loading, 4), set(b"b")]);
    assert_eq!(replies, ["+OK\r\n", "+OK\r\n", LOADING]);
    let mut engine = restored(&mut engine);
    let before = engine.digest();
    let mut once = set(b"c");
    wire::put_under_key(&mut once, 0, b"key", 1000);
    let transaction = wire::record(EngineCommand::ExecuteAll, &[b"", &set(b"d")]).into();
    let public = EngineCommand::ALL.iter().filter(|command| !command.spec().is_internal());
    let public = public.map(|command| wire::record(*command, &[&b"k"[..]; 16][..arguments(*command)]).into());
    for record in public.chain([once, transaction]) {
        let mut replies = Vec::new();
        engine.read(DatabaseId::DEFAULT, 1, &record, &mut replies).unwrap();
        assert_eq!(unframed(&replies), [LOADING.as_bytes()], "{}", record.escape_ascii());
        assert_eq!(execute(&mut engine, 0, &[record]), [LOADING]);
    }
    assert_eq!(engine.digest(), before);
    assert_eq!(engine.begin_copy(DatabaseId::DEFAULT, 1, &BTreeSet::new(), 1), None);
    assert_eq!(execute(&mut engine, 3, &[set(b"e")]), ["+OK\r\n"], "another database");
    execute(&mut engine, 0, &[set_fence(DatabaseMode::Open, 5)]);
    assert_eq!(read(&engine, 1, "GET k").unwrap(), "$1\r\na\r\n");
    assert!(engine.begin_copy(DatabaseId::DEFAULT, 1, &BTreeSet::new(), 1).is_some());
}

/// The fewest arguments that a command takes.
pub(crate) fn arguments(command: EngineCommand) -> usize {
    let name = command.spec().name.split('|').count();
    (0..16).find(|count| command.spec().arity.admits(name + count)).unwrap()
}

#[test]
fn only_the_latest_token_passes() {
    let mut engine = Engine::new(7);
    let refused = format!("-{}\r\n", ReplyError::FENCED.text());
    run(&mut engine, 1, "SET old 1");
    let mut steps =
        |records: &[Vec<u8>], wanted: &[&str]| assert_eq!(execute(&mut engine, 0, records), wanted);
    steps(&[fenced(0, "FLUSHALL"), fenced(4, "FLUSHALL")], &[&refused, &refused]);
    let ok = "+OK\r\n";
    steps(&[set_fence(DatabaseMode::Loading, 4), fenced(4, "FLUSHALL"), fenced(4, "SET k 4")], &[ok, ok, ok]);
    steps(&[set_fence(DatabaseMode::Loading, 6), fenced(4, "SET k late")], &[ok, &refused]);
    // A leader with a stale map proposes an earlier fence.
    steps(&[set_fence(DatabaseMode::Open, 5), fenced(6, "INCR k")], &[ok, ":5\r\n"]);
    steps(
        &[set_fence(DatabaseMode::Open, 7), fenced(6, "DEL k"), fenced(7, "GET k")],
        &[ok, &refused, "$1\r\n5\r\n"],
    );
    assert_eq!(run(&mut engine, 1, "MGET old k"), "*2\r\n$-1\r\n$1\r\n5\r\n");
}

#[test]
fn closing_answers_the_blocked_clients_of_that_database() {
    let mut engine = Engine::new(7);
    let mut builder = Builder::new(Header { time_ms: 1, seed: 1 });
    for (database, first_sequence) in [(DatabaseId(3), 1), (DatabaseId(4), 2)] {
        let head = SectionHead { database, session: 9, first_sequence, count: 1, ..SectionHead::default() };
        builder.section(head, &call(&words("BLPOP list 0")));
    }
    apply(&mut engine, &builder.finish());
    let records = [set_fence(DatabaseMode::Loading, 4), fenced(4, "RPUSH list a"), fenced(4, "LLEN list")];
    let applied = apply(&mut engine, &entry(1, 1, 3, &records));
    let [late] = &applied.late[..] else { panic!("{applied:?}") };
    assert_eq!((late.sequence, unframed(&late.reply)), (1, vec![LOADING.into()]));
    let mut engine = restored(&mut engine);
    assert_eq!(
        [1, 2].map(|sequence| engine.waiting(9, sequence)),
        [Waiting::Answered(late.reply.clone()), Waiting::Still]
    );
    assert_eq!(execute(&mut engine, 3, &[fenced(4, "LLEN list")]), [":1\r\n"]);
}

#[test]
fn a_run_writes_each_key_once_and_in_order() {
    let [before, overtakes] = [ReplyError::RESTORED_BEFORE, ReplyError::RESTORE_OVERTAKES]
        .map(|error| format!("-{}\r\n", error.text()));
    let mut engine = Engine::new(7);
    let mut step = |record: Vec<u8>, wanted: &str| {
        let reply = execute(&mut engine, 3, &[record]).remove(0);
        assert!(reply.starts_with(wanted), "{reply} instead of {wanted}");
        engine = restored(&mut engine);
    };
    step(set_run(4, 4), "+OK");
    step(numbered(4, [0, 1], "SET k 1"), "+OK");
    step(call(&words("DEL k")), ":1");
    step(set_run(5, 4), "+OK");
    step(numbered(5, [0, 1], "SET k 1"), &before);
    step(call(&words("EXISTS k")), ":0");
    // A key that has failed is still due, and holds up the later ones.
    step(numbered(5, [1, 2], "RESTORE {k}2 0 broken"), "-ERR DUMP");
    step(numbered(5, [2, 4], "SET {k}4 1"), &overtakes);
    step(call(&words("SET {k}2 newer")), "+OK");
    step(numbered(5, [1, 2], "RESTORE {k}2 0 broken"), "-BUSYKEY");
    step(numbered(5, [1, 2], "SET {k}2 1"), &before);
    step(numbered(5, [2, 4], "SET {k}4 1"), "+OK");
    step(set_run(6, 6), "+OK");
    step(numbered(6, [0, 1], "SET k 1"), "+OK");
}
