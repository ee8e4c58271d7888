//! Defines the entry points to a shard's state: [`Engine::apply`] changes it, and [`Engine::read`] reads it.

pub(crate) mod call;
mod cost;
mod dry_run;
mod export;
mod key_sizes;
mod read;
mod redirect;
mod section;
mod serve;
mod slot_move;
mod spill;
mod transactions;

pub use cost::ExpectedCost;
pub use export::{ExportChunk, ExportHandle, ExportLost};
pub use key_sizes::{KeySize, SizeCursor};
pub use read::{Moment, ReadError, ReadMode, ReadOutcome};
pub use slot_move::{ImportState, SlotMoveStep};

use std::sync::{Arc, atomic::AtomicU64};

use bytes::Bytes;
use meridian_command::wire::first_keys;
use meridian_topology::{DatabaseId, Feature, OwnedBytes, SlotOwner};

use crate::{
    archive::{AppliedEntry, ArchiveOrder, ArchiveState},
    budget::{CommandLimits, Meter},
    chain::Chain,
    changes::ChangeBatch,
    digest::digest,
    effect::Effect,
    entry::{CorruptEntry, Entry},
    eviction::{Evictor, MemoryLimit, Victim},
    family::scripting::place::any_text,
    indexes::DocumentView,
    key_watch::Origin,
    keyspace::{Database, Keyspace, LocatedKeys, Size, Store, prefetch_keys},
    lazy_free::LazyFree,
    observer::Observer,
    real_time::RealTime,
    running::RunningScripts,
    session::Sessions,
    snapshot::{WHOLE, Walk},
    spill::unless_unreadable,
    stats::{DatabaseFigures, Stats, stats, take_figures},
    transaction::KeyVersions,
    verdict::Verdict,
};
use section::EntryRun;

/// Maximum number of expired keys and parts of values that an entry reclaims per millisecond since the previous entry.
/// Reclaiming therefore takes a bounded share of the time, whether entries are frequent or rare.
const RECLAIM_PER_MS: u64 = 300;
/// Maximum that one entry reclaims, because its commands wait meanwhile.
const RECLAIM_PER_ENTRY: u64 = 1000;

/// The state of one shard.
#[derive(Debug)]
pub struct Engine {
    store: Store,
    sessions: Sessions,
    time_ms: u64,
    index: u64,
    /// Seeds the random numbers of reads outside the log, which need not match across replicas.
    reads: AtomicU64,
    seed: u128,
    observer: Option<Arc<dyn Observer>>,
    /// Called when an entry runs long; set by [`Engine::on_long`].
    on_long: Option<fn()>,
}

/// The outcome of applying an entry.
#[derive(Debug, Default)]
pub struct Applied {
    /// One result per section, in order.
    pub sections: Vec<SectionResult>,
    /// Keyspace events, and the other effects if they are collected.
    pub effects: Vec<Effect>,
    /// Replies to blocked clients that the entry served, in order.
    pub late: Vec<LateReply>,
    /// Removed data that is slow to free, for the caller to drop on another thread.
    pub lazy_free: LazyFree,
    /// Whether a database has overrun its budget. Its expensive commands are deferred until an entry readmits them.
    pub overrun: bool,
    /// The databases of which a command, a script or a transaction has run into a limit.
    pub refused: Vec<DatabaseId>,
    /// Units of work that the entry's commands were charged.
    pub work: u64,
    /// The same for each database of the entry.
    pub work_by_database: smallvec::SmallVec<(DatabaseId, u64), 4>,
    /// The id of a consistency check that must digest the state as of this entry.
    pub check: Option<u64>,
    /// One batch for each [recorded](Engine::record_changes) database that the entry has changed.
    pub changes: Vec<ChangeBatch>,
    /// The databases whose search indexes have work to do.
    pub reindex: Vec<DatabaseId>,
}

/// The reply to a command that had blocked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LateReply {
    /// The session of the client's proxy.
    pub session: u64,
    /// The command's sequence number in that session.
    pub sequence: u64,
    /// The reply, prefixed with its length (u32, little endian).
    pub reply: Bytes,
}

