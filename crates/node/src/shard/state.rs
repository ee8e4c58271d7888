//! Implements a replica's Raft state machine: the engine behind a lock.

mod checkpoints;
mod fetching;
mod limits;
mod snapshots;
pub(super) mod spilling;

use std::{
    collections::BTreeSet,
    io,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use meridian_engine::{
    Allowance, Applied, Effect, Engine, ExpectedCost, ExportChunk, ExportHandle, ExportLost, LateReply,
    Moment, ReadError, ReadMode, ReadOutcome, SectionResult, entry,
};
use meridian_meta::gauge::BusyTime;
use meridian_raft::{Expansion, ProposalReply, SnapshotSource, StateMachine};
use meridian_router::local::{BatchOutcome, BatchTicket};
use meridian_rt::{blocking, clock::Instant, random};
use meridian_storage::Spool;
use meridian_topology::{ClusterMap, DatabaseId, Format, ShardId, Slot, SlotOwner};
use parking_lot::{MappedRwLockReadGuard, RwLockReadGuard};
use tokio::sync::Notify;

use self::limits::Evictable;
use super::{
    backlog::{NodeBacklogs, ReplicaBacklogs},
    blocked_clients::{CommandOrigin, LateReplyRequests},
    clock::ShardClock,
    consistency::ReplicaConsistency,
    corruption::corrupted,
    durability::{self, AppliedDurability},
    engine_lock::{EngineLock, OwnedReadGuard},
    fairness::Fairness,
    lazy_free::LazyFreeCounters,
    memory::{NodeMemory, ReplicaMemory},
    scripts::ReadOnlyScripts,
    search::ShardIndexes,
    spooler::{SpoolMemory, Spooler},
    test_cache::TestCache,
    tracking::Trackers,
};
use crate::{health::clock::NodeClock, hot_keys::HotKeysObserver, profile::Profiler};

/// How many bytes of an export or a digest are produced per acquisition of the lock. All databases of the shard wait for each.
const EXPORT_CHUNK_BYTES: usize = 64 << 10;

/// An entry that takes longer is logged.
const SLOW_ENTRY_THRESHOLD: Duration = Duration::from_secs(1);
/// The value of `next_due_ms` when nothing is due to expire.
const NEVER_DUE: u64 = u64::MAX;

/// The state machine of one replica.
#[derive(Debug)]
pub struct ShardState {
    this: Weak<ShardState>,
    pub(crate) shard: ShardId,
    hash_seed: u128,
    pub(super) engine: EngineLock<ReplicatedState>,
    /// The index of the last applied entry. Set before any of its replies is sent.
    index: AtomicU64,
    /// Signalled when `index` advances.
    moved: Notify,
    /// Counts how often the engine was discarded or restored. Odd while an empty one stands in. Changes under the engine's lock.
    generation: AtomicU64,
    next_due_ms: AtomicU64,
    due_moved: Notify,
    clock: ShardClock,
    memory: ReplicaMemory,
    /// The node's `maxmemory` in bytes; 0 means no limit.
    memory_limit: AtomicUsize,
    /// The same for `maxdata`.
    data_limit: AtomicUsize,
    /// Whether any database exceeds its own memory limit.
    over_limit: AtomicBool,
    /// The keys that the node's eviction policy may evict, as an [`Evictable`].
    evictable: AtomicU8,
    fairness: Fairness,
    questions: LateReplyRequests,
    trackers: Trackers,
    scripts: ReadOnlyScripts,
    busy: BusyTime,
    pub(crate) profiler: Arc<Profiler>,
    freeing: Arc<LazyFreeCounters>,
    consistency: ReplicaConsistency,
    pub(super) durability: AppliedDurability,
    pub(super) indexes: ShardIndexes,
    pub(super) finished_commits: super::resolver::FinishedCommits,
    /// Gets the bytes that this replica sends to other regions.
    pub(crate) served: OnceLock<Arc<meridian_router::ServedUsage>>,
    spooler: OnceLock<Arc<Spooler>>,
    backlogs: OnceLock<ReplicaBacklogs>,
    spill: OnceLock<spilling::ReplicaSpill>,
    empty_cache: TestCache,
}

/// Whether the cold keys of a read were fetched. Those that are missing all the same are read under the engine's lock.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ColdKeys {
    Unknown,
    Fetched,
}

