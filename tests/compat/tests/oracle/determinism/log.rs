//! A log as a leader makes it: random entries of all commands, in numbered databases, with and without sessions, in
//! transactions, in scripts and functions, waiting for keys, evicting, refusing for want of memory, while settings change
//! and keys expire. The twins apply every entry too.

use std::collections::BTreeSet;

use meridian_command::{
    Command, EngineCommand, Flags, Protocol, Route, resolve,
    search::{Catalog, IndexDefinition},
    wire::{
        self, Attempt, AttemptStep, ChannelCounts, ExecutionMode, FollowGroup, FollowHead, FollowState,
        ReceiverCounts, SubscriptionKind,
    },
};
use meridian_engine::{
    Applied, ArchiveOrder, ArchiveScope, ChangeBatch, Dialect, Effect, Engine, EventClass, Evictor, Plain,
    SectionResult, SlotMoveOrder, Verdict, encode_fence,
    entry::{Builder, Header, SectionHead},
};
use meridian_topology::{DatabaseId, DatabaseMode, Feature, Fence, Format, NodeId, ServerVersion};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    calls::{BODIES, BY_NAME, DRAWS_IF_IDLE, FILL_BOARD, RECORDED_PAYLOADS, WAITING, WELL_FORMED},
    engine, is_excused,
    twins::{Kind, Outcome, Twin},
};
use crate::random::{Call, Generator, KEYS};

const START_MS: u64 = 1_790_000_000_000;
/// The reply to a deferred command.
const DEFERRED: &[u8] = &[5];

/// The leader: it makes the entries and applies them first.
pub(super) struct Log {
    seed: u64,
    random: StdRng,
    pub(super) format: Format,
    pub(super) slot_version: u64,
    pub(super) twins: [Twin; 2],
    pub(super) engine: Engine,
    /// The change records of all entries, from the twin that always records.
    pub(super) changes: Vec<ChangeBatch>,
    evictor: Evictor,
    pub(super) time_ms: u64,
    /// It never changes, because that would change the expiries of earlier backups.
    real_time: meridian_engine::RealTime,
    /// One that was forgotten never comes back.
    session: u64,
    /// The last sequence of the session.
    sequence: u64,
    /// Whether the leader hears from the session's proxy.
    is_claimed: bool,
    /// What SCRIPT LOAD and EVAL have made known, by their SHA-1.
    shas: Vec<Vec<u8>>,
    /// Watched keys with their moments.
    watched: Vec<(u8, Vec<u8>, u64)>,
    pub(super) seen: Seen,
}

/// That the test tests something.
#[derive(Default)]
pub(super) struct Seen {
    published: usize,
    uncounted: usize,
    late: usize,
    suspended: usize,
    failed_transactions: usize,
    ran: usize,
    ended: usize,
    evicted: usize,
    refused: usize,
    expired: usize,
    deferred: usize,
    aborted: usize,
    loading: usize,
    fenced: usize,
    read_only: usize,
    restricted: usize,
    damaged: usize,
    /// Commands that were in an entry.
    pub(super) generated: BTreeSet<&'static str>,
    /// Commands that were answered by something else than an error.
    pub(super) answered: BTreeSet<&'static str>,
}

impl Seen {
    /// How often each of what must happen has happened.
    pub(super) fn counts(&self) -> [(&'static str, usize); 17] {
        [
            ("published", self.published),
            ("scripts without their receivers", self.uncounted),
            ("late replies", self.late),
            ("entries with suspended clients", self.suspended),
            ("failed transactions", self.failed_transactions),
            ("scripts", self.ran),
            ("scripts at their limit", self.ended),
            ("evicted", self.evicted),
            ("refused for want of memory", self.refused),
            ("expired", self.expired),
            ("deferred", self.deferred),
            ("commands over their budget", self.aborted),
            ("refused while loading", self.loading),
            ("fenced writers", self.fenced),
            ("refused while read-only", self.read_only),
            ("refused for the source's sake", self.restricted),
            ("transactions of a source that were cut", self.damaged),
        ]
    }
}

pub(crate) fn record(db_index: u8, protocol: Protocol, call: &Call) -> Option<(EngineCommand, Vec<u8>)> {
    let words: Vec<&[u8]> = call.iter().map(Vec::as_slice).collect();
    let Ok((Command::Engine(command), name)) = resolve(&words) else { return None };
    let routed = match command.spec().route {
        Route::Cursor => Some(&b"16383"[..]),
        Route::Script => Some(&b"0-16383"[..]),
        _ => None,
    };
    let args: Vec<&[u8]> = routed.into_iter().chain(words[name..].iter().copied()).collect();
    Some((command, internal(command, db_index, protocol, &args)))
}

fn internal(command: EngineCommand, db_index: u8, protocol: Protocol, args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    wire::encode(&mut bytes, wire::Head { command, protocol, db_index }, args.iter().copied());
    bytes
}

pub(crate) fn make(command: EngineCommand, args: &[&[u8]]) -> (EngineCommand, Vec<u8>) {
    (command, internal(command, 0, Protocol::Resp2, args))
}

pub(crate) fn texts(words: &[&str]) -> Call {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}

/// The replies of a section, each without its length.
fn replies(section: &SectionResult) -> Vec<&[u8]> {
    let SectionResult::Done(bytes) = section else { return Vec::new() };
    let mut rest = &bytes[..];
    let mut found = Vec::new();
    while let Some((length, tail)) = rest.split_first_chunk::<4>() {
        let (reply, tail) = tail.split_at(u32::from_le_bytes(*length) as usize);
        found.push(reply);
        rest = tail;
    }
    found
}

impl Log {
    pub(super) fn new(seed: u64, format: Format) -> Log {
        let lead_ms = if format.has(Feature::RealTimes) { 3000 } else { 0 };
        let mut log = Log {
            seed,
            format,
            slot_version: 1,
            twins: [Kind::Restored, Kind::Busy].map(|kind| Twin::start(kind, seed)),
            random: StdRng::seed_from_u64(seed),
            engine: engine(),
            changes: Vec::new(),
            evictor: Evictor::new(seed),
            time_ms: START_MS,
            real_time: meridian_engine::RealTime::of(START_MS, START_MS - lead_ms),
            session: 9,
            sequence: 0,
            is_claimed: true,
            shas: Vec::new(),
            watched: Vec::new(),
            seen: Seen::default(),
        };
        // Scripts reach this limit soon.
        log.propose(&[make(EngineCommand::Setting, &[b"script-max-instructions", b"150000"])]);
        log
    }

