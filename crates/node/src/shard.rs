//! Executes proxies' commands on one replica of a shard.
//!
//! Writes wait in a bounded queue until the [`proposer`] packs them into a log entry. Reads bypass the log: the leader
//! serves them from the applied state while it holds its lease. If the lease is in doubt, or a key has expired since
//! the last entry, a read goes through the log too, behind the commands queued before it. So commands execute in the
//! order in which a proxy sent them. Long reads run on a thread of their own.

pub(crate) mod archive;
pub(crate) mod backlog;
mod blocked_clients;
mod claims;
mod clock;
mod cold_reads;
pub(crate) mod consistency;
mod corruption;
pub(crate) mod databases;
mod disk_turns;
mod disk_waits;
mod dry_run;
mod durability;
mod engine_lock;
mod evictions;
pub(crate) mod export;
mod fairness;
pub(crate) mod figures;
mod follower_read;
pub(crate) mod hashes;
mod index_status;
mod key_cache;
mod lazy_free;
pub(crate) mod load;
pub(crate) mod log_space;
mod long_read;
mod memory;
mod meter;
mod notifications;
mod proposer;
mod quorum_reads;
pub(crate) mod recovery;
mod resolver;
mod scripts;
pub(crate) mod search;
mod sizes;
pub(crate) mod slot_move;
pub(crate) mod spooler;
mod state;
mod statistics;
mod test_cache;
mod tracking;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use meridian_command::{EngineCommand, Protocol, wire};
use meridian_engine::{Moment, ReadError};
use meridian_proto::exec::{EndScriptsResponse, HotKeysRequest, HotKeysResponse};
use meridian_raft::{Group, Leadership};
use meridian_router::{
    PeerTable, ServedUsage, ShardStatistics,
    limits::PART_BYTES,
    local::{
        Batch, BatchOutcome, BatchTicket, FollowerReadReply, LocalReadReply, OutcomeSink, ReadBound,
        ReadPoint, Replica, Replicas, Tracker, may_block,
    },
    pubsub::Hub,
};
use meridian_topology::{DatabaseId, NodeId, ShardId, WrittenFormat};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::{activity::NodeActivity, health::clock::NodeClock, hot_keys::HotKeys};
pub use key_cache::{CacheSize, KeyCache};
pub use load::WriteStage;
pub use memory::NodeMemory;
use proposer::Proposer;
pub use resolver::resolve_transactions;
pub use state::ShardState;
use state::{ColdKeys, ReadAttempt};

/// A replica with its Raft group and its queue.
#[derive(derive_more::Debug)]
#[debug("Shard({id})")]
pub struct Shard {
    this: Weak<Shard>,
    id: ShardId,
    node: NodeId,
    state: Arc<ShardState>,
    group: Group,
    leadership: watch::Receiver<Leadership>,
    proposer: Arc<Proposer>,
    hub: Arc<Hub>,
    pub(crate) log_space: log_space::LogSpace,
    /// Set when a long read turned out to need the log, so that the next long read is queued instead.
    needs_tick: Arc<AtomicBool>,
    /// The format of the entries that this replica proposes.
    format: WrittenFormat,
    /// Why this replica's last upload to the archive has failed.
    archive_error: Mutex<Option<archive::UploadFailure>>,
    /// The cluster had an archive when the shard had neither a timeline nor any database but `default`.
    is_new_to_archive: AtomicBool,
    sizes: Mutex<Option<sizes::ListedSizes>>,
    figures: Mutex<figures::LastFigures>,
    dry_run_backoff: dry_run::DryRunBackoff,
    has_quorum_reads: AtomicBool,
    cold_reads: cold_reads::ColdReads,
}

