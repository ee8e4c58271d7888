//! One replica of a shard, as proxies see it: commands go in, replies come out.
//!
//! Writes wait in a bounded queue until the [`proposer`] packs all that has gathered into one log entry. Reads skip the
//! log: the leader answers them from the applied state while its lease holds. What cannot be answered that way (the
//! lease is in doubt, or a key falls due between the last entry and now) goes through the log as well, behind what was
//! queued before it, so that the order in which a proxy sends is the order in which commands are executed. Reads that take
//! long have a thread of their own.

mod blocked_clients;
mod clock;
pub(crate) mod consistency;
mod corruption;
pub(crate) mod databases;
mod engine_lock;
mod evictions;
pub(crate) mod export;
mod fairness;
mod follower_read;
pub(crate) mod hashes;
mod lazy_free;
pub(crate) mod load;
mod long_read;
mod memory;
pub(crate) mod migration;
mod notifications;
mod proposer;
mod scripts;
mod state;
mod tracking;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use meridian_command::{EngineCommand, Flags, Route, wire};
use meridian_engine::{Moment, ReadError, Stats};
use meridian_proto::exec::{HotKeysRequest, HotKeysResponse};
use meridian_raft::{Group, Leadership};
use meridian_router::{
    CrossSlotWarnings, ServedUsage, ShardStatistics,
    limits::PART_BYTES,
    local::{Batch, FollowerReadReply, Outcome, LocalReadReply, Replica, Replicas, ReadPoint, BatchTicket, Tracker, ReadBound},
    pubsub::Hub,
};
use meridian_topology::{DatabaseId, NodeId, ShardId, WrittenFormat};
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::{grpc::exec, health::clock::NodeClock, hot_keys::HotKeys};
pub use load::WritePart;
pub use memory::NodeMemory;
use proposer::Proposer;
use state::ReadAttempt;
pub use state::ShardState;

/// There is room for whatever comes.
const UNLIMITED_ROOM: u64 = u64::MAX;

/// A replica with its Raft group and its queue.
pub struct Shard {
    id: ShardId,
    node: NodeId,
    state: Arc<ShardState>,
    group: Group,
    leadership: watch::Receiver<Leadership>,
    proposer: Arc<Proposer>,
    hub: Arc<Hub>,
    /// Bytes of commands that the log takes until it is looked at again.
    room: AtomicU64,
    /// When that is used up: bytes of one batch that it takes still, if its commands need no more memory.
    reserve: AtomicU64,
    /// What takes more than this is refused at once.
    largest: AtomicU64,
    /// A read that takes long has met what can only be answered in the log: the next one goes there.
    needs_tick: Arc<AtomicBool>,
    /// That of the entries that it proposes.
    format: WrittenFormat,
}