    fn key(&mut self) -> String {
        KEYS[self.random.random_range(0..KEYS.len())].to_owned()
    }

    /// A call of a script or function, or of one of the commands about them.
    fn scripting(&mut self) -> Call {
        let key = self.key();
        let body = BODIES[self.random.random_range(0..BODIES.len())];
        // Earlier formats let a script that does not write answer the access time of its replica.
        let body = if !self.format.has(Feature::DeterministicReadScripts) && body.contains("idletime") {
            BODIES[0]
        } else {
            body
        };
        let name = format!("lib{}", self.random.random_range(0..3));
        let function = format!("f{}", self.random.random_range(0..4));
        match self.random.random_range(0..40) {
            0..16 => texts(&["EVAL", body, "1", &key, "5"]),
            16..18 => texts(&["EVAL_RO", "return redis.call('exists', KEYS[1])", "1", &key]),
            18..20 => texts(&["SCRIPT", "LOAD", body]),
            20..26 if !self.shas.is_empty() => {
                let sha = self.shas[self.random.random_range(0..self.shas.len())].clone();
                let name = ["EVALSHA", "EVALSHA_RO"][self.random.random_range(0..2)];
                [vec![name.into(), sha], texts(&["1", &key, "6"])].concat()
            }
            26..30 => {
                let code = format!(
                    "#!lua name={name}\nredis.register_function('{function}', function(KEYS, ARGV) {body} end)"
                );
                texts(&["FUNCTION", "LOAD", "REPLACE", &code])
            }
            30..35 => texts(&["FCALL", &function, "1", &key, "7"]),
            35 => texts(&["FCALL_RO", &function, "1", &key, "7"]),
            36 => texts(&["FUNCTION", "DELETE", &name]),
            37 if self.random.random_bool(0.2) => texts(&["SCRIPT", "FLUSH"]),
            38 if self.random.random_bool(0.2) => texts(&["FUNCTION", "FLUSH"]),
            _ => texts(&["FUNCTION", "LIST", "WITHCODE"]),
        }
    }

    /// A call of any command of the table.
    fn any(&mut self) -> Call {
        if self.random.random_bool(0.2) {
            return self.scripting();
        }
        // Earlier formats leave the result to the shape of the tree.
        if self.format.has(Feature::LayoutIndependence) && self.random.random_bool(0.03) {
            return match BY_NAME.get(self.random.random_range(0..=BY_NAME.len())) {
                Some(call) => texts(&call.split(' ').collect::<Vec<_>>()),
                None => {
                    texts(&["EVAL", FILL_BOARD, "1", "board", &self.random.random_range(0..100).to_string()])
                }
            };
        }
        if self.random.random_bool(0.1) {
            return texts(WAITING[self.random.random_range(0..WAITING.len())]);
        }
        if self.random.random_bool(0.15) {
            let call = WELL_FORMED[self.random.random_range(0..WELL_FORMED.len())];
            return call.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        }
        if self.format == Format::NEWEST && self.random.random_bool(0.02) {
            let payload = RECORDED_PAYLOADS[self.random.random_range(0..RECORDED_PAYLOADS.len())].clone();
            return [texts(&["RESTORE", &self.key(), "0"]), vec![payload], texts(&["REPLACE"])].concat();
        }
        if self.random.random_bool(0.05) {
            let key = self.key();
            let span = self.random.random_range(1..300).to_string();
            return texts(&["PEXPIRE", &key, &span]);
        }
        loop {
            let command = EngineCommand::ALL[self.random.random_range(0..EngineCommand::ALL.len())];
            let spec = command.spec();
            let empties =
                matches!(command, EngineCommand::Flushall | EngineCommand::Flushdb | EngineCommand::Swapdb);
            let is_called_otherwise = spec.name.starts_with("EVAL") || spec.name.starts_with("FCALL");
            let is_left_out = spec.flags.contains(Flags::INTERNAL)
                || is_excused(spec.name)
                || is_called_otherwise
                || (empties && self.random.random_bool(0.95));
            if !is_left_out {
                let now_ms = i64::try_from(self.time_ms).expect("a time");
                return Generator { random: &mut self.random, now_ms, newer: true }.call(spec);
            }
        }
    }

