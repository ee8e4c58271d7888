//! Blocked clients: asks the leader for the late replies to their commands.
//!
//! A question is asked again of every new leader. Questions have tickets of their own; an answer to an earlier one is
//! ignored. What has arrived, or is wanted no more, is told to the shard after a second, or at once when a client has gone.
//! As long as somebody waits, the shard is told something now and then: a link that has nothing else to send would not
//! notice that another node leads.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use meridian_command::{EngineCommand, Protocol, ReplyError, wire};
use meridian_proto::exec::ExecRequest;
use meridian_rt::clock::Instant;
use meridian_topology::DatabaseId;
use tokio::sync::oneshot;

use super::{Link, LinkState, LinkTarget, Part, WaitFor, Waiter};
use crate::local::{Outcome, OutcomeSink, BatchTicket};

/// Marks the tickets of questions.
pub(super) const TICKET: u64 = 1 << 62;
/// How often a link with questions sends something.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(8);
/// The shard is told however long it has no leader, before anything that is sent later.
const ACK_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How long the shard may not know that a reply has arrived.
const ACK_DELAY: Duration = Duration::from_secs(1);
/// Or until so many have.
const ACK_BATCH_MAX: usize = 256;
/// First byte of the reply to a command whose client waits.
const PARKED: u8 = 0;

/// Session and sequence of a command.
type CommandOrigin = (u64, u64);

/// What became of a command that had to wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BlockedReply {
    /// The reply.
    Reply(Bytes),
    /// The shard has lost sight of it without serving it: it may be sent again.
    Lost,
}

/// A question that has no answer yet.
#[derive(Debug)]
struct PendingPoll {
    ticket: u64,
    client: u64,
    sender: oneshot::Sender<BlockedReply>,
}

#[derive(Debug)]
pub(super) struct BlockedPolls {
    asked: BTreeMap<CommandOrigin, PendingPoll>,
    tickets: BTreeMap<u64, CommandOrigin>,
    next: u64,
    /// Late replies that have arrived, or are wanted no more.
    done: Vec<CommandOrigin>,
    acked_at: Instant,
    /// Somebody waits in the shard whose client has gone: what is pushed next would be for nobody.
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
            hurries: false,
        }
    }

    /// A reply came after its client had got an error. If it says that the client waits: it does not.
    pub(super) fn came_too_late(&mut self, replies: &[u8]) {
        if let Some(rest) = replies.get(4..).and_then(|reply| reply.strip_prefix(&[PARKED]))
            && let Some((session, rest)) = rest.get(1..).and_then(|rest| rest.split_first_chunk())
            && let Some(sequence) = rest.first_chunk()
        {
            self.done.push((u64::from_le_bytes(*session), u64::from_le_bytes(*sequence)));
            self.hurries = true;
        }
    }

    fn ticket(&mut self, origin: CommandOrigin) -> u64 {
        self.next = (self.next + 1) & (TICKET - 1);
        let ticket = TICKET | self.next;
        if let Some(asked) = self.asked.get_mut(&origin) {
            self.tickets.remove(&std::mem::replace(&mut asked.ticket, ticket));
            self.tickets.insert(ticket, origin);
        }
        ticket
    }

    fn remove(&mut self, origin: CommandOrigin) -> Option<oneshot::Sender<BlockedReply>> {
        let asked = self.asked.remove(&origin)?;
        self.tickets.remove(&asked.ticket);
        Some(asked.sender)
    }

    /// The client that waits under a command; 0 if none does.
    pub(super) fn client(&self, session: u64, sequence: u64) -> u64 {
        self.asked.get(&(session, sequence)).map_or(0, |asked| asked.client)
    }

    /// The record that tells the shard, if it is time.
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

/// The record of a command that tells which replies have arrived.
fn record(done: &[u8]) -> Vec<u8> {
    let head = wire::Head { command: EngineCommand::RenewWaiters, protocol: Protocol::Resp2, db_index: 0 };
    let mut record = Vec::new();
    wire::encode(&mut record, head, [&b""[..], done].into_iter());
    record
}

