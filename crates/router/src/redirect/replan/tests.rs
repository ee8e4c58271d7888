use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use meridian_command::Protocol;
use meridian_topology::{ClusterMap, Database, Format, ShardId, ShardInfo, SlotMap, SlotOwner};

use super::*;
use crate::{
    BatchPart, ClientCaches, Link, merge::merge, redirect::slot_overrides::SlotOverrides,
    router::LeaderFinder,
};

#[derive(Debug)]
struct Nobody;

impl LeaderFinder for Nobody {
    fn find(&self, _: Arc<Link>, _: Option<meridian_topology::NodeId>) {}

    fn deadline(&self) -> meridian_rt::clock::Instant {
        meridian_rt::clock::Instant::now() + std::time::Duration::from_secs(5)
    }

    fn caches(&self) -> Option<Arc<dyn ClientCaches>> {
        None
    }

    fn redirect(&self, _: BatchPart, _: Arc<Link>, _: SlotOwner) {}
}

const SHOP: DatabaseId = DatabaseId(3);

/// A table with one database that is spread over `shards` shards.
fn table(shards: u32) -> RoutingTable {
    table_in_mode(shards, CrossShard::Refuse)
}

fn table_in_mode(shards: u32, cross_shard: CrossShard) -> RoutingTable {
    let shards: Vec<ShardId> = (1..=shards).map(ShardId).collect();
    let mut database = Database::new("shop", SlotMap::spread(&shards));
    database.limits.cross_shard = cross_shard;
    let map = ClusterMap {
        format: if cross_shard.has_transactions() { Format::NEWEST } else { ClusterMap::default().format },
        shards: shards.iter().map(|shard| (*shard, ShardInfo::default())).collect(),
        databases: [(SHOP, database.into())].into(),
        ..ClusterMap::default()
    };
    let links: BTreeMap<ShardId, Arc<Link>> =
        shards.iter().map(|shard| (*shard, Link::new(*shard, Arc::new(Nobody)))).collect();
    RoutingTable::new(&map, &SlotOverrides::default(), &links, &RoutingTable::default())
}

fn record(command: EngineCommand, args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let head = Head { command, protocol: Protocol::Resp2, db_index: 3 };
    wire::encode(&mut bytes, head, args.iter().copied());
    bytes
}

fn framed(replies: &[&str]) -> Result<Bytes, ReplyError> {
    let frame = |reply: &&str| [&(reply.len() as u32).to_le_bytes()[..], reply.as_bytes()].concat();
    Ok(replies.iter().flat_map(frame).collect())
}

/// For each piece, its link and its commands as text.
fn pieces(planned: &Replanned) -> Vec<(usize, Vec<String>)> {
    let text = |record: Record<'_>| {
        let args =
            record.args().iter().map(|arg| String::from_utf8_lossy(arg).into_owned()).collect::<Vec<_>>();
        format!("{} {}", record.head.command.spec().name, args.join(" "))
    };
    let of = |piece: &ReplannedPiece| {
        (piece.link, Records::new(&piece.commands).map(|one| text(one.unwrap())).collect())
    };
    planned.pieces.iter().map(of).collect()
}

// `a` is in slot 15495, `b` in 3300.

#[test]
fn single_shard_commands_are_forwarded_unchanged() {
    let commands = [record(EngineCommand::Get, &[b"a"]), record(EngineCommand::Mget, &[b"a", b"b"])].concat();
    let planned = replan(&commands, &table(1), SHOP).unwrap();
    assert_eq!((planned.only_link(), planned.parts()), (Some(0), 1));
    assert_eq!(planned.pieces[0].commands, commands);
}

#[test]
fn commands_are_cut_up_and_their_replies_put_together() {
    let commands = [
        record(EngineCommand::Get, &[b"a"]),
        record(EngineCommand::Mget, &[b"a", b"b", b"a"]),
        record(EngineCommand::Sinter, &[b"a", b"b"]),
        record(EngineCommand::Set, &[b"b", b"1"]),
    ];
    let mut planned = replan(&commands.concat(), &table(2), SHOP).unwrap();
    assert_eq!(planned.only_link(), None);
    let expected = [
        (1, vec!["GET a".to_owned(), "MGET a a".to_owned()]),
        (0, vec!["MGET b".to_owned(), "SET b 1".to_owned()]),
    ];
    assert_eq!(pieces(&planned), expected);
    planned.take_parts();
    let answers =
        [framed(&["$1\r\nx\r\n", "*2\r\n$1\r\nx\r\n$1\r\nx\r\n"]), framed(&["*1\r\n$-1\r\n", "+OK\r\n"])];
    let replies = planned.assemble(&answers);
    let cross = format!("-{}\r\n", ReplyError::CROSS_SHARD.text());
    let all = ["$1\r\nx\r\n", "*3\r\n$1\r\nx\r\n$-1\r\n$1\r\nx\r\n", &cross, "+OK\r\n"];
    assert_eq!(Ok(Bytes::from(replies)), framed(&all));
    // The error of a shard that does not respond appears in the replies.
    let replies = planned.assemble(&[framed(&["$-1\r\n", "*0\r\n"]), Err(ReplyError::OUTCOME_UNKNOWN)]);
    assert!(
        String::from_utf8_lossy(&replies).ends_with("\r\n")
            && replies.windows(7).any(|part| part == b"TIMEOUT")
    );
}