/// The result of trying to read without blocking.
pub(super) enum ReadAttempt {
    /// The read was executed, with this result.
    Answered(Result<ReadOutcome, ReadError>),
    /// The engine is locked by a long entry.
    Busy,
    /// The read itself would take long.
    Long,
    /// The read needs keys that are on disk.
    Cold,
    /// The read registers a new script, which must go through the log.
    Learns,
}

#[derive(Debug)]
pub(super) struct ReplicatedState {
    pub(super) engine: Engine,
    applied: u64,
    /// The engine is an empty stand-in for a discarded one.
    is_discarded: bool,
}

impl ReplicatedState {
    /// Executes reads that were routed with `slot_version`. Fails with `Moved` if their slots have moved since, or the
    /// state is discarded.
    pub(super) fn read(
        &self,
        database: DatabaseId,
        slot_version: u64,
        moment: Moment,
        mode: ReadMode,
        commands: &[u8],
        replies: &mut Vec<u8>,
    ) -> Result<ReadOutcome, ReadError> {
        if self.is_discarded || self.engine.sends_away(database, slot_version, commands) {
            return Err(ReadError::Moved);
        }
        self.engine.read_with_effects(database, moment, mode, commands, replies)
    }

    /// See [`Engine::redirect_target`].
    pub(super) fn redirect_target(
        &self,
        database: DatabaseId,
        slot_version: u64,
        commands: &[u8],
    ) -> Option<SlotOwner> {
        self.engine.redirect_target(database, slot_version, commands)
    }

    /// See [`Engine::has_deferred`].
    pub(super) fn has_deferred(&self, session: u64, lane: u32) -> bool {
        self.engine.has_deferred(session, lane)
    }

    /// See [`Engine::may_be_due`].
    pub(super) fn may_be_due(&self, now_ms: u64) -> bool {
        self.engine.may_be_due(now_ms)
    }
}

impl ShardState {
    /// Creates an empty replica. All replicas of a cluster have the same `hash_seed`.
    pub fn new(
        shard: ShardId,
        hash_seed: u128,
        memory: Arc<NodeMemory>,
        clock: Arc<NodeClock>,
    ) -> Arc<ShardState> {
        let mut engine = Engine::new(hash_seed);
        engine.on_long(blocking::leave_worker);
        let scripts = ReadOnlyScripts::new(Arc::clone(engine.running_scripts()));
        let state = Arc::new_cyclic(|this| ShardState {
            this: Weak::clone(this),
            shard,
            hash_seed,
            engine: EngineLock::new(ReplicatedState { engine, applied: 0, is_discarded: false }),
            index: AtomicU64::new(0),
            moved: Notify::new(),
            generation: AtomicU64::new(0),
            next_due_ms: AtomicU64::new(NEVER_DUE),
            due_moved: Notify::new(),
            clock: ShardClock::new(clock),
            memory: ReplicaMemory::new(memory, shard),
            memory_limit: AtomicUsize::new(0),
            data_limit: AtomicUsize::new(0),
            over_limit: AtomicBool::new(false),
            evictable: AtomicU8::new(Evictable::None as u8),
            fairness: Fairness::default(),
            questions: LateReplyRequests::default(),
            trackers: Trackers::default(),
            scripts,
            busy: BusyTime::default(),
            profiler: Arc::default(),
            freeing: Arc::default(),
            consistency: ReplicaConsistency::default(),
            durability: AppliedDurability::default(),
            indexes: ShardIndexes::default(),
            finished_commits: Default::default(),
            served: OnceLock::new(),
            spooler: OnceLock::new(),
            backlogs: OnceLock::new(),
            spill: OnceLock::new(),
            empty_cache: TestCache::from_environment(),
        });
        state.note_memory(&state.engine.read().engine);
        state
    }

