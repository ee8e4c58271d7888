//! Polls the leader for the late replies to blocked commands, such as BLPOP.
//!
//! Pending polls are resent to every new leader. Each send has its own ticket, and responses to older tickets are
//! ignored. Replies that have arrived or are no longer needed are acknowledged to the shard after a second, or at once
//! when a client has disconnected. While any client is blocked, the link also logs a periodic keepalive, so that
//! its session does not expire. A remote leader gets heartbeats too: without them it serves none of the blocked clients,
//! and its responses tell an otherwise idle link of a leader change.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use meridian_command::{EngineCommand, Protocol, ReplyError, wire};
use meridian_proto::exec::ExecRequest;
use meridian_rt::clock::Instant;
use meridian_topology::DatabaseId;
use tokio::sync::oneshot;

use super::{BatchPart, Link, LinkState, LinkTarget, PartWaiter, WaitFor};
use crate::local::{BatchOutcome, BatchTicket, OutcomeSink, may_block};

/// The bit that marks the tickets of polls.
pub(super) const TICKET: u64 = 1 << 62;
/// The bits that mark the ticket of a heartbeat. The lower bits hold the link's attempt.
const HEARTBEAT_TICKET: u64 = TICKET | 1 << 60;
/// How often a link with pending polls sends a keepalive.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(8);
/// How often a remote leader gets a heartbeat for each session with blocking commands. A claim there lasts a second.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of an acknowledgement. It is long, so that the acknowledgement survives a period without a leader and still
/// precedes later commands.
const ACK_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How long the acknowledgement of a reply may be delayed.
const ACK_DELAY: Duration = Duration::from_secs(1);
/// Acknowledgements are sent without that delay once this many have accumulated.
const ACK_BATCH_MAX: usize = 256;
/// The first byte of a reply which says that the command has blocked.
const PARKED: u8 = 0;

/// Session and sequence of a command.
type CommandSequence = (u64, u64);

/// The command that a reply says has blocked.
pub(crate) fn parked_origin(reply: &[u8]) -> Option<CommandSequence> {
    let (session, rest) = reply.strip_prefix(&[PARKED])?.get(1..)?.split_first_chunk()?;
    Some((u64::from_le_bytes(*session), u64::from_le_bytes(*rest.first_chunk()?)))
}

/// The outcome of a command that has blocked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BlockedReply {
    /// The command's reply.
    Reply(Bytes),
    /// The shard no longer knows the blocked command and has not served it, so it is safe to resend.
    Lost,
}

/// An unanswered poll for a late reply.
#[derive(Debug)]
struct PendingPoll {
    ticket: u64,
    client: u64,
    sender: oneshot::Sender<BlockedReply>,
}

#[derive(Debug)]
pub(super) struct BlockedPolls {
    asked: BTreeMap<CommandSequence, PendingPoll>,
    tickets: BTreeMap<u64, CommandSequence>,
    next: u64,
    /// Blocked commands still to be acknowledged: their replies have arrived or are no longer needed.
    done: Vec<CommandSequence>,
    acked_at: Instant,
    heartbeat_at: Instant,
    /// Acknowledge without delay: the shard has a blocked command whose client has gone, and an element served to it
    /// would be lost.
    hurries: bool,
}

impl BlockedPolls {
    pub(super) fn new() -> BlockedPolls {
        BlockedPolls {
            asked: BTreeMap::new(),
            tickets: BTreeMap::new(),
            next: 0,
            done: Vec::new(),
            acked_at: Instant::now(),
            heartbeat_at: Instant::now(),
            hurries: false,
        }
    }

    /// Handles a reply that arrived after its client had gone or had received an error. If the command has blocked,
    /// schedules its cancellation.
    pub(super) fn came_too_late(&mut self, replies: &[u8]) {
        if let Some(origin) = replies.get(4..).and_then(parked_origin) {
            self.done.push(origin);
            self.hurries = true;
        }
    }

    fn ticket(&mut self, origin: CommandSequence) -> u64 {
        self.next = (self.next + 1) & (TICKET - 1);
        let ticket = TICKET | self.next;
        if let Some(asked) = self.asked.get_mut(&origin) {
            self.tickets.remove(&std::mem::replace(&mut asked.ticket, ticket));
            self.tickets.insert(ticket, origin);
        }
        ticket
    }

    fn remove(&mut self, origin: CommandSequence) -> Option<oneshot::Sender<BlockedReply>> {
        let asked = self.asked.remove(&origin)?;
        self.tickets.remove(&asked.ticket);
        Some(asked.sender)
    }

