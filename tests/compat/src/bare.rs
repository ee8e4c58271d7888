//! The engine alone, called like a server: no log, no shard, no network.

use bytes::Bytes;
use meridian_command::{Command, EngineCommand, Protocol, resolve, wire};
use meridian_engine::{Effect, EmptyCache, Engine, ReadError};
use meridian_topology::DatabaseId;
use meridian_transfer::BareEngine;

use crate::case::Target;

/// Orders keys inside their slots; any will do.
const HASH_SEED: u128 = 7;

/// An engine, and every entry that it applied. A twin whose cache drops every key after each entry must answer alike.
#[derive(Debug)]
pub struct Bare {
    bare: BareEngine,
    twin: BareEngine,
    cache: EmptyCache,
    entries: Vec<Bytes>,
    events: Vec<String>,
    /// Of the calls to come.
    pub protocol: Protocol,
    /// The numbered database of the calls to come.
    pub db_index: u8,
    /// When the calls to come take place.
    pub now_ms: u64,
    /// Answer reads outside the log where possible, as a leader does.
    pub read_outside: bool,
}

impl Bare {
    /// An empty engine; calls speak this protocol and take place at this time.
    pub fn new(protocol: Protocol, now_ms: u64) -> Bare {
        Bare {
            bare: BareEngine { engine: Engine::new(HASH_SEED) },
            twin: BareEngine { engine: Engine::new(HASH_SEED) },
            cache: EmptyCache::default(),
            entries: Vec::new(),
            events: Vec::new(),
            protocol,
            db_index: 0,
            now_ms,
            read_outside: false,
        }
    }

    /// Executes one call and returns its reply.
    ///
    /// # Panics
    /// If the engine refuses a well-formed entry, or the command is one that the proxy answers by itself.
    pub fn call(&mut self, call: &[&[u8]]) -> Vec<u8> {
        let (command, name_len) = match resolve(call) {
            Ok((Command::Engine(command), name_len)) => (command, name_len),
            Ok((Command::Proxy(command), _)) => panic!("{} is not the engine's", command.spec().name),
            Err(error) => {
                let mut reply = Vec::new();
                error.write(&mut reply);
                return reply;
            }
        };
        let record = BareEngine::record(command, self.protocol, self.db_index, &call[name_len..]);
        // An engine learns the format from its first entry.
        let reply = if command.spec().is_write() || !self.read_outside || self.entries.is_empty() {
            self.apply(&record)
        } else {
            self.read(&record)
        };
        // The router sends a call whose keys it cannot find to any shard, which must refuse it.
        assert!(
            reply[0] == b'-' || command.spec().key_positions(call).is_ok(),
            "{call:?} has keys that nobody finds"
        );
        reply
    }

    /// Changes a replicated setting, as CONFIG SET does through the proxy.
    ///
    /// # Panics
    /// If the engine does not take it.
    pub fn set(&mut self, name: &[u8], value: &[u8]) {
        let record = BareEngine::record(EngineCommand::Setting, self.protocol, self.db_index, &[name, value]);
        assert_eq!(self.apply(&record).escape_ascii().to_string(), "+OK\\r\\n");
    }

    /// The keyspace events since the last call, each with its key, as `notify-keyspace-events` has chosen them.
    pub fn take_events(&mut self) -> Vec<String> {
        std::mem::take(&mut self.events)
    }

    /// Another engine that applied the same entries must have come to the same state.
    ///
    /// # Panics
    /// If it did not.
    pub fn check_determinism(&self) {
        let mut again = Engine::new(HASH_SEED);
        for (index, entry) in self.entries.iter().enumerate() {
            again.apply(index as u64 + 1, entry).expect("the entry was applied before");
        }
        assert_eq!(again.digest(), self.bare.engine.digest());
        assert_eq!(again.digest(), self.twin.engine.digest());
    }

    fn apply(&mut self, record: &[u8]) -> Vec<u8> {
        let applied = self.bare.apply(record, self.now_ms).expect("a section without a session is executed");
        let cold = self.twin.apply(record, self.now_ms).expect("a section without a session is executed");
        self.cache.drop_keys(&mut self.twin.engine);
        assert_alike(record, &applied.reply, &cold.reply);
        assert_eq!(cold.effects, applied.effects, "with an empty cache: {}", record.escape_ascii());
        self.entries.push(applied.entry);
        for effect in &applied.effects {
            let Effect::Event { name, key, subkeys, .. } = effect else { continue };
            self.events.push(format!("{name} {}", key.key.escape_ascii()));
            if !subkeys.is_empty() {
                // As on the channel `__subkeyevent`.
                let with_length = |text: &[u8]| format!("{}:{}", text.len(), text.escape_ascii());
                let subkeys: Vec<String> = subkeys.iter().map(|subkey| with_length(subkey)).collect();
                self.events.push(format!("{name} {}|{}", with_length(&key.key), subkeys.join(",")));
            }
        }
        applied.reply
    }

    fn read(&mut self, record: &[u8]) -> Vec<u8> {
        let mut replies = Vec::new();
        let read = self.bare.engine.read(DatabaseId::DEFAULT, self.now_ms, record, &mut replies);
        let mut cold = Vec::new();
        assert_eq!(self.twin.engine.read(DatabaseId::DEFAULT, self.now_ms, record, &mut cold), read);
        assert_alike(record, &replies, &cold);
        match read {
            Ok(()) => BareEngine::reply(&replies).expect("a read has one reply").to_vec(),
            Err(ReadError::NeedsTick) => self.apply(record),
            Err(error) => panic!("{error}"),
        }
    }
}

/// Panics unless the twin has given the same reply, or the command reports a fact of its replica.
fn assert_alike(record: &[u8], reply: &[u8], of_twin: &[u8]) {
    let is_local = |command: EngineCommand| {
        ["OBJECT|IDLETIME", "OBJECT|FREQ", "MEMORY|USAGE"].contains(&command.spec().name)
    };
    assert!(
        reply == of_twin || wire::commands(record).any(is_local),
        "with an empty cache, {} gives {}",
        record.escape_ascii(),
        of_twin.escape_ascii()
    );
}

impl Target for Bare {
    fn call(&mut self, call: &[&[u8]]) -> Vec<u8> {
        match call {
            [name, number] if name.eq_ignore_ascii_case(b"SELECT") => {
                let number = std::str::from_utf8(number).ok().and_then(|number| number.parse().ok());
                self.db_index = number.expect("the number of a numbered database");
                b"+OK\r\n".to_vec()
            }
            [name, set, pairs @ ..]
                if name.eq_ignore_ascii_case(b"CONFIG") && set.eq_ignore_ascii_case(b"SET") =>
            {
                for pair in pairs.as_chunks::<2>().0 {
                    self.set(pair[0], pair[1]);
                }
                b"+OK\r\n".to_vec()
            }
            call => Bare::call(self, call),
        }
    }

    fn use_resp3(&mut self) {
        self.protocol = Protocol::Resp3;
    }

    fn wait(&mut self, milliseconds: u64) {
        self.now_ms += milliseconds;
    }
}