    /// Writes the changes that the shard archives to `spool`. Call it before the first entry or snapshot.
    pub(crate) fn spool_to(&self, spool: Spool, memory: Arc<SpoolMemory>) {
        self.spooler.get_or_init(|| Arc::new(Spooler::new(self.shard, spool, memory)));
    }

    pub(super) fn spooler(&self) -> Option<&Arc<Spooler>> {
        self.spooler.get()
    }

    /// Keeps the changes of recorded databases in `backlogs`. Call it before [`ShardState::follow_recordings`].
    pub(crate) fn keep_changes_in(&self, backlogs: &Arc<NodeBacklogs>) {
        self.backlogs.get_or_init(|| ReplicaBacklogs::new(backlogs));
    }

    pub(super) fn backlogs(&self) -> Option<&ReplicaBacklogs> {
        self.backlogs.get()
    }

    /// Records the databases that `map` asks for, from the next entry on.
    pub(crate) fn follow_recordings(&self, map: &ClusterMap) {
        let loss_term = map.shards.get(&self.shard).map_or(0, |info| info.durability.loss.term);
        if let Some(backlogs) = self.backlogs().filter(|backlogs| !backlogs.agree_with(map, loss_term)) {
            backlogs.follow(map, loss_term, &mut self.engine.write().engine);
        }
    }

    /// Executes reads on the calling thread, unless they would take long or have to wait, as for the entry `min_index`.
    pub(super) fn read(
        &self,
        database: DatabaseId,
        slot_version: u64,
        min_index: u64,
        (moment, cold): (Moment, ColdKeys),
        commands: &[u8],
        replies: &mut Vec<u8>,
    ) -> ReadAttempt {
        let state = self.engine.read_soon().filter(|state| state.applied >= min_index);
        let Some(state) = state else { return ReadAttempt::Busy };
        if state.engine.meets_lock(database, commands) {
            return ReadAttempt::Answered(Err(ReadError::Locked));
        }
        if state.engine.is_spilled()
            && cold == ColdKeys::Unknown
            && state.engine.plan_fetch(database, commands).is_some()
        {
            return ReadAttempt::Cold;
        }
        if state.engine.effort(database, commands) > ExpectedCost::Short && blocking::has_threads() {
            // Check for a new script up front: once the long read has started, the client's later writes may already
            // have followed it.
            return if state.engine.has_new_script(database, commands) {
                ReadAttempt::Learns
            } else {
                ReadAttempt::Long
            };
        }
        let allowance = if blocking::has_threads() { Allowance::Quick } else { Allowance::Full };
        let mode = ReadMode { allowance, may_defer: false };
        ReadAttempt::Answered(
            self.busy
                .quick_read(database, || state.read(database, slot_version, moment, mode, commands, replies)),
        )
    }

