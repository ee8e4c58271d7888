//! Slots move between two shards: three replicas of each would do the same, so one engine stands for a shard.

mod copy;
mod leads;
mod recovery;

use bytes::Bytes;
use meridian_command::{EngineCommand, Protocol, wire};
use meridian_engine::{
    ImportState, ReadError, SectionResult, SlotCopyError, SlotMoveOrder, SlotMoveReply, Waiting,
    entry::{Builder, Header, SectionHead},
};
use meridian_topology::{
    DatabaseId, DatabaseMode, Format, ShardId, SlotMap, SlotOwner, SlotRange, all_slots, have_slot, slot_of,
};
use proptest::prelude::*;

use crate::{
    fences::{execute, numbered, set_fence, set_run},
    support::{Engine, apply, call, call_in, entry, restored, unframed, words},
};

const SHOP: u32 = 3;
const SEED: u128 = 0x77;
const FROM: ShardId = ShardId(1);
const TO: ShardId = ShardId(2);

/// What an order did, or why it was refused.
#[derive(Debug, PartialEq, Eq)]
enum Said {
    Done,
    Rest(Vec<u8>),
    Left(u64),
    Refused,
}

fn internal(command: EngineCommand, args: &[&[u8]]) -> Vec<u8> {
    let mut record = Vec::new();
    let head = wire::Head { command, protocol: Protocol::Resp2, db_index: 0 };
    wire::encode(&mut record, head, args.iter().copied());
    record
}

fn order(engine: &mut Engine, time_ms: u64, order: &SlotMoveOrder<'_>) -> Said {
    let record = internal(EngineCommand::MoveSlots, &[&order.encode()]);
    let applied = apply(engine, &entry(time_ms, 1, SHOP, &[record]));
    let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{applied:?}") };
    match SlotMoveReply::read(&unframed(replies)[0]) {
        SlotMoveReply::Done => Said::Done,
        SlotMoveReply::Rest(rest) => Said::Rest(rest.to_vec()),
        SlotMoveReply::Left(bytes) => Said::Left(bytes),
        SlotMoveReply::Refused(_) => Said::Refused,
    }
}

/// Two shards, one of which is to have the database of the other.
struct Shards {
    from: Engine,
    to: Engine,
    version: u64,
    /// What moves.
    runs: Vec<SlotRange>,
    /// The other shard has more of the database already.
    joins: bool,
}

impl Shards {
    fn new(from: Engine) -> Shards {
        Shards { from, to: Engine::new(SEED), version: 2, runs: vec![all_slots()], joins: false }
    }

    fn begin(&mut self, time_ms: u64) {
        let version = self.version;
        let runs = self.runs.clone();
        let joins = self.joins;
        let expect = SlotMoveOrder::Expect { version, from: FROM, runs: runs.clone(), joins };
        assert_eq!(order(&mut self.to, time_ms, &expect), Said::Done);
        let track = SlotMoveOrder::TrackChanges { version, to: TO, runs, have: 0 };
        assert_eq!(order(&mut self.from, time_ms, &track), Said::Done);
    }

    /// The chunk that follows the target's state.
    fn pull(&mut self, budget: usize) -> Result<Option<Bytes>, SlotCopyError> {
        let copy = (DatabaseId(SHOP), self.version);
        let ImportState::Importing(position) = self.to.arrival(copy.0, copy.1) else {
            panic!("not importing")
        };
        self.from.resume_slot_copy(copy, position, position.sequence, self.to.index() << 32)?;
        Ok(self.from.next_slot_chunk(copy, position.sequence, budget)?.map(|(_, chunk)| chunk))
    }

    /// Copies one chunk, or frees a part of a lost copy. Returns whether nothing was left to do.
    fn copy(&mut self, time_ms: u64, budget: usize) -> bool {
        match self.pull(budget) {
            Ok(None) => return true,
            Ok(Some(chunk)) => {
                let import = SlotMoveOrder::Import { version: self.version, chunk: &chunk };
                assert_eq!(order(&mut self.to, time_ms, &import), Said::Done);
                assert_eq!(
                    order(&mut self.to, time_ms, &import),
                    Said::Refused,
                    "a second leader has proposed it"
                );
            }
            Err(SlotCopyError::Lost) => {
                while order(&mut self.to, time_ms, &SlotMoveOrder::Free) != Said::Done {}
            }
            Err(error) => panic!("{error}"),
        }
        false
    }

    fn close(&mut self, time_ms: u64) -> Said {
        order(&mut self.from, time_ms, &SlotMoveOrder::Close { version: self.version, have: u64::MAX })
    }