    /// The client that is blocked on a command; 0 for none.
    pub(super) fn client(&self, session: u64, sequence: u64) -> u64 {
        self.asked.get(&(session, sequence)).map_or(0, |asked| asked.client)
    }

    /// The record with the pending acknowledgements, if it or a keepalive is due.
    fn due(&mut self, now: Instant, at_once: bool) -> Option<Bytes> {
        let since = now.saturating_duration_since(self.acked_at);
        let due = at_once
            || std::mem::take(&mut self.hurries)
            || !self.asked.is_empty() && since >= KEEPALIVE_INTERVAL
            || !self.done.is_empty() && (since >= ACK_DELAY || self.done.len() >= ACK_BATCH_MAX);
        if !due {
            return None;
        }
        self.acked_at = now;
        let done = std::mem::take(&mut self.done).into_iter();
        let done: Vec<u8> =
            done.flat_map(|(session, sequence)| [session, sequence]).flat_map(u64::to_le_bytes).collect();
        Some(Bytes::from(record(&done)))
    }
}

/// Encodes the command that acknowledges late replies.
fn record(done: &[u8]) -> Vec<u8> {
    let head = wire::Head { command: EngineCommand::RenewWaiters, protocol: Protocol::Resp2, db_index: 0 };
    let mut record = Vec::new();
    wire::encode(&mut record, head, [&b""[..], done].into_iter());
    record
}

/// Encodes `count` no-op commands.
pub(super) fn nothing(count: u32) -> Bytes {
    record(&[]).repeat(count as usize).into()
}

/// A poll for the late reply to a blocked command. Dropping it before the reply arrives cancels the command on the
/// shard.
#[derive(Debug)]
pub struct BlockedReplyFuture {
    link: Arc<Link>,
    origin: CommandSequence,
    answer: oneshot::Receiver<BlockedReply>,
    over: bool,
}

impl BlockedReplyFuture {
    /// Waits for the reply, and then schedules its acknowledgement so that the shard can discard it.
    pub async fn reply(&mut self) -> BlockedReply {
        let late = (&mut self.answer).await.unwrap_or(BlockedReply::Lost);
        self.over = true;
        if matches!(late, BlockedReply::Reply(_)) {
            self.link.state.lock().waiting.done.push(self.origin);
        }
        late
    }

    /// Ends the poll without notifying the shard, because a command has already unblocked the client there.
    pub fn settled(mut self) {
        self.over = true;
        drop(self.link.state.lock().waiting.remove(self.origin));
    }
}

impl Drop for BlockedReplyFuture {
    fn drop(&mut self) {
        if self.over {
            return;
        }
        let record = {
            let mut state = self.link.state.lock();
            drop(state.waiting.remove(self.origin));
            state.waiting.done.push(self.origin);
            state.waiting.due(Instant::now(), true)
        };
        self.link.tell(record);
    }
}

impl Link {
    /// Starts a poll for the late reply to a blocked command.
    pub fn await_reply(self: &Arc<Self>, client: u64, session: u64, sequence: u64) -> BlockedReplyFuture {
        let origin = (session, sequence);
        let (sender, answer) = oneshot::channel();
        {
            let mut state = self.state.lock();
            if state.waiting.asked.is_empty() {
                // The shard has just registered the blocked client, so no keepalive is needed for a while.
                state.waiting.acked_at = Instant::now();
            }
            state.waiting.asked.insert(origin, PendingPoll { ticket: 0, client, sender });
            self.ask(&mut state, origin);
        }
        BlockedReplyFuture { link: Arc::clone(self), origin, answer, over: false }
    }

    /// The session and sequence of a client's blocking command that was sent, and has no answer yet.
    pub(crate) fn sent_blocking(&self, client: u64) -> Option<CommandSequence> {
        let mut state = self.state.lock();
        let session = state.session;
        let mut sent = state.items.iter_mut().filter(|item| item.first_sequence > 0 && !item.resolved);
        let item = sent.find(|item| item.client == client && may_block(item.count, &item.commands))?;
        item.is_named = true;
        Some((session, item.first_sequence))
    }

    /// Resends all pending polls to a new leader.
    pub(super) fn ask_again(&self, state: &mut LinkState) {
        let origins: Vec<CommandSequence> = state.waiting.asked.keys().copied().collect();
        for origin in origins {
            self.ask(state, origin);
        }
    }

