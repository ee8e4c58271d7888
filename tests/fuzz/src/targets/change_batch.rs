//! Any bytes as a batch of change records. A batch that decodes must be replayed and converted, or refused.

use bytes::Bytes;
use meridian_command::{Command, Protocol, resolve, wire};
use meridian_engine::{
    ChangeBatch, Dialect, Engine, RedisFeed, Replay, ReplayBase,
    entry::{Builder, Header, SectionHead},
};
use meridian_topology::{DatabaseId, ShardId, all_slots};

use crate::samples::words;

/// The commands of each seed.
const ENTRIES: [&str; 5] = [
    "SET s 1 PX 900;APPEND s 2;PERSIST s;SWAPDB 0 1;FLUSHDB;FLUSHALL;FUNCTION FLUSH",
    "HSET {h}1 a 1 b 2;HPEXPIRE {h}1 900 FIELDS 1 a;RENAME {h}1 {h}2;COPY {h}2 h;DEL h",
    "RPUSH l a b;LMOVE l m LEFT LEFT;SADD e 1 2;SPOP e;ZADD z 1 a 2 b;ZREMRANGEBYSCORE z 0 1",
    "XADD x * f v;XGROUP CREATE x g 0;XREADGROUP GROUP g c STREAMS x >;XADD x IDMP p m MAXLEN 1 * f w",
    "JSON.SET j $ [1];JSON.ARRAPPEND j $ 2;ARSET a 3 x;ARRING a 2 y",
];

pub(crate) fn run(bytes: &[u8]) {
    let Ok(batch) = ChangeBatch::decode(Bytes::copy_from_slice(bytes)) else { return };
    for dialect in [Dialect::Redis, Dialect::Valkey] {
        let mut count = 0;
        let converted = RedisFeed::new(dialect).convert(&batch, false, |_| count += 1);
        assert!(converted.is_ok() || count == 0, "commands were emitted before an error");
    }
    let base = ReplayBase { shard: ShardId(1), index: 0, slot_version: 0, slots: vec![all_slots()] };
    let mut replay = Replay::new(batch.database(), &[all_slots()], &[base], u64::MAX, 7).expect("all slots");
    // A record may grow a string to 512 MB, which an export would copy twice.
    if replay.apply(ShardId(1), &batch).is_ok() && replay.data_bytes() < 1 << 20 {
        assert!(replay.items(0).all(|item| item.is_ok()));
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let seed = |lines: &str| {
        let mut records = Vec::new();
        for call in lines.split(';').map(words) {
            let Ok((Command::Engine(command), used)) = resolve(&call) else { panic!("{lines}") };
            let head = wire::Head { command, protocol: Protocol::Resp2, db_index: 0 };
            wire::encode(&mut records, head, call[used..].iter().copied());
        }
        let mut entry = Builder::new(Header { time_ms: 1000, seed: 1 });
        entry.section(
            SectionHead { count: lines.split(';').count() as u32, ..SectionHead::default() },
            &records,
        );
        let mut engine = Engine::new(7);
        engine.record_changes(DatabaseId::DEFAULT, true);
        engine.apply(1, &entry.finish()).expect("the entry is well formed").changes[0].bytes().to_vec()
    };
    ENTRIES.map(seed).into()
}