    /// Hands the database over. The last changes follow the cutover.
    fn finish(&mut self, time_ms: u64, budget: usize) {
        self.copy(time_ms, budget);
        let Said::Rest(rest) = self.close(time_ms) else { panic!("not closed") };
        // Asked again, by another leader, it says the same.
        assert_eq!(self.close(time_ms), Said::Rest(rest.clone()));
        while !self.copy(time_ms, budget) {}
        let open = SlotMoveOrder::Open { version: self.version, rest: &rest };
        assert_eq!(order(&mut self.to, time_ms, &open), Said::Done);
        assert_eq!(self.to.arrival(DatabaseId(SHOP), self.version), ImportState::Arrived);
        let keeps = self.runs != [all_slots()];
        let drop = SlotMoveOrder::Drop { version: self.version, keeps };
        assert_eq!(order(&mut self.from, time_ms, &drop), Said::Done);
        while self.from.freeing().next().is_some() {
            order(&mut self.from, time_ms, &SlotMoveOrder::Free);
        }
        assert!(keeps || !self.from.holds(DatabaseId(SHOP)));
    }
}

/// One command in the database, by a client that has planned it with a version; its reply as text.
fn run(
    engine: &mut Engine,
    time_ms: u64,
    version: u64,
    db_index: u8,
    line: &[&[u8]],
) -> Result<String, SlotOwner> {
    let mut builder = Builder::new(Header { time_ms, seed: 5 });
    let head =
        SectionHead { database: DatabaseId(SHOP), count: 1, slot_version: version, ..SectionHead::default() };
    builder.section(head, &call_in(db_index, Protocol::Resp2, line));
    match apply(engine, &builder.finish()).sections.remove(0) {
        SectionResult::Done(replies) => Ok(String::from_utf8_lossy(&unframed(&replies)[0]).into_owned()),
        SectionResult::Moved(place) => Err(place),
        other => panic!("{other:?}"),
    }
}

fn say(engine: &mut Engine, time_ms: u64, line: &str) -> String {
    run(engine, time_ms, 0, 0, &words(line)).unwrap()
}

#[test]
fn everything_of_a_database_comes_along() {
    let mut shards = Shards::new(Engine::new(SEED));
    let lines = [
        "SET a 1 PX 500",
        "SET b 2",
        "HSET h f v g w",
        "HPEXPIRE h 700 FIELDS 1 f",
        "XADD s 1-1 k v",
        "XADD s 2-1 k v",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g me COUNT 1 STREAMS s >",
        "ZADD z 1 one 2 two",
    ];
    for line in lines {
        say(&mut shards.from, 1000, line);
    }
    let library: &[&[u8]] =
        &[b"FUNCTION", b"LOAD", b"#!lua name=lib\nredis.register_function('f', function() return 7 end)"];
    run(&mut shards.from, 1000, 1, 0, library).unwrap();
    run(&mut shards.from, 1000, 1, 0, &[b"SCRIPT", b"LOAD", b"return 8"]).unwrap();
    run(&mut shards.from, 1000, 1, 5, &[b"SET", b"other", b"x"]).unwrap();
    shards.begin(1000);
    while !shards.copy(1000, 40) {}
    // What changes beside the value of a key changes all the same.
    say(&mut shards.from, 1100, "XACK s g 1-1");
    say(&mut shards.from, 1100, "DEL b");
    shards.finish(1200, 40);
    let to = &mut shards.to;
    assert_eq!(say(to, 1200, "GET b"), "$-1\r\n");
    assert_eq!(say(to, 1200, "PTTL a"), ":300\r\n");
    assert_eq!(say(to, 1200, "HPTTL h FIELDS 2 f g"), "*2\r\n:500\r\n:-1\r\n");
    assert_eq!(say(to, 1200, "XPENDING s g"), "*4\r\n:0\r\n$-1\r\n$-1\r\n*-1\r\n");
    assert!(say(to, 1200, "XREADGROUP GROUP g me COUNT 9 STREAMS s >").contains("2-1"));
    assert_eq!(say(to, 1200, "ZRANGE z 0 -1"), "*2\r\n$3\r\none\r\n$3\r\ntwo\r\n");
    assert_eq!(run(to, 1200, 2, 5, &[b"GET", b"other"]).unwrap(), "$1\r\nx\r\n");
    let loaded = run(to, 1200, 2, 0, &[b"FUNCTION", b"LIST"]).unwrap();
    assert!(loaded.contains("lib"), "{loaded}");
    let sha = b"a9a9b7a7b7"; // A script that nobody knows.
    assert!(run(to, 1200, 2, 0, &[b"SCRIPT", b"EXISTS", sha]).unwrap().contains(":0"));
}

