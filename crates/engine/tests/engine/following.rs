//! A database that follows a source applies its stream exactly once, keeps all data that the source keeps, and refuses
//! the writes of clients.

use meridian_command::{
    Access, EngineCommand, Protocol, ReplyError,
    wire::{self, FollowGroup, FollowHead, FollowState},
};
use meridian_engine::{
    ChangeBatch, Dialect, Evictor, Plain, RdbItem, Replay, ReplayBase, SectionResult, encode_fence,
};
use meridian_topology::{DatabaseId, DatabaseMode, Fence, ServerVersion, ShardId, all_slots, slot_of};

use crate::{
    fences::{arguments, set_fence},
    support::{Engine, apply, call, call_in, entry, read, restored, run, set, unframed, words},
};

const TOKEN: u64 = 4;
const NOW_MS: u64 = 1_000_000;
const READ_ONLY: &str = "-READONLY You can't write against a read only replica.\r\n";

fn internal(command: EngineCommand, args: &[&[u8]]) -> Vec<u8> {
    wire::record(command, args).into()
}

fn begin(session: u64) -> Vec<u8> {
    let head = FollowHead { source: 0, session, from: 0, replication_id: "" }.encode();
    wire::fenced(TOKEN, &internal(EngineCommand::FollowBegin, &[&head]))
}

/// A FOLLOW of the first session. Each group ends at ten times its number, and one with a flush restarts the copy.
fn follow(from: u64, groups: &[Vec<u8>]) -> Vec<u8> {
    let describe = |(number, records): (u64, &Vec<u8>)| {
        let restarts = wire::commands(records).next() == Some(EngineCommand::FlushSlots);
        FollowGroup { offset: 10 * number, restarts, bytes: records.len() as u32, ..FollowGroup::default() }
            .encode()
    };
    let described: Vec<u8> = (from + 1..).zip(groups).flat_map(describe).collect();
    let head = FollowHead { source: 0, session: 1, from, replication_id: "id" }.encode();
    wire::fenced(TOKEN, &internal(EngineCommand::Follow, &[&head, &described, &groups.concat()]))
}

/// Semicolons separate groups, and commas the commands of one group.
fn groups(lines: &str) -> Vec<Vec<u8>> {
    lines.split(';').map(|group| group.split(',').flat_map(|line| call(&words(line))).collect()).collect()
}

fn flush_slots(first: u16, last: u16) -> Vec<u8> {
    internal(EngineCommand::FlushSlots, &[b"ALL", [first, last].map(u16::to_le_bytes).as_flattened()])
}

struct Target {
    engine: Engine,
    batches: Vec<ChangeBatch>,
}

impl Target {
    fn new() -> Target {
        let mut target = Target { engine: Engine::new(7), batches: Vec::new() };
        target.engine.record_changes(DatabaseId::DEFAULT, true);
        target.execute(&[set_fence(DatabaseMode::Following, TOKEN), begin(1)]);
        target
    }

    /// Applies an entry, and returns the last reply.
    fn execute(&mut self, records: &[Vec<u8>]) -> String {
        let applied = apply(&mut self.engine, &entry(NOW_MS, 1, 0, records));
        self.batches.extend(applied.changes.iter().cloned());
        let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{applied:?}") };
        String::from_utf8_lossy(&unframed(replies).pop().unwrap()).into_owned()
    }

    /// Applies groups after those that are applied.
    fn next(&mut self, groups: &[Vec<u8>]) -> String {
        self.execute(&[follow(self.state().groups, groups)])
    }

    fn state(&self) -> FollowState {
        let mut replies = Vec::new();
        let record = internal(EngineCommand::FollowState, &[&[0, 0]]);
        self.engine.read(DatabaseId::DEFAULT, NOW_MS, &record, &mut replies).unwrap();
        let reply = unframed(&replies).remove(0);
        let start = reply.iter().position(|byte| *byte == b'\n').unwrap() + 1;
        FollowState::decode(&reply[start..reply.len() - 2]).unwrap()
    }