    /// The engine, if it is free, has applied the entry `min_index`, and serves the slots of these commands.
    pub(super) fn engine_for_read(
        &self,
        database: DatabaseId,
        slot_version: u64,
        min_index: u64,
        commands: &[u8],
    ) -> Option<MappedRwLockReadGuard<'_, Engine>> {
        let state =
            self.engine.read_soon().filter(|state| state.applied >= min_index && !state.is_discarded)?;
        let is_away = state.engine.sends_away(database, slot_version, commands);
        (!is_away).then(|| RwLockReadGuard::map(state, |state| &state.engine))
    }

    /// See [`Engine::observe`].
    pub(crate) fn observe(&self, observer: HotKeysObserver) {
        self.fairness.long_commands.attach(Arc::clone(&observer.hot_keys));
        self.engine.write().engine.observe(Some(Arc::new(observer)));
    }

    /// A read guard on the current state for use on another thread, if the lock is available right now.
    pub(super) fn read_blocking(&self) -> Option<OwnedReadGuard<ReplicatedState>> {
        self.engine.read_blocking()
    }

    /// Registers `ticket` for the reply to a blocking command, or returns the outcome as `Err` if there is one
    /// already. `None` if the engine lock is not available quickly.
    pub(super) fn await_reply_soon(
        &self,
        origin: CommandOrigin,
        ticket: &BatchTicket,
    ) -> Option<Result<(), BatchOutcome>> {
        Some(self.questions.put(&self.engine.read_soon()?.engine, origin, ticket))
    }

    /// Like `await_reply_soon`, but waits for the engine lock.
    pub(super) fn await_reply(
        &self,
        origin: CommandOrigin,
        ticket: &BatchTicket,
    ) -> Result<(), BatchOutcome> {
        self.questions.put(&self.engine.read().engine, origin, ticket)
    }

    fn hand_out(&self, late: Vec<LateReply>) {
        for LateReply { session, sequence, reply } in late {
            if let Some(ticket) = self.questions.take((session, sequence)) {
                ticket.sink.complete(ticket.number, BatchOutcome::Done(reply));
            }
        }
    }

    /// The index of the last entry that is applied. Takes no lock.
    pub(crate) fn index(&self) -> u64 {
        self.index.load(Ordering::Acquire)
    }

    /// Publishes `index` as the last applied index.
    fn arrive(&self, index: u64) {
        self.index.store(index, Ordering::Release);
        self.moved.notify_waiters();
    }

    /// Waits until the log is applied up to `index`.
    pub(super) async fn reached(&self, index: u64) {
        loop {
            let moved = self.moved.notified();
            if self.index() >= index {
                return;
            }
            moved.await;
        }
    }

    /// The proxies' open requests for the replies to blocking commands.
    pub(super) fn questions(&self) -> &LateReplyRequests {
        &self.questions
    }

    /// Runs `look` on the open requests and the engine, while no entry can be applied.
    pub(super) fn with_waiters<R>(&self, look: impl FnOnce(&LateReplyRequests, &Engine) -> R) -> R {
        look(&self.questions, &self.engine.read().engine)
    }

    /// Ends the subscriptions of all trackers.
    pub(super) fn end_tracking(&self) {
        self.trackers.take().iter().for_each(|tracker| tracker.ended());
    }

    /// The subscribers to key changes, for client-side caching.
    pub(super) fn trackers(&self) -> &Trackers {
        &self.trackers
    }

    /// The read-only scripts that this replica runs outside the log.
    pub(super) fn scripts(&self) -> &ReadOnlyScripts {
        &self.scripts
    }

    /// See [`Engine::begin_copy`] and [`Engine::limit_copy`].
    pub(super) fn begin_copy(
        &self,
        database: DatabaseId,
        slot_version: u64,
        slots: &BTreeSet<Slot>,
        retained_bytes_max: usize,
    ) -> Option<ExportHandle> {
        let engine = &mut self.engine.write().engine;
        self.generation()?;
        let copying = engine.begin_copy(database, slot_version, slots, random::next_u64())?;
        engine.limit_copy(&copying, retained_bytes_max);
        Some(copying)
    }

    /// See [`Engine::copy_position`]. All positions are of one entry.
    pub(super) fn copy_positions(&self, copies: &[super::export::CopyScope]) -> Vec<Option<ExportHandle>> {
        let engine = &self.engine.write().engine;
        copies
            .iter()
            .map(|copy| engine.copy_position(copy.database, copy.slot_version, &copy.slots))
            .collect()
    }

    /// See [`Engine::copied`].
    pub(super) fn copied(&self, copying: &ExportHandle) -> Result<Option<ExportChunk>, ExportLost> {
        self.engine.write().engine.copied(copying, EXPORT_CHUNK_BYTES)
    }

    /// See [`Engine::end_copy`].
    pub(super) fn end_copy(&self, number: u64) {
        let ended = self.engine.write().engine.end_copy(number);
        if !ended.is_empty() {
            blocking::discard(ended);
        }
    }

    /// See [`Engine::begin_export`].
    pub(super) fn begin_export(&self, database: DatabaseId) -> Option<ExportHandle> {
        let engine = &mut self.engine.write().engine;
        self.generation().and_then(|_| engine.begin_export(database, random::next_u64()))
    }

    pub(super) fn consistency(&self) -> &ReplicaConsistency {
        &self.consistency
    }

    pub(super) fn digest(&self) -> (u64, u128) {
        let state = self.engine.read();
        (state.applied, state.engine.digest())
    }

    /// The shard's time.
    pub(super) fn clock(&self) -> &ShardClock {
        &self.clock
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// The cooldowns of databases after heavy work.
    pub(super) fn fairness(&self) -> &Fairness {
        &self.fairness
    }

    /// See [`Engine::describe`].
    pub(super) fn describe<'d>(&self, databases: impl Iterator<Item = (DatabaseId, &'d str, usize)>) {
        let engine = &mut self.engine.write().engine;
        databases.for_each(|(database, name, user_bytes)| engine.describe(database, name, user_bytes));
        self.note_memory(engine);
    }

    /// See [`Engine::count_indexes`].
    pub(super) fn count_indexes(&self, database: DatabaseId) {
        let engine = &mut self.engine.write().engine;
        engine.count_indexes(database);
        self.note_memory(engine);
        // A build grows without any entry, whose proposal would evict.
        if engine.over_limit().any(|over| over == database) {
            self.memory.node().signal_pressure();
        }
    }

    /// Runs `look` under the engine's read lock. It must be quick, since no entry is applied meanwhile.
    pub(super) fn with_engine<R>(&self, look: impl FnOnce(&Engine) -> R) -> R {
        // The next entry must wait for a running script anyway.
        let beside_script = || {
            if self.scripts.running().is_idle() {
                None
            } else {
                self.engine.read_ahead_of_writer(Duration::ZERO)
            }
        };
        look(&self.engine.read_soon().or_else(beside_script).unwrap_or_else(|| self.engine.read()).engine)
    }

    /// Like `with_engine`, but returns `None` if a long command holds the engine.
    pub(super) fn try_with_engine<R>(&self, look: impl FnOnce(&Engine) -> R) -> Option<R> {
        Some(look(&self.engine.read_soon()?.engine))
    }

    /// The engine, also beside a long read for which an entry waits. `None` if a write holds it for `timeout`.
    pub(super) fn engine_beside_reads(&self, timeout: Duration) -> Option<MappedRwLockReadGuard<'_, Engine>> {
        let state = self.engine.read_soon().or_else(|| self.engine.read_ahead_of_writer(timeout))?;
        Some(RwLockReadGuard::map(state, |state| &state.engine))
    }

    /// See [`LazyFreeCounters::counts`].
    pub(super) fn freed_values(&self) -> (u64, u64) {
        self.freeing.counts()
    }

    /// The time spent applying entries.
    pub(super) fn busy(&self) -> &BusyTime {
        &self.busy
    }

    /// Applies an entry that has arrived at `begun`, and charges a long one to its database.
    fn apply_to(&self, engine: &mut Engine, index: u64, payload: &Bytes, begun: Instant) -> Applied {
        let mut long = None;
        let applied = match engine.effort_of_entry(payload) {
            ExpectedCost::Short => engine.apply(index, payload),
            cost => {
                // Timed from here: the wait for the lock is the cost of another command.
                long = engine.costliest_database(payload).map(|database| (database, Instant::now()));
                let mut apply = || self.fairness.long_commands.timed(|| engine.apply(index, payload));
                // Most scripts are shorter than a change of threads. The others leave the worker by themselves.
                if cost == ExpectedCost::Script { apply() } else { self.engine.take_long(apply) }
            }
        };
        let applied = applied.unwrap_or_else(|error| stop_at(self.shard, index, &error));
        if applied.overrun && long.is_none() {
            long = engine.costliest_database(payload).map(|database| (database, begun));
        }
        if let Some((database, since)) = long {
            self.fairness.note_long_entry(database, since.elapsed(), &applied, engine);
        }
        applied
    }

    #[inline]
    fn keep_within_cache(&self, engine: &mut Engine) {
        self.empty_cache.drop_keys(engine);
        if let Some(spill) = self.spilled() {
            let freed = self.trim(spill, engine);
            if !freed.is_empty() {
                blocking::discard(freed);
            }
        }
    }

    /// When the next key expires or other timed work is due, in milliseconds since 1970.
    pub(super) fn next_due_ms(&self) -> Option<u64> {
        Some(self.next_due_ms.load(Ordering::Acquire)).filter(|at| *at != NEVER_DUE)
    }

    /// Waits until `next_due_ms` moves to an earlier time.
    pub(super) async fn due_moved(&self) {
        self.due_moved.notified().await;
    }

    fn note_due(&self, next: Option<u64>) {
        let next = next.unwrap_or(NEVER_DUE);
        if next < self.next_due_ms.swap(next, Ordering::AcqRel) {
            self.due_moved.notify_one();
        }
    }
}