#[test]
fn commands_are_refused_where_the_database_is_not_and_sent_again_get_the_same_answer() {
    let mut shards = Shards::new(Engine::new(SEED));
    say(&mut shards.from, 1, "SET n 1");
    shards.begin(1);
    let here = SlotOwner { shard: ShardId::META, version: 2 };
    assert_eq!(run(&mut shards.to, 1, 1, 0, &[b"GET", b"n"]), Err(here), "it is still to come");
    let get = call(&[b"GET", b"n"]);
    assert_eq!(shards.to.read(DatabaseId(SHOP), 1, &get, &mut Vec::new()), Err(ReadError::Moved));
    while !shards.copy(1, 100) {}
    assert!(matches!(shards.close(1), Said::Rest(_)));
    let there = SlotOwner { shard: TO, version: 2 };
    let section = |sequence: u64, version: u64| {
        let mut builder = Builder::new(Header { time_ms: 1, seed: 5 });
        let database = DatabaseId(SHOP);
        let session = 9;
        let head = SectionHead {
            first_sequence: sequence,
            count: 2,
            slot_version: version,
            ..SectionHead::default()
        };
        builder.section(SectionHead { database, session, ..head }, &call(&[b"INCR", b"n"]).repeat(2));
        builder.finish()
    };
    let refused = [SectionResult::Moved(there)];
    assert_eq!(apply(&mut shards.from, &section(1, 1)).sections, refused);
    // The other shard does not want it: it is served again, but not to those who were sent away.
    let refuse = SlotMoveOrder::Refuse { version: 2, from: FROM, runs: vec![all_slots()], joins: false };
    assert_eq!(order(&mut shards.to, 1, &refuse), Said::Done);
    assert_eq!(shards.to.arrival(DatabaseId(SHOP), 2), ImportState::Refused);
    assert_eq!(order(&mut shards.from, 1, &SlotMoveOrder::Reopen { version: 2 }), Said::Done);
    assert_eq!(apply(&mut shards.from, &section(1, 1)).sections, refused);
    assert_eq!(apply(&mut shards.from, &section(3, 1)).sections, [SectionResult::Moved(here)]);
    let done = apply(&mut shards.from, &section(5, 2)).sections;
    assert_eq!(done, [SectionResult::Done(Bytes::from_static(b"\x04\0\0\0:2\r\n\x04\0\0\0:3\r\n"))]);
    // Nothing that is still on its way of the move has any effect.
    let version = 2;
    let runs = vec![all_slots()];
    assert_eq!(
        order(&mut shards.from, 1, &SlotMoveOrder::TrackChanges { version, to: TO, runs, have: 0 }),
        Said::Refused
    );
    assert_eq!(order(&mut shards.from, 1, &SlotMoveOrder::Close { version, have: 0 }), Said::Refused);
    assert_eq!(order(&mut shards.to, 1, &SlotMoveOrder::Open { version, rest: b"" }), Said::Done);
    assert_eq!(shards.to.arrival(DatabaseId(SHOP), 2), ImportState::Refused);
    assert_eq!(run(&mut shards.to, 1, 1, 0, &[b"GET", b"n"]), Err(SlotOwner { shard: FROM, version: 2 }));
    assert!(!shards.to.holds(DatabaseId(SHOP)));
}

#[test]
fn expired_keys_stay_expired_on_a_target_whose_clock_is_behind() {
    let mut shards = Shards::new(Engine::new(SEED));
    say(&mut shards.from, 1000, "SET k v PX 50");
    shards.begin(1000);
    while !shards.copy(500, 100) {}
    assert_eq!(say(&mut shards.from, 1050, "GET k"), "$-1\r\n");
    let Said::Rest(rest) = shards.close(1060) else { panic!("not closed") };
    while !shards.copy(505, 100) {}
    assert_eq!(order(&mut shards.to, 510, &SlotMoveOrder::Open { version: 2, rest: &rest }), Said::Done);
    assert_eq!(shards.to.time_ms(), 1060);
    assert_eq!(say(&mut shards.to, 520, "GET k"), "$-1\r\n");
}