    fn read(&self, line: &str) -> String {
        read(&self.engine, NOW_MS, line).unwrap().replace("\r\n", " ").trim_end().to_owned()
    }

    /// Continues on a replica that has begun with a snapshot.
    fn fail_over(&mut self) {
        let mut next = restored(&mut self.engine);
        assert_eq!(next.digest(), self.engine.digest());
        next.succeed(&self.engine);
        self.engine = next;
    }

    /// The sorted names of the keys that a replay of the change records gives.
    fn replayed(&self) -> String {
        let base = ReplayBase { shard: ShardId(1), index: 0, slot_version: 0, slots: vec![all_slots()] };
        let mut replay = Replay::new(DatabaseId::DEFAULT, &[all_slots()], &[base], u64::MAX, 9).unwrap();
        replay.apply_all([(ShardId(1), &self.batches[..])]).unwrap();
        let name =
            |item| if let RdbItem::Key { key, .. } = item { String::from_utf8(key).ok() } else { None };
        let mut names: Vec<String> = replay.items(NOW_MS).map(Result::unwrap).filter_map(name).collect();
        names.sort();
        names.join(" ")
    }
}

#[test]
fn a_message_id_that_the_source_accepts_twice_can_be_replayed() {
    let mut target = Target::new();
    target.next(&groups(&format!("XADD x IDMP p m {NOW_MS}-1 f v;XADD x IDMP p m {NOW_MS}-2 f v")));
    assert_eq!(target.read("XLEN x"), ":2");
    assert_eq!(target.replayed(), "x");
}

#[test]
fn every_group_is_applied_once_and_in_order() {
    let mut target = Target::new();
    assert!(!target.state().is_complete);
    let all = groups("INCR n;INCR n,RPUSH l a;INCR n;INCR n");
    assert_eq!(target.execute(&[follow(0, &all[..2]), follow(0, &all[..2])]), ":2\r\n");
    assert_eq!(target.execute(&[follow(3, &all[3..])]), ":2\r\n", "after a gap");
    target.fail_over();
    assert_eq!(target.execute(&[follow(1, &all[1..])]), ":4\r\n");
    assert_eq!([target.read("GET n"), target.read("LLEN l")], ["$1 4", ":1"]);
    let state = target.state();
    assert_eq!(
        (state.position.replication_id.as_str(), state.position.offset, state.is_complete),
        ("id", 40, true)
    );
    let fenced = format!("-{}\r\n", ReplyError::FENCED.text());
    assert_eq!(target.execute(&[begin(1), follow(4, &all[..1])]), ":5\r\n", "a repeated begin");
    assert_eq!(target.execute(&[begin(2), follow(5, &all)]), fenced);
    assert_eq!(target.execute(&[wire::fenced(TOKEN, &all[0])]), fenced, "a write without a position");
    assert_eq!(target.execute(&[set_fence(DatabaseMode::Following, TOKEN + 1), begin(1)]), fenced);
    assert_eq!(target.state().position.offset, 50, "the next runner continues there");
    target.execute(&[set_fence(DatabaseMode::Open, TOKEN + 2)]);
    assert_eq!((target.state(), target.read("GET n")), (FollowState::default(), "$1 5".to_owned()));
}

#[test]
fn a_failing_command_stops_the_stream_and_names_its_key() {
    let mut target = Target::new();
    let reply = target.next(&groups("SET s a;INCR s,SET t 1;SET u 1"));
    let wanted = "-ERR the source's command INCR fails for the key \"s\": ERR value is not an integer or out of range; ";
    assert_eq!(reply, format!("{wanted}nothing of it is applied\r\n"));
    assert_eq!((target.state().position.offset, target.read("DBSIZE")), (10, ":1".to_owned()));
    let reply = target.next(&groups("SET t 1,INCR s,SET u 1"));
    assert!(reply.starts_with(wanted) && reply.contains("must be copied again"), "{reply}");
    target.fail_over();
    assert!(target.state().is_damaged && target.state().position.offset == 10);
    assert_eq!(target.next(&groups("SET u 1")), format!("-{}\r\n", ReplyError::FOLLOW_DAMAGED.text()));
    assert_eq!(target.next(&[flush_slots(0, 16383), call(&words("SET u 1"))]), ":3\r\n");
    assert_eq!((target.state().is_damaged, target.read("KEYS *")), (false, "*1 $1 u".to_owned()));
}

