//! An engine with the smallest budgets that holds one of the states, and returns to it when a command has used it up.

use meridian_command::{Command, EngineCommand, Protocol, Route, acl::ScriptReport, resolve, wire};
use meridian_engine::{
    Engine, Restorer, SectionResult,
    entry::{Builder, Header, SectionHead},
};
use meridian_topology::DatabaseId;

use crate::{probe::probe, states::State};

pub(crate) type Words = Vec<Vec<u8>>;

/// Units of work per command.
pub(crate) const BUDGET: u64 = 1_000_000;
/// The time of all entries.
pub(crate) const NOW_MS: u64 = 1_000_000;

/// Calls the commands in its arguments, each of which begins with its number of words.
const LOOP: &str = "local at = 1 while at <= #ARGV do local last = at + ARGV[at] \
                    redis.pcall(unpack(ARGV, at + 1, last)) at = last + 1 end";

/// The outcome of one entry.
pub(crate) struct Measured {
    pub(crate) reply: Vec<u8>,
    pub(crate) units: u64,
    pub(crate) nanoseconds: f64,
    pub(crate) allocated: usize,
    pub(crate) peak: usize,
}

impl Measured {
    pub(crate) fn is_over_budget(&self) -> bool {
        let line = String::from_utf8_lossy(&self.reply[..self.reply.len().min(200)]);
        line.starts_with('-') && (line.contains("(command-max-") || line.contains("far beyond"))
    }
}

pub(crate) struct Shard {
    state: &'static State,
    engine: Engine,
    snapshot: Vec<Vec<u8>>,
    built_ns: f64,
    /// The [`Shard::outline`] of the state.
    built: Outline,
    is_observed: bool,
}

/// The bytes of the data, the number of blocked clients, and whether the main key exists.
type Outline = (usize, usize, bool);

fn encode(command: EngineCommand, args: &[&[u8]]) -> Vec<u8> {
    let mut record = Vec::new();
    wire::encode(
        &mut record,
        wire::Head { command, protocol: Protocol::Resp2, db_index: 0 },
        args.iter().copied(),
    );
    record
}

/// The record of a call, with the argument that a router adds.
fn record(words: &Words) -> Vec<u8> {
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let name = words.iter().take_while(|word| word.is_ascii()).take(2).count();
    let (command, name) = match resolve(&words) {
        Ok((Command::Engine(command), name)) => (command, name),
        _ if words[0] == b"WATCH" => (EngineCommand::WatchKeys, 1),
        _ => panic!("no command of the engine: {}", words[..name].join(&b' ').escape_ascii()),
    };
    let routed = match command.spec().route {
        Route::Cursor => Some(&b"16383"[..]),
        Route::Script => Some(&b"0-16383"[..]),
        _ => None,
    };
    encode(command, &routed.into_iter().chain(words[name..].iter().copied()).collect::<Vec<_>>())
}

impl Shard {
    pub(crate) fn new(state: &'static State) -> Shard {
        let engine = Engine::new(7);
        let mut shard = Shard {
            state,
            engine,
            snapshot: Vec::new(),
            built_ns: 0.0,
            built: (0, 0, false),
            is_observed: false,
        };
        for words in (state.build)() {
            let measured = shard.apply(&record(&words), true);
            assert!(!measured.reply.starts_with(b"-"), "{}: {}", state.name, measured.reply.escape_ascii());
            shard.built_ns += measured.nanoseconds;
        }
        for name in ["command-max-work", "script-max-instructions"] {
            shard.set(name, &BUDGET.to_string());
        }
        shard.set("command-max-memory", "33554432");
        shard.engine.begin_snapshot();
        shard.snapshot = std::iter::from_fn(|| shard.engine.snapshot_chunk(1 << 20)).collect();
        shard.reset();
        shard.built = shard.outline();
        shard
    }

    pub(crate) fn title(&self) -> String {
        format!("{}{}", self.state.name, if self.is_observed { ", observed" } else { "" })
    }

    /// The CPU time that building the state took.
    pub(crate) fn built_ns(&self) -> f64 {
        self.built_ns
    }