    pub(super) fn any_record(&mut self) -> (EngineCommand, Vec<u8>) {
        loop {
            let call = self.any();
            let db_index = u8::from(self.random.random_bool(0.2)) * 2;
            let protocol = if self.random.random_bool(0.5) { Protocol::Resp2 } else { Protocol::Resp3 };
            if let Some(record) =
                record(db_index, protocol, &call).filter(|(command, _)| self.knows(*command))
            {
                return record;
            }
        }
    }

    /// Whether the format has the command.
    fn knows(&self, command: EngineCommand) -> bool {
        self.format.includes(command.spec().format)
    }

    /// A draw behind a script that sees when its own replica has last read a key. Earlier formats share the random numbers.
    fn draw_behind_script(&mut self) -> Vec<(EngineCommand, Vec<u8>)> {
        let calls = [&["EVAL_RO", DRAWS_IF_IDLE, "1", "tickets"][..], &["SPOP", "tickets"]];
        let fill = texts(&["SADD", "tickets", "a", "b", "c", "d", "e", "f", "g"]);
        calls.map(texts).iter().chain([&fill]).filter_map(|call| record(0, Protocol::Resp2, call)).collect()
    }

    /// A write that is aborted in the middle of its reads, between two commands under the same small budget.
    fn exceed_budget(&mut self) {
        let calls = [vec!["PFADD", "visitors", "a"], [vec!["PFMERGE"], vec!["visitors"; 400]].concat()];
        let calls = calls.iter().filter_map(|call| record(0, Protocol::Resp2, &texts(call)));
        let budget = |units: &[u8]| make(EngineCommand::Setting, &[b"command-max-work", units]);
        // A database's limits are read at the beginning of a section.
        self.propose(&[budget(b"1000000")]);
        let calls: Vec<_> = calls.chain([self.any_record()]).collect();
        self.propose(&calls);
        self.propose(&[budget(b"50000000")]);
    }

    /// A transaction, with watched keys if there are some.
    fn transaction(&mut self) -> (EngineCommand, Vec<u8>) {
        let mut conditions = Vec::new();
        for (db_index, key, moment) in std::mem::take(&mut self.watched) {
            wire::WatchCondition { db_index, moment, key: &key }.put(&mut conditions);
        }
        let count = self.random.random_range(0..6);
        let guards = [&b"IFEQ"[..], b"IFNE", b"NX", b"XX"];
        let condition = guards.get(self.random.random_range(0..20));
        let mut records = condition
            .map(|condition| make(EngineCommand::ExecIf, &[b"lock", condition, b"mine"]).1)
            .unwrap_or_default();
        records.extend((0..count).flat_map(|_| self.any_record().1));
        make(EngineCommand::ExecuteAll, &[&conditions, &records])
    }

    /// An order that may be stale, or of another timeline.
    fn archive_order(&mut self) -> ArchiveOrder {
        let state = self.engine.archive();
        let entries = self.engine.index();
        let epoch = state.epoch + self.random.random_range(0..3);
        let index = self.random.random_range(0..entries + 3);
        let timeline = state.timeline + u64::from(self.random.random_bool(0.2));
        match self.random.random_range(0..6) {
            0 => ArchiveOrder::Recover { epoch },
            1 => ArchiveOrder::Missing { timeline, index },
            2 => ArchiveOrder::Archived { timeline, index, time_ms: self.time_ms },
            kind => {
                let unrecorded: BTreeSet<DatabaseId> =
                    (self.random.random_range(0..3)..2).map(DatabaseId).collect();
                let dropped = unrecorded.iter().copied().skip(1).collect();
                let scope = ArchiveScope { generation: self.random.random_range(0..3), unrecorded, dropped };
                let epoch = epoch.saturating_sub(1);
                match kind {
                    3 => ArchiveOrder::HandOver { epoch, scope },
                    _ => ArchiveOrder::Configure { epoch, scope },
                }
            }
        }
    }

