//! The only doors into a shard's state: [`Engine::apply`] changes it, [`Engine::read`] looks at it.

pub(crate) mod call;
mod cost;
mod export;
mod migration;
mod read;
mod redirect;
mod section;
mod serve;

pub use cost::ExpectedCost;
pub use export::{ExportChunk, ExportHandle, ExportLost};
pub use migration::{ImportState, MigrationStep};
pub use read::{Moment, ReadError, ReadMode, ReadOutcome};

use std::sync::{Arc, atomic::AtomicU64};

use bytes::Bytes;
use meridian_command::wire::first_keys;
use meridian_topology::{DatabaseId, SlotOwner};

use crate::{
    budget::{CommandLimits, Meter},
    chain::Chain,
    digest::digest,
    effect::Effect,
    entry::{CorruptEntry, Entry, FORMAT_OF_BUDGETS, FORMAT_OF_CONSISTENCY},
    eviction::{Evictor, MemoryLimit, Victim},
    family::scripting::place::any_text,
    key_watch::Origin,
    keyspace::{Database, ExpiryIndex, Keyspace, Size, Store, prefetch_keys},
    lazy_free::LazyFree,
    observer::Observer,
    running::RunningScripts,
    session::Sessions,
    snapshot::{WHOLE, Walk},
    stats::{Stats, stats},
    verdict::Verdict,
};
use section::EntryRun;

/// How many keys and parts of values that are due an entry reclaims at most, for every millisecond since the last: so
/// reclaiming takes a part of the time whose length is known, whether entries come all the time or seldom.
const RECLAIM_PER_MS: u64 = 300;
/// The most that one entry reclaims: commands behind it wait meanwhile.
const RECLAIM_PER_ENTRY: u64 = 1000;

/// The state of one shard.
#[derive(Debug)]
pub struct Engine {
    store: Store,
    sessions: Sessions,
    time_ms: u64,
    index: u64,
    /// Seeds randomness of reads outside the log, which need not be the same anywhere.
    reads: AtomicU64,
    seed: u128,
    observer: Option<Arc<dyn Observer>>,
    /// See [`Engine::on_long`].
    on_long: Option<fn()>,
}

/// What an entry did.
#[derive(Debug, Default)]
pub struct Applied {
    /// One result per section, in order.
    pub sections: Vec<SectionResult>,
    /// What changed, if effects are collected.
    pub effects: Vec<Effect>,
    /// What blocked clients got, in order.
    pub late: Vec<LateReply>,
    /// What takes a while to free.
    pub lazy_free: LazyFree,
    /// A database has overrun its budget. Its heavy commands are deferred until an entry admits them again.
    pub overrun: bool,
    /// The id of the consistency check whose digest is to be of the state after this entry.
    pub check: Option<u64>,
}

/// The reply to a command that had to wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LateReply {
    /// The session of the client's proxy.
    pub session: u64,
    /// The command's sequence in it.
    pub sequence: u64,
    /// The reply with its length (u32, little endian).
    pub reply: Bytes,
}

/// What became of a command that had to wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// It still waits.
    Still,
    /// It has this reply, with its length (u32, little endian).
    Answered(Bytes),
    /// It does not wait, and its reply (if it had one) is forgotten.
    Unknown,
}

/// What became of a section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SectionResult {
    /// For every command the length of its reply (u32, little endian) and the reply as RESP.
    Done(Bytes),
    /// Nothing was executed: commands from `expected` on are missing.
    Gap {
        /// The sequence that has to come next.
        expected: u64,
    },
    /// Nothing was executed: the session is not, or no longer, known.
    SessionExpired,
    /// Nothing was executed: the command that it had to come before is.
    Overtaken,
    /// Nothing was executed: the database is served elsewhere, or was when the commands were planned. Sent again they get the
    /// same answer.
    Moved(SlotOwner),
}

impl Engine {
    /// An empty state. The seed orders keys inside a slot: the same on all replicas, unknown to clients.
    pub fn new(hash_seed: u128) -> Engine {
        Engine::restored(hash_seed, Store::new(hash_seed), Sessions::default(), 0, 0)
    }

    pub(crate) fn restored(
        seed: u128,
        mut store: Store,
        sessions: Sessions,
        time_ms: u64,
        index: u64,
    ) -> Engine {
        store.settle_all();
        let reads = AtomicU64::new(seed as u64);
        Engine { store, sessions, time_ms, index, reads, seed, observer: None, on_long: None }
    }