#[test]
fn slots_take_their_fence_along_unless_the_target_has_a_later_one() {
    for (joins, target_token, wanted) in [(false, 0, "-LOADING"), (true, 3, "-LOADING"), (true, 5, "$-1")] {
        let mut shards = Shards { joins, ..Shards::new(Engine::new(SEED)) };
        apply(&mut shards.to, &entry(1, 1, SHOP, &[set_fence(DatabaseMode::Open, target_token)]));
        shards.begin(1);
        apply(&mut shards.from, &entry(1, 1, SHOP, &[set_fence(DatabaseMode::Loading, 4)]));
        let token = |engine: &Engine| Some(engine.fence_of_slots(DatabaseId(SHOP), &[all_slots()])?.token);
        assert_eq!((token(&shards.from), token(&shards.to)), (Some(4), None));
        shards.finish(1, 100);
        assert_eq!((token(&shards.from), token(&shards.to)), (None, Some(target_token.max(4))));
        assert!(say(&mut shards.to, 1, "GET k").starts_with(wanted));
    }
}

#[test]
fn slots_take_the_progress_of_a_restore_along_unless_the_target_has_another_run() {
    for (target_fence, is_written) in [([0, 0], false), ([5, 4], false), ([5, 5], true)] {
        let [token, run] = target_fence;
        let mut shards = Shards { joins: token > 0, ..Shards::new(Engine::new(SEED)) };
        execute(&mut shards.to, SHOP, &[set_run(token, run)]);
        shards.begin(1);
        execute(&mut shards.from, SHOP, &[set_run(4, 4), numbered(4, [0, 1], "SET k 1")]);
        shards.finish(1, 100);
        execute(&mut shards.to, SHOP, &[numbered(token.max(4), [0, 1], "SET k 2")]);
        assert_eq!(say(&mut shards.to, 1, "GET k") == "$1\r\n2\r\n", is_written, "{target_fence:?}");
    }
}

#[test]
fn watches_and_waits_end_with_the_move() {
    let mut shards = Shards::new(Engine::new(SEED));
    let watch = entry(1, 1, SHOP, &[internal(EngineCommand::WatchKeys, &[b"k"])]);
    let moment = unframed(match &apply(&mut shards.from, &watch).sections[0] {
        SectionResult::Done(replies) => replies,
        other => panic!("{other:?}"),
    });
    assert_eq!(moment, [b":1\r\n".to_vec()]);
    let mut builder = Builder::new(Header { time_ms: 1, seed: 5 });
    let head = SectionHead {
        database: DatabaseId(SHOP),
        session: 9,
        first_sequence: 1,
        count: 1,
        ..SectionHead::default()
    };
    builder.section(head, &call(&[b"BLPOP", b"list", b"0"]));
    apply(&mut shards.from, &builder.finish());
    assert_eq!(shards.from.waiting(9, 1), Waiting::Still);
    shards.begin(1);
    shards.finish(1, 100);
    assert_eq!(shards.from.waiting(9, 1), Waiting::Unknown);
    // Somebody watches the key there too, and it changes: the earlier watch must not pass for that one.
    apply(&mut shards.to, &watch);
    let condition = [&[0, 1, 1][..], b"k"].concat();
    let exec = internal(EngineCommand::ExecuteAll, &[&condition, &call(&[b"SET", b"k", b"lost"])]);
    let SectionResult::Done(replies) = &apply(&mut shards.to, &entry(1, 1, SHOP, &[exec])).sections[0] else {
        panic!("not executed");
    };
    assert_eq!(unframed(replies), [b"*-1\r\n".to_vec()]);
}

/// The second half of the slots.
fn half() -> Vec<SlotRange> {
    SlotMap::spread(&[FROM, TO]).runs_of(TO)
}

fn moves(key: &str) -> bool {
    slot_of(key.as_bytes()).number() >= 8192
}

/// Two shards, of which the other has half of the slots, or is to have it.
fn halves(joins: bool) -> Shards {
    let mut shards = Shards { runs: half(), ..Shards::new(Engine::new(SEED)) };
    if joins {
        // It gave back what it had.
        shards.begin(1);
        shards.finish(1, 1000);
        std::mem::swap(&mut shards.from, &mut shards.to);
        (shards.version, shards.joins) = (3, true);
        shards.begin(1);
        shards.finish(1, 1000);
        std::mem::swap(&mut shards.from, &mut shards.to);
        shards.version = 4;
        shards.joins = false;
    }
    shards
}

