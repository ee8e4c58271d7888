//! Blocked clients: order, chains, cancelling, snapshots.

use crate::support::{Engine, Restorer, apply, call, rest_of_snapshot, run, unframed, words};
use meridian_command::{EngineCommand, Protocol, wire};
use meridian_engine::{
    Applied, SectionResult, Waiting,
    entry::{Builder, Header, SectionHead},
};

const SESSION: u64 = 9;

struct Shard {
    engine: Engine,
    sequence: u64,
    time_ms: u64,
    /// The sessions that entries name as claimed; `None` for all.
    claims: Option<Vec<u64>>,
}

impl Shard {
    fn new() -> Shard {
        Shard { engine: Engine::new(7), sequence: 0, time_ms: 1000, claims: None }
    }

    fn apply(&mut self, records: &[u8], count: u32) -> Applied {
        let mut builder = Builder::new(Header { time_ms: self.time_ms, seed: 1 });
        self.claims.iter().for_each(|claims| builder.claim(claims.iter().copied()));
        let head = SectionHead {
            session: SESSION,
            first_sequence: self.sequence + 1,
            watermark: self.sequence,
            count,
            ..SectionHead::default()
        };
        self.sequence += u64::from(count);
        builder.section(head, records);
        apply(&mut self.engine, &builder.finish())
    }

    /// Sends a line in the session. Answers its sequence, its reply, and late replies.
    fn send(&mut self, line: &str) -> (u64, String, Vec<(u64, String)>) {
        let applied = self.apply(&call(&words(line)), 1);
        let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{applied:?}") };
        let reply = String::from_utf8_lossy(&unframed(replies)[0]).into_owned();
        let late = applied
            .late
            .iter()
            .map(|late| (late.sequence, String::from_utf8(unframed(&late.reply).remove(0)).unwrap()));
        (self.sequence, reply, late.collect())
    }

    /// Sends a line that must wait.
    fn park(&mut self, line: &str) -> u64 {
        let (sequence, reply, late) = self.send(line);
        assert!(reply.starts_with('\0') && late.is_empty(), "{line}: {reply:?}");
        sequence
    }

    /// Blocks the first command of another session.
    fn park_in(&mut self, session: u64, line: &str) {
        let mut builder = Builder::new(Header { time_ms: self.time_ms, seed: 1 });
        let head = SectionHead { session, first_sequence: 1, count: 1, ..SectionHead::default() };
        builder.section(head, &call(&words(line)));
        apply(&mut self.engine, &builder.finish());
        assert_eq!(self.engine.waiting(session, 1), Waiting::Still, "{line}");
    }

    /// Applies an entry without commands. Returns the sessions that it serves, with their replies.
    fn tick(&mut self) -> Vec<(u64, String)> {
        let late = self.apply(&[], 0).late.into_iter();
        late.map(|late| (late.session, String::from_utf8(unframed(&late.reply).remove(0)).unwrap())).collect()
    }

    fn internal(&mut self, command: EngineCommand, args: &[&[u8]]) -> String {
        let mut record = Vec::new();
        let head = wire::Head { command, protocol: Protocol::Resp2, db_index: 0 };
        wire::encode(&mut record, head, args.iter().copied());
        let applied = self.apply(&record, 1);
        let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{applied:?}") };
        String::from_utf8(unframed(replies).remove(0)).unwrap()
    }

    fn cancel(&mut self, sequence: u64, reason: &str) -> String {
        let session = SESSION.to_le_bytes();
        let sequence = sequence.to_le_bytes();
        self.internal(EngineCommand::CancelWaiter, &[&session, &sequence, reason.as_bytes()])
    }

    fn restored(&mut self) {
        let digest = self.engine.digest();
        self.engine.begin_snapshot();
        let mut chunks = Vec::new();
        rest_of_snapshot(&mut self.engine, 64, &mut chunks);
        let mut restorer = Restorer::new(7);
        for chunk in chunks.iter() {
            restorer.feed(chunk).unwrap();
        }
        self.engine = restorer.finish().unwrap();
        assert_eq!(self.engine.digest(), digest);
    }
}