    /// Applies the entry of log index `index`.
    ///
    /// An error says that the log is damaged or from the future: the state may then be half changed, and the replica
    /// must stop. What the leader proposes must have passed [`crate::entry::check_commands`].
    pub fn apply(&mut self, index: u64, entry: &[u8]) -> Result<Applied, CorruptEntry> {
        let entry = Entry::parse(entry)?;
        let last_ms = self.time_ms;
        self.time_ms = last_ms.max(entry.header.time_ms);
        self.index = index;
        self.store.shared.full = false;
        self.store.forget_full();
        self.store.shared.format = entry.format;
        let had_hash = self.store.shared.chain.get().is_some();
        self.sessions.sweep(last_ms, self.time_ms, entry.format);
        self.store.shared.key_watch.sweep(last_ms, self.time_ms);
        self.store.shared.throttle.retain_sessions(|session| self.sessions.last(session).is_some());
        self.store.shared.throttle.admit(entry.admitted);
        self.store.sweep_answers(self.time_ms);
        self.store.reclaim(self.time_ms, reclaim_budget(self.time_ms - last_ms));
        self.look_ahead_in(&entry);
        let _scripts = meridian_script::RunBatch::begin();
        let mut run =
            EntryRun::new(entry.format, entry.header.seed, Meter::new(CommandLimits::NONE, self.on_long));
        let mut applied = Applied::default();
        self.store.shared.key_watch.waiters.look_again(self.time_ms);
        serve::all(&mut self.store, &run, self.time_ms, &mut applied.late);
        let mut sections = entry.sections();
        while let Some((head, commands)) = sections.next()? {
            let section = self.section(&mut run, &head, commands, &mut applied.late)?;
            applied.sections.push(section);
        }
        for database in run.overruns() {
            self.store.shared.throttle.note_overrun(database, index);
            applied.overrun = true;
        }
        applied.check = self.store.shared.check.take();
        let shared = &mut self.store.shared;
        if had_hash || entry.format >= FORMAT_OF_CONSISTENCY {
            shared.verdict.inherited |= !had_hash && last_ms != 0;
            if applied.check.is_some() {
                shared.chain = Chain::default();
            }
            shared.chain.end_entry(index);
        } else {
            shared.chain = Chain::default();
        }
        self.store.settle();
        applied.effects = self.store.shared.effects.take();
        applied.lazy_free = self.store.shared.lazy_free.take();
        Ok(applied)
    }

    /// Looks at the keys of all sections at once: most have few commands.
    fn look_ahead_in(&self, entry: &Entry<'_>) {
        let mut sections = entry.sections();
        let sections = std::iter::from_fn(move || sections.next().ok().flatten());
        let keys = sections
            .flat_map(|(head, commands)| keys_of(self.store.databases.get(&head.database.0), commands));
        prefetch_keys(&self.store.shared.placing, keys);
    }

    /// Whether a batch calls a script by a text that is not known yet: it becomes so in the log.
    pub fn has_new_script(&self, database: DatabaseId, commands: &[u8]) -> bool {
        let known = self.store.shared.scripts.of(database.0);
        any_text(commands, |text| known.is_none_or(|known| known.by_text(text).is_none()))
    }

    /// The scripts that run outside the log.
    pub fn running_scripts(&self) -> &Arc<RunningScripts> {
        &self.store.shared.scripts.running
    }

    /// Takes the place of another engine: what runs in that can still be ended.
    pub fn take_over_scripts(&mut self, running: Arc<RunningScripts>) {
        self.store.shared.scripts.running = running;
    }

    /// Has somebody told of every command that is executed from now on.
    pub fn observe(&mut self, observer: Option<Arc<dyn Observer>>) {
        self.observer = observer;
    }

    /// Makes this an engine that replays an append-only file of Redis at the real time `now_ms`, with entries of an early time so
    /// that no key expires. Consumers of streams get the real time, and `XADD IDMP` has the id that Redis has logged.
    pub fn load_foreign_log(&mut self, now_ms: u64) {
        self.store.shared.loading_at_ms = Some(now_ms);
    }

    /// Has `on_long` called when an entry turns out to take milliseconds, on the thread that applies it.
    pub fn on_long(&mut self, on_long: fn()) {
        self.on_long = Some(on_long);
    }