impl Shard {
    /// Starts the proposal queue and background tasks for a replica on `node`. They end when the last handle is
    /// dropped. Entries are written in `format`, following its upgrades.
    pub fn start(
        id: ShardId,
        node: NodeId,
        state: Arc<ShardState>,
        group: Group,
        hub: Arc<Hub>,
        format: WrittenFormat,
    ) -> Arc<Shard> {
        state.questions().claims().follow(group.leadership());
        let proposer = Arc::new(Proposer::spawn(
            id,
            node,
            Arc::clone(&state),
            group.clone(),
            Arc::clone(&hub),
            format.clone(),
        ));
        let leadership = group.leadership();
        let shard = Arc::new_cyclic(|this| Shard {
            this: Weak::clone(this),
            id,
            node,
            state,
            group,
            leadership,
            proposer,
            hub,
            log_space: log_space::LogSpace::default(),
            needs_tick: Arc::default(),
            format,
            archive_error: Mutex::default(),
            is_new_to_archive: false.into(),
            sizes: Mutex::default(),
            figures: Mutex::default(),
            dry_run_backoff: dry_run::DryRunBackoff::default(),
            has_quorum_reads: false.into(),
            cold_reads: cold_reads::ColdReads::default(),
        });
        // Apply any quarantine before the replica serves its first read.
        shard.obey_verdict();
        tokio::spawn(consistency::obey_verdicts(Arc::downgrade(&shard)));
        tokio::spawn(tracking::while_leading(Arc::downgrade(&shard)));
        tokio::spawn(blocked_clients::supervise(Arc::downgrade(&shard)));
        tokio::spawn(scripts::end_without_lease(Arc::downgrade(&shard)));
        tokio::spawn(search::keep_current(Arc::downgrade(&shard.state)));
        tokio::spawn(state::spilling::supervise(Arc::downgrade(&shard.state), shard.group.clone()));
        shard
    }

    /// The shard's id.
    pub fn id(&self) -> ShardId {
        self.id
    }

    /// Its Raft group.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// Runs `look` on the applied state; `None` if a long command holds it.
    pub fn try_with_engine<R>(&self, look: impl FnOnce(&meridian_engine::Engine) -> R) -> Option<R> {
        self.state.try_with_engine(look)
    }

    /// The long executions since the last call. Those of the log are discarded unless `with_logged`.
    pub(crate) fn take_long_commands(
        &self,
        with_logged: bool,
    ) -> Vec<(DatabaseId, meridian_proto::activity::Timing)> {
        self.state.fairness().long_commands.take(with_logged)
    }

    /// Size of its newest snapshot on disk; 0 if there is none.
    pub fn snapshot_bytes(&self) -> u64 {
        self.group.status().snapshot_bytes
    }

    /// The shard's time as this replica knows it, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.state.now_ms()
    }

    pub(crate) fn state(&self) -> &Arc<ShardState> {
        &self.state
    }

    /// Bytes of the data in all replicas on this node that counts against `maxmemory`.
    pub fn node_data_bytes(&self) -> usize {
        self.state.memory().node().pinned_bytes()
    }

    /// The peak of `node_data_bytes` since the process started.
    pub fn node_data_bytes_peak(&self) -> usize {
        self.state.memory().node().peak()
    }

    /// The number of large values freed in the background since the replica started, and the number still pending.
    pub fn freed_values(&self) -> (u64, u64) {
        self.state.freed_values()
    }

    /// Bytes of data in this replica.
    pub fn data_bytes(&self) -> usize {
        self.state.memory().bytes()
    }

    /// About the bytes that its next snapshot writes.
    pub(crate) fn next_snapshot_bytes(&self) -> usize {
        let memory = self.state.memory();
        self.state.dirty_bytes().map_or(memory.bytes(), |dirty| memory.pinned_bytes().saturating_add(dirty))
    }

    /// See [`log_space::LogSpace::admit`].
    fn take_log_space(&self, batch: &mut Batch) -> Result<(), BatchOutcome> {
        let database = batch.database;
        // While a long command holds the engine, a write that slips through does less harm than a refused read.
        let may_write = |call: &wire::Record<'_>| {
            self.try_with_engine(|engine| engine.script_may_write(database, call)).unwrap_or(false)
        };
        self.log_space.admit(&mut batch.commands, may_write)
    }

    /// Kills the read-only scripts or functions of `database` that run on this replica, whether or not it leads.
    /// Returns whether there were any.
    pub fn end_scripts(&self, database: DatabaseId, functions: bool) -> bool {
        self.state.scripts().running().kill(database, functions)
    }

    /// Takes a heartbeat from the proxy of `session`, whose stream `sink` stands for.
    pub(crate) fn renew_claim(&self, session: u64, sink: Arc<dyn OutcomeSink>) {
        self.state.questions().claim(session, sink, claims::Heard::Alive);
    }

    /// Digest of the applied state and the log index it belongs to.
    pub fn digest(&self) -> (u64, u128) {
        self.state.digest()
    }

    /// See [`Replica::read`].
    #[inline]
    fn read_under_lease(
        &self,
        database: DatabaseId,
        slot_version: u64,
        cold: ColdKeys,
        commands: &[u8],
        replies: &mut Vec<u8>,
    ) -> LocalReadReply {
        let clock = self.state.clock();
        if !self.reads_by_lease() || !clock.is_known() {
            return self.read_without_lease(commands, replies);
        }
        if search::is_query(commands) {
            return self.query_inline(database, slot_version, commands, replies);
        }
        let start = replies.len();
        let min_index = self.group.announced_commit();
        let moment = Moment::Now(clock.now_ms());
        let answer = match self.state.read(
            database,
            slot_version,
            min_index,
            (moment, cold),
            commands,
            replies,
        ) {
            // Check the lease again: the process may have been paused during the read.
            ReadAttempt::Answered(Ok(looked)) if self.group.can_read() => {
                notifications::publish(&self.hub, &looked.effects);
                LocalReadReply::Done
            }
            ReadAttempt::Answered(Err(ReadError::Malformed | ReadError::NotARead)) => {
                LocalReadReply::Malformed
            }
            // A read of moved slots is queued too, so that the log redirects commands in their order of
            // arrival.
            ReadAttempt::Answered(
                Ok(_)
                | Err(ReadError::NeedsTick | ReadError::Moved | ReadError::Locked | ReadError::Unreadable),
            )
            | ReadAttempt::Busy
            | ReadAttempt::Learns => LocalReadReply::Queue,
            ReadAttempt::Cold => LocalReadReply::Cold,
            ReadAttempt::Long | ReadAttempt::Answered(Err(ReadError::Long))
                if self.needs_tick.swap(false, Ordering::Relaxed) =>
            {
                LocalReadReply::Queue
            }
            ReadAttempt::Long | ReadAttempt::Answered(Err(ReadError::Long)) => LocalReadReply::Slow,
        };
        if answer != LocalReadReply::Done {
            replies.truncate(start);
        }
        answer
    }
}