impl std::fmt::Debug for Shard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shard").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Shard {
    /// Whether the node is over `maxmemory` and this replica has nothing to evict, whether it leads or not.
    pub(crate) fn has_no_room(&self) -> bool {
        self.state.is_memory_full()
    }

    /// Puts a queue in front of a replica of `node`. Its task ends when the last handle is dropped. Entries are written in
    /// `format`, as it rises.
    pub fn start(
        id: ShardId,
        node: NodeId,
        state: Arc<ShardState>,
        group: Group,
        hub: Arc<Hub>,
        format: WrittenFormat,
    ) -> Arc<Shard> {
        let proposer = Arc::new(Proposer::spawn(
            id,
            node,
            Arc::clone(&state),
            group.clone(),
            Arc::clone(&hub),
            format.clone(),
        ));
        let leadership = group.leadership();
        let shard = Arc::new(Shard {
            id,
            node,
            state,
            group,
            leadership,
            proposer,
            hub,
            room: AtomicU64::new(UNLIMITED_ROOM),
            reserve: AtomicU64::new(UNLIMITED_ROOM),
            largest: AtomicU64::new(UNLIMITED_ROOM),
            needs_tick: Arc::default(),
            format,
        });
        // Before anybody reads it.
        shard.obey_verdict();
        tokio::spawn(consistency::obey_verdicts(Arc::downgrade(&shard)));
        tokio::spawn(tracking::while_leading(Arc::downgrade(&shard)));
        tokio::spawn(blocked_clients::supervise(Arc::downgrade(&shard)));
        tokio::spawn(scripts::end_without_lease(Arc::downgrade(&shard)));
        shard
    }

    /// Its number.
    pub fn id(&self) -> ShardId {
        self.id
    }

    /// Its Raft group.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// What the applied state holds.
    pub fn stats(&self) -> Stats {
        self.state.stats()
    }

    /// Size of its newest snapshot on disk; 0 if there is none.
    pub fn snapshot_bytes(&self) -> u64 {
        self.group.status().snapshot_bytes
    }

    /// The shard's time as this replica knows it, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.state.clock().now_ms()
    }

    /// Bytes of data on its node, that of all replicas there.
    pub fn node_data_bytes(&self) -> usize {
        self.state.memory().node().bytes()
    }

    /// The most that these have been since the process started.
    pub fn node_data_bytes_peak(&self) -> usize {
        self.state.memory().node().peak()
    }

    /// Large values that were freed in the background since the replica started, and those that are not yet.
    pub fn freed_values(&self) -> (u64, u64) {
        self.state.freed_values()
    }

    /// Bytes of data that it holds.
    pub fn data_bytes(&self) -> usize {
        self.state.memory().bytes()
    }

    /// Says what the log has room for: so many bytes until this is called again, and more only in batches of `reserve` bytes
    /// whose commands need no more memory. `None`: there is room for everything.
    ///
    /// What finds no room waits, as another node may soon lead or a snapshot make some, unless it takes more than `largest`:
    /// that is refused.
    pub fn limit_log_space(&self, room: Option<u64>, reserve: u64, largest: u64) {
        self.reserve.store(reserve, Ordering::Relaxed);
        self.largest.store(largest, Ordering::Relaxed);
        self.room.store(room.unwrap_or(UNLIMITED_ROOM), Ordering::Relaxed);
    }

    fn check_room(&self, commands: &[u8]) -> Result<(), Outcome> {
        if self.room.load(Ordering::Relaxed) == UNLIMITED_ROOM {
            return Ok(());
        }
        let bytes = commands.len() as u64;
        let fits = bytes <= self.largest.load(Ordering::Relaxed);
        // The last batch may take more than is left of the share.
        let take = |room: u64| (room > 0 && fits).then(|| room.saturating_sub(bytes));
        if self.room.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
            || bytes <= self.reserve.load(Ordering::Relaxed) && wire::commands(commands).all(needs_no_memory)
        {
            return Ok(());
        }
        Err(if fits { Outcome::Busy } else { Outcome::DiskFull })
    }

    /// Ends the scripts or functions that run without writing here, whether or not this node leads. Whether there are any.
    pub fn end_scripts(&self, database: DatabaseId, functions: bool) -> bool {
        self.state.scripts().running().kill(database, functions)
    }

    /// Digest of the applied state and the log index it belongs to.
    pub fn digest(&self) -> (u64, u128) {
        self.state.digest()
    }
}

/// Whether a command frees memory, or takes none at least. Of scripts and transactions nobody knows before they run.
fn needs_no_memory(command: EngineCommand) -> bool {
    let spec = command.spec();
    !spec.flags.contains(Flags::DENYOOM)
        && spec.route != Route::Script
        && !matches!(command, EngineCommand::ExecuteAll | EngineCommand::ExecuteOnce)
}

impl Replica for Shard {
    fn read(
        &self,
        database: DatabaseId,
        slot_version: u64,
        commands: &[u8],
        replies: &mut Vec<u8>,
    ) -> LocalReadReply {
        let clock = self.state.clock();
        if !self.group.can_read() || !clock.is_known() {
            return LocalReadReply::Queue;
        }
        let start = replies.len();
        let answer =
            match self.state.read(database, slot_version, Moment::Now(clock.now_ms()), commands, replies) {
                // A paused process may wake up here: what was read counts only if the lease still holds.
                ReadAttempt::Answered(Ok(looked)) if self.group.can_read() => {
                    notifications::publish(&self.hub, &looked.effects);
                    LocalReadReply::Done
                }
                ReadAttempt::Answered(Err(ReadError::Malformed | ReadError::NotARead)) => {
                    LocalReadReply::Malformed
                }
                // Where else the database is served, the log tells in the order in which commands came.
                ReadAttempt::Answered(Ok(_) | Err(ReadError::NeedsTick | ReadError::Moved))
                | ReadAttempt::Busy
                | ReadAttempt::Learns => LocalReadReply::Queue,
                ReadAttempt::Long | ReadAttempt::Answered(Err(ReadError::Long))
                    if self.needs_tick.swap(false, Ordering::Relaxed) =>
                {
                    LocalReadReply::Queue
                }
                ReadAttempt::Long | ReadAttempt::Answered(Err(ReadError::Long)) => LocalReadReply::Aside,
            };
        if answer != LocalReadReply::Done {
            replies.truncate(start);
        }
        answer
    }

    fn read_aside(&self, batch: Batch) -> Result<(), Outcome> {
        if !self.state.clock().is_known() {
            return self.enqueue(batch);
        }
        // Taken before anything that comes later is queued: so that does not see an older state than this does.
        let Some(turn) = self.state.read_aside() else { return self.enqueue(batch) };
        tokio::spawn(long_read::LongRead::new(self, batch, turn).run());
        Ok(())
    }

    fn follower_read(
        &self,
        database: DatabaseId,
        wanted: ReadBound,
        commands: &[u8],
        replies: &mut Vec<u8>,
    ) -> FollowerReadReply {
        self.answer_follower_read(database, wanted, commands, replies)
    }

