//! Two more replicas of a shard, which differ from the leader in all that is not replicated. The leader never spills, and they do.
//! Each has a thread of its own, because
//! the state of Lua belongs to the thread.

use std::{collections::BTreeSet, sync::mpsc, thread};

use bytes::Bytes;
use meridian_command::Protocol;
use meridian_engine::{Applied, ChangeBatch, Effect, EmptyCache, Engine, LateReply, Restorer, SectionResult};
use meridian_topology::DatabaseId;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    HASH_SEED,
    cache::BusyCache,
    engine,
    log::{record, texts},
};
use crate::random::KEYS;

/// All that replicas must agree on after an entry.
pub(super) struct Outcome {
    sections: Vec<SectionResult>,
    late: Vec<LateReply>,
    /// `None` on a replica that does not collect them.
    effects: Option<Vec<Effect>>,
    /// `None` on a replica that does not record them.
    pub(super) changes: Option<Vec<ChangeBatch>>,
    rolling_hash: Option<u64>,
    digest: u128,
    snapshot: Vec<Vec<u8>>,
}

impl Outcome {
    pub(super) fn new(engine: &mut Engine, applied: &Applied, has_effects: bool) -> Outcome {
        Outcome {
            sections: applied.sections.clone(),
            late: applied.late.clone(),
            effects: has_effects.then(|| applied.effects.clone()),
            changes: None,
            rolling_hash: engine.rolling_hash(),
            digest: engine.digest(),
            snapshot: snapshot(engine),
        }
    }

    /// Panics unless this is the leader's outcome.
    pub(super) fn assert_is(&self, leader: &Outcome, context: &dyn Fn() -> String) {
        assert_eq!(self.sections, leader.sections, "replies differ: {}", context());
        assert_eq!(self.late, leader.late, "late replies differ: {}", context());
        assert!(self.effects.is_none() || self.effects == leader.effects, "effects differ: {}", context());
        assert_eq!(self.digest, leader.digest, "digests differ: {}", context());
        assert_eq!(self.rolling_hash, leader.rolling_hash, "rolling hashes differ: {}", context());
        assert!(self.snapshot == leader.snapshot, "snapshots differ: {}", context());
    }
}

fn snapshot(engine: &mut Engine) -> Vec<Vec<u8>> {
    engine.begin_snapshot();
    std::iter::from_fn(|| engine.snapshot_chunk(1 << 16)).collect()
}

fn restore(chunks: &[Vec<u8>]) -> Engine {
    let mut restorer = Restorer::new(HASH_SEED);
    for chunk in chunks {
        restorer.feed(chunk).expect("a whole chunk");
    }
    let mut engine = restorer.finish().expect("a whole snapshot");
    engine.collect_effects(true);
    engine
}

/// How a twin differs from the leader.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    /// It records changes, and restarts from its snapshot after every 1 to 5 entries. Its cache drops every key after each.
    Restored,
    /// It serves reads and scripts between entries, keeps copies open, collects effects and records changes only at times, and
    /// now and then restores a snapshot that was written while it went on. It has a [`BusyCache`].
    Busy,
}

struct Replica {
    kind: Kind,
    engine: Engine,
    random: StdRng,
    has_effects: bool,
    is_recording: bool,
    /// Entries until the next restart.
    left: u32,
    /// A snapshot that is being written by a copy of this replica.
    writing: Option<Writing>,
    empty_cache: EmptyCache,
    busy_cache: BusyCache,
}

struct Writing {
    engine: Engine,
    chunks: Vec<Vec<u8>>,
    /// The entries since it began, with their indexes.
    entries: Vec<(u64, Bytes)>,
}

impl Replica {
    fn apply(&mut self, index: u64, entry: &Bytes) -> Outcome {
        let is_recording = self.is_recording || self.engine.archive().timeline_of(DatabaseId::DEFAULT) != 0;
        let applied = self.engine.apply(index, entry).expect("the leader has applied it");
        let mut outcome = Outcome::new(&mut self.engine, &applied, self.has_effects);
        assert!(is_recording || applied.changes.is_empty());
        outcome.changes = is_recording.then_some(applied.changes);
        match (self.kind, self.left) {
            (Kind::Restored, 0) => {
                let mut restored = restore(&outcome.snapshot);
                restored.succeed(&self.engine);
                (self.engine, self.left) = (restored, self.random.random_range(0..5));
            }
            (Kind::Restored, _) => self.left -= 1,
            (Kind::Busy, _) => {
                self.write_snapshot(index, entry, &outcome);
                self.busy_cache.step(&mut self.engine, &mut self.random, index, entry);
                self.serve();
            }
        }
        if let Kind::Restored = self.kind {
            self.empty_cache.drop_keys(&mut self.engine);
        }
        outcome
    }