impl Replica for Shard {
    fn read(
        &self,
        database: DatabaseId,
        slot_version: u64,
        commands: &[u8],
        replies: &mut Vec<u8>,
    ) -> LocalReadReply {
        self.read_under_lease(database, slot_version, ColdKeys::Unknown, commands, replies)
    }

    fn dry_run(&self, database: DatabaseId, slot_version: u64, command: &[u8]) -> Option<Bytes> {
        self.answer_dry_run(database, slot_version, command)
    }

    fn search(
        &self,
        database: DatabaseId,
        slot_version: u64,
        asked: meridian_search::ShardRequest<'_>,
        request: &meridian_search::Request<'_>,
    ) -> Option<meridian_search::Part> {
        self.search_inline(database, slot_version, asked, request)
    }

    fn read_blocking(&self, batch: Batch) -> Result<(), BatchOutcome> {
        if !self.state.clock().is_known() {
            return self.enqueue(batch);
        }
        // Take the lock before any later command is queued, so that no later command sees an older state than this
        // read.
        let Some(guard) = self.state.read_blocking() else { return self.enqueue(batch) };
        tokio::spawn(long_read::LongRead::new(self, batch, guard).run());
        Ok(())
    }

    fn read_cold(&self, batch: Batch) -> Result<(), BatchOutcome> {
        self.begin_cold_read(batch)
    }

    fn has_cold_reads(&self, lane: u32) -> bool {
        self.cold_reads.has_lane(lane)
    }

    fn follower_read(
        &self,
        database: DatabaseId,
        wanted: ReadBound,
        commands: &[u8],
        replies: &mut Vec<u8>,
    ) -> FollowerReadReply {
        self.answer_follower_read(database, wanted, ColdKeys::Unknown, commands, replies)
    }