#[test]
fn a_replanned_whole_keyspace_reply_supersedes_those_of_other_shards() {
    let mut planned = replan(&record(EngineCommand::Dbsize, &[]), &table(3), SHOP).unwrap();
    assert_eq!(planned.parts(), 3);
    planned.take_parts();
    let replies = planned.assemble(&[framed(&[":1\r\n"]), framed(&[":2\r\n"]), framed(&[":3\r\n"])]);
    let mut merged = Vec::new();
    // The marked reply supersedes the earlier replies of other shards.
    let answers = [Ok(&b":50\r\n"[..]), Ok(&replies[4..])];
    merge(meridian_command::Merge::Sum, false, Protocol::Resp2, &answers, &[], &mut merged);
    assert_eq!(merged, b":6\r\n");
    assert_eq!(merge::without_marks(replies.into()), framed(&[":6\r\n"]).unwrap());
    // A command that writes on every shard is executed by all shards or none.
    let planned = replan(&record(EngineCommand::Flushdb, &[]), &table(3), SHOP).unwrap();
    assert_eq!((planned.pieces.len(), planned.for_all.len()), (0, 1));
}

#[test]
fn transactions_stay_whole_or_are_refused() {
    let of = |keys: &[&[u8]]| {
        let inner: Vec<u8> = keys.iter().flat_map(|key| record(EngineCommand::Incr, &[key])).collect();
        record(EngineCommand::ExecuteAll, &[b"", &inner])
    };
    let table = table(2);
    let planned = replan(&of(&[b"a", b"{a}1"]), &table, SHOP).unwrap();
    assert_eq!(planned.only_link(), Some(1));
    let mut planned = replan(&of(&[b"a", b"b"]), &table, SHOP).unwrap();
    assert_eq!(planned.parts(), 0);
    planned.take_parts();
    assert!(planned.assemble(&[])[4..].starts_with(b"-CROSSSLOT Keys of a transaction"));
}

#[test]
fn scans_and_scripts_get_the_slot_range_of_their_new_shard() {
    let commands = [
        record(EngineCommand::Scan, &[b"16383", b"0", b"COUNT", b"5"]),
        record(EngineCommand::Eval, &[b"!0-16383|what he may", b"return 1", b"1", b"b"]),
    ];
    let planned = replan(&commands.concat(), &table(2), SHOP).unwrap();
    let expected = vec!["SCAN 8191 0 COUNT 5".to_owned(), "EVAL !0-8191|what he may return 1 1 b".to_owned()];
    assert_eq!(pieces(&planned), [(0, expected)]);
}

#[test]
fn shares_keep_their_idempotency_key() {
    let mut commands = record(EngineCommand::Mset, &[b"a", b"1", b"b", b"2"]);
    wire::put_under_key(&mut commands, 0, b"its key", 5);
    let planned = replan(&commands, &table(2), SHOP).unwrap();
    for (piece, words) in planned.pieces.iter().zip([[b"a", b"1"], [b"b", b"2"]]) {
        let record = Records::new(&piece.commands).next().unwrap().unwrap();
        assert_eq!(record.head.command, EngineCommand::ExecuteOnce);
        let once = wire::Once::of(&record).unwrap();
        let whole = wire::without_key(Records::new(&commands).next().unwrap().unwrap());
        let fingerprint = wire::fingerprint(whole.head, whole.args().as_slice());
        assert_eq!((once.key, once.keep_ms, once.whole), (&b"its key"[..], 5, Some(fingerprint)));
        assert_eq!(wire::without_key(record).args().as_slice(), words);
    }
}

#[test]
fn a_count_for_the_only_shard_left_stands_for_all() {
    let mut planned = replan(&record(EngineCommand::Dbsize, &[]), &table(1), SHOP).unwrap();
    planned.take_parts();
    let replies = planned.assemble(&[framed(&[":40\r\n"])]);
    let mut merged = Vec::new();
    let answers = [Ok(&b":20\r\n"[..]), Ok(&replies[4..])];
    merge(meridian_command::Merge::Sum, false, Protocol::Resp2, &answers, &[], &mut merged);
    assert_eq!(merged, b":40\r\n");
}

#[test]
fn a_command_for_all_shards_is_a_step_of_its_own() {
    let set = record(EngineCommand::Set, &[b"a", b"1"]);
    let flush = record(EngineCommand::Flushdb, &[]);
    let commands = [&set[..], &set, &flush, &flush, &set].concat();
    assert_eq!(replan(&commands, &table(2), SHOP).unwrap().steps(), [2, 1, 1, 1]);
    assert_eq!(replan(&commands, &table(1), SHOP).unwrap().steps(), [5]);
}

#[test]
fn commands_that_change_their_shard_stay_one_batch() {
    let [a, b] = [b"a", b"b"].map(|key| record(EngineCommand::Incr, &[key]));
    let script = record(EngineCommand::Eval, &[b"0-16383", b"return 1", b"1", b"b"]);
    let flush = record(EngineCommand::Flushdb, &[]);
    let table = table_in_mode(2, CrossShard::Atomic);
    let plan = |commands: &[&[u8]]| replan(&commands.concat(), &table, SHOP).unwrap();
    assert!(plan(&[&a, &b, &script, &a]).is_batch());
    assert!(!plan(&[&a, &a]).is_batch() && !plan(&[&script]).is_batch());
    assert_eq!(plan(&[&a, &b, &script, &flush, &b, &a]).steps(), [3, 1, 2]);

    let table = table_in_mode(2, CrossShard::Unordered);
    let plan = |commands: &[&[u8]]| replan(&commands.concat(), &table, SHOP).unwrap();
    assert!(!plan(&[&a, &b]).is_batch() && plan(&[&script, &script]).is_batch());
}