#[test]
fn blocked_clients_are_served_in_fifo_order() {
    let mut shard = Shard::new();
    let first = shard.park("BLPOP a b 0");
    let second = shard.park("BLPOP b 0");
    let third = shard.park("BRPOP b a 0");
    shard.restored();
    let (_, reply, late) = shard.send("RPUSH b 1 2");
    assert_eq!(reply, ":2\r\n");
    let element = |value: &str| format!("*2\r\n$1\r\nb\r\n$1\r\n{value}\r\n");
    assert_eq!(late, [(first, element("1")), (second, element("2"))]);
    assert_eq!(shard.engine.waiting(SESSION, third), Waiting::Still);
    shard.restored();
    assert!(matches!(shard.engine.waiting(SESSION, first), Waiting::Answered(_)));
    let (_, _, late) = shard.send("LPUSH a x");
    assert_eq!(late.len(), 1);
    assert_eq!(run(&mut shard.engine, 1000, "EXISTS a b"), ":0\r\n");
}

#[test]
fn blmove_serves_the_next_blocked_client_and_a_wrong_type_unblocks_none() {
    let mut shard = Shard::new();
    let last = shard.park("BLPOP c 0");
    let middle = shard.park("BLMOVE b c LEFT RIGHT 0");
    let first = shard.park("BRPOPLPUSH a b 0");
    assert!(shard.send("SET a string").2.is_empty());
    shard.send("DEL a");
    let (_, _, late) = shard.send("LPUSH a x");
    let sequences: Vec<u64> = late.iter().map(|(sequence, _)| *sequence).collect();
    assert_eq!(sequences, [first, middle, last]);
    assert_eq!(late[0].1, "$1\r\nx\r\n");
    assert_eq!(run(&mut shard.engine, 1000, "EXISTS a b c"), ":0\r\n");
}

#[test]
fn a_cancelled_waiter_gets_nothing_and_one_that_was_served_its_reply() {
    let mut shard = Shard::new();
    let timed_out = shard.park("BLMOVE a b LEFT LEFT 1.5");
    let unblocked = shard.park("BLPOP a 0");
    let served = shard.park("BLPOP a 0");
    assert_eq!(shard.cancel(timed_out, "TIMEOUT"), "*-1\r\n");
    assert!(shard.cancel(unblocked, "ERROR").starts_with("-UNBLOCKED"));
    assert_eq!(shard.send("LPUSH a x").2.len(), 1);
    assert_eq!(shard.cancel(served, "TIMEOUT"), "*2\r\n$1\r\na\r\n$1\r\nx\r\n");
    assert_eq!(shard.cancel(served, "TIMEOUT"), "\u{1}");
    assert_eq!(shard.engine.waiting(SESSION, served), Waiting::Unknown);
}

#[test]
fn a_command_that_changed_something_counts_once_and_one_that_served_a_waiter_for_itself() {
    let mut shard = Shard::new();
    let mut counts = |line: &str, waits: bool| {
        let before = shard.engine.stats().changes;
        if waits {
            shard.park(line);
        } else {
            shard.send(line);
        }
        shard.engine.stats().changes - before
    };
    assert_eq!(counts("SETBIT bits 7 1", false), 1);
    assert_eq!(counts("SETBIT bits 7 1", false), 0);
    assert_eq!(counts("BITFIELD bits SET u8 0 1", false), 0);
    assert_eq!(counts("DEL bits", false), 1);
    assert_eq!(counts("DEL bits", false), 0);
    assert_eq!(counts("BLPOP a 0", true), 0);
    assert_eq!(counts("LPUSH a x", false), 2);
    assert_eq!(counts("BLMOVE a b LEFT LEFT 0", true), 0);
    assert_eq!(counts("LPUSH a x", false), 2);
    assert_eq!(counts("LPUSH a x y", false), 1);
    assert_eq!(counts("LMOVE a b LEFT LEFT", false), 1);
    assert_eq!(counts("INCR a", false), 0);
    assert_eq!(counts("XGROUP CREATE s g 0 MKSTREAM", false), 1);
    assert_eq!(counts("XADD s 1-1 f v", false), 1);
    assert_eq!(counts("XREADGROUP GROUP g me STREAMS s >", false), 1);
    assert_eq!(counts("XREADGROUP GROUP g me STREAMS s 0", false), 0);
    assert_eq!(counts("XREADGROUP GROUP g other STREAMS s 0", false), 1);
    assert_eq!(counts("FLUSHALL", false), 1);
    assert_eq!(counts("FLUSHALL", false), 0);
}