/// The state of a command that had blocked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// The command is still blocked.
    Still,
    /// The command has this reply, prefixed with its length (u32, little endian).
    Answered(Bytes),
    /// The command is not blocked, and its reply (if it had one) has been discarded.
    Unknown,
}

/// The outcome of a section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SectionResult {
    /// For every command, the length of its reply (u32, little endian) followed by the reply in RESP.
    Done(Bytes),
    /// Nothing was executed: the commands from sequence number `expected` on are missing.
    Gap {
        /// The sequence number that must come next.
        expected: u64,
    },
    /// Nothing was executed: the session is unknown or has expired.
    SessionExpired,
    /// Nothing was executed: a command that had to follow this section has already been executed.
    Overtaken,
    /// Nothing was executed: another shard serves the slots, or did when the commands were planned. A retry gets the
    /// same answer.
    Moved(SlotOwner),
}

impl Engine {
    /// Creates an empty state. The seed determines the order of keys within a slot; it must be the same on all
    /// replicas, and unknown to clients.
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
        store.shared.versions = KeyVersions::restored(index);
        store.shared.changes.follow(&store.shared.archive.scope);
        let reads = AtomicU64::new(seed as u64);
        Engine { store, sessions, time_ms, index, reads, seed, observer: None, on_long: None }
    }

    /// Applies the entry at log index `index`.
    ///
    /// An error means that the entry is corrupt or was written by a newer version, or that a key on disk cannot be read. The
    /// state may then be partially changed, and the replica must stop. Commands that the leader proposes must have passed
    /// [`crate::entry::check_commands`].
    pub fn apply(&mut self, index: u64, entry: &[u8]) -> Result<Applied, CorruptEntry> {
        if !self.is_spilled() {
            return self.apply_entry(index, entry);
        }
        let applied = unless_unreadable(|| self.apply_entry(index, entry));
        self.if_readable(applied).ok_or(CorruptEntry::Unreadable)?
    }

    fn apply_entry(&mut self, index: u64, entry: &[u8]) -> Result<Applied, CorruptEntry> {
        let entry_bytes = entry.len();
        let entry = Entry::parse(entry)?;
        self.store.shared.changes.begin_entry(index, entry.format, entry_bytes);
        let last_ms = self.time_ms;
        self.time_ms = last_ms.max(entry.header.time_ms);
        let first = std::mem::replace(&mut self.index, index).wrapping_add(1);
        let had_hash = self.store.shared.chain.get().is_some();
        self.begin_entry(&entry, last_ms);
        let located = self.look_ahead_in(&entry);
        let located = &mut &located[..];
        let _scripts = meridian_script::RunBatch::begin(self.on_long);
        let meter = Meter::new(entry.format, CommandLimits::NONE, self.on_long);
        let mut run = EntryRun::new(entry.format, entry.header.seed, meter);
        let mut applied = Applied::default();
        self.store.shared.key_watch.waiters.look_again(self.time_ms);
        serve::all(&mut self.store, &mut run, self.time_ms, &mut applied.late);
        let mut sections = entry.sections();
        while let Some((head, commands)) = sections.next()? {
            self.store.shared.changes.declare(sections.is_recorded());
            if head.database > self.store.shared.archive.newest_database
                && entry.format.has(Feature::CreationBases)
            {
                self.store.shared.archive.newest_database = head.database;
            }
            let section = self.section(&mut run, &head, commands, located, &mut applied.late)?;
            applied.sections.push(section);
        }
        self.store.shared.changes.declare(false);
        applied.work = run.work();
        applied.work_by_database.extend(run.work_by_database());
        applied.refused.extend(run.refused());
        for database in run.overruns() {
            self.store.shared.throttle.note_overrun(database, index);
            applied.overrun = true;
        }
        applied.check = self.store.shared.check.take();
        let shared = &mut self.store.shared;
        if had_hash || entry.format.has(Feature::ConsistencyChecks) {
            shared.verdict.inherited |= !had_hash && last_ms != 0;
            if applied.check.is_some() {
                shared.chain = Chain::default();
            }
            shared.chain.end_entry(index);
        } else {
            shared.chain = Chain::default();
        }
        self.store.shared.transactions.end_entry();
        self.store.settle();
        applied.effects = self.store.shared.effects.take();
        applied.changes = self.store.shared.changes.end_entry();
        if !self.store.shared.copies.is_empty() {
            self.store.follow_copies(&mut applied.changes);
        }
        let shared = &self.store.shared;
        let ended = AppliedEntry {
            first,
            index,
            time_ms: self.time_ms,
            seed: entry.header.seed,
            format: entry.format,
        };
        if !shared.archive_orders.is_empty()
            || !shared.fence_changes.is_empty()
            || shared.archive.branches_at(&ended)
        {
            self.update_archive(&ended);
        }
        applied.reindex = std::mem::take(&mut self.store.shared.catalogs.changed);
        applied.lazy_free = self.store.shared.lazy_free.take();
        Ok(applied)
    }

    /// Resets the state that lasts for one entry, and drops the state that has expired since `last_ms`.
    #[inline]
    fn begin_entry(&mut self, entry: &Entry<'_>, last_ms: u64) {
        self.store.begin_revision(self.index, entry.header.seed);
        self.store.forget_full();
        let shared = &mut self.store.shared;
        shared.full = false;
        shared.format = entry.format;
        shared.opened_max = entry.opened_max;
        shared.real_time = entry.real_time.unwrap_or(shared.real_time);
        shared.changes.real_time = shared.real_time;
        shared.key_watch.waiters.begin_entry(entry.claims);
        shared.transactions.begin_entry(self.index, self.time_ms);
        shared.versions.begin_entry(self.index);
        shared.walks.begin_entry(self.on_long);
        self.sessions.sweep(last_ms, self.time_ms, entry.format);
        shared.key_watch.sweep(last_ms, self.time_ms);
        shared.throttle.retain_sessions(|session| self.sessions.last(session).is_some());
        shared.throttle.admit(entry.admitted);
        self.store.sweep_answers(self.time_ms);
        self.store.reclaim(self.time_ms, reclaim_budget(self.time_ms - last_ms));
    }

    #[cold]
    fn update_archive(&mut self, entry: &AppliedEntry) {
        let shared = &mut self.store.shared;
        let mut orders = std::mem::take(&mut shared.archive_orders);
        // A commit after the drop would not be recorded, although other shards have recorded theirs. The leader retries.
        orders.retain(|order| match order {
            ArchiveOrder::Configure { scope, .. } | ArchiveOrder::HandOver { scope, .. } => {
                !scope.dropped.iter().any(|database| shared.transactions.has_writers(database.0))
            }
            _ => true,
        });
        shared.archive.end_entry(entry, orders, std::mem::take(&mut shared.fence_changes));
        shared.changes.follow(&shared.archive.scope);
    }

    /// Prefetches the keys of all sections together, because most sections have few commands.
    fn look_ahead_in<'e>(&self, entry: &Entry<'e>) -> LocatedKeys<'e> {
        let mut sections = entry.sections();
        let sections = std::iter::from_fn(move || sections.next().ok().flatten());
        let keys = sections
            .flat_map(|(head, commands)| keys_of(self.store.databases.get(&head.database.0), commands));
        prefetch_keys(&self.store.shared.placing, keys)
    }

    /// Whether a batch runs a script whose source is not cached yet. Only a log entry can cache it.
    pub fn has_new_script(&self, database: DatabaseId, commands: &[u8]) -> bool {
        let known = self.store.shared.scripts.of(database.0);
        any_text(commands, |text| known.is_none_or(|known| known.by_text(text).is_none()))
    }

    /// Whether a write of this lane was deferred, and its proxy has not acknowledged that yet. The proxy then resends
    /// all later commands of the lane.
    pub fn has_deferred(&self, session: u64, lane: u32) -> bool {
        self.store.shared.throttle.has_deferred(session, lane)
    }

    /// The scripts that are running outside the log.
    pub fn running_scripts(&self) -> &Arc<RunningScripts> {
        &self.store.shared.scripts.running
    }

    /// Adopts the running scripts of the engine that this one replaces, so that they can still be killed.
    pub fn take_over_scripts(&mut self, running: Arc<RunningScripts>) {
        self.store.shared.scripts.running = running;
    }

    /// Sets the observer that is notified of every command executed from now on.
    pub fn observe(&mut self, observer: Option<Arc<dyn Observer>>) {
        self.observer = observer;
    }

    /// Configures this engine to replay a Redis append-only file at the real time `now_ms`, in entries with an early
    /// time so that no key expires. Stream consumers get the real time, and `XADD IDMP` uses the id that Redis logged.
    pub fn load_foreign_log(&mut self, now_ms: u64) {
        self.store.shared.loading_at_ms = Some(now_ms);
    }

    /// Sets a callback that runs on the applying thread when an entry turns out to take milliseconds.
    pub fn on_long(&mut self, on_long: fn()) {
        self.on_long = Some(on_long);
    }

    /// Passes this replica a database's details from the cluster map: its name, for log messages, and the size of its
    /// users in bytes, which counts against its memory limit. Neither is replicated state.
    pub fn describe(&mut self, database: DatabaseId, name: &str, user_bytes: usize) {
        self.store.describe(database.0, name, user_bytes);
    }

    /// A database's catalog and documents, for its search indexes.
    pub fn documents(&self, database: DatabaseId) -> DocumentView<'_> {
        DocumentView::new(&self.store, database, self.time_ms)
    }

    /// The databases that have search indexes.
    pub fn indexed_databases(&self) -> impl Iterator<Item = DatabaseId> {
        self.store.shared.catalogs.databases()
    }

    /// Counts the memory that a database's indexes have [reported](crate::Marks::report). An entry that writes to it does too.
    pub fn count_indexes(&mut self, database: DatabaseId) {
        self.store.resize(database.0);
    }

    /// Copies the non-replicated state from the engine that this one replaces: the observer, the database descriptions
    /// and the configuration of change records.
    pub fn succeed(&mut self, earlier: &Engine) {
        self.observer.clone_from(&earlier.observer);
        self.store.describe_like(&earlier.store);
        self.store.shared.changes.configure_like(&earlier.store.shared.changes);
    }

    /// The observer that is notified of executed commands.
    pub fn observer(&self) -> Option<&Arc<dyn Observer>> {
        self.observer.as_ref()
    }

    /// The time of the last entry. It never decreases.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The relation of the shard's time to the real time, as the log has it.
    pub fn real_time(&self) -> RealTime {
        self.store.shared.real_time
    }

    /// The log index of the last entry.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The hash seed with which the engine was created.
    pub fn hash_seed(&self) -> u128 {
        self.seed
    }

    /// The earliest time at which even an empty entry has work: reclaiming expired data, or retrying a blocked client
    /// that has a timer or is suspended. The leader proposes an entry then.
    pub fn next_due_ms(&self) -> Option<u64> {
        let indexes = self.store.shared.expiries.iter();
        let expiries = indexes.filter_map(|index| index.next_unheld_ms(|due| self.store.holds(due)));
        expiries.chain(self.store.shared.key_watch.waiters.next_due_ms(self.time_ms)).min()
    }

    /// Whether data that no entry has reclaimed may have expired by `now_ms`. A `false` is certain.
    pub fn may_be_due(&self, now_ms: u64) -> bool {
        self.store.shared.expiries.iter().any(|index| index.may_be_due(now_ms))
    }

    /// The last executed sequence number of a session; `None` for an unknown session.
    pub fn session_sequence(&self, session: u64) -> Option<u64> {
        self.sessions.last(session)
    }

    /// Bytes of client data, wherever it lies. Takes constant time.
    pub fn data_bytes(&self) -> usize {
        self.store.size().bytes
    }

    /// The shard's replicated settings that differ from their defaults, each as `name=value`.
    pub fn changed_settings(&self) -> Vec<String> {
        let settings = &self.store.shared.settings;
        settings.changed().map(|setting| format!("{}={}", setting.name, setting.text(settings))).collect()
    }

    /// The shard's `maxmemory` and eviction settings.
    pub fn memory_limit(&self) -> MemoryLimit {
        MemoryLimit::of(&self.store.shared.settings)
    }

    /// How many keys there are, and how many of them have an expiry.
    pub fn key_counts(&self) -> (usize, usize) {
        let Size { keys, expiring, .. } = self.store.size();
        (keys, expiring)
    }

    /// The number of keys in the slots that this shard serves. Reads only counters.
    pub fn served_keys(&self) -> usize {
        self.store.served_keys()
    }

    /// The size of a database, without the keys of slots that are arriving or leaving. Stray keys count, because they may be
    /// the last copy. Reads only counters.
    pub fn database_size(&self, database: DatabaseId) -> Size {
        self.store.served_size(database.0)
    }

    /// A database's disk usage on this replica, in bytes: its keys in the last snapshot, plus its commands in the log
    /// since then. Reads only counters.
    pub fn storage_bytes(&self, database: DatabaseId) -> u64 {
        self.store.databases.get(&database.0).map_or(0, |database| database.storage.bytes())
    }

    /// The databases that hold more than their own `maxmemory` allows.
    pub fn over_limit(&self) -> impl ExactSizeIterator<Item = DatabaseId> {
        self.store.over().iter().map(|id| DatabaseId(*id))
    }

    /// The `maxmemory` and eviction settings of a database other than the default one.
    pub fn memory_limit_of(&self, database: DatabaseId) -> MemoryLimit {
        let own = self.store.databases.get(&database.0).and_then(Database::own_settings).unwrap_or_default();
        let bytes = usize::try_from(own.maxmemory).unwrap_or(usize::MAX);
        MemoryLimit { bytes: (bytes != 0).then_some(bytes), data_bytes: None, policy: own.eviction() }
    }

    /// Whether any other database has keys here.
    pub fn has_neighbours(&self, database: DatabaseId) -> bool {
        self.store.sizes().iter().any(|(id, size)| *id != database.0 && size.keys > 0)
    }

    /// A database's own limit of work, in units; 0 if the shard's settings apply.
    pub fn max_work_of(&self, database: DatabaseId) -> u64 {
        self.store.databases.get(&database.0).map_or(0, |database| database.max_work)
    }

    /// Whether a database has keys, scripts, indexes, settings or transactions here.
    pub fn holds(&self, database: DatabaseId) -> bool {
        let keys = self.store.sizes().get(&database.0).is_some_and(|size| size.keys > 0);
        let scripts = self.store.shared.scripts.of(database.0).is_some_and(|known| !known.is_empty());
        let settings = self.store.databases.get(&database.0).and_then(Database::own_settings);
        keys || scripts
            || self.store.shared.catalogs.of(database.0).is_some()
            || settings.is_some()
            || self.max_work_of(database) > 0
            || self.store.shared.transactions.has_any(database.0)
    }

    /// Chooses up to `count_max` keys to evict in order to free `bytes`. Chooses none if the policy forbids eviction,
    /// and none from databases that have their own limit.
    pub fn victims(&self, evictor: &mut Evictor, now_ms: u64, bytes: usize, count_max: usize) -> Vec<Victim> {
        evictor.choose(&self.store, None, now_ms.max(self.time_ms), bytes, count_max)
    }

    /// Chooses keys to evict from one database that has its own `maxmemory`.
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

    /// The digest of the whole logical state. Iterates over all keys.
    pub fn digest(&self) -> u128 {
        digest(&self.store, &self.sessions, self.time_ms)
    }

    /// The rolling hash over the outcomes of the entries so far. `None` until an entry has started it.
    pub fn rolling_hash(&self) -> Option<u64> {
        self.store.shared.chain.get()
    }

    /// The result of the shard's consistency checks.
    pub fn verdict(&self) -> &Verdict {
        &self.store.shared.verdict
    }

    /// The shard's durability, and its last loss of writes.
    #[inline]
    pub fn durability(&self) -> crate::DurabilityState {
        self.store.shared.durability
    }

    /// The state of the shard's archive. [`Applied::changes`] has the changes of the databases in its scope.
    pub fn archive(&self) -> &ArchiveState {
        &self.store.shared.archive
    }

    /// Statistics for `INFO` and metrics. Iterates over all tables, but not over keys.
    pub fn stats(&self) -> Stats {
        stats(&self.store, &self.sessions, usize::MAX)
    }

    /// Like [`Engine::stats`], with only the default database. The others cost no time.
    pub fn totals(&self) -> Stats {
        stats(&self.store, &self.sessions, 1)
    }

    /// The figures of the databases that were read or changed since the last call, which for a new engine are all. The idle
    /// ones cost no time.
    pub fn take_figures(&self) -> Vec<DatabaseFigures> {
        take_figures(&self.store).collect()
    }

    /// Sets whether [`Applied::effects`] are collected. Off by default.
    pub fn collect_effects(&mut self, wanted: bool) {
        self.store.shared.effects.want(wanted);
    }

    /// Sets whether [`Applied::changes`] has the changes of a database, from the next entry on. Off by default.
    pub fn record_changes(&mut self, database: DatabaseId, wanted: bool) {
        self.store.shared.changes.want(database.0, wanted);
    }

    /// Sets the bytes by which an entry's change records may exceed the size of the entry; 64 MiB by default. Beyond
    /// that, the largest batch is replaced by a [gap](crate::DataChange::Gap).
    pub fn limit_changes(&mut self, excess_bytes: usize) {
        self.store.shared.changes.limit(excess_bytes);
    }

    /// The state of the blocked command with this session and sequence number.
    pub fn waiting(&self, session: u64, sequence: u64) -> Waiting {
        let waiters = &self.store.shared.key_watch.waiters;
        let origin = Origin { session, sequence };
        match waiters.late(origin) {
            Some(reply) => Waiting::Answered(reply.clone()),
            None if waiters.waits(origin) => Waiting::Still,
            None => Waiting::Unknown,
        }
    }

    /// The blocked commands: session, sequence number, and the log time at which each blocked.
    pub fn waiters(&self) -> impl ExactSizeIterator<Item = (u64, u64, u64)> {
        let waiters = self.store.shared.key_watch.waiters.iter();
        waiters.map(|waiter| (waiter.origin.session, waiter.origin.sequence, waiter.since_ms))
    }

    /// Begins a snapshot of the current state, abandoning any snapshot in progress.
    pub fn begin_snapshot(&mut self) {
        self.store.begin_snapshot();
        let walk =
            Walk::begin(self.time_ms, self.index, &self.store.databases, &self.store.shared, &self.sessions);
        self.store.shared.walks.begin_whole(walk.in_pieces());
    }

    /// The next chunk of the snapshot in progress, of about `budget` bytes; `None` after the last chunk, or if there
    /// is no snapshot. Entries may be applied between chunks.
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

    /// The databases whose keys the last chunk has.
    pub fn snapshot_chunk_owners(&mut self) -> Vec<OwnedBytes> {
        let walk = self.store.shared.walks.get(WHOLE);
        walk.map(|walk| walk.last_owners().to_vec()).unwrap_or_default()
    }

    /// Abandons the snapshot in progress.
    pub fn abandon_snapshot(&mut self) {
        self.store.shared.walks.end(WHOLE);
    }
}

/// The first key of each command in a batch, with its numbered database.
fn keys_of<'a, 'k>(
    database: Option<&'a Database>,
    commands: &'k [u8],
) -> impl Iterator<Item = (&'a Keyspace, &'k [u8])> {
    first_keys(commands).filter_map(move |(db_index, key)| Some((database?.keyspace(db_index)?, key)))
}

/// How much an entry may reclaim, `elapsed_ms` of log time after the previous entry.
fn reclaim_budget(elapsed_ms: u64) -> usize {
    // Log time stands still while a new leader's clock is behind, but its ticks must still make progress.
    let budget = elapsed_ms.max(1).saturating_mul(RECLAIM_PER_MS).min(RECLAIM_PER_ENTRY);
    usize::try_from(budget).expect("it is small")
}
