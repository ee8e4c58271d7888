//! Executes blocking commands such as BLPOP.
//!
//! The attempt goes through the Raft log. If no data is available, the shard registers the client as a waiter and
//! returns a marker instead of a reply. The wait ends with the first of: the late reply, the timeout, CLIENT UNBLOCK,
//! or a disconnect. A timeout also goes through the log, because the client may have been served meanwhile.

mod over_shards;

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture, poll_immediate};
use meridian_command::{
    Command, EngineCommand, Protocol, ReplyError, ReplyWriter,
    acl::Denial,
    wire::{self, Head},
};
use meridian_router::{BlockedReply, Link, ShardCall, with_deadline};
use meridian_rt::clock::Instant;
use tokio::sync::oneshot;

use super::{Connection, READ_BYTES, SLOW_WORDS, note_denial, requests::Requests, socket::next_change};
use crate::{
    BufferLease, DatabaseState,
    admission::audit,
    clients::{ClientFlags, ConnectedClient, Interruption, UnblockMode, UnblockRequest},
    cluster::sentinel::role,
    stats::held_keys::{HeldKey, HeldKeysGuard},
    tracking::keys_read,
};

/// First byte of the shard's answer if it has registered the client as a waiter.
const PARKED: u8 = 0;
/// Prefix of the reply to a blocked client whose user has lost permission for the command.
const DENIED: &[u8] = b"-NOPERM ";
/// Prefix of the shard's reply when it has ended a wait with an error.
const UNBLOCKED: &[u8] = b"-UNBLOCKED ";
/// First byte of the shard's answer if it has no such waiter.
const UNKNOWN: u8 = 1;
/// Length of the fields after the first byte: kind of the empty reply, session, sequence number and timeout.
const MARK_BYTES: usize = 25;
/// A client whose input ends right behind a blocking command may have closed only its sending side, and gets a reply. If the
/// command has waited for this long, the client may have given up instead, and must take no element that was added since.
const HALF_CLOSE_TIME: Duration = Duration::from_millis(250);
/// The copies of a blocked command that are charged: two in this process, and the waiter and its cached reply at the shard.
const CHARGED_COPIES: usize = 4;
/// The bytes that are charged for each key of a blocked command, besides its name.
const KEY_BYTES: usize = 128;

const INPUT_ENDED: ReplyError = ReplyError::new(
    "UNBLOCKED the client has closed its connection while the command waited, nothing was applied",
);
const ROLE_CHANGED: ReplyError = ReplyError::new(
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)",
);

type ShardAnswer = BoxFuture<'static, Result<Vec<u8>, ReplyError>>;

/// The shard that has all keys of a command.
#[derive(Debug)]
pub(super) struct PlannedShard {
    pub(super) link: Arc<Link>,
    /// The slot version with which `link` was chosen.
    pub(super) slot_version: u64,
}

/// A command that may block.
#[derive(Debug)]
pub(super) struct BlockingCall {
    /// `None` if its keys are on several shards.
    shard: Option<PlannedShard>,
    head: Head,
    record: Vec<u8>,
    /// The words of the command's name, as they were sent. The arguments are in `record`.
    name: Vec<Vec<u8>>,
    /// The keys that the command may block on.
    keys: Vec<HeldKey>,
    /// The keys that the client may cache once it has the reply.
    reads: Vec<Bytes>,
    _lease: BufferLease,
}

/// A waiter that a shard has registered.
struct ParkedWaiter {
    session: u64,
    sequence: u64,
    timeout: Option<Duration>,
    /// The command to resend if the shard loses the waiter.
    record: Vec<u8>,
}

/// How long a client was blocked, and whether CLIENT UNBLOCK ended the wait.
#[derive(Default)]
struct WaitOutcome {
    /// When the client first blocked.
    since: Option<Instant>,
    time: Duration,
    /// The channel to the CLIENT UNBLOCK that asked to end the wait, and whether that request ended it.
    unblocking: Option<oneshot::Sender<bool>>,
    ended_by_request: bool,
    /// The record that a shard has given for resends, in which XREAD has ids in place of `$`.
    resent: Option<Vec<u8>>,
}