#[test]
fn fields_that_expire_are_counted_and_so_are_their_hashes() {
    let mut shard = Shard::new();
    let held =
        |shard: &Shard| shard.engine.stats().keyspaces.first().map(|one| (one.keys, one.expiring_parts));
    shard.send("HSET h a 1 b 2 c 3");
    shard.send("HSET other a 1");
    shard.send("HPEXPIRE h 100 FIELDS 2 a b");
    shard.send("HPEXPIRE other 200 FIELDS 1 a");
    assert_eq!(held(&shard), Some((2, 2)));
    shard.time_ms += 100;
    assert_eq!(shard.send("HLEN h").1, ":1\r\n");
    assert_eq!((held(&shard), shard.engine.stats().expired_fields), (Some((2, 2)), 0));
    // What is due goes before the hash is changed.
    shard.send("HSET h c 4");
    assert_eq!((held(&shard), shard.engine.stats().expired_fields), (Some((2, 1)), 2));
    shard.send("HPERSIST other FIELDS 1 a");
    assert_eq!((held(&shard), shard.engine.stats().expired_fields), (Some((2, 0)), 2));
}

#[test]
fn waiters_stay_blocked_until_they_are_ended_explicitly() {
    let mut shard = Shard::new();
    let [asked, left] = [(); 2].map(|()| shard.park("BLPOP a 0"));
    shard.time_ms += 600_000;
    shard.restored();
    let waiting: Vec<u64> = shard.engine.waiters().map(|(_, sequence, _)| sequence).collect();
    assert_eq!(waiting, [asked, left]);
    let origin = |sequence: u64| [SESSION.to_le_bytes(), sequence.to_le_bytes()].concat();
    shard.internal(EngineCommand::EndWaiters, &[&origin(left)]);
    assert_eq!(shard.engine.waiting(SESSION, left), Waiting::Unknown);
    let (_, _, late) = shard.send("RPUSH a 1 2");
    assert_eq!(late.iter().map(|(sequence, _)| *sequence).collect::<Vec<_>>(), [asked]);
    assert_eq!(run(&mut shard.engine, shard.time_ms, "LLEN a"), ":1\r\n");
    // Whoever was served in the meantime finds the reply.
    shard.internal(EngineCommand::EndWaiters, &[&origin(asked)]);
    assert!(matches!(shard.engine.waiting(SESSION, asked), Waiting::Answered(_)));
    shard.internal(EngineCommand::RenewWaiters, &[b"", &origin(asked)]);
    assert_eq!(shard.engine.waiting(SESSION, asked), Waiting::Unknown);
}

#[test]
fn a_transaction_never_waits_and_serves_when_it_is_over() {
    let mut shard = Shard::new();
    let waits = shard.park("BLPOP a 0");
    let records: Vec<u8> = ["BLPOP b 0", "LPUSH a x", "LPOP a", "RPUSH a y", "BLMOVE b c LEFT LEFT 0"]
        .iter()
        .flat_map(|line| call(&words(line)))
        .collect();
    let mut record = Vec::new();
    let head = wire::Head { command: EngineCommand::ExecuteAll, protocol: Protocol::Resp2, db_index: 0 };
    wire::encode(&mut record, head, [&b""[..], &records].into_iter());
    let applied = shard.apply(&record, 1);
    let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{applied:?}") };
    let reply = String::from_utf8(unframed(replies).remove(0)).unwrap();
    assert_eq!(reply, "*5\r\n*-1\r\n:1\r\n$1\r\nx\r\n:1\r\n$-1\r\n");
    assert_eq!(applied.late.len(), 1);
    assert_eq!(applied.late[0].sequence, waits);
    assert_eq!(unframed(&applied.late[0].reply)[0], b"*2\r\n$1\r\na\r\n$1\r\ny\r\n");
}

#[test]
fn blocking_commands_do_not_block_without_a_session() {
    let mut engine = Engine::new(7);
    assert_eq!(run(&mut engine, 1, "BLPOP a 0"), "*-1\r\n");
    assert_eq!(run(&mut engine, 1, "BLPOP a -1"), "-ERR timeout is negative\r\n");
    assert_eq!(run(&mut engine, 1, "BLPOP a x"), "-ERR timeout is not a float or out of range\r\n");
}

#[test]
fn unsuccessful_retries_of_blocked_clients_do_not_wake_each_other() {
    let mut shard = Shard::new();
    shard.send("XGROUP CREATE k g $ MKSTREAM");
    let first = shard.park("XREADGROUP GROUP g c BLOCK 0 STREAMS k >");
    shard.park("XREADGROUP GROUP g c BLOCK 0 STREAMS k >");
    shard.park("XREADGROUP GROUP g other BLOCK 0 STREAMS k >");
    let (_, _, late) = shard.send("XADD k 1-1 f v");
    assert_eq!(late.iter().map(|(sequence, _)| *sequence).collect::<Vec<_>>(), [first]);
    let (_, _, late) = shard.send("XGROUP DESTROY k g");
    assert_eq!(late.len(), 2);
    assert!(late.iter().all(|(_, reply)| reply.starts_with("-NOGROUP")));
}