/// Skipping an entry is safe only if every replica skips it, which none can know. This stops before the replicas diverge.
fn stop_at(shard: ShardId, index: u64, error: &entry::CorruptEntry) -> ! {
    if *error == entry::CorruptEntry::Unreadable {
        // A bad disk is no bug, so this bypasses the panic hook.
        std::panic::resume_unwind(Box::new(error.to_string()));
    }
    panic!("shard {shard}: entry {index} cannot be applied: {error}")
}

fn warn_if_slow(shard: ShardId, index: u64, payload: &Bytes, took: Duration) {
    if took > SLOW_ENTRY_THRESHOLD {
        tracing::warn!(%shard, index, ?took, commands = entry::describe(payload), "slow log entry");
    }
}

impl StateMachine for ShardState {
    fn owners(&self, payload: &[u8]) -> Vec<meridian_topology::OwnedBytes> {
        entry::owners(payload)
    }

    fn format_of(&self, payload: &[u8]) -> Option<Format> {
        entry::format_of(payload)
    }

    fn sent_abroad(&self, database: DatabaseId, bytes: usize) {
        self.served.get().inspect(|served| served.add_region_bytes(database, bytes as u64));
    }

    fn apply(&self, index: u64, payload: &Bytes) -> ProposalReply {
        let corrupted = corrupted(payload);
        let payload = corrupted.as_ref().unwrap_or(payload);
        let begun = Instant::now();
        let mut spooler = None;
        let reads = self.scripts.due(payload, &self.engine);
        let work;
        let mut worked;
        let (mut outcome, late, lazy_free, next_due) = {
            let mut state = self.engine.write();
            let _whole = self.engine.keep_whole();
            let locked_at = Instant::now();
            state.applied = index;
            let engine = &mut state.engine;
            // A tracker added after this point needs no invalidations for this entry: its reads already see the
            // effects.
            engine.collect_effects(self.trackers.any());
            let durability = engine.durability();
            let applied = self.paying_for_disk(engine, |engine| self.apply_to(engine, index, payload, begun));
            if engine.durability() != durability {
                self.durability.set(engine.durability());
            }
            self.consistency.applied(index, engine);
            if applied.check.is_some_and(|id| !self.consistency.begin_check(id, engine)) {
                self.indexes.audit();
            }
            self.indexes.wake(applied.reindex);
            if let Some(backlogs) = self.backlogs()
                && !applied.changes.is_empty()
            {
                backlogs.applied(engine, &applied.changes);
            }
            if engine.archive().is_on() || engine.archive().scope_index == index {
                spooler = self.spooler().inspect(|spooler| spooler.applied(engine, applied.changes));
            }
            self.keep_within_cache(engine);
            self.arrive(index);
            self.clock.applied(&state.engine);
            self.note_memory(&state.engine);
            self.fairness.applied(index, applied.overrun.then(|| begun.elapsed()));
            self.questions.note(&state.engine);
            work = applied.work_by_database;
            worked = locked_at.elapsed();
            let Applied { sections, effects, .. } = applied;
            let outcome = AppliedEntry { sections, read: Vec::new(), effects, took: Duration::ZERO };
            (outcome, applied.late, applied.lazy_free, state.engine.next_due_ms())
        };
        // Invalidations must go out before any reply.
        self.trackers.invalidate(&outcome.effects);
        self.freeing.free(lazy_free);
        self.hand_out(late);
        self.note_due(next_due);
        if let Some(spooler) = spooler {
            spooler.write_if_due();
        }
        // Last, as it may take long.
        if let Some(reads) = reads {
            let state = self.engine.read();
            let locked_at = Instant::now();
            self.engine.take_long(|| self.scripts.read(&state, &self.fairness, reads, &mut outcome));
            worked += locked_at.elapsed();
        }
        outcome.took = begun.elapsed();
        self.busy.add(worked, &work);
        warn_if_slow(self.shard, index, payload, outcome.took);
        Box::new(outcome)
    }