/// So many commands that do nothing.
pub(super) fn nothing(count: u32) -> Bytes {
    record(&[]).repeat(count as usize).into()
}

/// A question for a late reply. Dropped before it is answered, it tells the shard that nobody waits any more.
#[derive(Debug)]
pub struct BlockedReplyFuture {
    link: Arc<Link>,
    origin: CommandOrigin,
    answer: oneshot::Receiver<BlockedReply>,
    over: bool,
}

impl BlockedReplyFuture {
    /// Waits for the reply. Once it is here the shard may forget it.
    pub async fn reply(&mut self) -> BlockedReply {
        let late = (&mut self.answer).await.unwrap_or(BlockedReply::Lost);
        self.over = true;
        if matches!(late, BlockedReply::Reply(_)) {
            self.link.state.lock().waiting.done.push(self.origin);
        }
        late
    }

    /// Nobody waits any more, and the shard knows: it was told by a command.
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
    /// Asks for the late reply to a command whose client waits.
    pub fn await_reply(self: &Arc<Self>, client: u64, session: u64, sequence: u64) -> BlockedReplyFuture {
        let origin = (session, sequence);
        let (sender, answer) = oneshot::channel();
        {
            let mut state = self.state.lock();
            if state.waiting.asked.is_empty() {
                // It was entered just now, and need not be renewed for a while.
                state.waiting.acked_at = Instant::now();
            }
            state.waiting.asked.insert(origin, PendingPoll { ticket: 0, client, sender });
            self.ask(&mut state, origin);
        }
        BlockedReplyFuture { link: Arc::clone(self), origin, answer, over: false }
    }

    /// Asks a new leader everything that has no answer.
    pub(super) fn ask_again(&self, state: &mut LinkState) {
        let origins: Vec<CommandOrigin> = state.waiting.asked.keys().copied().collect();
        for origin in origins {
            self.ask(state, origin);
        }
    }

    fn ask(&self, state: &mut LinkState, origin: CommandOrigin) {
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

    /// Takes the answer to a question.
    pub(super) fn settle_waiting(&self, state: &mut LinkState, ticket: u64, outcome: Outcome) {
        let Some(origin) = state.waiting.tickets.get(&ticket).copied() else { return };
        let late = match outcome {
            Outcome::Done(reply) => BlockedReply::Reply(reply),
            Outcome::WaiterUnknown | Outcome::Malformed | Outcome::Overtaken => BlockedReply::Lost,
            Outcome::NotLeader(hint) => return self.search(state, hint),
            // Nothing is asked of a database.
            Outcome::Moved(_)
            | Outcome::Unknown
            | Outcome::Gap
            | Outcome::Busy
            | Outcome::DiskFull
            | Outcome::SessionExpired => {
                return self.search(state, None);
            }
        };
        if let Some(sender) = state.waiting.remove(origin) {
            // Whoever asked may have gone away.
            drop(sender.send(late));
        }
    }

    /// Tells the shard which replies have arrived, if it is time.
    pub(super) fn send_acks_if_due(&self, now: Instant) {
        let record = self.state.lock().waiting.due(now, false);
        self.tell(record);
    }

    fn tell(&self, record: Option<Bytes>) {
        let Some(commands) = record else { return };
        self.submit(Part {
            database: DatabaseId::DEFAULT,
            logged: true,
            placed: false,
            count: 1,
            commands,
            slot_version: 0,
            deadline: Instant::now() + ACK_TIMEOUT,
            client: 0,
            waiter: Waiter { target: Arc::new(DiscardReply), part: 0 },
        });
    }
}

/// Nobody waits for the answer.
#[derive(Debug)]
struct DiscardReply;

impl WaitFor for DiscardReply {
    fn part_advanced(&self, _: usize, _: Bytes) {}

    fn part_done(self: Arc<Self>, _: usize, result: Result<Bytes, ReplyError>) {
        if let Err(error) = result {
            tracing::debug!(error = %error.text(), "a shard was not told who waits");
        }
    }
}