    pub(crate) fn built_bytes(&self) -> usize {
        self.built.0
    }

    fn set(&mut self, name: &str, value: &str) {
        let reply =
            self.apply(&encode(EngineCommand::Setting, &[name.as_bytes(), value.as_bytes()]), false).reply;
        assert_eq!(reply, b"+OK\r\n", "{name} {value}");
    }

    /// Switches on or off the work for subscribers, client-side caches and replicas: keyspace events, effects and change
    /// records.
    pub(crate) fn observe(&mut self, is_observed: bool) {
        self.is_observed = is_observed;
        self.engine.collect_effects(is_observed);
        self.engine.record_changes(DatabaseId::DEFAULT, is_observed);
        self.set("notify-keyspace-events", if is_observed { "KEAmnoc" } else { "" });
    }

    /// The reply of a read outside the log.
    pub(crate) fn read(&self, words: &[&str]) -> Vec<u8> {
        let mut replies = Vec::new();
        let record = record(&words.iter().map(|word| word.as_bytes().to_vec()).collect());
        self.engine.read(DatabaseId::DEFAULT, NOW_MS, &record, &mut replies).unwrap();
        replies.split_off(4)
    }

    fn outline(&self) -> Outline {
        (self.engine.data_bytes(), self.engine.waiters().len(), self.read(&["EXISTS", "k"]) == b":1\r\n")
    }

    /// Returns to the state.
    pub(crate) fn reset(&mut self) {
        let mut restorer = Restorer::new(self.engine.hash_seed());
        self.snapshot.iter().for_each(|chunk| restorer.feed(chunk).unwrap());
        self.engine = restorer.finish().unwrap();
        self.observe(self.is_observed);
    }

    /// Returns to the state if commands have changed much of it.
    pub(crate) fn repair(&mut self) {
        let (bytes, waiters, has_key) = self.outline();
        let has_lost = bytes < self.built.0 - self.built.0 / 16;
        if has_lost
            || bytes > 2 * self.built.0 + (1 << 20)
            || (waiters, has_key) != (self.built.1, self.built.2)
        {
            self.reset();
        }
    }

    /// Applies an entry with one record. Only a command in a session can block.
    fn apply(&mut self, record: &[u8], in_session: bool) -> Measured {
        let mut head = SectionHead { count: 1, ..SectionHead::default() };
        if in_session {
            let last = self.engine.session_sequence(1).unwrap_or(0);
            head = SectionHead { session: 1, first_sequence: last + 1, watermark: last, ..head };
        }
        let mut builder = Builder::new(Header { time_ms: NOW_MS, seed: self.engine.index() });
        if self.is_observed {
            builder.recorded_section(head, record)
        } else {
            builder.section(head, record)
        }
        let entry = builder.finish();
        let (applied, used) = probe(|| self.engine.apply(self.engine.index() + 1, &entry).unwrap());
        let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{:?}", applied.sections) };
        let reply = ScriptReport::split(&replies[4..]).map_or(&replies[4..], |(_, reply)| reply).to_vec();
        let units = applied.work;
        Measured { reply, units, nanoseconds: used.nanoseconds, allocated: used.allocated, peak: used.peak }
    }

    pub(crate) fn alone(&mut self, words: &Words) -> Measured {
        self.apply(&record(words), true)
    }

    pub(crate) fn in_script(&mut self, calls: &[Words]) -> Measured {
        let counted = calls
            .iter()
            .flat_map(|words| std::iter::once(words.len().to_string().into_bytes()).chain(words.clone()));
        let script = ["EVAL", LOOP, "0"].map(|word| word.as_bytes().to_vec());
        self.apply(&record(&script.into_iter().chain(counted).collect()), true)
    }

    /// Whether a call on the fresh state exceeds its budget and still changes the state.
    pub(crate) fn changes_although_refused(&mut self, words: &Words) -> bool {
        self.reset();
        let before = self.engine.digest();
        let is_refused = self.apply(&record(words), false).is_over_budget();
        // The next entry ends the throttling of the database.
        self.observe(self.is_observed);
        is_refused && self.engine.digest() != before
    }
}