    fn write_snapshot(&mut self, index: u64, entry: &Bytes, outcome: &Outcome) {
        let Some(mut writing) = self.writing.take() else {
            if self.random.random_bool(0.01) {
                let mut engine = restore(&outcome.snapshot);
                engine.begin_snapshot();
                self.writing = Some(Writing { engine, chunks: Vec::new(), entries: Vec::new() });
            }
            return;
        };
        writing.engine.apply(index, entry).expect("the leader has applied it");
        writing.entries.push((index, entry.clone()));
        writing.chunks.extend(writing.engine.snapshot_chunk(256));
        if writing.entries.len() < 20 {
            self.writing = Some(writing);
            return;
        }
        writing.chunks.extend(std::iter::from_fn(|| writing.engine.snapshot_chunk(256)));
        self.engine = restore(&writing.chunks);
        for (index, entry) in &writing.entries {
            self.engine.apply(*index, entry).expect("the leader has applied it");
        }
    }

    /// Does the work of a replica that has clients. Whether reads succeed does not matter: they must leave no trace.
    fn serve(&mut self) {
        let key = KEYS[self.random.random_range(0..KEYS.len())];
        let call = match self.random.random_range(0..40) {
            0 => texts(&["EVAL_RO", "while true do end", "0"]),
            1 => texts(&["EVAL_RO", "local s = 'x' for i = 1, 18 do s = s .. s end error(#s)", "0"]),
            2..6 => texts(&["EVAL_RO", &similar_strings(self.random.random()), "0"]),
            6..10 => {
                texts(&["EVAL_RO", "return {tostring({}), math.random(), redis.call('randomkey')}", "0"])
            }
            10..25 => texts(&["SRANDMEMBER", "tickets"]),
            _ => texts(&["DUMP", key]),
        };
        let (_, read) = record(0, Protocol::Resp2, &call).expect("a command of the engine");
        let _ = self.engine.read(DatabaseId::DEFAULT, self.engine.time_ms(), &read, &mut Vec::new());
        match self.random.random_range(0..30) {
            0 => self.has_effects = !self.has_effects,
            // An open copy shares the values, so a write allocates them anew.
            1 => drop(self.engine.begin_digest(1, meridian_topology::all_slots(), BTreeSet::new())),
            2 => drop(self.engine.end_copy(1)),
            3 => self.is_recording = !self.is_recording,
            _ => {}
        }
        self.engine.collect_effects(self.has_effects);
        self.engine.record_changes(DatabaseId::DEFAULT, self.is_recording);
    }
}

/// A script with strings that differ only in bytes which Lua's hash skips.
fn similar_strings(number: u32) -> String {
    let strings: Vec<String> = (0..40).map(|at| format!("'{at:02}{}'", "x".repeat(98))).collect();
    format!("return {{{}, {number}}}", strings.join(","))
}

type Job = Box<dyn FnOnce(&mut Replica) + Send>;

/// The thread of a replica. It ends with this.
pub(super) struct Twin {
    pub(super) kind: Kind,
    jobs: mpsc::Sender<Job>,
}

impl Twin {
    pub(super) fn start(kind: Kind, seed: u64) -> Twin {
        let (jobs, received) = mpsc::channel::<Job>();
        thread::spawn(move || {
            let random = StdRng::seed_from_u64(seed);
            let mut replica = Replica {
                kind,
                engine: engine(),
                random,
                has_effects: true,
                is_recording: true,
                left: 0,
                writing: None,
                empty_cache: EmptyCache::default(),
                busy_cache: BusyCache::default(),
            };
            replica.engine.record_changes(DatabaseId::DEFAULT, true);
            for job in received.into_iter() {
                job(&mut replica);
            }
        });
        Twin { kind, jobs }
    }

    fn begin<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Replica) -> T + Send + 'static,
    ) -> mpsc::Receiver<T> {
        let (sender, result) = mpsc::channel();
        // The receiver is gone only when the test has failed.
        self.jobs.send(Box::new(move |replica| drop(sender.send(job(replica))))).expect("the twin runs");
        result
    }

    /// Begins to apply an entry.
    pub(super) fn apply(&self, index: u64, entry: Bytes) -> mpsc::Receiver<Outcome> {
        self.begin(move |replica| replica.apply(index, &entry))
    }
}