    /// What proxies send besides what clients call.
    fn of_proxies(&mut self) -> (EngineCommand, Vec<u8>) {
        let session = self.session.to_le_bytes();
        let sequence = self.random.random_range(0..=self.sequence).to_le_bytes();
        let key = self.key().into_bytes();
        let setting = ["4", "128", "1", "512"][self.random.random_range(0..4)].as_bytes();
        let name = ["hash-max-listpack-entries", "set-max-intset-entries", "zset-max-listpack-entries"];
        let name = name[self.random.random_range(0..3)].as_bytes();
        let policy = ["allkeys-random", "volatile-ttl", "allkeys-lfu", "volatile-lru", "noeviction"];
        let policy = policy[self.random.random_range(0..5)].as_bytes();
        match self.random.random_range(0..25) {
            24 => make(
                EngineCommand::Durability,
                &[&[self.random.random_range(0..4), self.random.random_range(0..100_u8).saturating_sub(30)]],
            ),
            23 => make(
                EngineCommand::TxWait,
                &[[&b"list"[..], b"zset", b"after 1-1", b"group g"][self.random.random_range(0..4)], &key],
            ),
            22 => make(EngineCommand::FollowState, &[&[0, 0]]),
            20 | 21 => make(EngineCommand::Archive, &[&self.archive_order().encode()]),
            13 => make(EngineCommand::Check, &[&self.random.random::<u64>().to_le_bytes()]),
            14 => {
                let quarantined = (1..self.random.random_range(1..3)).map(NodeId).collect();
                let reconciled_ms =
                    if self.format.has(Feature::DivergenceEnds) { self.time_ms % 3 } else { 0 };
                let verdict =
                    Verdict { quarantined, checked_ms: self.time_ms, reconciled_ms, ..Verdict::default() };
                make(EngineCommand::Verdict, &[&verdict.encode()])
            }
            12 => make(EngineCommand::ScriptText, &[self.shas.last().map_or(&b"none"[..], Vec::as_slice)]),
            15 => make(EngineCommand::WhereSlots, &[]),
            16 => {
                let hold = [self.slot_version, 7, self.random.random_range(0..200)].map(u64::to_le_bytes);
                make(EngineCommand::HoldSlots, &[&hold[0], &hold[1], &hold[2]])
            }
            17 => make(EngineCommand::RenewWaiters, &[&session, &[]]),
            18 => make(EngineCommand::MoveSlots, &[&SlotMoveOrder::Free.encode()]),
            10 if self.format.has(Feature::Budgets) => make(
                EngineCommand::Setting,
                &[b"batch-max-work", if self.random.random_bool(0.2) { b"150" } else { b"5000000" }],
            ),
            11 => {
                let piece = Plain::List(vec![b"a".to_vec()]).payload(Dialect::Redis);
                make(EngineCommand::RestorePiece, &[&key, &piece, b"0"])
            }
            9 if self.format.has(Feature::WaiterRanks) && self.random.random_bool(0.5) => {
                let pop =
                    if self.random.random_bool(0.5) { EngineCommand::Blpop } else { EngineCommand::Bzpopmin };
                let rank = [self.random.random_range(0..=self.time_ms), 1].map(u64::to_le_bytes);
                make(EngineCommand::ExecuteOnce, &[&[], rank.as_flattened(), &make(pop, &[&key, b"0"]).1])
            }
            8 | 9 => {
                let whole = self.random.random_bool(0.3);
                let mut record = if whole { self.transaction().1 } else { self.any_record().1 };
                wire::put_under_key(&mut record, 0, &key, self.random.random_range(1..500));
                (EngineCommand::ExecuteOnce, record)
            }
            0 => make(EngineCommand::Setting, &self.limit().unwrap_or([name, setting])),
            1 => {
                let events = if self.random.random_bool(0.3) { "ETA" } else { "KEAoc" };
                make(EngineCommand::Setting, &[b"notify-keyspace-events", events.as_bytes()])
            }
            2 => make(EngineCommand::UnwatchKeys, &[&key]),
            3 => make(EngineCommand::CancelWaiter, &[&session, &sequence, b"timeout"]),
            4 => make(EngineCommand::ScriptLearn, &[b"0", b"return 1"]),
            5 => make(EngineCommand::Setting, &[b"maxmemory-policy", policy]),
            6 => make(EngineCommand::Settings, &[]),
            _ => make(EngineCommand::EndWaiters, &[&[session, sequence].concat()]),
        }
    }

    /// Now and then a value of `maxmemory` or `maxdata`. With both, the values that commands open are limited.
    fn limit(&mut self) -> Option<[&'static [u8]; 2]> {
        let limits = [["maxmemory", "3kb"], ["maxmemory", "24kb"], ["maxdata", "1gb"], ["maxdata", "0"]];
        let limit = limits.get(self.random.random_range(0..8))?;
        self.format.has(Feature::Spilling).then(|| limit.map(str::as_bytes))
    }

    /// What a leader does for want of memory, at the beginning of an entry: keys go, or what needs memory is refused.
    fn evictions(&mut self) -> Vec<(EngineCommand, Vec<u8>)> {
        if self.random.random_bool(0.03) {
            return vec![make(EngineCommand::MemoryFull, if self.random.random() { &[] } else { &[b"far"] })];
        }
        if self.random.random_bool(0.02) {
            return vec![make(EngineCommand::Throttle, &[])];
        }
        if self.knows(EngineCommand::Rest) && self.random.random_bool(0.02) {
            return vec![make(EngineCommand::Rest, &[])];
        }
        // It replaces the small limit of scripts, so it is rarely set.
        if self.knows(EngineCommand::WorkLimit) && self.random.random_bool(0.03) {
            let units: u64 = if self.random.random_bool(0.2) { 1_000_000 } else { 0 };
            return vec![make(EngineCommand::WorkLimit, &[&units.to_le_bytes()])];
        }
        if !self.random.random_bool(0.1) {
            return Vec::new();
        }
        let victims = self.engine.victims(&mut self.evictor, self.time_ms, 200, 3);
        let records = victims.iter().map(|victim| {
            let args: [&[u8]; 1] = [&victim.key];
            (EngineCommand::Evict, internal(EngineCommand::Evict, victim.db_index, Protocol::Resp2, &args))
        });
        let records = records.collect();
        self.evictor.settled(victims);
        records
    }