impl WaitOutcome {
    /// Reports the outcome to the CLIENT UNBLOCK, if there is one. Its client may be gone, which is harmless.
    fn acknowledge(self) {
        if let Some(unblocking) = self.unblocking {
            let _ = unblocking.send(self.ended_by_request);
        }
    }
}

/// The reason why a wait ends.
enum WaitEnd<T> {
    /// The shards have answered.
    Late(T),
    TimedOut,
    Unblocked(UnblockRequest),
    /// The client's user has lost permission for the command.
    Denied(Denial),
    /// The client has disconnected, or closed its sending side.
    Gone,
    /// This process is shutting down.
    Drained,
    /// The role that this process has reported to the client is out of date.
    RoleChanged,
}

impl BlockingCall {
    /// `words` is the whole call, of which the first `name` are the name. `remembers`: the client may cache the keys.
    ///
    /// # Errors
    /// Fails if the database's request buffers have no room for the command.
    pub(super) fn new(
        db: &DatabaseState,
        shard: Option<PlannedShard>,
        head: Head,
        words: &[&[u8]],
        name: usize,
        remembers: bool,
    ) -> Result<BlockingCall, ReplyError> {
        let positions = head.command.spec().key_positions(words).unwrap_or_default();
        let mut record = Vec::new();
        wire::encode(&mut record, head, words[name..].iter().copied());
        let lease =
            db.stats.pools.requests.reserve(CHARGED_COPIES * record.len() + KEY_BYTES * positions.len())?;
        let keys =
            positions.into_iter().map(|position| HeldKey::new(head.db_index, words[position])).collect();
        let reads = if remembers { keys_read(head.command, words) } else { Vec::new() };
        let name = words[..name].iter().map(|word| word.to_vec()).collect();
        Ok(BlockingCall { shard, head, record, name, keys, reads, _lease: lease })
    }

    /// Calls `look` with the words of the whole call.
    fn with_words<R>(&self, look: impl FnOnce(&[&[u8]]) -> R) -> R {
        let record = wire::Records::new(&self.record).next().and_then(Result::ok);
        let record = record.expect("the call has encoded its own record");
        let args = record.args();
        look(&self.name.iter().map(Vec::as_slice).chain(args.iter()).collect::<Vec<_>>())
    }
}

impl ParkedWaiter {
    fn read(reply: &[u8]) -> Option<ParkedWaiter> {
        let (mark, record) = reply.strip_prefix(&[PARKED])?.split_at_checked(MARK_BYTES)?;
        // The first byte selects the empty reply for contexts that cannot block. It is not needed here.
        let (_, numbers) = mark.split_first()?;
        let word = |at: usize| numbers.get(at..)?.first_chunk().map(|bytes| u64::from_le_bytes(*bytes));
        let timeout = Some(word(16)?).filter(|ms| *ms > 0).map(Duration::from_millis);
        Some(ParkedWaiter { session: word(0)?, sequence: word(8)?, timeout, record: record.to_vec() })
    }
}

/// Returns the reason to send to the shard when cancelling a wait, and the resulting reply for the client.
fn ending(how: UnblockMode, protocol: Protocol) -> (&'static [u8], Vec<u8>) {
    match how {
        UnblockMode::TimeOut => (b"TIMEOUT", timeout_reply(protocol)),
        UnblockMode::Error => {
            let mut error = Vec::new();
            ReplyError::UNBLOCKED.write(&mut error);
            (b"ERROR", error)
        }
        UnblockMode::Kill => (b"ERROR", Vec::new()),
    }
}

/// The reply to a wait that has timed out.
fn timeout_reply(protocol: Protocol) -> Vec<u8> {
    let mut bytes = Vec::new();
    ReplyWriter::new(&mut bytes, protocol).null_array();
    bytes
}

