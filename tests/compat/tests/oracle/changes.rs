//! Change records give the same data as the commands that caused them: replayed into an empty engine, and sent to real
//! servers. The data is compared after every entry.

#[path = "changes/data.rs"]
pub(crate) mod data;
#[path = "changes/followed.rs"]
mod followed;
#[path = "changes/server.rs"]
mod server;

use std::collections::BTreeSet;

use meridian_command::{CommandSpec, EngineCommand, Group, Protocol, wire};
use meridian_engine::{
    ChangeBatch, ChangeRecord, DataChange, Dialect, Engine, KeyChange, Plain, PlainArray, PlainStream,
    Replay, ReplayBase, ReplayStep, SectionResult,
    entry::{Builder, Header, SectionHead},
};
use meridian_testkit::{RedisServer, seeds};
use meridian_tests_compat::CHANGING;
use meridian_topology::{DatabaseId, ShardId, all_slots};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use crate::{
    determinism::{
        calls::{BODIES, WAITING},
        log::{make, record, texts},
    },
    random::{Call, Generator},
};
use data::{Data, backup};
use server::Server;

const SEEDS: u64 = 2;
const STEPS: usize = 1000;
/// The year 2096.
const START_MS: u64 = 4_000_000_000_000;
const SHARD: ShardId = ShardId(1);

/// An encoded command.
type Encoded = (EngineCommand, Vec<u8>);

fn shown(call: &Call) -> String {
    call.iter().map(|word| format!("{:.80}", word.escape_ascii().to_string())).collect::<Vec<_>>().join(" ")
}

fn split(line: &str) -> Call {
    texts(&line.split(' ').collect::<Vec<_>>())
}

/// Whether a command can change keys or libraries.
fn changes_data(command: EngineCommand) -> bool {
    use EngineCommand as C;
    let spec = command.spec();
    spec.is_write() && !spec.is_internal() && !spec.name.starts_with("SCRIPT|")
        || matches!(command, C::Evict | C::RestorePiece | C::ExecuteAll | C::ExecuteOnce | C::Pfcount)
        || matches!(command, C::Eval | C::Evalsha | C::Fcall)
}

/// Whether a command stores a whole collection, or may contain one that does. Any other command needs a short form, or
/// else each of its calls would put a value of any size into the archive.
fn may_record_values(command: EngineCommand) -> bool {
    use EngineCommand as C;
    command.spec().name.ends_with("STORE")
        || matches!(command, C::Copy | C::Move | C::Rename | C::Renamenx | C::RestorePiece | C::HimportSet)
        // A new root, and the option FORMAT.
        || matches!(command, C::JsonSet | C::JsonMset | C::JsonMerge | C::JsonArrpop)
        || matches!(command, C::Sort | C::Georadius | C::Georadiusbymember | C::ExecuteAll | C::Eval)
}

/// An engine that executes commands, and the consumer of its records: a server if there is one, otherwise a replay.
struct Pair {
    seed: u64,
    random: StdRng,
    engine: Engine,
    time_ms: u64,
    sequence: u64,
    replay: Replay,
    server: Option<Server>,
    /// The engine's data after the last entry.
    data: Data,
    /// The commands that have changed the data.
    covered: BTreeSet<&'static str>,
    served: usize,
    /// The number of records with the whole value of a collection.
    values: usize,
}

impl Pair {
    fn new(seed: u64, server: Option<Server>) -> Pair {
        let mut engine = Engine::new(3);
        engine.record_changes(DatabaseId::DEFAULT, true);
        let base = ReplayBase { shard: SHARD, index: 0, slot_version: 0, slots: vec![all_slots()] };
        let replay =
            Replay::new(DatabaseId::DEFAULT, &[all_slots()], &[base], u64::MAX, 4).expect("all slots");
        Pair {
            seed,
            random: StdRng::seed_from_u64(seed),
            engine,
            time_ms: START_MS,
            sequence: 0,
            replay,
            server,
            data: Data::default(),
            covered: BTreeSet::new(),
            served: 0,
            values: 0,
        }
    }

    fn can_follow(&self, spec: &CommandSpec) -> bool {
        self.server.as_ref().is_none_or(|server| server.can_follow(spec))
    }

    /// Returns `None` for a call that is malformed, or that the server cannot follow.
    fn encode(&self, db_index: u8, protocol: Protocol, call: &Call) -> Option<Encoded> {
        let has_options = self.server.as_ref().is_none_or(|server| server.has_options(call));
        record(db_index, protocol, call).filter(|(command, _)| has_options && self.can_follow(command.spec()))
    }

    fn call(&mut self, call: &Call) -> Vec<u8> {
        self.encode(0, Protocol::Resp3, call).map(|encoded| self.execute(&encoded)).unwrap_or_default()
    }