    /// Rarely changes the mode of the database. Mostly in another mode: the writes of a restore or a migration, which may have
    /// been superseded, or the next fence, which may be outdated.
    fn restore(&mut self) -> Option<(EngineCommand, Vec<u8>)> {
        let fence = self.engine.fence(DatabaseId::DEFAULT);
        let is_plain = fence.is_open() && fence.restriction.is_none() && fence.run == 0;
        let chance = match fence.mode {
            _ if is_plain => 0.012,
            DatabaseMode::Open | DatabaseMode::ReadOnly => 0.3,
            DatabaseMode::Loading | DatabaseMode::Following => 0.7,
        };
        if !self.format.has(Feature::Modes) || !self.random.random_bool(chance) {
            return None;
        }
        let missed = u64::from(self.random.random_bool(0.2));
        if fence.mode == DatabaseMode::Following && self.random.random_bool(0.9) {
            let (command, record) = self.follow();
            return Some((
                command,
                wire::fenced(fence.token - missed * u64::from(self.random.random_bool(0.2)), &record),
            ));
        }
        if fence.token > 0 && self.random.random_bool(if fence.is_open() { 0.25 } else { 0.6 }) {
            let (_, record) =
                if self.random.random_bool(0.2) { self.transaction() } else { self.any_record() };
            let previous = self.random.random_range(0..3);
            let key =
                wire::KeyNumber { slot: meridian_topology::Slot::default(), previous, number: previous + 1 };
            let pass = wire::FencePass { token: fence.token - missed, key: (fence.run != 0).then_some(key) };
            return Some((EngineCommand::ExecuteFenced, pass.wrap(&record)));
        }
        let mut next = Fence::new(DatabaseMode::Open, fence.token + 1 - missed);
        match self.random.random_range(0..if is_plain { 4 } else { 16 }) {
            0 => next.mode = DatabaseMode::ReadOnly,
            1 => {
                let version = [self.random.random_range(6..10), self.random.random_range(0..5)];
                next.restriction = Some(ServerVersion {
                    is_valkey: self.random.random(),
                    version,
                    has_json: false,
                    has_bloom: false,
                });
            }
            // A migration begins with an empty database, so it never revives data that the last backup omitted.
            2 if !self.engine.may_be_due(self.engine.time_ms()) => next.mode = DatabaseMode::Following,
            2 | 3 => next.mode = DatabaseMode::Loading,
            4..10 if self.format.has(Feature::RestoreProgress) => next.run = next.token / 2,
            _ => {}
        }
        Some(make(EngineCommand::SetFence, &[&encode_fence(next)]))
    }

    /// The next command of a migration's runner, for one of two sources. It may repeat groups, or leave a gap.
    fn follow(&mut self) -> (EngineCommand, Vec<u8>) {
        if self.format.has(Feature::FollowReads) && self.random.random_bool(0.15) {
            return make(EngineCommand::Follow, &[b"", b"", &self.read_of_runner()]);
        }
        let source = u16::from(self.random.random_bool(0.1));
        let mut reply = Vec::new();
        let (_, query) = make(EngineCommand::FollowState, &[&source.to_le_bytes()]);
        let read = self.engine.read(DatabaseId::DEFAULT, 0, &query, &mut reply).ok();
        let encoded =
            read.and_then(|()| reply[4..].splitn(2, |byte| *byte == b'\n').nth(1)?.strip_suffix(b"\r\n"));
        let state = encoded.and_then(FollowState::decode).unwrap_or_default();
        let from = (state.groups + u64::from(self.random.random_bool(0.1)))
            .saturating_sub(self.random.random_range(0..2));
        let head = FollowHead { source, session: state.session, from, replication_id: "history" };
        if state.session == 0 || self.random.random_bool(0.05) {
            let head = FollowHead { session: self.random.random_range(1..3), ..head };
            return make(EngineCommand::FollowBegin, &[&head.encode()]);
        }
        let mut groups = Vec::new();
        let mut records = Vec::new();
        let mut name = EngineCommand::Follow;
        for _ in 0..self.random.random_range(1..6) {
            let count = [1, 1, 1, 0, 2][self.random.random_range(0..5)];
            let mut own: Vec<u8> = (0..count).flat_map(|_| self.any_record().1).collect();
            let restarts = self.random.random_bool(if state.is_damaged { 0.7 } else { 0.05 });
            if restarts {
                let first = self.random.random_range(0..14_000_u16);
                let range = [first, first + 2000].map(u16::to_le_bytes);
                (name, own) = make(EngineCommand::FlushSlots, &[b"ALL", range.as_flattened()]);
            }
            let offset = self.engine.index();
            let is_copying = self.random.random();
            groups.extend(
                FollowGroup { offset, db_index: 2, is_copying, restarts, bytes: own.len() as u32 }.encode(),
            );
            records.extend(own);
        }
        (name, make(EngineCommand::Follow, &[&head.encode(), &groups, &records]).1)
    }