    /// A tick is not urgent. Blocked clients that wait for time to pass are served by it, and just wait slightly
    /// longer.
    fn may_wait(&self, payload: &Bytes) -> bool {
        entry::is_tick(payload)
    }

    fn resumption(&self, term: u64) -> Option<Bytes> {
        Some(durability::resumption(term))
    }

    fn applied_other(&self, index: u64) {
        let mut state = self.engine.write();
        state.applied = index;
        self.consistency.applied(index, &state.engine);
        self.arrive(index);
    }

    fn begin_snapshot(&self) -> Box<dyn SnapshotSource> {
        self.snapshot_source()
    }

    fn backpressure(&self, index: u64, payload: &Bytes) -> Option<BoxFuture<'static, ()>> {
        self.wait_for_disk(index, payload)
    }

    fn prepare(&self, index: u64, payload: &Bytes) {
        self.fetch_ahead(index, payload);
    }

    fn expansion(&self, snapshot: u128, first_chunk: &[u8]) -> io::Result<Option<Expansion>> {
        self.expand(snapshot, first_chunk)
    }

    fn restore(&self, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> io::Result<()> {
        self.replace_engine(chunks)
    }
}

/// The result of applying an entry.
pub(super) struct AppliedEntry {
    /// The outcome of every section, in order.
    pub(super) sections: Vec<SectionResult>,
    /// The outcomes of reads that only this replica executed, each with the position of its placeholder section.
    pub(super) read: Vec<(usize, BatchOutcome)>,
    pub(super) effects: Vec<Effect>,
    /// How long applying took.
    pub(super) took: Duration,
}