#[test]
fn a_deleted_pending_entry_does_not_wake_a_blocked_claim_early() {
    let mut shard = Shard::new();
    for line in ["XADD s 1-0 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g a STREAMS s >", "XDEL s 1-0"] {
        shard.send(line);
    }
    shard.time_ms += 5000;
    shard.park("XREADGROUP GROUP g b BLOCK 0 CLAIM 1000 STREAMS s >");
    assert_eq!(shard.engine.next_due_ms(), Some(shard.time_ms + 1000));
}

#[test]
fn blocked_claims_are_served_in_fifo_order_as_entries_become_idle() {
    let mut shard = Shard::new();
    for line in ["XADD s 1-0 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g a STREAMS s >"] {
        shard.send(line);
    }
    let delivered_ms = shard.time_ms;
    shard.time_ms += 100;
    let first = shard.park("XREADGROUP GROUP g b BLOCK 0 CLAIM 1000 STREAMS s >");
    let second = shard.park("XREADGROUP GROUP g c BLOCK 0 CLAIM 500 STREAMS s >");
    shard.restored();
    assert_eq!(shard.engine.next_due_ms(), Some(delivered_ms + 500));
    // Too early for the first, who waits on.
    shard.time_ms = delivered_ms + 500;
    let late = shard.apply(&[], 0).late;
    assert_eq!(late.iter().map(|late| late.sequence).collect::<Vec<_>>(), [second]);
    shard.restored();
    // The entry has been idle since then only: both are there in time for it, and the first came first.
    let third = shard.park("XREADGROUP GROUP g d BLOCK 0 CLAIM 1000 STREAMS s >");
    assert_eq!(shard.engine.next_due_ms(), Some(delivered_ms + 1500));
    shard.time_ms = delivered_ms + 2000;
    let late = shard.apply(&[], 0).late;
    assert_eq!(late.iter().map(|late| late.sequence).collect::<Vec<_>>(), [first]);
    assert_eq!(shard.engine.waiting(SESSION, third), Waiting::Still);
    assert_eq!(shard.cancel(third, "TIMEOUT"), "*-1\r\n");
    assert_eq!(shard.engine.next_due_ms(), None);
}

/// Every blocking command that takes an element, and a command that adds one.
const TAKING: [(&str, &str); 10] = [
    ("BLPOP k 0", "RPUSH k x"),
    ("BRPOP k 0", "RPUSH k x"),
    ("BLMOVE k to LEFT LEFT 0", "RPUSH k x"),
    ("BRPOPLPUSH k to 0", "RPUSH k x"),
    ("BLMPOP 0 1 k LEFT", "RPUSH k x"),
    ("BZPOPMIN k 0", "ZADD k 1 x"),
    ("BZPOPMAX k 0", "ZADD k 1 x"),
    ("BZMPOP 0 1 k MIN", "ZADD k 1 x"),
    ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XADD s 1-1 x x"),
    ("XREADGROUP GROUP g c BLOCK 0 NOACK STREAMS s >", "XADD s 1-1 x x"),
];

#[test]
fn no_blocking_command_takes_an_element_for_a_session_without_a_claim() {
    for (wait, add) in TAKING {
        let mut shard = Shard::new();
        shard.send("XGROUP CREATE s g 0 MKSTREAM");
        shard.park_in(1, wait);
        shard.claims = Some(vec![SESSION]);
        assert_eq!(shard.send(add).2, [], "{wait}");
        shard.restored();
        assert_eq!(shard.tick(), [], "{wait}");
        assert!(shard.engine.next_due_ms().is_some(), "an idle leader proposes the entry that resumes it");
        shard.claims = Some(vec![SESSION, 1]);
        let served = shard.tick();
        assert!(matches!(&served[..], [(1, reply)] if reply.contains("$1\r\nx\r\n")), "{wait}: {served:?}");
        assert_eq!(shard.engine.next_due_ms(), None);
    }
}

#[test]
fn resent_commands_are_served_by_rank_in_whichever_order_they_arrive() {
    for (wait, add) in TAKING {
        let mut shard = Shard::new();
        shard.send("XGROUP CREATE s g 0 MKSTREAM");
        shard.send(add);
        shard.claims = Some(Vec::new());
        for number in [2_u64, 1] {
            let rank = [500, number].map(u64::to_le_bytes);
            let head =
                wire::Head { command: EngineCommand::ExecuteOnce, protocol: Protocol::Resp2, db_index: 0 };
            let mut record = Vec::new();
            wire::encode(&mut record, head, [&[], rank.as_flattened(), &call(&words(wait))].into_iter());
            assert!(meridian_engine::is_resent(&record) && !meridian_engine::is_resent(&call(&words(wait))));
            shard.apply(&record, 1);
        }
        let lowest = shard.sequence;
        shard.restored();
        shard.claims = Some(vec![SESSION]);
        let served: Vec<u64> = shard.apply(&[], 0).late.iter().map(|late| late.sequence).collect();
        assert_eq!(served, [lowest], "{wait}");
    }
}

