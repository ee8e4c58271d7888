//! Defines the interface that a node offers to the router in the same process, so that commands for a locally led
//! shard need no network hop.

use std::{
    fmt::Debug,
    sync::{Arc, LazyLock},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use meridian_command::{EngineCommand, Flags, Protocol, ReplyError, wire};
use meridian_proto::exec::{EndScriptsResponse, HotKeysRequest, HotKeysResponse};
use meridian_rt::clock::Instant;
use meridian_search::{Part, Request, ShardRequest};
use meridian_topology::{DatabaseId, NodeId, ShardId, SlotOwner};
use tokio::sync::watch;

use crate::{PeerTable, ServedUsage, ShardStatistics, pubsub::Hub};

/// The node that runs in the router's process.
#[derive(Debug)]
pub struct LocalNode {
    /// The node's id.
    pub id: NodeId,
    /// Its replicas of data shards.
    pub replicas: Arc<dyn Replicas>,
}

/// Commands of one shard, in the order in which they are to be executed.
#[derive(Debug)]
pub struct Batch {
    /// The database that the commands act on.
    pub database: DatabaseId,
    /// The proxy's session on this shard; 0 if the batch only reads.
    pub session: u64,
    /// The sequence number of the first command in the session. For reads it is a condition, unless 0: they are
    /// rejected once the session named in `watermark` has executed this sequence number.
    pub first_sequence: u64,
    /// The shard may discard its cached replies up to this sequence number.
    pub watermark: u64,
    /// The number of commands.
    pub count: u32,
    /// The encoded command records.
    pub commands: Bytes,
    /// Batches of one connection have the same lane; 0 for none.
    pub lane: u32,
    /// The database's slot version with which the commands were routed; 0 for none.
    pub slot_version: u64,
    /// The commands must not enter the log after this time. The outcome is then [`BatchOutcome::Busy`].
    pub deadline: Option<Instant>,
    /// The recipient of the outcome.
    pub ticket: BatchTicket,
}

/// Whether `count` encoded commands can leave a blocked client. A command that blocks is always sent alone.
#[inline]
pub fn may_block(count: u32, commands: &[u8]) -> bool {
    let is_blocking = |command: EngineCommand| command.spec().flags.contains(Flags::BLOCKING);
    count == 1
        && match wire::commands(commands).next() {
            // A command that blocks again is wrapped together with its rank.
            Some(EngineCommand::ExecuteOnce) => wire::Records::new(commands)
                .flatten()
                .any(|call| is_blocking(wire::without_key(call).head.command)),
            command => command.is_some_and(is_blocking),
        }
}

/// The record that takes the place of a command that a full disk refuses. Its reply is the error.
pub fn refusal_record() -> &'static [u8] {
    static RECORD: LazyLock<Bytes> = LazyLock::new(|| {
        let mut reply = Vec::new();
        ReplyError::DISK_FULL.write(&mut reply);
        wire::record(EngineCommand::Answer, &[&reply])
    });
    &RECORD
}

/// How a leader knows that the process behind an [`OutcomeSink`] is alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// It is the leader's own process.
    Local,
    /// It sends heartbeats while it has blocked clients.
    Heartbeats,
}

/// Where the outcome of a batch goes.
#[derive(Clone, Debug)]
pub struct BatchTicket {
    /// Receives the outcome.
    pub sink: Arc<dyn OutcomeSink>,
    /// Chosen by the sink, handed back to it.
    pub number: u64,
}

/// Receives outcomes. Called from the apply path: must be quick and must not block.
pub trait OutcomeSink: Send + Sync + Debug {
    /// Takes the outcome of the batch with that ticket number.
    fn complete(self: Arc<Self>, number: u64, outcome: BatchOutcome);

    /// Whether the recipient of the outcomes has gone.
    fn is_gone(&self) -> bool {
        false
    }

    /// The evidence that the recipient's process gives of being alive.
    fn liveness(&self) -> Liveness {
        Liveness::Local
    }
}

/// The outcome of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchOutcome {
    /// Executed; for every command, the length of its reply (u32 little endian) and the reply.
    Done(Bytes),
    /// A write that changes nothing has this reply. Its sequence number awaits another outcome.
    Early(Bytes),
    /// Not executed: this node is not the leader. Names the leader, if known.
    NotLeader(Option<NodeId>),
    /// The batch was proposed, but its outcome is unknown: it may or may not have been applied.
    Unknown,
    /// Not executed: commands with earlier sequence numbers are missing.
    Gap,
    /// Not executed: the shard has expired the session.
    SessionExpired,
    /// Not executed this time: the queue is full, or the batch has waited too long. An earlier send may have been executed.
    Busy,
    /// Not executed this time: the disk is full. Only [`Replica::enqueue`] returns it, so no later batch is queued yet.
    DiskFull,
    /// Not executed: the bytes are not valid commands or exceed a log entry, or a batch of reads contains other commands.
    Malformed,
    /// The shard no longer knows the blocked command, and has not served it.
    WaiterUnknown,
    /// Not read: a write that the read must not see has already been executed.
    Overtaken,
    /// Not executed, and a resend will not be either: the database's slots have moved, or are moving, to the
    /// given shard.
    Moved(SlotOwner),
}