    fn follower_read_soon(
        self: Arc<Self>,
        database: DatabaseId,
        wanted: ReadBound,
        commands: Bytes,
    ) -> BoxFuture<'static, Option<(Bytes, ReadPoint)>> {
        self.await_follower_read(database, wanted, commands)
    }

    fn enqueue(&self, mut batch: Batch) -> Result<(), BatchOutcome> {
        if batch.commands.len() > PART_BYTES
            || !meridian_engine::entry::check_commands(&batch.commands, batch.count)
        {
            return Err(BatchOutcome::Malformed);
        }
        let Leadership { leader, candidate, .. } = *self.leadership.borrow();
        if leader.or(candidate) != Some(self.node) {
            return Err(BatchOutcome::NotLeader(leader));
        }
        if self.awaits_archive(batch.database) {
            return Err(BatchOutcome::Busy);
        }
        let first = wire::commands(&batch.commands).next();
        match first {
            Some(EngineCommand::QueryIndex) => return self.spawn_query(batch),
            Some(EngineCommand::SetCatalog | EngineCommand::CopyCatalog) => {
                self.state.indexes.note_edit(batch.database)
            }
            _ => {}
        }
        if batch.session != 0 {
            self.take_log_space(&mut batch)?;
            if may_block(batch.count, &batch.commands) {
                let heard = if meridian_engine::is_resent(&batch.commands) {
                    claims::Heard::Resent
                } else {
                    claims::Heard::Command { now_ms: self.now_ms() }
                };
                self.state.questions().claim(batch.session, Arc::clone(&batch.ticket.sink), heard);
            }
        }
        self.proposer.push(batch).map_err(|_| BatchOutcome::Busy)
    }

    fn await_reply(&self, session: u64, sequence: u64, ticket: BatchTicket) -> Result<(), BatchOutcome> {
        if !self.group.can_read() {
            let leader = self.leadership.borrow().leader;
            return Err(BatchOutcome::NotLeader(leader.filter(|leader| *leader != self.node)));
        }
        let origin = (session, sequence);
        let group = self.group.clone();
        let checked = move |outcome| match outcome {
            // A replica without the lease may be stale, and miss a blocked client that the leader has.
            BatchOutcome::WaiterUnknown if !group.can_read() => BatchOutcome::NotLeader(None),
            outcome => outcome,
        };
        if let Some(asked) = self.state.await_reply_soon(origin, &ticket) {
            return asked.map_err(checked);
        }
        // Wait for the engine on another thread: the caller holds locks that other tasks need meanwhile.
        let state = Arc::clone(&self.state);
        tokio::task::spawn_blocking(move || {
            if let Err(outcome) = state.await_reply(origin, &ticket) {
                ticket.sink.complete(ticket.number, checked(outcome));
            }
        });
        Ok(())
    }

    fn track(&self, tracker: Arc<dyn Tracker>) -> Result<(), Option<NodeId>> {
        self.state.trackers().add(Arc::clone(&tracker));
        // Check after adding, so that any later loss of leadership ends the subscription.
        self.leads().inspect_err(|_| self.state.trackers().remove(&tracker))
    }

    fn untrack(&self, tracker: &Arc<dyn Tracker>) {
        self.state.trackers().remove(tracker);
    }

    fn index(&self) -> u64 {
        self.state.index()
    }

    fn is_memory_full(&self) -> bool {
        self.state.is_memory_full() && self.group.can_propose()
    }

    fn leads(&self) -> Result<(), Option<NodeId>> {
        // A partitioned leader refuses proposals. Do not name it as the leader, or the proxy would retry here in a
        // tight loop.
        if self.group.can_propose() {
            return Ok(());
        }
        let leader = self.leadership.borrow().leader;
        Err(leader.filter(|leader| *leader != self.node))
    }

    fn leader_changes(&self) -> watch::Receiver<Option<NodeId>> {
        let mut leadership = self.group.leadership();
        let named = |now: &Leadership| now.leader.or(now.candidate);
        let (sender, receiver) = watch::channel(named(&leadership.borrow()));
        tokio::spawn(async move {
            while leadership.changed().await.is_ok() {
                let leader = named(&leadership.borrow_and_update());
                if sender.send(leader).is_err() {
                    return;
                }
            }
        });
        receiver
    }
}

/// The replicas on this node.
#[derive(Debug, Default)]
pub struct Shards {
    shards: RwLock<BTreeMap<ShardId, Arc<Shard>>>,
    hub: Arc<Hub>,
    memory: Arc<NodeMemory>,
    pub(crate) key_cache: Arc<KeyCache>,
    /// The size of the volume of the data directory; 0 if that is unknown.
    volume_bytes: u64,
    format: WrittenFormat,
    clock: Arc<NodeClock>,
    pub(crate) peer_table: OnceLock<Arc<PeerTable>>,
    served: Arc<ServedUsage>,
    hot_keys: Arc<HotKeys>,
    activity: NodeActivity,
    backlogs: Arc<backlog::NodeBacklogs>,
    spool_memory: Arc<spooler::SpoolMemory>,
    pub(crate) gauge: Mutex<meridian_meta::gauge::NodeGauge>,
    /// Changed only under the lock of `shards`, so that a new replica cannot miss a change.
    has_quorum_reads: AtomicBool,
}

impl Shards {
    /// No replicas yet. Their files will lie on a volume of `volume_bytes`.
    pub(crate) fn new(limits: crate::LogLimits, volume_bytes: u64) -> Shards {
        let format = WrittenFormat::default();
        Shards {
            backlogs: Arc::new(backlog::NodeBacklogs::new(limits.backlog_bytes)),
            spool_memory: Arc::new(spooler::SpoolMemory::new(limits.spool_bytes)),
            key_cache: KeyCache::new(limits.key_cache, format.clone()),
            volume_bytes,
            format,
            ..Shards::default()
        }
    }