#[cfg(test)]
mod tests {
    use meridian_engine::entry::{Builder, Header};

    use super::*;

    #[test]
    fn a_read_is_not_answered_before_the_entry_that_it_must_include() {
        let state = ShardState::new(ShardId(1), 7, Arc::default(), Arc::default());
        let waits = || {
            let attempt = state.read(
                DatabaseId::DEFAULT,
                1,
                2,
                (Moment::LastEntry, ColdKeys::Unknown),
                &[],
                &mut Vec::new(),
            );
            matches!(attempt, ReadAttempt::Busy)
        };
        for index in 1..=2 {
            assert!(waits());
            state.apply(index, &Builder::new(Header { time_ms: index, seed: 0 }).finish());
        }
        assert!(!waits());
    }

    #[test]
    fn a_restored_replica_knows_which_entry_its_state_belongs_to() {
        let first = ShardState::new(ShardId(1), 7, Arc::default(), Arc::default());
        for index in 1..=3 {
            first.apply(index, &Builder::new(Header { time_ms: index, seed: 0 }).finish());
        }
        let mut walk = first.begin_snapshot();
        let mut chunks =
            std::iter::from_fn(|| walk.next_chunk().unwrap()).map(|chunk| Ok(Bytes::from(chunk)));
        let second = ShardState::new(ShardId(1), 7, Arc::default(), Arc::default());
        second.restore(&mut chunks).unwrap();
        assert_eq!(second.digest(), first.digest());
        assert_eq!(second.digest().0, 3);
    }
}