/// The result of an attempt to read without the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalReadReply {
    /// The replies have been written to the buffer.
    Done,
    /// The reads must go through the log.
    Queue,
    /// The reads are slow: use [`Replica::read_blocking`].
    Slow,
    /// The reads need keys that are on disk: use [`Replica::read_cold`].
    Cold,
    /// The bytes are not valid read commands.
    Malformed,
}

impl LocalReadReply {
    /// Passes a batch that was not answered at once to `replica`, in the way that this names.
    ///
    /// # Errors
    /// The reason why the batch was not accepted. Its ticket is then not used.
    pub fn submit(self, replica: &dyn Replica, batch: Batch) -> Result<(), BatchOutcome> {
        match self {
            LocalReadReply::Slow => replica.read_blocking(batch),
            LocalReadReply::Cold => replica.read_cold(batch),
            LocalReadReply::Queue | LocalReadReply::Done | LocalReadReply::Malformed => {
                replica.enqueue(batch)
            }
        }
    }
}

/// The freshness that a follower read requires of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadBound {
    /// The replica must have applied the shard's log up to this index.
    pub index: u64,
    /// The maximum staleness of the replica's state; `None` for no bound.
    pub max_age: Option<Duration>,
    /// The replica must know that its shard serves the database as of this slot version.
    pub slot_version: u64,
}

/// The freshness of the state from which a replica has served a follower read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadPoint {
    /// The state reflects the shard's log exactly up to this index.
    pub index: u64,
    /// An upper bound on the staleness of the state.
    pub age: Duration,
}

/// The result of an attempt to serve a follower read without waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerReadReply {
    /// The replies have been written to the buffer.
    Done(ReadPoint),
    /// The replica cannot decide without waiting: use [`Replica::follower_read_soon`].
    Later,
    /// Only the leader can serve the reads.
    Behind,
}

/// The effects of one command on keys that clients may have cached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TouchedKeys {
    /// The command's session; 0 if it has none.
    pub session: u64,
    /// The command's sequence number in the session.
    pub sequence: u64,
    /// Keys that were modified, created or deleted.
    pub changed: Vec<Bytes>,
    /// Keys that a script has read.
    pub read: Vec<Bytes>,
    /// A numbered database was flushed.
    pub flushed: bool,
    /// The database that the keys belong to.
    pub database: DatabaseId,
}

/// Receives the key changes of a shard. Called from the apply path: must be quick and must not block.
pub trait Tracker: Send + Sync + Debug {
    /// Reports the keys that the commands of a log entry touched, before any of the commands is answered.
    fn touched(&self, touched: &[TouchedKeys]);

    /// Reports that the replica has ended the subscription.
    fn ended(&self);
}

/// A replica in this process.
pub trait Replica: Send + Sync + Debug {
    /// Serves a batch of reads at once, or returns how it must be executed instead.
    fn read(
        &self,
        database: DatabaseId,
        slot_version: u64,
        commands: &[u8],
        replies: &mut Vec<u8>,
    ) -> LocalReadReply;

    /// The reply to one write, with its length, if this node holds the lease and the write would change nothing.
    fn dry_run(&self, database: DatabaseId, slot_version: u64, command: &[u8]) -> Option<Bytes> {
        let _ = (database, slot_version, command);
        None
    }

    /// Answers a search query that is already parsed, if this node leads the shard and that is quick. After `None`, the query
    /// must be sent like a read, which also tells the reason of a failure.
    fn search(
        &self,
        database: DatabaseId,
        slot_version: u64,
        asked: ShardRequest<'_>,
        request: &Request<'_>,
    ) -> Option<Part> {
        let _ = (database, slot_version, asked, request);
        None
    }

    /// Serves follower reads at once if the replica's state is as fresh as `wanted`. This node need not lead the
    /// shard.
    fn follower_read(
        &self,
        database: DatabaseId,
        wanted: ReadBound,
        commands: &[u8],
        replies: &mut Vec<u8>,
    ) -> FollowerReadReply {
        let _ = (database, wanted, commands, replies);
        FollowerReadReply::Behind
    }