#[test]
fn nothing_expires_until_the_database_stops_following() {
    let mut target = Target::new();
    let payload = Plain::Hash(vec![(b"f".to_vec(), b"1".to_vec(), Some(5))]).payload(Dialect::Redis);
    target.next(&[call(&[b"RESTORE", b"restored", b"5", &payload, b"ABSTTL"])]);
    target.next(&groups(
        "SET lease 1 PXAT 5;SET gone 1;PEXPIREAT gone 5;SADD set a;PEXPIREAT set 5;HSET h f 1 g 1;\
         HPEXPIREAT h 5 FIELDS 1 f;HSETEX h PXAT 5 FIELDS 1 g 2;SET relative 1 PX 700",
    ));
    let hidden =
        ["GET lease", "EXISTS gone set restored", "HLEN h", "PTTL relative"].map(|line| target.read(line));
    assert_eq!(hidden, ["$-1", ":0", ":0", ":700"]);
    // None of these may reclaim a key.
    target.execute(&[internal(EngineCommand::WatchKeys, &[b"lease"]), call(&words("PFCOUNT lease"))]);
    target.execute(&[internal(EngineCommand::Evict, &[b"lease", b"relative"])]);
    target.fail_over();
    assert_eq!(target.engine.next_due_ms(), None);
    assert_eq!(target.read("DBSIZE"), ":6");
    let export = target.engine.begin_copy(DatabaseId::DEFAULT, 0, &[].into(), 1).unwrap();
    assert_eq!(export.expired_ms, 0, "a backup has the keys that later records extend");
    let reply = target.next(&groups(
        "INCR lease;PEXPIREAT lease 2000000;SUNIONSTORE copy set;HINCRBY h f 1;HPERSIST h FIELDS 1 f;\
         HPEXPIREAT restored 2000000 FIELDS 1 f;PERSIST restored",
    ));
    assert_eq!(reply, ":17\r\n");
    let revived = ["GET lease", "SCARD copy", "HGETALL h", "HGET restored f"].map(|line| target.read(line));
    assert_eq!(revived, ["$1 2", ":1", "*2 $1 f $1 2", "$1 1"]);
    assert_eq!(target.replayed(), "copy h lease relative restored");
    target.execute(&[set_fence(DatabaseMode::ReadOnly, TOKEN + 1)]);
    assert_eq!(target.engine.next_due_ms(), Some(5));
    assert_eq!(run(&mut target.engine, NOW_MS + 700, "DBSIZE"), ":4\r\n");
}

#[test]
fn a_following_database_leaves_the_expiry_of_others_alone() {
    let mut target = Target::new();
    apply(&mut target.engine, &entry(NOW_MS, 1, 3, &groups("SET a 1 PX 5;SET b 1 PX 9")));
    target.next(&groups("SET a 1 PXAT 5;SET b 1 PXAT 6;FLUSHDB;SET c 1 PXAT 7;SWAPDB 0 1"));
    assert_eq!(target.engine.next_due_ms(), Some(NOW_MS + 5));
    // The other database has entries when it begins to follow.
    apply(&mut target.engine, &entry(NOW_MS + 5, 1, 3, &[set_fence(DatabaseMode::Following, 1)]));
    apply(&mut target.engine, &entry(NOW_MS + 9, 1, 0, &[set_fence(DatabaseMode::Open, TOKEN + 1)]));
    assert_eq!(target.engine.key_counts(), (2, 2));
    apply(&mut target.engine, &entry(NOW_MS + 10, 1, 3, &[set_fence(DatabaseMode::Open, 2)]));
    assert_eq!(target.engine.key_counts(), (1, 1));
    assert_eq!(run(&mut target.engine, NOW_MS + 11, "DBSIZE"), ":0\r\n");
    assert_eq!(target.engine.key_counts(), (0, 0));
}