    /// A read with which a runner fetches a key that a command combines with those of other shards.
    fn read_of_runner(&mut self) -> Vec<u8> {
        let reads = [EngineCommand::Dump, EngineCommand::Pexpiretime, EngineCommand::Type];
        make(reads[self.random.random_range(0..reads.len())], &[self.key().as_bytes()]).1
    }

    /// What clients send in one section.
    fn commands(&mut self) -> Vec<(EngineCommand, Vec<u8>)> {
        if self.format.has(Feature::RandomPerCommand) && self.random.random_bool(0.02) {
            return self.draw_behind_script();
        }
        let count = self.random.random_range(1..4);
        let one = |log: &mut Log| match log.random.random_range(0..20) {
            0 | 3 => Some(log.of_proxies())
                .filter(|(command, _)| log.knows(*command))
                .unwrap_or_else(|| log.any_record()),
            1 | 2 => log.transaction(),
            _ => log.any_record(),
        };
        let mut commands: Vec<_> = (0..count).map(|_| self.restore().unwrap_or_else(|| one(self))).collect();
        for (_, record) in &mut commands {
            let [is_trial, counts_receivers] = [0.4, 0.8].map(|chance| self.random.random_bool(chance));
            let attempt = self.attempt();
            ExecutionMode { is_trial, counts_receivers, attempt, ..ExecutionMode::default() }
                .finish(record, 0);
        }
        if self.knows(EngineCommand::Receivers) && self.random.random_bool(0.3) {
            commands.insert(0, self.receivers());
        }
        commands
    }

    /// Now and then an attempt of an SDK's request. There are few requests, so that their attempts meet.
    fn attempt(&mut self) -> Option<Attempt> {
        use AttemptStep::{Claim, ClaimOwn, First, Look};
        if !self.format.has(Feature::MarkedRetries) || self.random.random_bool(0.95) {
            return None;
        }
        let step = [First, First, Look, Claim, ClaimOwn][self.random.random_range(0..5)];
        Some(Attempt {
            request: self.random.random_range(0..100),
            stamp: self.random.random_range(1..4),
            step,
        })
    }

    /// Counts for some of the channels that scripts use.
    fn receivers(&mut self) -> (EngineCommand, Vec<u8>) {
        use SubscriptionKind::{Channel, Pattern, ShardChannel};
        let [asked, all] = [(); 2].map(|()| {
            let mut counts = ChannelCounts::default();
            for (kind, name) in [(Channel, "ch"), (ShardChannel, "sch"), (Channel, "c1"), (Pattern, "c[1-3]")]
            {
                if self.random.random_bool(0.7) {
                    counts.add(kind, name.as_bytes(), self.random.random_range(0..4));
                }
            }
            counts
        });
        let all = self.random.random_bool(0.3).then_some(all);
        let counts = ReceiverCounts { asked, all, is_last: self.random.random_bool(0.2) };
        make(EngineCommand::Receivers, &[&counts.encode()])
    }

    /// Of the session that commands are in, or of none.
    fn head(&mut self, count: u32) -> SectionHead {
        // Now and then a proxy has missed a map.
        let slot_version = self.slot_version - u64::from(self.random.random_bool(0.03));
        // Version 0 passes every check. Proxies that know of slot moves never send it with a client's command.
        let slot_version = slot_version.max((self.format == Format::NEWEST).into());
        let head =
            SectionHead { database: DatabaseId::DEFAULT, count, slot_version, ..SectionHead::default() };
        if self.random.random_bool(0.5) {
            return head;
        }
        let first = self.sequence + 1;
        self.sequence += u64::from(count);
        let watermark = self.random.random_range(0..first);
        let lane = self.random.random_range(0..3);
        // Proxies acknowledge a deferral soon.
        let watermark = if lane > 0 { watermark.max(first.saturating_sub(8)) } else { watermark };
        SectionHead { session: self.session, first_sequence: first, watermark, lane, ..head }
    }

    /// Defines a search index, deletes one of its documents, and replaces the definition.
    fn change_catalog(&mut self) {
        let [first, second] = [String::new(), self.key()].map(|prefix| {
            let mut catalog = Catalog::default();
            catalog.insert(IndexDefinition {
                name: b"index".to_vec(),
                prefixes: vec![prefix.into_bytes()],
                ..IndexDefinition::default()
            });
            catalog.encode()
        });
        let stamp = Catalog::stamp_of(&first);
        let policy = ["KEEP", "REPLACE", "ONLY"][self.random.random_range(0..3)];
        self.propose(&[
            make(EngineCommand::RestoreCatalog, &[&first, policy.as_bytes()]),
            make(EngineCommand::UnlinkDocuments, &[&stamp, b"index", b"h"]),
            make(EngineCommand::SetCatalog, &[&stamp, &second]),
            make(EngineCommand::CopyCatalog, &[&stamp, &second]),
        ]);
        if self.engine.index().is_multiple_of(3) {
            // Only some formats allow so many.
            let mut crowded = Catalog::default();
            for number in 0..257_u16 {
                let name = number.to_be_bytes().to_vec();
                crowded.insert(IndexDefinition {
                    prefixes: vec![name.clone()],
                    name,
                    ..IndexDefinition::default()
                });
            }
            self.propose(&[
                make(EngineCommand::RestoreCatalog, &[&crowded.encode(), policy.as_bytes()]),
                make(EngineCommand::RestoreCatalog, &[&second, b"ONLY"]),
            ]);
        }
    }