impl Connection {
    /// Counts the keys that a client is blocked on, until the guards are dropped.
    fn hold(&self, blocking: &BlockingCall) -> (HeldKeysGuard, Option<HeldKeysGuard>) {
        // XREADGROUP is also unblocked when its key is deleted.
        let on_none = blocking.head.command == EngineCommand::Xreadgroup;
        let on_none = on_none.then(|| self.db.blocking_keys_on_none.hold(blocking.keys.clone()));
        (self.db.blocking_keys.hold(blocking.keys.clone()), on_none)
    }

    /// Executes a command that may block, after all earlier commands are answered. Returns false if the connection
    /// must close.
    pub(super) async fn block(&mut self, reader: &mut impl Requests, blocking: BlockingCall) -> bool {
        let answered = self.session.finish_command();
        self.send().await;
        self.settle().await;
        let command = Command::Engine(blocking.head.command);
        let queued = self.queued();
        let started = Instant::now();
        let mut waited = WaitOutcome::default();
        self.session.client().begin_waiting();
        if blocking.record.len() > READ_BYTES {
            // The input would be another copy of the command.
            self.arrivals.forget(reader.position());
            reader.forget();
            self.charge_blocked_input(reader);
        }
        let flight = self.session.begin_flight(blocking.reads.clone(), false);
        let reply = match self.refusal_behind_timeout() {
            None => self.wait_anywhere(reader, &blocking, started, &mut waited).await,
            refusal => refusal,
        };
        self.session.client().end_waiting();
        let Some(reply) = reply else {
            waited.acknowledge();
            return false;
        };
        self.note_unbatched_reply();
        let failed = self.db.stats.reply(Some(command), &reply);
        audit::outcome(&self.db, self.session.client(), command, &reply);
        // Time spent blocked does not count as execution time.
        let took = started.elapsed().saturating_sub(waited.time);
        self.note_timeout(&reply, took);
        if let Some(since) = waited.since {
            self.skip_wait(since);
        }
        self.arrivals.advance(|| reader.position());
        if reply.starts_with(DENIED) {
            self.db.stats.rejected(Some(command));
        } else {
            self.db.stats.executed(command, 1, super::Latency::from(took).after(queued), u64::from(failed));
            blocking
                .with_words(|words| self.note_slow(command, took, words.iter().take(SLOW_WORDS).copied()));
        }
        if answered && !self.output.is_broken() {
            self.output.write(flight, |out| out.extend_from_slice(&reply));
        }
        waited.acknowledge();
        !self.session.client().is_leaving()
    }