#[test]
fn full_memory_holds_the_stream_back_and_evicts_nothing() {
    let mut target = Target::new();
    set(&mut target.engine, "maxmemory-policy", "allkeys-random");
    target.next(&groups("SET a 1;SET b 1"));
    assert_eq!(target.engine.victims(&mut Evictor::new(1), NOW_MS, 1000, 10), []);
    let next = follow(2, &groups("DEL a;DEL b,SET c 1"));
    let reply = target.execute(&[internal(EngineCommand::MemoryFull, &[]), next.clone()]);
    assert!(reply.starts_with("-OOM ") && target.read("KEYS *") == "*1 $1 b", "{reply}");
    assert_eq!(target.execute(&[next]), ":4\r\n");
    assert_eq!(target.read("KEYS *"), "*1 $1 c");
}

#[test]
fn budgets_end_a_follow_between_groups_and_never_cut_one() {
    let mut target = Target::new();
    set(&mut target.engine, "batch-max-work", "1000");
    set(&mut target.engine, "command-max-work", "1000000");
    let long = call(&words("INCR n")).repeat(30_000);
    let next = follow(0, &[long.clone(), long]);
    assert_eq!([target.execute(std::slice::from_ref(&next)), target.read("GET n")], [":1\r\n", "$5 30000"]);
    assert_eq!([target.execute(&[next]), target.read("GET n")], [":2\r\n", "$5 60000"]);
}

#[test]
fn a_flush_of_some_slots_keeps_the_keys_of_other_masters() {
    let mut target = Target::new();
    let elsewhere = call_in(5, Protocol::Resp2, &words("SET b 1"));
    target.next(&[call(&words("MSET a 1 b 1 {b}2 1")), elsewhere]);
    let slot = slot_of(b"b").number();
    target.next(&[flush_slots(slot, slot)]);
    assert_eq!((target.engine.key_counts().0, target.replayed()), (1, "a".to_owned()));
    assert!(target.execute(&[flush_slots(0, 16383)]).starts_with("-READONLY"));
}

#[test]
fn clients_read_and_cannot_write() {
    for mode in [DatabaseMode::Following, DatabaseMode::ReadOnly] {
        let mut target = Target::new();
        target.next(&groups("SET k 1;PFADD p a"));
        target.execute(&[set_fence(mode, TOKEN + 1)]);
        let counter = read_bytes(&target.engine, "GET p");
        let mut once = call(&words("DEL k"));
        wire::put_under_key(&mut once, 0, b"key", 1000);
        let transaction = internal(EngineCommand::ExecuteAll, &[b"", &groups("GET k,DEL k").concat()]);
        let is_write = |command: &&EngineCommand| {
            command.spec().access == Access::Write && !command.spec().is_internal()
        };
        let writes = EngineCommand::ALL.iter().filter(is_write);
        let writes = writes.map(|command| internal(*command, &[&b"k"[..]; 16][..arguments(*command)]));
        for record in writes.chain([once, transaction]) {
            assert_eq!(target.execute(std::slice::from_ref(&record)), READ_ONLY, "{}", record.escape_ascii());
        }
        let eval = |body: &str| internal(EngineCommand::Eval, &[b"0-16383", body.as_bytes(), b"0"]);
        assert!(target.execute(&[eval("return redis.call('DEL', 'k')")]).contains("-READONLY"));
        assert!(target.execute(&[eval("return redis.call('GET', 'k')")]).ends_with("$1\r\n1\r\n"));
        assert_eq!(target.execute(&[call(&words("PFCOUNT p"))]), ":1\r\n");
        assert_eq!((target.read("GET k"), read_bytes(&target.engine, "GET p")), ("$1 1".to_owned(), counter));
    }
}

fn read_bytes(engine: &Engine, line: &str) -> Vec<u8> {
    let mut replies = Vec::new();
    engine.read(DatabaseId::DEFAULT, NOW_MS, &call(&words(line)), &mut replies).unwrap();
    replies
}

