//! An engine that is called with whatever a target makes of its bytes.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_command::{
    Command, EngineCommand, Protocol,
    rdb::RdbWriter,
    resolve,
    wire::{self, Head, Replies},
};
use meridian_engine::{
    Engine, SectionResult,
    entry::{Builder, Header, SectionHead},
};
use meridian_topology::{DatabaseId, Slot};

use crate::samples::words;

/// The time of every log entry, in milliseconds since 1970.
const TIME_MS: u64 = 1_790_000_000_000;
const CHUNK_BYTES: usize = 4 << 10;

/// For each type that the key `k` may have, some of these commands read it and change it.
const USES: &str = "DUMP k
OBJECT ENCODING k
COPY k l
SORT k ALPHA
GETRANGE k 1 -2
PFCOUNT k
PFADD k a
APPEND k a
LINSERT k BEFORE a b
LSET k 1 a
LPOP k 2
HGETALL k
HPEXPIRE k 5 FIELDS 1 a
HSET k a 1
HDEL k b
SADD k 7
SPOP k 2
ZRANGE k (1 +inf BYSCORE
ZINCRBY k 1 a
ZPOPMAX k 2
XINFO STREAM k FULL
XREADGROUP GROUP g me COUNT 2 STREAMS k >
XAUTOCLAIM k g other 0 0
XADD k * a 1
XTRIM k MAXLEN 1
ARSET k 3 a
JSON.GET k $..*
DUMP k";

/// An engine with the entries that it applied.
#[derive(Debug)]
pub(crate) struct Shard {
    pub(crate) engine: Engine,
}

impl Default for Shard {
    fn default() -> Shard {
        Shard { engine: Engine::new(7) }
    }
}

impl Shard {
    /// Executes a client's command and returns its RESP 3 reply, which is empty unless the engine has executed it.
    pub(crate) fn call(&mut self, call: &[&[u8]]) -> Vec<u8> {
        self.call_in(Protocol::Resp3, call)
    }

    /// As [`Shard::call`], in either protocol.
    pub(crate) fn call_in(&mut self, protocol: Protocol, call: &[&[u8]]) -> Vec<u8> {
        let Ok((Command::Engine(command), name_len)) = resolve(call) else { return Vec::new() };
        self.execute(command, protocol, &call[name_len..])
    }

    /// Changes a replicated setting, and panics if that is refused.
    pub(crate) fn set(&mut self, name: &str, value: &str) {
        let reply =
            self.execute(EngineCommand::Setting, Protocol::Resp3, &[name.as_bytes(), value.as_bytes()]);
        assert!(reply.starts_with(b"+"), "{name}: {}", reply.escape_ascii());
    }

    /// As [`Shard::call`], for internal commands too. Panics if the engine refuses an entry that is well formed.
    pub(crate) fn execute(&mut self, command: EngineCommand, protocol: Protocol, args: &[&[u8]]) -> Vec<u8> {
        let mut record = Vec::new();
        wire::encode(&mut record, Head { command, protocol, db_index: 0 }, args.iter().copied());
        let index = self.engine.index() + 1;
        let mut builder = Builder::new(Header { time_ms: TIME_MS, seed: index });
        builder.section(
            SectionHead { database: DatabaseId::DEFAULT, count: 1, ..SectionHead::default() },
            &record,
        );
        let mut applied = self.engine.apply(index, &builder.finish()).expect("the entry is well formed");
        match applied.sections.pop() {
            Some(SectionResult::Done(frames)) => Replies::new(&frames).next().unwrap_or_default().to_vec(),
            _ => Vec::new(),
        }
    }

    /// Reads and changes the key `k` with commands of every type.
    pub(crate) fn exercise_key(&mut self) {
        for line in USES.lines() {
            self.call(&words(line));
        }
    }

    /// The payload of DUMP; `None` if the key does not exist.
    pub(crate) fn dump(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        match meridian_resp::decode(&self.call(&[b"DUMP", key]).into()) {
            Ok(Some((meridian_resp::Value::Bulk(payload), _))) => Some(payload.to_vec()),
            _ => None,
        }
    }

    /// A snapshot of the engine, its chunks joined.
    pub(crate) fn snapshot(&mut self) -> Vec<u8> {
        self.engine.begin_snapshot();
        std::iter::from_fn(|| self.engine.snapshot_chunk(CHUNK_BYTES)).flatten().collect()
    }

    /// The default database as an RDB file.
    pub(crate) fn rdb_file(&mut self) -> Vec<u8> {
        let slots: BTreeSet<Slot> = Slot::all().collect();
        let export = self.engine.begin_export(DatabaseId::DEFAULT, 1).expect("no other export runs");
        let libraries: Vec<Bytes> = export.libraries.iter().cloned().map(Bytes::from).collect();
        let mut writer = RdbWriter::new(export.rdb_version.into());
        let mut file = writer.begin(TIME_MS / 1000, meridian_command::REDIS_VERSION, &libraries);
        while let Some(mut part) = self.engine.copied(&export, CHUNK_BYTES).expect("the export runs") {
            while let Some(items) = part.next_items(&slots) {
                let (items, _) = items.expect("the engine reads its own records");
                writer.add(&items);
                file.extend(items);
            }
        }
        file.extend(writer.end());
        file
    }
}