#[test]
fn slots_that_move_leave_the_others_in_service() {
    let mut shards = halves(false);
    let keys: Vec<String> = (0..40).map(|key| format!("key{key}")).collect();
    let (going, staying): (Vec<&String>, Vec<&String>) = keys.iter().partition(|key| moves(key));
    for key in &keys {
        say(&mut shards.from, 1, &format!("SET {key} 1"));
    }
    shards.begin(1);
    while !shards.copy(1, 100) {}
    let size = |count: usize| format!(":{count}\r\n");
    assert_eq!(say(&mut shards.from, 1, "DBSIZE"), size(keys.len()));
    assert!(matches!(shards.close(1), Said::Rest(_)));
    // From here on it has the others alone, for all who know of it.
    let here = SlotOwner { shard: ShardId::META, version: 2 };
    let old = run(&mut shards.from, 1, 1, 0, &[b"GET", staying[0].as_bytes()]);
    assert_eq!(old, Err(here), "something sent before may have been refused");
    assert_eq!(run(&mut shards.from, 1, 2, 0, &[b"GET", staying[0].as_bytes()]).unwrap(), "$1\r\n1\r\n");
    let there = SlotOwner { shard: TO, version: 2 };
    assert_eq!(run(&mut shards.from, 1, 2, 0, &[b"SET", going[0].as_bytes(), b"2"]), Err(there));
    assert_eq!(run(&mut shards.from, 1, 2, 0, &[b"DBSIZE"]).unwrap(), size(staying.len()));
    let listed = run(&mut shards.from, 1, 2, 0, &[b"KEYS", b"*"]).unwrap();
    assert!(listed.starts_with(&format!("*{}\r\n", staying.len())), "{listed}");
    shards.finish(1, 100);
    assert_eq!(run(&mut shards.to, 1, 2, 0, &[b"DBSIZE"]).unwrap(), size(going.len()));
    assert_eq!(say(&mut shards.from, 1, "DBSIZE"), size(staying.len()));
    assert_eq!(shards.from.key_counts().0, staying.len(), "nothing is left of them");
    // Where the slots are is known for whoever asks with an old map.
    let record = internal(EngineCommand::WhereSlots, &[]);
    let mut replies = Vec::new();
    shards.from.read(DatabaseId(SHOP), 1, &record, &mut replies).unwrap();
    assert_eq!(unframed(&replies), [b"*5\r\n:2\r\n:8192\r\n:16383\r\n:2\r\n:2\r\n".to_vec()]);
}

#[test]
fn slots_that_come_back_take_no_commands_from_before() {
    let mut shards = halves(false);
    let key = (0..).map(|n| format!("key{n}")).find(|key| moves(key)).unwrap();
    say(&mut shards.from, 1, &format!("SET {key} 1"));
    shards.begin(1);
    shards.finish(1, 100);
    let incr: &[&[u8]] = &[b"INCR", key.as_bytes()];
    assert_eq!(run(&mut shards.to, 1, 2, 0, incr).unwrap(), ":2\r\n");
    std::mem::swap(&mut shards.from, &mut shards.to);
    (shards.version, shards.joins) = (3, true);
    shards.begin(1);
    shards.finish(1, 100);
    let again = SlotOwner { shard: ShardId::META, version: 3 };
    assert_eq!(run(&mut shards.to, 1, 1, 0, incr), Err(again), "it was on its way all the time");
    assert_eq!(run(&mut shards.to, 1, 3, 0, incr).unwrap(), ":3\r\n");
    // What was planned between the moves was not for these slots, unless it is about all keys.
    assert_eq!(run(&mut shards.to, 1, 2, 0, &[b"DBSIZE"]), Err(again));
    let all = internal(EngineCommand::ExecuteAll, &[b"", &call(&[b"FLUSHDB"])]);
    let mut builder = Builder::new(Header { time_ms: 1, seed: 5 });
    let head =
        SectionHead { database: DatabaseId(SHOP), count: 1, slot_version: 2, ..SectionHead::default() };
    builder.section(head, &all);
    assert_eq!(apply(&mut shards.to, &builder.finish()).sections, [SectionResult::Moved(again)]);
}