    /// Tells this replica what the cluster map says of a database: its name for the log of the process, and the bytes of
    /// its users, which count against its memory limit. Neither is replicated state.
    pub fn describe(&mut self, database: DatabaseId, name: &str, user_bytes: usize) {
        self.store.describe(database.0, name, user_bytes);
    }

    /// Takes over from the engine that this one replaces the state that is not replicated: observer and descriptions.
    pub fn succeed(&mut self, earlier: &Engine) {
        self.observer.clone_from(&earlier.observer);
        self.store.describe_like(&earlier.store);
    }

    /// Who is told of the commands that are executed.
    pub fn observer(&self) -> Option<&Arc<dyn Observer>> {
        self.observer.as_ref()
    }

    /// The time of the last entry. Never runs back.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The log index of the last entry.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The seed that the engine was made with.
    pub fn hash_seed(&self) -> u128 {
        self.seed
    }

    /// From when on an entry does something by itself: reclaims what is due, or serves who waits for time to pass. Then the
    /// leader proposes one.
    pub fn next_due_ms(&self) -> Option<u64> {
        let expiries = self.store.shared.expiries.iter().filter_map(ExpiryIndex::next_ms);
        expiries.chain(self.store.shared.key_watch.waiters.next_look_ms()).min()
    }

    /// Whether something may be due at that time that no entry has reclaimed; certainly not if nothing may.
    pub fn may_be_due(&self, now_ms: u64) -> bool {
        self.store.shared.expiries.iter().any(|index| index.may_be_due(now_ms))
    }

    /// The last sequence of a session that was executed; `None` for an unknown session.
    pub fn session_sequence(&self, session: u64) -> Option<u64> {
        self.sessions.last(session)
    }

    /// Bytes of what clients have put in, that is, of what counts against `maxmemory`. Takes no time.
    pub fn data_bytes(&self) -> usize {
        self.store.size().bytes
    }

    /// What `maxmemory` and its like say.
    pub fn memory_limit(&self) -> MemoryLimit {
        let settings = &self.store.shared.settings;
        let bytes = usize::try_from(settings.maxmemory).unwrap_or(usize::MAX);
        MemoryLimit { bytes: (bytes != 0).then_some(bytes), policy: settings.eviction() }
    }

    /// How many keys there are, and how many of them have an expiry.
    pub fn key_counts(&self) -> (usize, usize) {
        let Size { keys, expiring, .. } = self.store.size();
        (keys, expiring)
    }

    /// What each database holds. Takes hardly any time.
    pub fn sizes(&self) -> impl Iterator<Item = (DatabaseId, Size)> {
        self.store.sizes().keys().map(|id| (DatabaseId(*id), self.store.served_size(*id)))
    }

    /// What a database takes on the disk of this replica, in bytes: its keys in the last snapshot, and its commands in the log
    /// behind that. Takes no time.
    pub fn storage_bytes(&self, database: DatabaseId) -> u64 {
        self.store.databases.get(&database.0).map_or(0, |database| database.storage.bytes())
    }

    /// The databases that hold more than their own `maxmemory` allows.
    pub fn over_limit(&self) -> impl ExactSizeIterator<Item = DatabaseId> {
        self.store.over().iter().map(|id| DatabaseId(*id))
    }

    /// What `maxmemory` and its like say for a database besides the first.
    pub fn memory_limit_of(&self, database: DatabaseId) -> MemoryLimit {
        let own = self.store.databases.get(&database.0).and_then(Database::own_settings).unwrap_or_default();
        let bytes = usize::try_from(own.maxmemory).unwrap_or(usize::MAX);
        MemoryLimit { bytes: (bytes != 0).then_some(bytes), policy: own.eviction() }
    }

    /// Whether a database has keys, scripts or settings here.
    pub fn holds(&self, database: DatabaseId) -> bool {
        let keys = self.store.sizes().get(&database.0).is_some_and(|size| size.keys > 0);
        let scripts = self.store.shared.scripts.of(database.0).is_some_and(|known| !known.is_empty());
        let settings = self.store.databases.get(&database.0).and_then(Database::own_settings);
        keys || scripts || settings.is_some()
    }