    /// Sends a record of the command and waits for its reply, until `deadline` or else for the command's timeout. `None` if
    /// the connection closes without one.
    async fn wait_for(
        &mut self,
        reader: &mut impl Requests,
        blocking: &BlockingCall,
        (shard, mut record): (&PlannedShard, Vec<u8>),
        (started, mut deadline): (Instant, Option<Instant>),
        waited: &mut WaitOutcome,
    ) -> Option<Vec<u8>> {
        loop {
            let reply = self.attempt(reader, blocking, shard, record, waited.since.is_some()).await?;
            let Some(parked) = ParkedWaiter::read(&reply) else { return Some(reply) };
            drop(reply);
            deadline = deadline.or(parked.timeout.map(|timeout| started + timeout));
            // The waiter is on the shard that executed the command, which may differ from the planned one after a
            // slot move.
            let link = self.db.process.router.link_of(parked.session);
            let link = link.unwrap_or_else(|| Arc::clone(&shard.link));
            let mut awaited = link.await_reply(self.session.id(), parked.session, parked.sequence);
            let held = self.hold(blocking);
            self.session.client().set_blocked();
            let parked_at = Instant::now();
            waited.since.get_or_insert(parked_at);
            let end = self.end(reader, blocking, awaited.reply(), deadline).await;
            waited.time += parked_at.elapsed();
            drop(held);
            let (reason, own) = match end {
                WaitEnd::Late(BlockedReply::Reply(reply)) => {
                    return Some(wire::Replies::new(&reply).next().unwrap_or_default().to_vec());
                }
                WaitEnd::Late(BlockedReply::Lost) => {
                    waited.resent = Some(parked.record.clone());
                    record = parked.record;
                    continue;
                }
                WaitEnd::Gone => {
                    let mut served = Box::pin(self.leave(blocking, &link, &parked));
                    let answered = poll_immediate(&mut served).await;
                    // The link must not name this client to a new leader while the cancellation is in flight.
                    drop(awaited);
                    let served = match answered {
                        Some(served) => served,
                        None => served.await,
                    };
                    let served = served.ok().flatten();
                    if served.is_none() {
                        self.output.give_up();
                    }
                    return served;
                }
                WaitEnd::Drained => {
                    let served = self.leave(blocking, &link, &parked).await;
                    if served.is_ok() {
                        awaited.settled();
                    }
                    return served.ok().flatten();
                }
                WaitEnd::TimedOut => ending(UnblockMode::TimeOut, blocking.head.protocol),
                WaitEnd::Unblocked(UnblockRequest { how, reported }) => {
                    waited.unblocking = Some(reported);
                    ending(how, blocking.head.protocol)
                }
                WaitEnd::Denied(denial) => (&b"ERROR"[..], self.deny(blocking, denial)),
                WaitEnd::RoleChanged => (&b"ERROR"[..], written(ROLE_CHANGED)),
            };
            let cancel = self.cancel(&link, &parked, reason);
            // A client that closes its sending side now may have been served already.
            let has_left = AtomicBool::new(false);
            let reply = match self.unless_disconnected_noting(reader, cancel, Some(&has_left)).await? {
                Ok(reply) => reply,
                // The cancellation is retried in the background, but the shard may already have served the client.
                Err(_) => return Some(written(ReplyError::OUTCOME_UNKNOWN)),
            };
            awaited.settled();
            // The client may have been served before the cancellation was applied.
            waited.ended_by_request =
                reply.first() == Some(&UNKNOWN) || reply.starts_with(UNBLOCKED) || reply == own;
            let reply = if waited.ended_by_request { own } else { reply };
            return Some(reply).filter(|reply| !reply.is_empty());
        }
    }

    /// Sends the command once and returns the shard's answer. `None` if the client has left.
    async fn attempt(
        &mut self,
        reader: &mut impl Requests,
        blocking: &BlockingCall,
        shard: &PlannedShard,
        record: Vec<u8>,
        is_resent: bool,
    ) -> Option<Vec<u8>> {
        let router = &self.db.process.router;
        // A command that blocks again gets a new timeout, because its client has asked to wait.
        let until = if is_resent { router.deadline() } else { self.deadline() };
        let takes = blocking.head.command != EngineCommand::Xread;
        if is_resent || takes && router.arrival(self.arrivals.current()).elapsed() > HALF_CLOSE_TIME {
            // Unconstrained, or a used-up task budget would look like an open connection.
            while self.reads_while_blocked(reader)
                && let Some(length) = poll_immediate(tokio::task::unconstrained(reader.more())).await
            {
                match length {
                    0 if is_resent => {
                        self.output.give_up();
                        return None;
                    }
                    0 => return Some(written(INPUT_ENDED)),
                    _ => self.received_while_blocked(reader, length),
                }
            }
        }
        let has_left = Arc::new(AtomicBool::new(false));
        let call = logged(&self.db, self.session.id(), record).planned_at(shard.slot_version);
        let call = if takes { call.unless(Arc::clone(&has_left)) } else { call };
        let call = Box::pin(with_deadline(until, execute(&self.db, &shard.link, call)));
        let call =
            Box::pin(cancel_on_leave(Arc::clone(&self.db), self.session.id(), call, Arc::clone(&has_left)));
        let Some(reply) = self.unless_disconnected_noting(reader, call, Some(&has_left)).await?.transpose()
        else {
            self.output.give_up();
            return None;
        };
        // No blocking command answers OK, but the no-op that the link has sent in its place does.
        let reply = reply.and_then(|reply| if reply == b"+OK\r\n" { Err(INPUT_ENDED) } else { Ok(reply) });
        Some(reply.unwrap_or_else(written))
    }