    fn read_near_soon(
        self: Arc<Self>,
        database: DatabaseId,
        wanted: ReadBound,
        commands: Bytes,
    ) -> BoxFuture<'static, Option<(Bytes, ReadPoint)>> {
        self.await_follower_read(database, wanted, commands)
    }

    fn enqueue(&self, batch: Batch) -> Result<(), Outcome> {
        if !meridian_engine::entry::check_commands(&batch.commands, batch.count) {
            return Err(Outcome::Malformed);
        }
        let leader = self.leadership.borrow().leader;
        if leader != Some(self.node) {
            return Err(Outcome::NotLeader(leader));
        }
        if batch.commands.len() > PART_BYTES {
            // Only proxies that do not know the limit send it; of all outcomes they know, only this one makes them give up.
            tracing::warn!(bytes = batch.commands.len(), "refused: too large for an entry of the log");
            return Err(Outcome::DiskFull);
        }
        if batch.session != 0 {
            self.check_room(&batch.commands)?;
        }
        self.proposer.push(batch).map_err(|_| Outcome::Busy)
    }

    fn await_reply(&self, session: u64, sequence: u64, ticket: BatchTicket) -> Result<(), Outcome> {
        if !self.group.can_read() {
            let leader = self.leadership.borrow().leader;
            return Err(Outcome::NotLeader(leader.filter(|leader| *leader != self.node)));
        }
        let (origin, group) = ((session, sequence), self.group.clone());
        let checked = move |outcome| match outcome {
            // A replica that is behind knows nothing of a waiter that the others have.
            Outcome::WaiterUnknown if !group.can_read() => Outcome::NotLeader(None),
            outcome => outcome,
        };
        if let Some(asked) = self.state.await_reply_soon(origin, &ticket) {
            return asked.map_err(checked);
        }
        // Whoever asks has locks of its own, which others need meanwhile.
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
        // Asked afterwards: whoever stops leading from here on ends it.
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
        // A leader that is cut off refuses proposals: whoever came back to it at once would go in circles.
        if self.group.can_propose() {
            return Ok(());
        }
        let leader = self.leadership.borrow().leader;
        Err(leader.filter(|leader| *leader != self.node))
    }

    fn leader_changes(&self) -> watch::Receiver<Option<NodeId>> {
        let mut leadership = self.group.leadership();
        let (sender, receiver) = watch::channel(leadership.borrow().leader);
        tokio::spawn(async move {
            while leadership.changed().await.is_ok() {
                let leader = leadership.borrow_and_update().leader;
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
    format: WrittenFormat,
    clock: Arc<NodeClock>,
    cross_slot: Arc<CrossSlotWarnings>,
    served: Arc<ServedUsage>,
    hot_keys: Arc<HotKeys>,
}

impl Shards {
    /// What their data takes.
    pub fn memory(&self) -> &Arc<NodeMemory> {
        &self.memory
    }

    /// What this node writes by now.
    pub fn format(&self) -> &WrittenFormat {
        &self.format
    }

    /// The cluster's time, by which they go.
    pub fn clock(&self) -> &Arc<NodeClock> {
        &self.clock
    }

    /// What is used most of the keys here.
    pub(crate) fn hot_keys(&self) -> &Arc<HotKeys> {
        &self.hot_keys
    }

    /// The replica of a shard, if this node has one.
    pub fn get(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.shards.read().get(&shard).cloned()
    }

    /// Adds a replica.
    pub fn insert(&self, shard: Arc<Shard>) {
        self.shards.write().insert(shard.id(), shard);
    }

    /// Takes a replica out.
    pub fn remove(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.shards.write().remove(&shard)
    }

    /// See [`Shard::end_scripts`]: on all replicas.
    pub fn end_scripts(&self, database: DatabaseId, functions: bool) -> bool {
        self.all().iter().filter(|shard| shard.end_scripts(database, functions)).count() > 0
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

    fn end_scripts(&self, database: DatabaseId, functions: bool) -> bool {
        Shards::end_scripts(self, database, functions)
    }

    fn hot_keys(&self, request: HotKeysRequest) -> HotKeysResponse {
        self.hot_keys.order(request)
    }

    fn data_bytes(&self) -> u64 {
        self.memory.bytes() as u64
    }

    fn statistics(&self, databases: &[DatabaseId]) -> Vec<ShardStatistics> {
        exec::statistics_of_led(self, databases)
    }

    fn cross_slot(&self) -> Arc<CrossSlotWarnings> {
        Arc::clone(&self.cross_slot)
    }

    fn served(&self) -> Arc<ServedUsage> {
        Arc::clone(&self.served)
    }

    fn clock_offset_ms(&self) -> Option<i64> {
        self.clock.standing().borrow().offset_ms
    }
}