    /// Chooses keys to evict, so many at most, until `bytes` would be free. None where the policy lets none go, nor of
    /// databases that have a limit of their own.
    pub fn victims(&self, evictor: &mut Evictor, now_ms: u64, bytes: usize, count_max: usize) -> Vec<Victim> {
        evictor.choose(&self.store, None, now_ms.max(self.time_ms), bytes, count_max)
    }

    /// The same for a database that has its own `maxmemory`.
    pub fn victims_of(
        &self,
        database: DatabaseId,
        evictor: &mut Evictor,
        now_ms: u64,
        bytes: usize,
        count_max: usize,
    ) -> Vec<Victim> {
        evictor.choose(&self.store, Some(database), now_ms.max(self.time_ms), bytes, count_max)
    }

    /// The digest of the whole logical state. Walks all keys.
    pub fn digest(&self) -> u128 {
        digest(&self.store, &self.sessions, self.time_ms)
    }

    /// The rolling hash over the outcomes of the entries so far. `None` before the first entry of format 5.
    pub fn rolling_hash(&self) -> Option<u64> {
        self.store.shared.chain.get()
    }

    /// The result of the shard's consistency checks.
    pub fn verdict(&self) -> &Verdict {
        &self.store.shared.verdict
    }

    /// Numbers for `INFO` and metrics. Walks all tables, but no keys.
    pub fn stats(&self) -> Stats {
        stats(&self.store, &self.sessions)
    }

    /// Whether [`Applied::effects`] are gathered. Off at first.
    pub fn collect_effects(&mut self, wanted: bool) {
        self.store.shared.effects.want(wanted);
    }

    /// What became of a command that had to wait.
    pub fn waiting(&self, session: u64, sequence: u64) -> Waiting {
        let waiters = &self.store.shared.key_watch.waiters;
        let origin = Origin { session, sequence };
        match waiters.late(origin) {
            Some(reply) => Waiting::Answered(reply.clone()),
            None if waiters.waits(origin) => Waiting::Still,
            None => Waiting::Unknown,
        }
    }

    /// Those who wait: session, sequence, and the time of the log when they began to.
    pub fn waiters(&self) -> impl ExactSizeIterator<Item = (u64, u64, u64)> {
        let waiters = self.store.shared.key_watch.waiters.iter();
        waiters.map(|waiter| (waiter.origin.session, waiter.origin.sequence, waiter.since_ms))
    }

    /// Begins a snapshot of the state as it is now; one that was under way is abandoned.
    pub fn begin_snapshot(&mut self) {
        self.store.begin_snapshot();
        let walk =
            Walk::begin(self.time_ms, self.index, &self.store.databases, &self.store.shared, &self.sessions);
        let walk = walk.in_pieces(self.store.shared.format >= FORMAT_OF_BUDGETS);
        self.store.shared.walks.begin_whole(walk);
    }

    /// The next chunk of the snapshot under way, of about `budget` bytes; `None` after the last, or without one.
    /// Entries may be applied between chunks.
    pub fn snapshot_chunk(&mut self, budget: usize) -> Option<Vec<u8>> {
        let walk = self.store.shared.walks.get(WHOLE)?;
        let chunk = walk.chunk(&self.store.databases, budget);
        walk.take_written().for_each(|value| self.store.shared.lazy_free.add_frozen(value));
        if chunk.is_none()
            && let Some(walk) = self.store.shared.walks.end(WHOLE)
        {
            self.store.end_snapshot(&walk.into_bytes());
        }
        chunk
    }

    /// Gives the snapshot under way up.
    pub fn abandon_snapshot(&mut self) {
        self.store.shared.walks.end(WHOLE);
    }
}

/// The keys that the commands of a batch name first, each with its numbered database.
fn keys_of<'a>(
    database: Option<&'a Database>,
    commands: &'a [u8],
) -> impl Iterator<Item = (&'a Keyspace, &'a [u8])> {
    first_keys(commands).filter_map(move |(db_index, key)| Some((database?.keyspace(db_index)?, key)))
}

/// What an entry may reclaim whose time is so much later than that of the last.
fn reclaim_budget(elapsed_ms: u64) -> usize {
    // Time stands still while the clock of a new leader is behind: its ticks must not be for nothing.
    let budget = elapsed_ms.max(1).saturating_mul(RECLAIM_PER_MS).min(RECLAIM_PER_ENTRY);
    usize::try_from(budget).expect("it is small")
}
