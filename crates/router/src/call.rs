//! A typed call to one shard: commands in, replies out. For callers that await the replies instead of batching a pipeline.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use meridian_command::{
    EngineCommand, Protocol, ReplyError,
    wire::{self, Head, Replies},
};
use meridian_rt::clock::Instant;
use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::{BatchPart, Link, PartWaiter, Router, WaitFor, deadline, link::CollectedReplies, merge};

/// Commands for one shard, executed in order by [`Router::execute`].
#[derive(Clone, Debug)]
pub struct ShardCall {
    database: DatabaseId,
    logged: bool,
    client: u64,
    slot_version: Option<u64>,
    count: u32,
    records: Vec<u8>,
    caller: Caller,
}

/// The properties of a caller that its [`CallWaiter`] shows to the link.
#[derive(Clone, Debug, Default)]
struct Caller {
    has_left: Option<Arc<AtomicBool>>,
    on_behalf_of: Option<u64>,
    /// The waiter of the part of which this call is a slice, if that is a blocking command.
    blocking: Option<Arc<dyn WaitFor>>,
    /// The call is abandoned once the shard defers a part of it behind this many bytes of replies.
    early_bytes_max: Option<usize>,
}

impl ShardCall {
    /// A call without commands. It goes through the shard's log once it has a command that writes.
    pub fn new(database: DatabaseId) -> ShardCall {
        ShardCall {
            database,
            logged: false,
            client: 0,
            slot_version: None,
            count: 0,
            records: Vec::new(),
            caller: Caller::default(),
        }
    }

    /// A call of one command on database index 0, with its reply in RESP2.
    pub fn of<'a>(
        database: DatabaseId,
        command: EngineCommand,
        args: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
    ) -> ShardCall {
        let mut call = ShardCall::new(database);
        call.push(Head { command, protocol: Protocol::Resp2, db_index: 0 }, args);
        call
    }

    /// A call of `count` records that [`wire::encode`] has written. `logged` sends it through the shard's log.
    pub fn encoded(database: DatabaseId, logged: bool, count: u32, records: Vec<u8>) -> ShardCall {
        ShardCall { logged, count, records, ..ShardCall::new(database) }
    }

    /// Appends a command.
    pub fn push<'a>(&mut self, head: Head, args: impl ExactSizeIterator<Item = &'a [u8]> + Clone) {
        wire::encode(&mut self.records, head, args);
        self.logged |= head.command.spec().is_write();
        self.count += 1;
    }

    /// Chooses between the shard's log and the leader's read path, regardless of the commands. Call it after the last
    /// `push`.
    #[must_use]
    pub fn logged(self, logged: bool) -> ShardCall {
        ShardCall { logged, ..self }
    }

    /// Passes the fence of a database that was closed or claimed with `token`. With any other token,
    /// each command is answered with [`ReplyError::FENCED`]. Call it after the last `push`; the call must stay logged.
    /// For an [`AllShardsCall`](crate::AllShardsCall), use [`wire::fenced()`].
    #[must_use]
    pub fn fenced(self, token: u64) -> ShardCall {
        ShardCall { logged: true, records: wire::fenced(token, &self.records), ..self }
    }

    /// Orders the call with the other commands of a client of this process.
    #[must_use]
    pub fn for_client(self, client: u64) -> ShardCall {
        ShardCall { client, ..self }
    }

    /// Lets the call wait for locks and budgets, without ordering it with any other.
    #[must_use]
    pub(crate) fn in_own_lane(self) -> ShardCall {
        self.for_client(own_lane())
    }

    /// Marks the replies as unwanted once `has_left` is set. A blocking command is then no longer sent or resent. Its reply
    /// is that of a copy that was applied before, or else `OK`.
    #[must_use]
    pub fn unless(self, has_left: Arc<AtomicBool>) -> ShardCall {
        ShardCall { caller: Caller { has_left: Some(has_left), ..self.caller }, ..self }
    }

    /// Sets the client to which client-side caching attributes the changes, and the limit of buffered replies.
    #[must_use]
    pub(crate) fn by(self, on_behalf_of: u64, early_bytes_max: usize) -> ShardCall {
        let caller = Caller {
            on_behalf_of: Some(on_behalf_of),
            early_bytes_max: Some(early_bytes_max),
            ..self.caller
        };
        ShardCall { caller, ..self }
    }

    /// Sets the slot version of the table that chose the shard ([`crate::RoutingTable::version_on`]). Commands with keys need it,
    /// so that the shard redirects them if their slots have moved since. The default is the current table's.
    #[must_use]
    pub fn planned_at(self, slot_version: u64) -> ShardCall {
        ShardCall { slot_version: Some(slot_version), ..self }
    }
}

/// An id that no client has.
pub(crate) fn own_lane() -> u64 {
    meridian_rt::random::next_u64() | 1 << 63
}

/// The replies to a [`ShardCall`], in the order of its commands.
#[derive(Clone, Debug)]
pub struct ShardReplies(pub(crate) Bytes);

impl ShardReplies {
    /// Iterates over the RESP replies.
    pub fn iter(&self) -> Replies<'_> {
        Replies::new(&self.0)
    }

    /// The RESP reply to the first command.
    ///
    /// # Errors
    /// If the shard has sent no complete reply.
    pub fn first(&self) -> Result<&[u8], ReplyError> {
        self.iter().next().ok_or(ReplyError::INTERNAL_MALFORMED)
    }
}