    /// A blocked client's input is buffered up to the limit of a request or of the database's buffers, since a disconnect is
    /// not visible behind unread input.
    pub(super) fn reads_while_blocked(&self, reader: &impl Requests) -> bool {
        (reader.buffered().bytes as u64) < self.settings.request_limit()
            && !self.session.client().is_leaving()
    }

    /// Charges the input that waits behind a blocked command. If there is no room for it, the command is cancelled and the
    /// connection is closed.
    pub(super) fn charge_blocked_input(&mut self, reader: &impl Requests) {
        let bytes = reader.buffered().bytes;
        if self.charge_input(bytes) && bytes <= self.db.stats.pools.requests.bound() {
            return;
        }
        self.db.stats.totals.query_limit_closed.fetch_add(1, Ordering::Relaxed);
        tracing::info!(client = self.session.id(), "closed: too much input waits behind a blocked command");
        self.session.client().set(ClientFlags::CLOSE_AFTER_REPLY, true);
        drop(self.session.client().unblock(UnblockMode::Kill));
    }

    /// Accounts for a read of `length` bytes.
    fn received_while_blocked(&mut self, reader: &impl Requests, length: usize) {
        let now = self.received(length);
        self.arrivals.read_ahead(reader.buffered().bytes - length, now);
        self.charge_blocked_input(reader);
    }

    /// Rechecks the blocked command against the user's current rules.
    fn denial(&mut self, blocking: &BlockingCall) -> Option<Denial> {
        // If the user was deleted, the task that follows user changes closes the client.
        self.session.follow_users(&self.db.users);
        let command = Command::Engine(blocking.head.command);
        blocking
            .with_words(|words| self.session.account().rules.check(command, words, blocking.name.len()).err())
    }

    /// Records the denial in the ACL log and returns the error reply.
    fn deny(&mut self, blocking: &BlockingCall, denial: Denial) -> Vec<u8> {
        let mut error = Vec::new();
        let command = Command::Engine(blocking.head.command);
        denial.error(&self.session.account().name, command.spec()).write(&mut error);
        blocking.with_words(|words| note_denial(&mut self.session, &self.db, denial, command, words));
        error
    }

    /// Ends a wait at its shard. The answer is the client's reply if it was served before.
    fn cancel(&self, link: &Arc<Link>, parked: &ParkedWaiter, reason: &[u8]) -> ShardAnswer {
        execute(
            &self.db,
            link,
            logged(&self.db, self.session.id(), cancel_record((parked.session, parked.sequence), reason))
                .planned_at(0),
        )
    }

    /// Cancels the wait before the connection is closed. The shard must know before the process exits, or an element could be handed to
    /// the dead client and lost. The client gets a reply only if it was served meanwhile; otherwise it is closed and
    /// retries elsewhere.
    async fn leave(
        &self,
        blocking: &BlockingCall,
        link: &Arc<Link>,
        parked: &ParkedWaiter,
    ) -> Result<Option<Vec<u8>>, ReplyError> {
        let reply = self.cancel(link, parked, b"TIMEOUT").await?;
        let served = !matches!(reply.first(), Some(&UNKNOWN | b'-') | None);
        Ok(Some(reply).filter(|reply| served && *reply != timeout_reply(blocking.head.protocol)))
    }