    /// Applies an entry with one command, and returns its reply.
    fn execute(&mut self, (command, record): &Encoded) -> Vec<u8> {
        let mut builder = self.builder();
        self.sequence += 1;
        let first_sequence = self.sequence;
        let watermark = self.sequence - 1;
        builder.section(
            SectionHead { session: 1, first_sequence, watermark, count: 1, ..SectionHead::default() },
            record,
        );
        let before = std::mem::take(&mut self.data);
        let values = self.values;
        let what = format!("{} {:.600}", command.spec().name, record[12..].escape_ascii().to_string());
        let [SectionResult::Done(reply)] = &self.apply(builder, &what)[..] else {
            panic!("not executed: {what}")
        };
        assert!(
            self.values == values || may_record_values(*command),
            "no short form: seed {}, {what}",
            self.seed
        );
        if self.data != before {
            self.covered.insert(command.spec().name);
        }
        reply[4..].to_vec()
    }

    /// Lets time pass in an entry of its own, so that no command gets the credit for an expiry.
    fn wait(&mut self, milliseconds: u64) {
        self.time_ms += milliseconds;
        let builder = self.builder();
        self.apply(builder, "a tick");
    }

    fn builder(&mut self) -> Builder {
        Builder::new(Header { time_ms: self.time_ms, seed: self.random.random() })
    }