#[test]
fn slots_that_are_refused_are_freed_and_the_others_stay() {
    let mut shards = halves(true);
    for key in 0..40 {
        say(&mut shards.from, 1, &format!("SET key{key} 1"));
    }
    // The other one has a part already.
    let quarters = SlotMap::spread(&[1, 2, 3, 4].map(ShardId));
    let keeps = shards.runs[0];
    shards.runs = quarters.runs_of(ShardId(4));
    shards.begin(1);
    shards.finish(1, 1000);
    let has = say(&mut shards.to, 1, "DBSIZE");
    assert_ne!(has, ":0\r\n");
    (shards.version, shards.joins, shards.runs) = (5, true, quarters.runs_of(ShardId(3)));
    assert!(keeps.first <= shards.runs[0].first);
    shards.begin(1);
    while !shards.copy(1, 50) {}
    assert_eq!(say(&mut shards.to, 1, "DBSIZE"), has, "what is coming is not there yet");
    assert!(matches!(shards.close(1), Said::Rest(_)));
    let refuse = SlotMoveOrder::Refuse { version: 5, from: FROM, runs: shards.runs.clone(), joins: true };
    assert_eq!(order(&mut shards.to, 1, &refuse), Said::Done);
    assert_eq!(shards.to.arrival(DatabaseId(SHOP), 5), ImportState::Refused);
    let replica = restored(&mut shards.to);
    assert_eq!(replica.digest(), shards.to.digest());
    while shards.to.freeing().next().is_some() {
        order(&mut shards.to, 1, &SlotMoveOrder::Free);
    }
    assert_eq!(format!(":{}\r\n", shards.to.key_counts().0), has);
    assert_eq!(order(&mut shards.from, 1, &SlotMoveOrder::Reopen { version: 5 }), Said::Done);
    let all = say(&mut shards.from, 1, "DBSIZE");
    let count = |size: &str| size[1..].trim().parse::<usize>().unwrap();
    assert_eq!(count(&all) + count(&has), 40);
}

#[test]
fn a_command_for_all_shards_keeps_slots_where_they_are() {
    let mut shards = halves(false);
    shards.begin(1);
    while !shards.copy(1, 100) {}
    let hold = |engine: &mut Engine, version: u64, for_ms: u64| {
        let args = [version, 9, for_ms].map(u64::to_le_bytes);
        let record = internal(EngineCommand::HoldSlots, &args.each_ref().map(|arg| &arg[..]));
        match &apply(engine, &entry(1, 1, SHOP, &[record])).sections[0] {
            SectionResult::Done(replies) => unframed(replies)[0] == b"+OK\r\n",
            other => panic!("{other:?}"),
        }
    };
    assert!(hold(&mut shards.from, 1, 100));
    assert_eq!(shards.close(50), Said::Refused);
    let reopen = SlotMoveOrder::Reopen { version: 2 };
    assert_eq!(order(&mut shards.from, 50, &reopen), Said::Refused, "it would send the command away");
    let replica = restored(&mut shards.from);
    assert_eq!(replica.digest(), shards.from.digest());
    assert!(hold(&mut shards.from, 1, 0));
    assert!(hold(&mut shards.from, 1, 100));
    assert_eq!(shards.close(500), Said::Refused, "whoever holds them may not have been able to say so again");
    assert_eq!(shards.close(2499), Said::Refused);
    shards.finish(2500, 100);
    assert!(!hold(&mut shards.from, 1, 100) && hold(&mut shards.from, 2, 100), "it knows an older map");
}

fn line() -> impl Strategy<Value = String> {
    let key = || 0..12_u8;
    prop_oneof![
        5 => (key(), 0..100_u8).prop_map(|(k, v)| format!("SET {k} {v}")),
        2 => (key(), 1..60_u8).prop_map(|(k, ms)| format!("PEXPIRE {k} {ms}")),
        1 => key().prop_map(|k| format!("PERSIST {k}")),
        3 => key().prop_map(|k| format!("DEL {k}")),
        2 => (key(), 0..9_u8).prop_map(|(k, v)| format!("HSET h{k} f{v} {v}")),
        1 => (key(), 0..9_u8, 1..60_u8).prop_map(|(k, v, ms)| format!("HPEXPIRE h{k} {ms} FIELDS 1 f{v}")),
        1 => (key(), key()).prop_map(|(k, other)| format!("RENAME {k} {other}")),
        1 => Just("FLUSHDB".to_owned()),
        1 => Just("SWAPDB 0 1".to_owned()),
        1 => key().prop_map(|k| format!("XADD s{k} * f v")),
        1 => key().prop_map(|k| format!("XGROUP CREATE s{k} g 0 MKSTREAM")),
        1 => key().prop_map(|k| format!("XREADGROUP GROUP g c COUNT 1 STREAMS s{k} >")),
    ]
}

