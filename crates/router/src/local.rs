//! What a node in the same process offers to the router, so that a command for a shard led here takes no network hop.

use std::{fmt::Debug, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use meridian_proto::exec::{HotKeysRequest, HotKeysResponse};
use meridian_topology::{DatabaseId, NodeId, ShardId, SlotOwner};
use tokio::sync::watch;

use crate::{CrossSlotWarnings, ServedUsage, ShardStatistics, pubsub::Hub};

/// Commands of one shard, in the order in which they are to be executed.
#[derive(Debug)]
pub struct Batch {
    /// The database of all of them.
    pub database: DatabaseId,
    /// Session of the proxy on this shard; 0: the batch only reads.
    pub session: u64,
    /// Sequence of the first command in the session. Of reads: nothing is read once the session `watermark` has executed
    /// this sequence, unless it is 0.
    pub first_sequence: u64,
    /// Replies up to this sequence need not be remembered.
    pub watermark: u64,
    /// How many commands there are.
    pub count: u32,
    /// Their records.
    pub commands: Bytes,
    /// Batches of one connection have the same lane; 0 for none.
    pub lane: u32,
    /// Version of the database's slots with which they were planned; 0 for none.
    pub slot_version: u64,
    /// Whom to tell.
    pub ticket: BatchTicket,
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
    fn complete(self: Arc<Self>, number: u64, outcome: Outcome);

    /// Whether nobody is left to get outcomes.
    fn is_gone(&self) -> bool {
        false
    }
}

/// What became of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Executed; for every command, the length of its reply (u32 little endian) and the reply.
    Done(Bytes),
    /// Not executed: another node leads, perhaps the one named.
    NotLeader(Option<NodeId>),
    /// It was proposed and then lost from sight: it may or may not be executed.
    Unknown,
    /// Not executed: commands with earlier sequences are missing.
    Gap,
    /// Not executed: the shard has forgotten the session.
    SessionExpired,
    /// Not executed: the queue is full.
    Busy,
    /// Not executed: the disk of the leader is full.
    DiskFull,
    /// Not executed: the bytes are no commands, or no reads.
    Malformed,
    /// No client waits under that command any more, and none was served.
    WaiterUnknown,
    /// Not read: a command that it had to come before is executed.
    Overtaken,
    /// Not executed, nor will it be when it is sent again: the database is served there, or will be.
    Moved(SlotOwner),
}

/// What became of an attempt to read without the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalReadReply {
    /// The replies are written.
    Done,
    /// It must go through the log.
    Queue,
    /// It takes long: [`Replica::read_aside`] does it.
    Aside,
    /// The bytes are no reads.
    Malformed,
}

/// How new the state of a replica has to be for a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadBound {
    /// The shard's log up to here is applied.
    pub index: u64,
    /// It was the newest so short a time ago.
    pub max_age: Option<Duration>,
    /// The replica knows that its shard has the database since this version of the slots.
    pub slot_version: u64,
}

/// How new what a replica has answered is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadPoint {
    /// The shard's log up to here is contained in it, and nothing behind that is.
    pub index: u64,
    /// It was the newest so short a time ago, at the latest.
    pub age: Duration,
}

/// What became of an attempt to read at a replica that need not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerReadReply {
    /// The replies are written.
    Done(ReadPoint),
    /// It is not at once that the replica can tell: [`Replica::read_near_soon`] does.
    Later,
    /// Only the leader can answer.
    Behind,
}

/// What one command did to keys that clients may have cached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TouchedKeys {
    /// The command's session; 0 if it came through none.
    pub session: u64,
    /// Its sequence in the session.
    pub sequence: u64,
    /// Keys that changed, came or went.
    pub changed: Vec<Bytes>,
    /// Keys that a script has read.
    pub read: Vec<Bytes>,
    /// All keys of a numbered database are gone.
    pub flushed: bool,
    /// Whose keys they are.
    pub database: DatabaseId,
}

/// Hears which keys of a shard change. Called from the apply path: must be quick and must not block.
pub trait Tracker: Send + Sync + Debug {
    /// What the commands of an entry did, before any of them is answered.
    fn touched(&self, touched: &[TouchedKeys]);

    /// The replica tells no more.
    fn ended(&self);
}