    fn apply(&mut self, builder: Builder, what: &str) -> Vec<SectionResult> {
        let seed = self.seed;
        let index = self.engine.index() + 1;
        let time_ms = self.time_ms;
        let context = || format!("seed {seed}, entry {index}, {what}");
        let applied = self.engine.apply(index, &builder.finish()).expect("a well-formed entry");
        self.served += applied.late.len();
        self.data = Data::of(backup(&mut self.engine), &[all_slots()], time_ms);
        for batch in &applied.changes {
            assert_eq!(ChangeBatch::decode(batch.bytes().clone()).as_ref(), Ok(batch), "{}", context());
            let is_value = |record: &ChangeRecord<'_>| {
                matches!(record.change, DataChange::Key { change: KeyChange::Value { .. }, .. })
            };
            self.values += batch.records().filter(is_value).count();
            match &mut self.server {
                Some(server) => {
                    server.follow(batch, &context);
                    server.assert_has(&self.data, time_ms, &context);
                }
                None => assert_eq!(self.replay.apply(SHARD, batch), Ok(ReplayStep::Done), "{}", context()),
            }
        }
        if self.server.is_none() {
            Data::of(self.replay.items(time_ms).map(Result::unwrap), &[all_slots()], time_ms)
                .assert_is(&self.data, &context);
        }
        applied.sections
    }

    /// Calls the commands whose arguments are payloads, hashes or other commands.
    fn call_special(&mut self) {
        let bulk = |reply: Vec<u8>| {
            let start = reply.iter().position(|byte| *byte == b'\n').expect("a string") + 1;
            reply[start..reply.len() - 2].to_vec()
        };
        let body = "redis.call('sadd', KEYS[1], 1, 2, 3) return redis.call('spop', KEYS[1])";
        let library = format!("#!lua name=lib\nredis.register_function('f', function(KEYS) {body} end)");
        self.call(&texts(&["EVAL", body, "1", "e1"]));
        let sha = bulk(self.call(&texts(&["SCRIPT", "LOAD", body])));
        self.call(&[texts(&["EVALSHA"]), vec![sha], texts(&["1", "e2"])].concat());
        self.call(&texts(&["FUNCTION", "LOAD", &library]));
        self.call(&split("FCALL f 1 e3"));
        let libraries = bulk(self.call(&split("FUNCTION DUMP")));
        for line in ["FUNCTION DELETE lib", "FUNCTION FLUSH"] {
            self.call(&split(line));
            self.call(&[split("FUNCTION RESTORE"), vec![libraries.clone()]].concat());
        }
        let payload = bulk(self.call(&split("DUMP e1")));
        self.call(&[split("RESTORE e4 9000"), vec![payload]].concat());
        self.execute(&make(EngineCommand::Evict, &[b"e1", b"e2"]));
        let (_, mut once) = self.encode(0, Protocol::Resp3, &split("INCR s1")).expect("a known command");
        self.execute(&make(EngineCommand::ExecuteAll, &[b"", &once.repeat(2)]));
        wire::put_under_key(&mut once, 0, b"once", 1000);
        self.execute(&(EngineCommand::ExecuteOnce, once));
        self.call(&split("HIMPORT SET h3 \u{1}\0\0\0f v"));
        self.call(&split("BLMOVE w1 w2 LEFT LEFT 0"));
        self.call(&split("RPUSH w1 a b"));
    }

    /// Restores a value of each type in two pieces.
    fn restore_pieces(&mut self) {
        let piece = |number: u64, kind: usize| {
            let text = format!("piece {number}").into_bytes();
            let id = (number, 1);
            let entries = vec![(id, vec![text.clone(), text.clone()])];
            match kind {
                0 => Plain::List(vec![text]),
                1 => Plain::Set(vec![text]),
                2 => Plain::SortedSet(vec![(text, 0.1 * number as f64)]),
                3 => Plain::Hash(vec![(text.clone(), text, None)]),
                4 => Plain::Stream(PlainStream {
                    entries,
                    last_id: id,
                    entries_added: 2 * number,
                    ..Default::default()
                }),
                _ => Plain::Array(PlainArray { next: number, elements: vec![(number, text)] }),
            }
        };
        for kind in 0..5 + usize::from(self.can_follow(EngineCommand::Arset.spec())) {
            for (number, length) in [(1, b"0"), (2, b"1")] {
                let payload = piece(number, kind).payload(Dialect::Redis);
                let reply =
                    self.execute(&make(EngineCommand::RestorePiece, &[b"{r}staged", &payload, length]));
                assert_eq!(reply, format!(":{number}\r\n").as_bytes());
            }
            self.call(&split("RENAME {r}staged {r}whole"));
        }
    }

    fn any_call(&mut self) -> Call {
        let random = &mut self.random;
        let now_ms = self.time_ms.cast_signed();
        let lines: Vec<&str> = CHANGING.lines().filter(|line| !line.starts_with("FLUSH")).collect();
        match random.random_range(0..20) {
            0 => return texts(&["EVAL", BODIES[..16].choose(random).expect("some"), "1", "e1", "5"]),
            1 | 2 => return texts(WAITING.choose(random).expect("some")),
            3..9 => return split(lines.choose(random).expect("some")),
            _ => {}
        }
        let is_generated = |command: &EngineCommand| {
            changes_data(*command)
                && !command.spec().is_internal()
                && command.spec().group != Group::Scripting
        };
        let commands: Vec<EngineCommand> = EngineCommand::ALL.iter().copied().filter(is_generated).collect();
        let spec = commands.choose(random).expect("some").spec();
        let mut call = Generator { random, now_ms, newer: true }.call(spec);
        // Most calls get the keys of the list above, which have the right type.
        let letter = match spec.group {
            Group::String | Group::Bitmap => "s",
            Group::Set => "e",
            Group::SortedSet => "z",
            Group::Stream => "x",
            Group::HyperLogLog => "p",
            Group::Generic => ["s", "h", "l", "e", "z", "x"].choose(random).expect("some"),
            group => &group.into_str()[..1],
        };
        let words: Vec<&[u8]> = call.iter().map(Vec::as_slice).collect();
        for at in spec.key_positions(&words).unwrap_or_default() {
            if random.random_bool(0.9) {
                call[at] = format!("{letter}{}", random.random_range(1..3)).into_bytes();
            }
        }
        call
    }

    fn any_command(&mut self) -> Encoded {
        loop {
            let call = self.any_call();
            let db_index = u8::from(self.random.random_bool(0.05));
            let protocol = if self.random.random() { Protocol::Resp2 } else { Protocol::Resp3 };
            if let Some(encoded) = self.encode(db_index, protocol, &call) {
                return encoded;
            }
        }
    }

    fn step(&mut self) {
        match self.random.random_range(0..50) {
            0..5 => {
                let milliseconds = self.random.random_range(1..200);
                self.wait(milliseconds);
            }
            5..8 => {
                let records: Vec<u8> = (0..4).flat_map(|_| self.any_command().1).collect();
                self.execute(&make(EngineCommand::ExecuteAll, &[b"", &records]));
            }
            8 => {
                // The consumer has other settings, so no record may depend on them.
                let names = ["stream-node-max-entries", "hash-max-listpack-entries", "hll-sparse-max-bytes"];
                let name = names.choose(&mut self.random).expect("some").as_bytes();
                let value = [&b"1"[..], b"2", b"100"].choose(&mut self.random).copied().expect("some");
                assert_eq!(self.execute(&make(EngineCommand::Setting, &[name, value])), b"+OK\r\n");
            }
            _ => {
                let encoded = self.any_command();
                self.execute(&encoded);
            }
        }
    }

    fn run(mut self) {
        // Generated offsets would make strings of hundreds of megabytes, which are too slow to compare.
        assert_eq!(self.execute(&make(EngineCommand::Setting, &[b"proto-max-bulk-len", b"1mb"])), b"+OK\r\n");
        for line in CHANGING.lines() {
            if line == "FLUSHDB" {
                self.wait(1000);
            }
            let reply = self.call(&split(line));
            assert!(!reply.starts_with(b"-"), "{line}: {}", reply.escape_ascii());
        }
        self.call_special();
        self.restore_pieces();
        (0..STEPS).for_each(|_| self.step());
        let wanted = EngineCommand::ALL.iter().filter(|command| changes_data(**command));
        let wanted = wanted.map(|command| command.spec()).filter(|spec| self.can_follow(spec));
        let missing: Vec<&str> =
            wanted.map(|spec| spec.name).filter(|name| !self.covered.contains(name)).collect();
        assert!(missing.is_empty(), "these commands have never changed the data: {missing:?}");
        assert!(self.served > 0, "no blocked client was served");
    }
}

#[test]
fn a_replay_of_the_records_gives_the_same_data() {
    for seed in seeds().unwrap_or(0..SEEDS) {
        Pair::new(seed, None).run();
    }
}

#[test]
fn the_records_give_real_servers_the_same_data() {
    for (number, program) in (0..).zip(RedisServer::programs()) {
        for seed in seeds().unwrap_or(number..number + 1) {
            let Some(server) = Server::start(&program) else { continue };
            println!("{program}");
            Pair::new(seed, Some(server)).run();
        }
    }
}