impl Router {
    /// Executes a call on the shard of `link`, exactly once through failovers.
    ///
    /// # Errors
    /// The error reply if the shard does not answer before the command timeout, or before the deadline of the surrounding
    /// [`with_deadline`](crate::with_deadline) if the call is logged.
    pub async fn execute(&self, link: &Link, call: ShardCall) -> Result<ShardReplies, ReplyError> {
        let may_meet_locks = call.client == 0 && self.has_transactions(call.database);
        self.execute_as_given(link, if may_meet_locks { call.in_own_lane() } else { call }).await
    }

    /// Whether a database runs transactions over several shards, so that its commands may meet locks.
    pub fn has_transactions(&self, database: DatabaseId) -> bool {
        self.table().cross_shard(database).has_transactions()
    }

    /// Sends one record through a shard's log, and drops its reply.
    pub(crate) fn submit_unawaited(
        &self,
        link: &Link,
        database: DatabaseId,
        slot_version: u64,
        commands: Bytes,
    ) {
        let (waiter, _) = CallWaiter::new(None);
        let deadline = self.deadline();
        link.submit(BatchPart {
            database,
            logged: true,
            placed: false,
            count: 1,
            commands,
            slot_version,
            deadline,
            client: 0,
            waiter,
        });
    }

    /// Like [`Router::execute`], but a call without a client gets no lane.
    pub(crate) async fn execute_as_given(
        &self,
        link: &Link,
        call: ShardCall,
    ) -> Result<ShardReplies, ReplyError> {
        let ShardCall { database, logged, client, slot_version, count, records, caller } = call;
        let slot_version = slot_version.unwrap_or_else(|| self.table().version_on(database, link.shard()));
        let limit = deadline::current();
        if limit.is_some_and(|limit| limit <= Instant::now()) {
            return Err(deadline::DEADLINE_PASSED);
        }
        let (waiter, receiver) = CallWaiter::of(limit, caller);
        let commands = Bytes::from(records);
        let deadline = limit.unwrap_or_else(|| self.deadline());
        link.submit(BatchPart {
            database,
            logged,
            placed: false,
            count,
            commands,
            slot_version,
            deadline,
            client,
            waiter,
        });
        let frames = receiver.await.unwrap_or(Err(ReplyError::OUTCOME_UNKNOWN))?;
        Ok(ShardReplies(merge::without_marks(frames)))
    }
}

/// Passes the replies of one part to a task that awaits them.
#[derive(Debug)]
pub(crate) struct CallWaiter {
    sender: Mutex<Option<oneshot::Sender<Result<Bytes, ReplyError>>>>,
    collected: Mutex<CollectedReplies>,
    latest_deadline: Option<Instant>,
    caller: Caller,
}

impl CallWaiter {
    /// Returns the waiter to put in the part, and the receiver of the result.
    #[expect(clippy::new_ret_no_self, reason = "the link holds it")]
    pub(crate) fn new(
        latest_deadline: Option<Instant>,
    ) -> (PartWaiter, oneshot::Receiver<Result<Bytes, ReplyError>>) {
        CallWaiter::of(latest_deadline, Caller::default())
    }

    /// The waiter for one slice of a part.
    pub(crate) fn for_slice(whole: &BatchPart) -> (PartWaiter, oneshot::Receiver<Result<Bytes, ReplyError>>) {
        let target = &whole.waiter.target;
        let blocking = crate::local::may_block(whole.count, &whole.commands).then(|| Arc::clone(target));
        CallWaiter::of(None, Caller { on_behalf_of: target.on_behalf_of(), blocking, ..Caller::default() })
    }

    fn of(
        latest_deadline: Option<Instant>,
        caller: Caller,
    ) -> (PartWaiter, oneshot::Receiver<Result<Bytes, ReplyError>>) {
        let (sender, receiver) = oneshot::channel();
        let target = Arc::new(CallWaiter {
            sender: Mutex::new(Some(sender)),
            collected: Mutex::default(),
            latest_deadline,
            caller,
        });
        (PartWaiter { target, part: 0 }, receiver)
    }
}

impl WaitFor for CallWaiter {
    fn part_done(self: Arc<Self>, _: usize, result: Result<Bytes, ReplyError>) {
        if let Some(sender) = self.sender.lock().take() {
            // The caller may have been cancelled.
            drop(sender.send(std::mem::take(&mut *self.collected.lock()).finish(result)));
        }
    }

    fn part_advanced(&self, _: usize, replies: Bytes) {
        self.collected.lock().push(&replies);
    }

    fn latest_deadline(&self) -> Option<Instant> {
        self.latest_deadline
    }

    fn is_wanted(&self) -> bool {
        self.sender.lock().as_ref().is_some_and(|sender| !sender.is_closed())
            && !self
                .collected
                .lock()
                .has_at_least(self.caller.early_bytes_max.unwrap_or(CollectedReplies::BYTES_MAX))
            && !self.caller.has_left.as_ref().is_some_and(|has_left| has_left.load(Ordering::Relaxed))
            && self.caller.blocking.as_ref().is_none_or(|whole| whole.is_wanted())
    }

    fn on_behalf_of(&self) -> Option<u64> {
        self.caller.on_behalf_of
    }
}