/// All keys of the database with their values, expiry included, as DUMP has them.
fn contents(engine: &mut Engine, time_ms: u64) -> Vec<String> {
    let mut all = Vec::new();
    for db_index in 0..2 {
        let mut ask = |line: &[&[u8]]| run(engine, time_ms, 0, db_index, line).unwrap();
        let keys = ask(&[b"KEYS", b"*"]);
        let names = keys.split("\r\n").skip(2).step_by(2).filter(|name| !name.is_empty());
        for name in names {
            let value = ask(&[b"DUMP", name.as_bytes()]);
            let expiry = ask(&[b"PEXPIRETIME", name.as_bytes()]);
            all.push(format!("{db_index} {name} {value:?} {expiry:?}"));
        }
    }
    all.sort();
    all
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() })]

    /// Whatever is done while a database moves: the other shard ends with what a shard has where it stays, and replicas that
    /// come in by snapshots in the middle have the same state as the others.
    #[test]
    fn a_moved_database_equals_an_unmoved_one(
        steps in prop::collection::vec((line(), 0..8_u64, 0..3_u8), 1..80),
        begin in 0..40_usize,
        budget in 1..200_usize,
        cut in 0..80_usize,
    ) {
        let mut stays = Engine::new(SEED);
        let mut shards = Shards::new(Engine::new(SEED));
        let mut time_ms = 10_000;
        for (n, (line, elapsed_ms, chunks)) in steps.iter().enumerate() {
            time_ms += elapsed_ms;
            if n == begin {
                shards.begin(time_ms);
            }
            let said = say(&mut shards.from, time_ms, line);
            prop_assert_eq!(said, say(&mut stays, time_ms, line));
            for _ in 0..if n >= begin { *chunks } else { 0 } {
                shards.copy(time_ms, budget);
            }
            if n == cut {
                let replicas = [restored(&mut shards.from), restored(&mut shards.to)];
                prop_assert_eq!(replicas[0].digest(), shards.from.digest());
                prop_assert_eq!(replicas[1].digest(), shards.to.digest());
                [shards.from, shards.to] = replicas;
            }
        }
        if steps.len() <= begin {
            shards.begin(time_ms);
        }
        shards.finish(time_ms, budget);
        prop_assert_eq!(contents(&mut shards.to, time_ms), contents(&mut stays, time_ms));
        let replica = restored(&mut shards.to);
        prop_assert_eq!(replica.digest(), shards.to.digest());
    }

    /// The same where half of the slots move, to a shard that has others or has none yet: both together have what one would
    /// have. Commands about all keys are executed by both.
    #[test]
    fn moved_slots_equal_unmoved_ones(
        steps in prop::collection::vec((line(), 0..8_u64, 0..3_u8), 1..80),
        joins in any::<bool>(),
        begin in 0..40_usize,
        budget in 20..200_usize,
        cut in 0..80_usize,
    ) {
        let mut stays = Engine::new(SEED);
        let mut shards = Shards::new(Engine::new(SEED));
        // The first quarter is at the other shard from the beginning, or comes along.
        let quarters = SlotMap::spread(&[1, 2, 3, 4].map(ShardId));
        let first = quarters.runs_of(ShardId(1));
        let moving = |key: &str| slot_of(key.as_bytes()).number() < 8192;
        shards.runs = first.clone();
        if joins {
            shards.begin(10_000);
            shards.finish(10_000, 1000);
            (shards.version, shards.joins, shards.runs) = (3, true, quarters.runs_of(ShardId(2)));
        } else {
            shards.runs = SlotMap::spread(&[ShardId(1), ShardId(2)]).runs_of(ShardId(1));
        }
        let mut time_ms = 10_000;
        for (n, (line, elapsed_ms, chunks)) in steps.iter().enumerate() {
            time_ms += elapsed_ms;
            if n == begin {
                shards.begin(time_ms);
            }
            let words: Vec<&str> = line.split(' ').collect();
            let keys: Vec<&str> = match words[0] {
                "FLUSHDB" | "SWAPDB" => Vec::new(),
                "RENAME" => words[1..3].to_vec(),
                "XGROUP" => vec![words[2]],
                "XREADGROUP" => vec![words[7]],
                _ => vec![words[1]],
            };
            let is_at_other = |key: &&str| joins && slot_of(key.as_bytes()).number() < 4096;
            let places: Vec<bool> = keys.iter().map(is_at_other).collect();
            if places.contains(&true) && places.contains(&false) {
                continue;
            }
            let said = say(&mut stays, time_ms, line);
            if keys.is_empty() {
                say(&mut shards.from, time_ms, line);
                if joins {
                    say(&mut shards.to, time_ms, line);
                }
            } else {
                let shard = if places[0] { &mut shards.to } else { &mut shards.from };
                prop_assert_eq!(said, say(shard, time_ms, line));
            }
            for _ in 0..if n >= begin { *chunks } else { 0 } {
                shards.copy(time_ms, budget);
            }
            if n == cut {
                let replicas = [restored(&mut shards.from), restored(&mut shards.to)];
                prop_assert_eq!(replicas[0].digest(), shards.from.digest());
                prop_assert_eq!(replicas[1].digest(), shards.to.digest());
                [shards.from, shards.to] = replicas;
            }
        }
        if steps.len() <= begin {
            shards.begin(time_ms);
        }
        shards.finish(time_ms, budget);
        let moved = contents(&mut shards.to, time_ms);
        let kept = contents(&mut shards.from, time_ms);
        let is_moved = |line: &String| moving(line.split(' ').nth(1).unwrap_or_default());
        prop_assert!(moved.iter().all(is_moved) && !kept.iter().any(is_moved));
        let mut all = [moved, kept].concat();
        all.sort();
        prop_assert_eq!(all, contents(&mut stays, time_ms));
        for engine in [&mut shards.from, &mut shards.to] {
            let replica = restored(engine);
            prop_assert_eq!(replica.digest(), engine.digest());
        }
    }
}