#[test]
fn after_a_cutover_the_writes_that_the_source_lacks_are_refused() {
    let redis = |version| ServerVersion {
        is_valkey: false,
        version,
        has_json: version == [8, 8],
        has_bloom: version == [8, 8],
    };
    let valkey = |version| ServerVersion { is_valkey: true, version, has_json: false, has_bloom: false };
    let servers = [redis([6, 2]), redis([7, 0]), redis([8, 8]), valkey([8, 1]), valkey([9, 1])];
    // For each of the servers, whether it has the write.
    let cases = [
        (
            "yyyyy",
            "SET IFEQ IFEQ EX 9;XADD x MAXLEN ~ 5 * ACKED IDMP;ZUNIONSTORE z 1 COUNT;HTTL h FIELDS 1 f",
        ),
        ("-yyyy", "LMPOP 1 l LEFT;EXPIRE k 9 GT;FUNCTION FLUSH;XGROUP CREATE x g 0 ENTRIESREAD 1"),
        ("--yyy", "SET k 1 ifeq 2"),
        ("--y-y", "HEXPIRE h 9 FIELDS 1 f;HGETDEL h FIELDS 1 f;MSETEX 1 k 1"),
        ("--y--", "BF.ADD b x"),
        ("----y", "DELIFEQ k 1"),
        (
            "--y--",
            "SET k 1 IFNE 2;XADD x MAXLEN = 5 ACKED * f v;XADD x IDMPAUTO p * f v;BITOP ONE k a;ARSET a 1 x",
        ),
        (
            "--y--",
            "JSON.SET j $ 1;XREADGROUP GROUP g c CLAIM 1 STREAMS x >;ZUNIONSTORE z 1 y AGGREGATE COUNT",
        ),
    ];
    let is_refused = |reply: String| reply.contains("is refused until the migration is finished");
    let expiring = Plain::Hash(vec![(b"f".to_vec(), b"1".to_vec(), Some(5))]).payload(Dialect::Redis);
    for (at, server) in servers.into_iter().enumerate() {
        let mut target = Target::new();
        let fence = Fence { restriction: Some(server), ..Fence::new(DatabaseMode::Open, TOKEN + 1) };
        target.execute(&[internal(EngineCommand::SetFence, &[&encode_fence(fence)])]);
        target.fail_over();
        let restore = call(&[b"RESTORE", b"r", b"0", &expiring]);
        let script = b"return redis.call('HPERSIST', 'h', 'FIELDS', 1, 'f')";
        let script = internal(EngineCommand::Eval, &[b"0-16383", script, b"0"]);
        let whole =
            internal(EngineCommand::ExecuteAll, &[b"", &[call(&words("GET k")), restore.clone()].concat()]);
        let cases = cases.iter().map(|(has, lines)| (*has, groups(lines)));
        for (has, records) in cases.chain([("--y-y", vec![restore, script.clone(), whole])]) {
            for record in records {
                let lacks = has.as_bytes()[at] == b'-';
                let reply = target.execute(std::slice::from_ref(&record));
                assert_eq!(is_refused(reply), lacks, "{server}: {}", record.escape_ascii());
            }
        }
        assert!(!is_refused(target.execute(&[set_fence(DatabaseMode::Open, TOKEN + 2), script])));
    }
}

#[test]
fn the_restriction_follows_what_valkey_has_added() {
    let library = b"#!lua name=l\nserver.register_function('f', function() end)";
    for (is_valkey, version, refused) in [
        (true, [9, 2], [false; 3]),
        (true, [9, 1], [true, true, false]),
        (false, [8, 12], [false, false, true]),
    ] {
        let server = ServerVersion { is_valkey, version, has_json: false, has_bloom: false };
        let mut target = Target::new();
        let fence = Fence { restriction: Some(server), ..Fence::new(DatabaseMode::Open, TOKEN + 1) };
        target.execute(&[internal(EngineCommand::SetFence, &[&encode_fence(fence)])]);
        let calls =
            [call(&words("INCREX n")), call(&words("DELEX n")), call(&[b"FUNCTION", b"LOAD", library])];
        let replies = calls.map(|call| target.execute(&[call]).contains("until the migration is finished"));
        assert_eq!(replies, refused, "{server}");
    }
}