    /// The first section of a new database, which the state of the archive notes.
    fn meet_newer_database(&mut self) {
        let database = DatabaseId(self.engine.archive().newest_database.0 + 1);
        let mut builder = self.builder();
        builder.section(SectionHead { database, ..SectionHead::default() }, &[]);
        let applied = self.apply(builder);
        self.learn(&applied, &[Vec::new()], None);
        assert_eq!(self.engine.archive().newest_database, database);
    }

    /// Makes an entry of a few sections and applies it.
    pub(super) fn step(&mut self) {
        if self.format.has(Feature::MeteredData) && self.random.random_bool(0.005) {
            self.exceed_budget();
        }
        if self.format.has(Feature::Search) && self.random.random_bool(0.01) {
            self.change_catalog();
        }
        if self.format.has(Feature::CreationBases) && self.engine.index().is_multiple_of(97) {
            self.meet_newer_database();
        }
        self.time_ms += match self.random.random_range(0..100) {
            0 => 20 * 60_000,
            1 | 2 => 61_000,
            _ => self.random.random_range(0..40),
        };
        let mut builder = self.builder();
        builder.admit(self.engine.index().saturating_sub(self.random.random_range(0..3)));
        let mut watches = None;
        let mut called = Vec::new();
        let mut evictions = self.evictions();
        evictions.retain(|(command, _)| self.knows(*command));
        let clients = self.random.random_range(0..3);
        for section in 0..usize::from(!evictions.is_empty()) + clients {
            let is_eviction = section == 0 && !evictions.is_empty();
            let mut commands = if is_eviction { evictions.clone() } else { self.commands() };
            let watched = self.key().into_bytes();
            if !is_eviction && self.knows(EngineCommand::Answer) && self.random.random_bool(0.1) {
                commands.push(make(EngineCommand::Answer, &[b"$-1\r\n"]));
                commands.push(make(EngineCommand::WatchMoment, &[&watched]));
            }
            if !is_eviction && watches.is_none() && self.random.random_bool(0.2) {
                commands.push(make(EngineCommand::WatchKeys, &[&watched]));
                watches = Some((section, watched));
            }
            let count = u32::try_from(commands.len()).expect("a few");
            let head = if is_eviction { self.own_head(count) } else { self.head(count) };
            let (names, records): (Vec<EngineCommand>, Vec<Vec<u8>>) = commands.into_iter().unzip();
            called.push(names);
            // The twins record or not regardless of this mark.
            if self.random.random_bool(0.5) {
                builder.recorded_section(head, &records.concat())
            } else {
                builder.section(head, &records.concat())
            }
        }
        let applied = self.apply(builder);
        self.learn(&applied, &called, watches);
        // A random offset can make a huge string, which every later entry would hash and copy.
        if self.engine.data_bytes() > 8 << 20 {
            self.propose(&[make(EngineCommand::Flushall, &[])]);
        }
    }

    fn builder(&mut self) -> Builder {
        self.time_ms = self.time_ms.max(self.engine.time_ms());
        let header = Header { time_ms: self.time_ms, seed: self.random.random() };
        let mut builder = Builder::with_format(self.format, header);
        builder.real_time(self.real_time);
        builder.limit_opened(self.random.random_bool(0.1).then(|| self.random.random_range(0..4) << 10));
        self.is_claimed ^= self.random.random_bool(0.1);
        // Expired sessions may still have blocked clients.
        builder.claim((1..=self.session).filter(|session| self.is_claimed || *session < self.session));
        let suspends = self.format.has(Feature::ClaimedWaiters) && !self.is_claimed;
        self.seen.suspended += usize::from(suspends && self.engine.waiters().len() > 0);
        builder
    }

    /// The head of a section that the leader adds.
    fn own_head(&self, count: u32) -> SectionHead {
        SectionHead {
            database: DatabaseId::DEFAULT,
            count,
            slot_version: self.slot_version,
            ..SectionHead::default()
        }
    }

    /// Applies an entry with these records, and returns the first reply, if they were executed.
    pub(super) fn propose(&mut self, records: &[(EngineCommand, Vec<u8>)]) -> Vec<u8> {
        self.propose_in_lane(0, records)
    }

    /// Like [`Log::propose`]. In a lane other than 0, a command that meets a lock leaves a claim.
    pub(super) fn propose_in_lane(&mut self, lane: u32, records: &[(EngineCommand, Vec<u8>)]) -> Vec<u8> {
        let (names, records): (Vec<EngineCommand>, Vec<Vec<u8>>) = records.iter().cloned().unzip();
        let mut builder = self.builder();
        builder.section(SectionHead { lane, ..self.own_head(names.len() as u32) }, &records.concat());
        let applied = self.apply(builder);
        self.learn(&applied, &[names], None);
        replies(&applied.sections[0]).first().map(|reply| reply.to_vec()).unwrap_or_default()
    }

    /// Opens the database, if it is closed.
    pub(super) fn open(&mut self) {
        let fence = self.engine.fence(DatabaseId::DEFAULT);
        if !fence.is_open() {
            let open = Fence::new(DatabaseMode::Open, fence.token + 1);
            self.propose(&[make(EngineCommand::SetFence, &[&encode_fence(open)])]);
        }
    }