/// Shards between which the slots of the key `goes` are about to move. The key `stays` is in the other half.
fn parting(from: Engine) -> Shards {
    let halves = SlotMap::spread(&[FROM, TO]);
    let run = halves
        .ranges()
        .iter()
        .map(|(run, _)| *run)
        .find(|run| have_slot(&[*run], slot_of(b"{a}goes")))
        .unwrap();
    assert!(!have_slot(&[run], slot_of(b"{b}stays")));
    Shards { runs: vec![run], ..Shards::new(from) }
}

#[test]
fn a_shard_refuses_a_handed_over_slot_at_any_version() {
    let mut shards = parting(Engine::new(SEED));
    shards.begin(1);
    shards.finish(1, 1000);
    for version in [0, 2, 3] {
        for line in ["INCR {a}goes", "MSET {b}stays 1 {a}goes 1"] {
            let reply = run(&mut shards.from, 2, version, 0, &words(line));
            assert_eq!(reply, Err(SlotOwner { shard: TO, version: 2 }), "{line}");
            assert!(shards.from.sends_away(DatabaseId(SHOP), version, &call(&words(line))));
        }
    }
    assert_eq!(say(&mut shards.from, 2, "INCR {b}stays"), ":1\r\n");
}

#[test]
fn a_blocked_move_ends_when_its_destination_goes_to_another_shard() {
    let mut shards = parting(Engine::new(SEED));
    let mut builder = Builder::new(Header { time_ms: 1, seed: 5 });
    let head = SectionHead {
        database: DatabaseId(SHOP),
        session: 9,
        first_sequence: 1,
        count: 1,
        ..SectionHead::default()
    };
    builder.section(head, &call(&words("BRPOPLPUSH {b}stays {a}goes 0")));
    apply(&mut shards.from, &builder.finish());
    assert_eq!(shards.from.waiting(9, 1), Waiting::Still);
    shards.begin(1);
    shards.finish(1, 1000);
    assert_ne!(shards.from.waiting(9, 1), Waiting::Still);
    say(&mut shards.from, 2, "RPUSH {b}stays job");
    assert_eq!(say(&mut shards.from, 2, "LLEN {b}stays"), ":1\r\n");
}

#[test]
fn stray_keys_of_an_earlier_format_are_found_and_swept() {
    let mut shards = parting(Engine::new(SEED));
    shards.begin(1);
    shards.finish(1, 1000);
    say(&mut shards.from, 2, "SET {b}stays 1");
    assert_eq!(shards.from.strays().count(), 0);
    let mut builder = Builder::with_format(Format::from(4), Header { time_ms: 2, seed: 5 });
    let head =
        SectionHead { database: DatabaseId(SHOP), count: 1, slot_version: 2, ..SectionHead::default() };
    builder.section(head, &call(&words("SET {a}goes astray")));
    apply(&mut shards.from, &builder.finish());
    assert_eq!(shards.from.strays().collect::<Vec<_>>(), [(DatabaseId(SHOP), shards.runs.clone())]);
    assert_eq!(order(&mut shards.from, 3, &SlotMoveOrder::Sweep { runs: shards.runs.clone() }), Said::Done);
    while shards.from.freeing().next().is_some() {
        order(&mut shards.from, 3, &SlotMoveOrder::Free);
    }
    assert_eq!((shards.from.strays().count(), shards.from.key_counts().0), (0, 1));
}