/// A replica in this process.
pub trait Replica: Send + Sync + Debug {
    /// Answers a batch of reads at once, or says what else to do with it.
    fn read(
        &self,
        database: DatabaseId,
        slot_version: u64,
        commands: &[u8],
        replies: &mut Vec<u8>,
    ) -> LocalReadReply;

    /// Answers reads at once, whether or not this node leads the shard, if the state is as new as is wanted.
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

    /// The same, and waits a moment for the state to get there. `None`: only the leader can answer.
    fn read_near_soon(
        self: Arc<Self>,
        database: DatabaseId,
        wanted: ReadBound,
        commands: Bytes,
    ) -> BoxFuture<'static, Option<(Bytes, ReadPoint)>> {
        let _ = (database, wanted, commands);
        std::future::ready(None).boxed()
    }

    /// Queues a batch for the log, behind all that was queued before.
    ///
    /// # Errors
    /// The reason, if it is not queued; its ticket is not used then.
    fn enqueue(&self, batch: Batch) -> Result<(), Outcome>;

    /// Answers reads that take long, away from the caller's thread. What is queued or read later sees no older state.
    ///
    /// # Errors
    /// The reason, if nobody will; its ticket is not used then.
    fn read_aside(&self, batch: Batch) -> Result<(), Outcome> {
        self.enqueue(batch)
    }

    /// Hands the ticket the reply to a command whose client waits, once there is one.
    ///
    /// # Errors
    /// The outcome if there is one already; the ticket is not used then.
    fn await_reply(&self, session: u64, sequence: u64, ticket: BatchTicket) -> Result<(), Outcome> {
        let _ = (session, sequence, ticket);
        Err(Outcome::WaiterUnknown)
    }

    /// Tells the tracker of all keys that change from now on, until this node no longer leads the shard.
    ///
    /// # Errors
    /// The leader that this replica knows of, if it does not lead.
    fn track(&self, tracker: Arc<dyn Tracker>) -> Result<(), Option<NodeId>> {
        drop(tracker);
        Err(None)
    }

    /// Tells the tracker no more.
    fn untrack(&self, tracker: &Arc<dyn Tracker>) {
        let _ = tracker;
    }

    /// The log up to here is contained in all that the replica has answered; 0 if it does not know.
    fn index(&self) -> u64 {
        0
    }

    /// Whether this node leads the shard and would refuse commands that need memory.
    fn is_memory_full(&self) -> bool {
        false
    }

    /// Whether this node leads the shard and takes commands for it; otherwise who leads, if known.
    ///
    /// # Errors
    /// The leader that this replica knows of.
    fn leads(&self) -> Result<(), Option<NodeId>>;

    /// Follows who leads: the value changes with every change of leader or term.
    fn leader_changes(&self) -> watch::Receiver<Option<NodeId>>;
}

/// The replicas in this process.
pub trait Replicas: Send + Sync + Debug {
    /// The replica of a shard, if there is one here.
    fn replica(&self, shard: ShardId) -> Option<Arc<dyn Replica>>;

    /// Where messages are published in this process.
    fn hub(&self) -> Arc<Hub>;

    /// Ends the scripts or functions of a database that run here without writing; whether there are any.
    fn end_scripts(&self, database: DatabaseId, functions: bool) -> bool {
        let _ = (database, functions);
        false
    }

    /// Looks for the keys that are used most in what is executed here.
    fn hot_keys(&self, request: HotKeysRequest) -> HotKeysResponse {
        let _ = request;
        HotKeysResponse::default()
    }

    /// Bytes of the data in this process.
    fn data_bytes(&self) -> u64 {
        0
    }

    /// What the shards hold that this node leads, of the first database and of these.
    fn statistics(&self, databases: &[DatabaseId]) -> Vec<ShardStatistics> {
        let _ = databases;
        Vec::new()
    }

    /// What the process has refused because of keys on several shards.
    fn cross_slot(&self) -> Arc<CrossSlotWarnings> {
        Arc::default()
    }

    /// What the process serves to the users of databases.
    fn served(&self) -> Arc<ServedUsage> {
        Arc::default()
    }

    /// How far this node's wall clock is ahead of those of most nodes, in milliseconds, if that is known.
    fn clock_offset_ms(&self) -> Option<i64> {
        None
    }
}