    /// Waits for the first event that ends the wait. Keeps reading input meanwhile, to detect a disconnect.
    async fn end<T>(
        &mut self,
        reader: &mut impl Requests,
        blocking: &BlockingCall,
        awaited: impl Future<Output = T>,
        deadline: Option<Instant>,
    ) -> WaitEnd<T> {
        let mut awaited = std::pin::pin!(awaited);
        let client: Arc<ConnectedClient> = Arc::clone(self.session.client());
        let drain = self.db.process.drain.clone();
        let mut leaders = if self.session.role.is_some() { self.leaders.clone() } else { None };
        loop {
            let reads = self.reads_while_blocked(reader);
            tokio::select! {
                biased;
                late = &mut awaited => return WaitEnd::Late(late),
                interruption = client.interrupted() => match interruption {
                    Interruption::Unblock(unblocking) => return WaitEnd::Unblocked(unblocking),
                    Interruption::UsersChanged => {
                        if let Some(denial) = self.denial(blocking) {
                            return WaitEnd::Denied(denial);
                        }
                    }
                },
                () = sleep_until(deadline) => return WaitEnd::TimedOut,
                () = drain.cancelled() => return WaitEnd::Drained,
                Some(()) = OptionFuture::from(leaders.as_mut().map(|leaders| next_change(leaders, None))) => {
                    if role::has_changed(&self.session, &self.db) {
                        return WaitEnd::RoleChanged;
                    }
                }
                _ = self.output.flush(), if self.output.waiting_bytes() > 0 => {}
                read = reader.more(), if reads => {
                    if read == 0 {
                        return WaitEnd::Gone;
                    }
                    self.received_while_blocked(reader, read);
                }
            }
        }
    }
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Awaits the answer to a blocking command. `None` if the command has blocked for a client that has left, and was cancelled.
///
/// The cancellation follows the command into the log as soon as `has_left` is set. Sent only after the answer, it would
/// let the commands that arrive meanwhile hand their elements to that client.
async fn cancel_on_leave(
    db: Arc<DatabaseState>,
    client: u64,
    mut answer: ShardAnswer,
    has_left: Arc<AtomicBool>,
) -> Result<Option<Vec<u8>>, ReplyError> {
    // The connection polls this future when it has set the flag.
    let left = poll_fn(|_| if has_left.load(Ordering::Relaxed) { Poll::Ready(()) } else { Poll::Pending });
    tokio::select! {
        biased;
        reply = &mut answer => return reply.map(Some),
        () = left => {}
    }
    let Some((link, origin)) = db.process.router.sent_blocking(client) else { return answer.await.map(Some) };
    let cancel = execute(&db, &link, logged(&db, client, cancel_record(origin, b"ERROR")).planned_at(0));
    let (reply, cancelled) = tokio::join!(answer, cancel);
    let reply = reply?;
    if ParkedWaiter::read(&reply).is_none_or(|parked| (parked.session, parked.sequence) != origin) {
        return Ok(Some(reply));
    }
    // A client that has only closed its sending side may have been served before the cancellation.
    let served = cancelled.map_err(|_| ReplyError::OUTCOME_UNKNOWN)?;
    Ok(Some(served).filter(|served| !matches!(served.first(), Some(&UNKNOWN | b'-') | None)))
}

fn cancel_record((session, sequence): (u64, u64), reason: &[u8]) -> Vec<u8> {
    let head = Head { command: EngineCommand::CancelWaiter, protocol: Protocol::Resp2, db_index: 0 };
    let mut record = Vec::new();
    let args = [&session.to_le_bytes()[..], &sequence.to_le_bytes(), reason];
    wire::encode(&mut record, head, args.into_iter());
    record
}

/// A call of one command that goes through the log.
fn logged(db: &DatabaseState, client: u64, record: Vec<u8>) -> ShardCall {
    ShardCall::encoded(db.id, true, 1, record).for_client(client)
}

fn execute(db: &Arc<DatabaseState>, link: &Arc<Link>, call: ShardCall) -> ShardAnswer {
    let db = Arc::clone(db);
    let link = Arc::clone(link);
    Box::pin(async move { db.process.router.execute(&link, call).await?.first().map(<[u8]>::to_vec) })
}

fn written(error: ReplyError) -> Vec<u8> {
    let mut reply = Vec::new();
    error.write(&mut reply);
    reply
}