    /// Like `follower_read`, but waits briefly for the replica to catch up. `None` means that only the leader can serve
    /// the reads.
    fn follower_read_soon(
        self: Arc<Self>,
        database: DatabaseId,
        wanted: ReadBound,
        commands: Bytes,
    ) -> BoxFuture<'static, Option<(Bytes, ReadPoint)>> {
        let _ = (database, wanted, commands);
        std::future::ready(None).boxed()
    }

    /// Queues a batch for the log, after all batches queued earlier.
    ///
    /// # Errors
    /// The reason why the batch was not queued. Its ticket is then not used.
    fn enqueue(&self, batch: Batch) -> Result<(), BatchOutcome>;

    /// Serves slow reads off the caller's thread. Batches that are queued or read later see no older state than these
    /// reads.
    ///
    /// # Errors
    /// The reason why the batch was not accepted. Its ticket is then not used.
    fn read_blocking(&self, batch: Batch) -> Result<(), BatchOutcome> {
        self.enqueue(batch)
    }

    /// Serves reads once their keys have come from the disk. Only the later reads of their lane wait for them.
    ///
    /// # Errors
    /// The reason why the batch was not accepted. Its ticket is then not used.
    fn read_cold(&self, batch: Batch) -> Result<(), BatchOutcome> {
        self.enqueue(batch)
    }

    /// Whether a lane has reads that wait for the disk. Its later reads must follow them through [`Replica::read_cold`].
    fn has_cold_reads(&self, lane: u32) -> bool {
        let _ = lane;
        false
    }

    /// Completes the ticket with the reply to a blocked command, once there is one.
    ///
    /// # Errors
    /// The outcome, if it is already known. The ticket is then not used.
    fn await_reply(&self, session: u64, sequence: u64, ticket: BatchTicket) -> Result<(), BatchOutcome> {
        let _ = (session, sequence, ticket);
        Err(BatchOutcome::WaiterUnknown)
    }

    /// Reports all key changes to the tracker from now on, until this node loses leadership of the shard.
    ///
    /// # Errors
    /// Fails if this replica is not the leader, and names the leader if known.
    fn track(&self, tracker: Arc<dyn Tracker>) -> Result<(), Option<NodeId>> {
        drop(tracker);
        Err(None)
    }

    /// Stops reporting key changes to the tracker.
    fn untrack(&self, tracker: &Arc<dyn Tracker>) {
        let _ = tracker;
    }

    /// A log index that covers every reply this replica has given; 0 if unknown.
    fn index(&self) -> u64 {
        0
    }

    /// Whether this node leads the shard and would refuse commands that need memory.
    fn is_memory_full(&self) -> bool {
        false
    }

    /// Checks that this node leads the shard and accepts commands for it.
    ///
    /// # Errors
    /// Fails if it does not, and names the leader if known.
    fn leads(&self) -> Result<(), Option<NodeId>>;

    /// Watches the shard's leader, or across regions the candidate that has this replica's vote. The receiver is notified on every change of leader or term.
    fn leader_changes(&self) -> watch::Receiver<Option<NodeId>>;
}

/// The replicas in this process.
pub trait Replicas: Send + Sync + Debug {
    /// The replica of a shard, if there is one here.
    fn replica(&self, shard: ShardId) -> Option<Arc<dyn Replica>>;

    /// The pub/sub hub of this process.
    fn hub(&self) -> Arc<Hub>;

    /// Kills the read-only scripts or functions of a database that run on this node.
    fn end_scripts(&self, database: DatabaseId, functions: bool) -> EndScriptsResponse {
        let _ = (database, functions);
        EndScriptsResponse::default()
    }

    /// The reply to FUNCTION STATS, if a read-only function of the database runs on this node under a lease.
    fn running_function(&self, database: DatabaseId, protocol: Protocol) -> Option<Vec<u8>> {
        let _ = (database, protocol);
        None
    }

    /// Handles a request to track or report the most used keys among the commands that this node executes.
    fn hot_keys(&self, request: HotKeysRequest) -> HotKeysResponse {
        let _ = request;
        HotKeysResponse::default()
    }

    /// The size of the data in this process, in bytes.
    fn data_bytes(&self) -> u64 {
        0
    }

    /// Statistics of the shards that this node leads, for the default database and for `databases`.
    fn statistics(&self, databases: &[DatabaseId]) -> Vec<ShardStatistics> {
        let _ = databases;
        Vec::new()
    }

    /// The node's table of its peers. Without one, the router keeps its own.
    fn peer_table(&self) -> Option<Arc<PeerTable>> {
        None
    }

    /// This process's usage counters per database.
    fn served(&self) -> Arc<ServedUsage> {
        Arc::default()
    }

    /// How far this node's wall clock is ahead of those of most nodes, in milliseconds, if that is known.
    fn clock_offset_ms(&self) -> Option<i64> {
        None
    }
}