#[test]
fn a_suspended_client_keeps_its_place_until_it_is_resumed_or_ended() {
    let mut shard = Shard::new();
    (1..=3).for_each(|session| shard.park_in(session, "BLPOP k 0"));
    let element = |value: &str| format!("*2\r\n$1\r\nk\r\n$1\r\n{value}\r\n");
    shard.claims = Some(vec![3]);
    assert_eq!(shard.send("RPUSH k a b c").2, []);
    shard.claims = Some(vec![3, 1]);
    assert_eq!(shard.tick(), [(1, element("a"))]);
    shard.internal(EngineCommand::EndWaiters, &[[2_u64, 1].map(u64::to_le_bytes).as_flattened()]);
    shard.restored();
    assert_eq!(shard.tick(), [(3, element("b"))]);
    assert_eq!(shard.send("LLEN k").1, ":1\r\n");
}

#[test]
fn xread_needs_no_claim_and_waits_for_no_suspended_client() {
    let mut shard = Shard::new();
    shard.send("XGROUP CREATE s g 0 MKSTREAM");
    shard.park_in(1, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >");
    let reader = shard.park("XREAD BLOCK 0 STREAMS s $");
    shard.claims = Some(Vec::new());
    let (_, _, late) = shard.send("XADD s 1-1 f v");
    assert_eq!(late.iter().map(|(sequence, _)| *sequence).collect::<Vec<_>>(), [reader]);
}

#[test]
fn the_blocked_commands_of_a_database_have_a_bound_that_survives_a_snapshot() {
    let mut shard = Shard::new();
    crate::support::set(&mut shard.engine, "command-max-memory", "33554432");
    let line = |n: usize| format!("XREAD BLOCK 0 STREAMS {n}{} $", "k".repeat(1 << 20));
    let first = shard.park(&line(0));
    (1..10).for_each(|n| _ = shard.park(&line(n)));
    shard.engine = crate::support::restored(&mut shard.engine);
    assert!(shard.send(&line(10)).1.starts_with("-OOM the blocked commands of this database"));
    shard.internal(EngineCommand::CancelWaiter, &[&SESSION.to_le_bytes(), &first.to_le_bytes(), b"GONE"]);
    shard.park(&line(10));
}

#[test]
fn retries_by_timer_take_a_bounded_share_of_the_time() {
    let mut shard = Shard::new();
    let keys: Vec<String> = (0..2000).map(|n| format!("s{n}")).collect();
    for key in keys.iter() {
        _ = shard.send(&format!("XGROUP CREATE {key} g $ MKSTREAM"))
    }
    for _ in 0..8 {
        shard.park(&format!(
            "XREADGROUP GROUP g c BLOCK 0 CLAIM 0 STREAMS {}{}",
            keys.join(" "),
            " >".repeat(2000)
        ));
    }
    let begun_ms = shard.engine.next_due_ms().unwrap();
    shard.time_ms = begun_ms;
    let work = shard.apply(&[], 0).work;
    assert_eq!(shard.engine.waiters().len(), 8);
    // Each client is retried once, not once for each of its keys. A unit takes about 10 ns.
    assert!((1_000_000..20_000_000).contains(&work), "{work}");
    assert!(shard.engine.next_due_ms().unwrap() - begun_ms >= 4 * work / 100_000);
}

#[test]
fn a_client_that_is_blocked_on_several_shards_gets_a_head_start_on_those_behind_it() {
    let mut shard = Shard::new();
    let wait = wire::record(EngineCommand::TxWait, &[b"list", b"queue"]);
    shard.apply(&wait, 1);
    let leaving = shard.park("BLPOP queue 0");
    shard.park("BLPOP queue 0");
    assert_eq!(shard.send("RPUSH queue job").2, [(1, "+OK\r\n".to_owned())]);
    shard.cancel(leaving, "GONE");
    shard.restored();
    assert_eq!(shard.engine.next_due_ms(), Some(shard.time_ms + 100));
    shard.time_ms += 100;
    assert_eq!(shard.tick(), [(SESSION, "*2\r\n$5\r\nqueue\r\n$3\r\njob\r\n".to_owned())]);
}