    /// Applies the well-formed calls in their order, in which each finds its keys.
    pub(super) fn call_well_formed(&mut self) {
        for call in WELL_FORMED {
            let call = texts(&call.split(' ').collect::<Vec<_>>());
            self.propose(&[record(0, Protocol::Resp2, &call).expect("a command of the engine")]);
        }
    }

    /// Makes a string of so many bytes, in pieces. It expires soon, because every entry costs a snapshot.
    pub(super) fn grow_large_value(&mut self, bytes: usize) {
        let first = (bytes - 2).to_string();
        let last = (bytes - 1).to_string();
        for call in [
            &["SETRANGE", "large", &first, "x"][..],
            &["SETRANGE", "large", &last, "x"],
            &["PEXPIRE", "large", "20"],
        ] {
            self.propose(&[record(0, Protocol::Resp2, &texts(call)).expect("a command of the engine")]);
        }
    }

    /// Applies an entry on all replicas, and compares them.
    fn apply(&mut self, builder: Builder) -> Applied {
        // A new leader's first entry does not reach the engine.
        let index = self.engine.index() + 1 + u64::from(self.engine.index() % 11 == 10);
        let entry = builder.finish();
        let begun = self.twins.each_ref().map(|twin| (twin.kind, twin.apply(index, entry.clone())));
        let applied = self.engine.apply(index, &entry).expect("a well-formed entry");
        let wanted = Outcome::new(&mut self.engine, &applied, true);
        assert!(
            self.engine.strays().next().is_none(),
            "a key of another shard was written: {}",
            entry.escape_ascii()
        );
        let mut changes = None;
        for (kind, outcome) in begun {
            let context = || {
                format!(
                    "log {}, entry {index}, {kind:?}: {:.3000}",
                    self.seed,
                    entry.escape_ascii().to_string()
                )
            };
            let outcome = outcome.recv().expect("the twin runs");
            outcome.assert_is(&wanted, &context);
            if let Some(own) = outcome.changes {
                assert!(*changes.get_or_insert_with(|| own.clone()) == own, "records differ: {}", context());
            }
        }
        self.changes.extend(changes.expect("one twin always records"));
        applied
    }

    /// Notes what later entries build on.
    fn learn(&mut self, applied: &Applied, called: &[Vec<EngineCommand>], watches: Option<(usize, Vec<u8>)>) {
        if applied.sections.contains(&SectionResult::SessionExpired) {
            (self.session, self.sequence) = (self.session + 1, 0);
        }
        for (section, called) in applied.sections.iter().zip(called) {
            self.seen.generated.extend(called.iter().map(|command| command.spec().name));
            let answered = replies(section).into_iter().zip(called);
            let answered = answered.filter(|(reply, _)| !reply.starts_with(b"-") && *reply != DEFERRED);
            self.seen.answered.extend(answered.map(|(_, command)| command.spec().name));
        }
        for section in &applied.sections {
            let SectionResult::Done(replies) = section else { continue };
            let reason = wire::deferred::find(replies).map(|cut| cut.reason);
            self.seen.uncounted += usize::from(reason == Some(wire::deferred::Reason::Uncounted));
        }
        for reply in applied.sections.iter().flat_map(replies) {
            self.seen.refused += usize::from(reply.starts_with(b"-OOM "));
            self.seen.deferred += usize::from(reply == DEFERRED);
            self.seen.aborted +=
                usize::from(reply.starts_with(b"-ERR the command exceeds the limit of 1000000 "));
            self.seen.loading += usize::from(reply.starts_with(b"-LOADING "));
            self.seen.fenced += usize::from(reply.starts_with(b"-ERR another restore"));
            self.seen.read_only += usize::from(reply.starts_with(b"-READONLY "));
            self.seen.restricted += usize::from(reply.ends_with(b" lacks it\r\n"));
            self.seen.damaged += usize::from(reply.ends_with(b"copied again\r\n"));
            self.seen.failed_transactions += usize::from(reply == b"*-1\r\n");
            self.seen.ended += usize::from(reply.starts_with(b"-ERR script exceeded"));
            self.seen.ran += usize::from(reply == b"+DONE\r\n");
            if let Some(sha) = reply.strip_prefix(b"$40\r\n") {
                self.shas.push(sha[..40].to_vec());
            }
        }
        for effect in &applied.effects {
            self.seen.published += usize::from(matches!(effect, Effect::Published { .. }));
            self.seen.expired += usize::from(matches!(effect, Effect::Expired(_)));
            let class = EventClass::Evicted;
            self.seen.evicted +=
                usize::from(matches!(effect, Effect::Event { class: of, .. } if *of == class));
        }
        self.seen.late += applied.late.len();
        if let Some((section, key)) = watches
            && let Some(reply) = applied.sections.get(section).and_then(|section| replies(section).pop())
            && let Some(moment) = reply.strip_prefix(b":").and_then(|rest| rest.strip_suffix(b"\r\n"))
        {
            let moment = std::str::from_utf8(moment).ok().and_then(|text| text.parse().ok());
            self.watched.push((0, key, moment.expect("a moment")));
        }
    }
}