    fn ask(&self, state: &mut LinkState, origin: CommandSequence) {
        let Some((_, target)) = state.target.clone() else {
            self.search(state, None);
            return;
        };
        let ticket = state.waiting.ticket(origin);
        let (session, first_sequence) = origin;
        match target {
            LinkTarget::Remote(peer) => {
                let request = ExecRequest {
                    ticket,
                    shard: self.shard.0,
                    session,
                    first_sequence,
                    awaits: true,
                    ..ExecRequest::default()
                };
                if !peer.send(request) {
                    self.search(state, None);
                }
            }
            LinkTarget::Local(replica) => {
                let Some(sink) = self.this.upgrade() else { return };
                let ticket_of_sink = BatchTicket { sink: sink as Arc<dyn OutcomeSink>, number: ticket };
                if let Err(outcome) = replica.await_reply(session, first_sequence, ticket_of_sink) {
                    self.settle_waiting(state, ticket, outcome);
                }
            }
        }
    }

    /// Handles the response to a poll or a heartbeat.
    pub(super) fn settle_waiting(&self, state: &mut LinkState, ticket: u64, outcome: BatchOutcome) {
        if let BatchOutcome::NotLeader(hint) = outcome
            && ticket == HEARTBEAT_TICKET | state.attempt
        {
            // The new leader serves none of the blocked clients until it hears from this process.
            return self.search(state, hint);
        }
        let Some(origin) = state.waiting.tickets.get(&ticket).copied() else { return };
        let late = match outcome {
            BatchOutcome::Done(reply) => BlockedReply::Reply(reply),
            BatchOutcome::WaiterUnknown
            | BatchOutcome::Malformed
            | BatchOutcome::Overtaken
            | BatchOutcome::Early(_) => BlockedReply::Lost,
            BatchOutcome::NotLeader(hint) => return self.search(state, hint),
            // A poll names no database, so a redirect is unexpected here.
            BatchOutcome::Moved(_)
            | BatchOutcome::Unknown
            | BatchOutcome::Gap
            | BatchOutcome::Busy
            | BatchOutcome::DiskFull
            | BatchOutcome::SessionExpired => {
                return self.search(state, None);
            }
        };
        if let Some(sender) = state.waiting.remove(origin) {
            // The receiver may have been dropped.
            drop(sender.send(late));
        }
    }

    /// Sends the pending acknowledgements or a keepalive, if due.
    pub(super) fn send_acks_if_due(&self, now: Instant) {
        let record = self.state.lock().waiting.due(now, false);
        self.tell(record);
    }

    /// Renews the claims of the sessions that have blocked clients, or a blocking command in flight. A link that tracks keys
    /// sends a probe, because an idle connection between regions finds a dead leader late.
    pub(super) fn send_heartbeats_if_due(&self, now: Instant) {
        let mut state = self.state.lock();
        if now < state.waiting.heartbeat_at + HEARTBEAT_INTERVAL {
            return;
        }
        state.waiting.heartbeat_at = now;
        let Some((_, LinkTarget::Remote(peer))) = &state.target else { return };
        let is_blocking = state.items.iter().any(|item| item.logged && may_block(item.count, &item.commands));
        let polled = state.waiting.asked.keys().map(|(session, _)| *session);
        let sessions: BTreeSet<u64> = polled
            .chain(is_blocking.then_some(state.session))
            .chain(state.tracking.is_wanted().then_some(0))
            .collect();
        let ticket = HEARTBEAT_TICKET | state.attempt;
        let heartbeat =
            |session| ExecRequest { ticket, shard: self.shard.0, session, ..ExecRequest::default() };
        if !sessions.into_iter().all(|session| peer.send(heartbeat(session))) {
            self.search(&mut state, None);
        }
    }

    fn tell(&self, record: Option<Bytes>) {
        let Some(commands) = record else { return };
        self.submit(BatchPart {
            database: DatabaseId::DEFAULT,
            logged: true,
            placed: false,
            count: 1,
            commands,
            slot_version: 0,
            deadline: Instant::now() + ACK_TIMEOUT,
            client: 0,
            waiter: PartWaiter { target: Arc::new(DiscardingWaiter), part: 0 },
        });
    }
}

/// A waiter that discards the replies and only logs errors.
#[derive(Debug)]
struct DiscardingWaiter;

impl WaitFor for DiscardingWaiter {
    fn part_advanced(&self, _: usize, _: Bytes) {}

    fn part_done(self: Arc<Self>, _: usize, result: Result<Bytes, ReplyError>) {
        if let Err(error) = result {
            tracing::debug!(error = %error.text(), "failed to send acknowledgements of blocked commands to a shard");
        }
    }
}