    /// The memory used by the data of all replicas.
    pub fn memory(&self) -> &Arc<NodeMemory> {
        &self.memory
    }

    /// Whether the node is over `maxmemory` with nothing to evict. A new shard may not have that setting yet.
    pub(crate) fn has_no_room(&self) -> bool {
        let mut limited = self.all();
        limited.retain(|shard| shard.state.memory_limit().is_some());
        !limited.is_empty() && limited.iter().all(|shard| shard.state.is_memory_full())
    }

    /// The format that this node currently writes.
    pub fn format(&self) -> &WrittenFormat {
        &self.format
    }

    /// The cluster time, which the shards' clocks follow.
    pub fn clock(&self) -> &Arc<NodeClock> {
        &self.clock
    }

    /// The changes that the replicas keep for feeds.
    pub fn backlogs(&self) -> &Arc<backlog::NodeBacklogs> {
        &self.backlogs
    }

    /// The memory of the changes that wait for the archive.
    pub(crate) fn spool_memory(&self) -> &Arc<spooler::SpoolMemory> {
        &self.spool_memory
    }

    /// The recent activity of this node and of the proxies that report to it.
    pub(crate) fn activity(&self) -> &NodeActivity {
        &self.activity
    }

    /// This node's hot key counters.
    pub(crate) fn hot_keys(&self) -> &Arc<HotKeys> {
        &self.hot_keys
    }

    /// The replica of a shard, if this node has one.
    pub fn get(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.shards.read().get(&shard).cloned()
    }

    /// Adds a replica.
    pub fn insert(&self, shard: Arc<Shard>) {
        let mut shards = self.shards.write();
        shard.has_quorum_reads.store(self.has_quorum_reads.load(Ordering::Relaxed), Ordering::Relaxed);
        shards.insert(shard.id(), shard);
    }

    /// Removes a replica.
    pub fn remove(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.shards.write().remove(&shard)
    }

    /// Calls [`Shard::end_scripts`] on all replicas, and looks for a script that cannot be killed.
    pub fn end_scripts(&self, database: DatabaseId, functions: bool) -> EndScriptsResponse {
        let ended = self.all().iter().filter(|shard| shard.end_scripts(database, functions)).count() > 0;
        // A follower may still run a script whose client has its reply.
        let has_unkillable =
            self.led().iter().any(|shard| shard.state.scripts().running().has_unkillable(database));
        EndScriptsResponse { ended, has_unkillable }
    }

    /// The replicas that lead their shards.
    pub(crate) fn led(&self) -> Vec<Arc<Shard>> {
        self.shards.read().values().filter(|shard| shard.leads().is_ok()).cloned().collect()
    }

    /// All replicas, in order of their shard's number.
    pub fn all(&self) -> Vec<Arc<Shard>> {
        self.shards.read().values().cloned().collect()
    }
}

impl Replicas for Shards {
    fn replica(&self, shard: ShardId) -> Option<Arc<dyn Replica>> {
        self.get(shard).map(|shard| shard as Arc<dyn Replica>)
    }

    fn hub(&self) -> Arc<Hub> {
        Arc::clone(&self.hub)
    }

    fn end_scripts(&self, database: DatabaseId, functions: bool) -> EndScriptsResponse {
        Shards::end_scripts(self, database, functions)
    }

    fn running_function(&self, database: DatabaseId, protocol: Protocol) -> Option<Vec<u8>> {
        let stats = |shard: &Arc<Shard>| {
            // A deposed leader runs its function for another second, with libraries that may be stale.
            let had_lease = shard.group.can_read();
            let stats = shard.state.scripts().running().function_stats(database, shard.now_ms(), protocol);
            if had_lease && shard.group.can_read() { stats } else { None }
        };
        self.all().iter().find_map(stats)
    }

    fn hot_keys(&self, request: HotKeysRequest) -> HotKeysResponse {
        self.hot_keys.order(request)
    }

    fn data_bytes(&self) -> u64 {
        self.memory.bytes().saturating_sub(self.key_cache.cold_totals().0) as u64
    }

    fn statistics(&self, databases: &[DatabaseId]) -> Vec<ShardStatistics> {
        self.led().iter().filter_map(|shard| shard.statistics(databases)).collect()
    }

    fn peer_table(&self) -> Option<Arc<PeerTable>> {
        self.peer_table.get().cloned()
    }

    fn served(&self) -> Arc<ServedUsage> {
        Arc::clone(&self.served)
    }

    fn clock_offset_ms(&self) -> Option<i64> {
        self.clock.standing().borrow().offset_ms
    }
}
