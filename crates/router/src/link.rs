//! The way to one shard: keeps the order, finds the leader, resends.
//!
//! Parts are sent in the order in which they are submitted. When the node they went to refuses, breaks off or is no
//! longer the leader, everything without an answer is sent again, in order, to the node that leads now: a new *attempt*.
//! Answers of earlier attempts are ignored. A part that was never sent and runs out of time is answered "not applied";
//! one that was sent, "unknown".

mod blocked;
mod lanes;
mod moved;
mod queue;
mod slices;
mod tracking;

use std::{
    collections::VecDeque,
    fmt,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use meridian_command::{ReplyError, wire};
use meridian_proto::exec::ExecRequest;
use meridian_rt::{
    clock::{Instant, Moment},
    random,
    spans::{self, SampledWrite},
};
use meridian_topology::{DatabaseId, NodeId, ShardId, SlotOwner};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::Span;

use crate::{
    limits::PART_BYTES,
    local::{Batch, Outcome, LocalReadReply, Replica, OutcomeSink, BatchTicket},
    peer::Peer,
    router::LeaderFinder,
};
use blocked::BlockedPolls;
pub use blocked::{BlockedReplyFuture, BlockedReply};
use lanes::Lanes;
pub(crate) use slices::CollectedReplies;
pub use tracking::ClientCaches;
use tracking::LinkTracking;

/// How long it counts that a leader elsewhere has said that its memory is full: nobody may ask it again, and keys go.
const MEMORY_FULL_TTL: Duration = Duration::from_millis(100);
/// Parts wait for room while a link holds more than this.
const LINK_BYTES: usize = 64 << 20;
/// When nothing was answered in a session for so long, the link takes a new one: the shard may have forgotten the old one,
/// and would take its first command for a new one.
const SESSION_IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Low bits of a wire ticket name the part, the rest the attempt.
const TICKET_BITS: u32 = 40;
const TICKET_MASK: u64 = (1 << TICKET_BITS) - 1;
/// The two highest bits are for other tickets: probes of peers, and questions for late replies.
const ATTEMPT_MASK: u64 = (1 << (62 - TICKET_BITS)) - 1;

/// Commands of one connection for one shard.
#[derive(Clone, Debug)]
pub struct Part {
    /// The database of all of them.
    pub database: DatabaseId,
    /// Whether they go through the shard's log.
    pub logged: bool,
    /// Of reads: they need a place in the log, behind what the client has sent before and in front of what it sends next.
    pub placed: bool,
    /// How many commands there are.
    pub count: u32,
    /// Their records.
    pub commands: Bytes,
    /// Version of the database's slots that they were planned with; 0 for none.
    pub slot_version: u64,
    /// When the client gets an error instead.
    pub deadline: Instant,
    /// The client of this process whose commands they are; 0 for none.
    pub client: u64,
    /// Whom to tell.
    pub waiter: Waiter,
}

/// Who waits for a part.
#[derive(Clone, Debug)]
pub struct Waiter {
    /// Takes the replies.
    pub target: Arc<dyn WaitFor>,
    /// Which part of the target this is.
    pub part: usize,
}

/// Takes the replies to a part: for every command, length (u32 little endian) and reply. Or one error for all of them.
pub trait WaitFor: Send + Sync + fmt::Debug {
    /// Called once for every part, from whichever task the replies arrive at.
    fn part_done(self: Arc<Self>, part: usize, result: Result<Bytes, ReplyError>);

    /// Takes the replies to the first commands of a part whose rest the shard has deferred. Later calls, and the one of
    /// [`WaitFor::part_done`], concern only the commands behind them.
    fn part_advanced(&self, part: usize, replies: Bytes);

    /// Whether more replies to the part may be made now. Called with the link's lock: must take no lock.
    fn has_room(&self, part: usize) -> bool {
        let _ = part;
        true
    }

    /// Waits until they may.
    fn room(self: Arc<Self>, part: usize) -> BoxFuture<'static, ()> {
        let _ = part;
        Box::pin(std::future::ready(()))
    }

    /// Whether somebody is left to get them.
    fn is_wanted(&self) -> bool {
        true
    }

    /// Of a part that a shard has sent away before because slots had moved: its place among all of those, and who waits.
    fn redirect(&self) -> Option<(Vec<u64>, Waiter)> {
        None
    }
}

/// The way to one shard.
pub struct Link {
    shard: ShardId,
    this: Weak<Link>,
    finder: Arc<dyn LeaderFinder>,
    state: Mutex<LinkState>,
    room: Notify,
    /// The number of the target's node; 0: there is none. For those who ask with every command.
    leader: AtomicU64,
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link").field("shard", &self.shard).finish_non_exhaustive()
    }
}

#[derive(Clone)]
pub(crate) enum LinkTarget {
    Local(Arc<dyn Replica>),
    Remote(Arc<Peer>),
}

struct LinkState {
    target: Option<(NodeId, LinkTarget)>,
    searching: bool,
    /// When the last target was set.
    found_at: Option<Instant>,
    attempt: u64,
    items: VecDeque<QueuedPart>,
    /// Ticket of the first item; those behind it count up.
    first_ticket: u64,
    /// How many items at the front have been sent in this attempt.
    sent: usize,
    session: u64,
    /// The one before.
    last_session: u64,
    next_sequence: u64,
    watermark: u64,
    bytes: usize,
    /// Bytes of what the shard has sent away and is not answered yet.
    away: usize,
    /// How many items the shard has sent away that wait for others here.
    moved: usize,
    /// When the session was begun, or the last answer in it arrived. The shard goes on while this machine is suspended.
    session_seen: Moment,
    /// When a leader elsewhere has last said that its memory is full, if that was its last word.
    memory_full: Option<Instant>,
    /// See [`Link::index`]; without what the replica in this process has answered since it became the target.
    index: u64,
    lanes: Lanes,
    waiting: BlockedPolls,
    tracking: LinkTracking,
}

struct QueuedPart {
    database: DatabaseId,
    logged: bool,
    placed: bool,
    count: u32,
    commands: Bytes,
    slot_version: u64,
    deadline: Instant,
    client: u64,
    /// Taken when the client has its answer.
    waiter: Option<Waiter>,
    /// 0 until it is first sent, and for reads outside the log.
    first_sequence: u64,
    /// Of a read that needs a place in the log: the sequence of what it must not see; otherwise 0.
    before: u64,
    sends: u32,
    resolved: bool,
    /// It is a slice of a deferred part: its lane does not order it, and its answer is handed out as it is.
    is_slice: bool,
    /// An answer that waits for the answers to earlier items of its client.
    parked: Option<Bytes>,
    /// The shard has sent it away, and it waits for others of its client that were sent before it.
    moved_to: Option<SlotOwner>,
    /// The root span of a write. Disabled unless traces are exported.
    span: Span,
}

impl QueuedPart {
    /// The lane of its client; 0 for none. Two clients may share one: that makes them wait for each other, nothing else.
    fn lane(&self) -> u32 {
        (self.client as u32).max(u32::from(self.client != 0))
    }

    /// The part that it was made of, unless its waiter has an answer already.
    fn take_part(&mut self) -> Option<Part> {
        Some(Part {
            database: self.database,
            logged: self.logged,
            placed: self.placed,
            count: self.count,
            commands: self.commands.clone(),
            slot_version: self.slot_version,
            deadline: self.deadline,
            client: self.client,
            waiter: self.waiter.take()?,
        })
    }
}

/// What a leader elsewhere says of its shard with every answer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeaderReport {
    /// It refuses commands that need memory.
    pub(crate) memory_full: bool,
    /// The log up to here is contained in what the answer shows; 0 if it does not say.
    pub(crate) index: u64,
}

/// Answers that are handed out after the lock is released.
type CompletedParts = Vec<(Waiter, Result<Bytes, ReplyError>)>;

fn hand_out(answers: CompletedParts) {
    for (waiter, result) in answers {
        waiter.target.part_done(waiter.part, result);
    }
}

impl Link {
    pub(crate) fn new(shard: ShardId, finder: Arc<dyn LeaderFinder>) -> Arc<Link> {
        Arc::new_cyclic(|this| Link {
            shard,
            this: Weak::clone(this),
            finder,
            state: Mutex::new(LinkState {
                target: None,
                searching: false,
                found_at: None,
                attempt: 1,
                items: VecDeque::new(),
                first_ticket: 0,
                sent: 0,
                session: new_session(),
                last_session: 0,
                next_sequence: 1,
                watermark: 0,
                bytes: 0,
                away: 0,
                moved: 0,
                session_seen: Moment::now(),
                memory_full: None,
                index: 0,
                lanes: Lanes::default(),
                waiting: BlockedPolls::new(),
                tracking: LinkTracking::default(),
            }),
            room: Notify::new(),
            leader: AtomicU64::new(0),
        })
    }

    /// The shard it leads to.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Reads at once if the shard is led by this process; otherwise the reads must be submitted.
    /// They were planned with this version of the slots.
    pub fn read_here(
        &self,
        database: DatabaseId,
        slot_version: u64,
        commands: &[u8],
        replies: &mut Vec<u8>,
    ) -> bool {
        let replica = {
            let state = self.state.lock();
            match &state.target {
                Some((_, LinkTarget::Local(replica))) => Arc::clone(replica),
                _ => return false,
            }
        };
        replica.read(database, slot_version, commands, replies) == LocalReadReply::Done
    }

    /// Whether the shard is known to refuse commands that need memory: by its replica if this process leads it, otherwise by
    /// its last answer, which counts for [`MEMORY_FULL_TTL`].
    pub fn is_memory_full(&self) -> bool {
        let state = self.state.lock();
        match &state.target {
            Some((_, LinkTarget::Local(replica))) => {
                let replica = Arc::clone(replica);
                drop(state);
                replica.is_memory_full()
            }
            _ => state.memory_full.is_some_and(|reported_at| reported_at.elapsed() < MEMORY_FULL_TTL),
        }
    }

    /// An index up to which the shard's log is contained in whatever this process has been answered by the shard; 0 if the
    /// leaders did not say, as those of earlier versions.
    pub fn index(&self) -> u64 {
        let mut state = self.state.lock();
        state.note_index();
        state.index
    }

    /// Waits until the link holds less than its limit.
    pub async fn room(&self) {
        loop {
            let notified = self.room.notified();
            if !self.is_full() {
                return;
            }
            notified.await;
        }
    }

    /// Whether parts should wait for [`Link::room`].
    pub fn is_full(&self) -> bool {
        let state = self.state.lock();
        state.bytes + state.away >= LINK_BYTES
    }

    /// Sends a part behind all that was submitted before. One that no log entry has room for is refused.
    pub fn submit(&self, part: Part) {
        let mut answers = CompletedParts::new();
        if part.commands.len() > PART_BYTES {
            answers.push((part.waiter, Err(ReplyError::TOO_LARGE)));
            return hand_out(answers);
        }
        {
            let mut state = self.state.lock();
            state.admit(part);
            self.pump(&mut state, &mut answers);
            self.advance(&mut state, &mut answers);
        }
        hand_out(answers);
    }

    /// The node that parts are sent to, if it is known.
    pub(crate) fn target(&self) -> Option<NodeId> {
        self.state.lock().target.as_ref().map(|(node, _)| *node)
    }

    /// The same, without waiting for those who send.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let leader = self.leader.load(Ordering::Acquire);
        (leader != 0).then_some(NodeId(leader))
    }

    /// When the last target was set; `None` before the first.
    pub(crate) fn found_at(&self) -> Option<Instant> {
        self.state.lock().found_at
    }

    /// Looks for the leader if it is not known, before somebody has something to send.
    pub(crate) fn seek(&self, hint: Option<NodeId>) {
        let mut state = self.state.lock();
        if state.target.is_none() {
            self.search(&mut state, hint);
        }
    }

    /// Sends everything that has no answer to another node.
    pub(crate) fn retarget(&self, node: NodeId, target: LinkTarget) {
        let mut answers = CompletedParts::new();
        {
            let mut state = self.state.lock();
            state.searching = false;
            state.found_at = Some(Instant::now());
            state.restart();
            if state.session_is_old() {
                state.renew_session(0, &mut answers);
            }
            self.end_tracking(&mut state);
            state.note_index();
            state.target = Some((node, target));
            self.leader.store(node.0, Ordering::Release);
            // Before anything is read there.
            self.begin_tracking(&mut state);
            self.pump(&mut state, &mut answers);
            self.advance(&mut state, &mut answers);
            self.ask_again(&mut state);
        }
        hand_out(answers);
    }

    /// The node is known not to lead or is out of reach: looks for the leader if it was the target.
    pub(crate) fn lost(&self, node: NodeId) {
        let mut state = self.state.lock();
        if state.target.as_ref().is_some_and(|(target, _)| *target == node) {
            self.search(&mut state, None);
        }
    }

    /// Takes an answer from the wire or from a local replica, which says nothing besides.
    pub(crate) fn complete(&self, wire_ticket: u64, outcome: Outcome, report: LeaderReport) {
        let mut answers = CompletedParts::new();
        {
            let mut state = self.state.lock();
            state.memory_full = report.memory_full.then(Instant::now);
            state.index = state.index.max(report.index);
            if wire_ticket & blocked::TICKET == 0 {
                self.settle(&mut state, wire_ticket, outcome, &mut answers);
                self.advance(&mut state, &mut answers);
            } else if wire_ticket & tracking::TICKET != 0 {
                self.settle_tracking(&mut state, wire_ticket, outcome);
            } else {
                self.settle_waiting(&mut state, wire_ticket, outcome);
            }
        }
        hand_out(answers);
    }

    /// Answers what has run out of time.
    pub(crate) fn expire(&self, now: Instant) {
        let mut answers = CompletedParts::new();
        {
            let mut state = self.state.lock();
            for index in 0..state.items.len() {
                let item = &mut state.items[index];
                if item.deadline > now || item.waiter.is_none() || item.moved_to.is_some() {
                    continue;
                }
                let Some(waiter) = item.waiter.take() else { continue };
                // A write with a sequence stays, even if it was refused: without it the shard would take none of the next.
                if item.sends == 0 && item.first_sequence == 0 || !item.logged {
                    state.close(index);
                    answers.push((waiter, Err(ReplyError::NOT_APPLIED_NO_LEADER)));
                } else {
                    answers.push((waiter, Err(ReplyError::OUTCOME_UNKNOWN)));
                }
            }
            self.send_all_moved(&mut state);
            state.expire_held(now, &mut answers);
            self.advance(&mut state, &mut answers);
            state.pop_resolved();
        }
        self.room.notify_waiters();
        hand_out(answers);
        self.send_acks_if_due(now);
    }

    /// Sends what has not been sent in this attempt.
    fn pump(&self, state: &mut LinkState, answers: &mut CompletedParts) {
        while state.sent < state.items.len() {
            let Some((_, target)) = state.target.clone() else {
                self.search(state, None);
                return;
            };
            let index = state.sent;
            state.sent += 1;
            if state.items[index].resolved || state.items[index].moved_to.is_some() {
                continue;
            }
            if state.items[index].placed {
                // Nothing has this sequence yet, so it is true; and a read with a condition takes its place in the queue. If a
                // write before it fails, this link hears of that first, and sends both again.
                state.items[index].before = state.next_sequence;
            }
            let wire_ticket = state.mark_sent(index);
            let item = &state.items[index];
            let refused = match target {
                LinkTarget::Remote(peer) => peer.send(self.request(state, item, wire_ticket)).then_some(None),
                LinkTarget::Local(replica) => self.send_here(&*replica, state, index, wire_ticket),
            };
            match refused {
                Some(None) => {}
                Some(Some(outcome)) => {
                    self.settle(state, wire_ticket, outcome, answers);
                }
                None => self.search(state, None),
            }
        }
        state.pop_resolved();
    }

    /// Hands an item to the replica in this process. `Some(Some(_))`: it has its outcome already.
    fn send_here(
        &self,
        replica: &dyn Replica,
        state: &LinkState,
        index: usize,
        wire_ticket: u64,
    ) -> Option<Option<Outcome>> {
        let item = &state.items[index];
        // A read that waits in the queue must not be overtaken by a later one.
        let is_queued = |other: &QueuedPart| other.client == item.client && !other.logged && !other.resolved;
        let overtakes = || state.items.range(..index).any(is_queued);
        let mut aside = false;
        if !item.logged && item.before == 0 && !overtakes() {
            let mut replies = Vec::with_capacity(item.commands.len() * 2 + 64);
            match replica.read(item.database, item.slot_version, &item.commands, &mut replies) {
                LocalReadReply::Done => return Some(Some(Outcome::Done(replies.into()))),
                LocalReadReply::Malformed => return Some(Some(Outcome::Malformed)),
                LocalReadReply::Queue => {}
                LocalReadReply::Aside => aside = true,
            }
        }
        let sink: Arc<dyn OutcomeSink> = self.this.upgrade()?;
        let (session, first_sequence, watermark) = state.place(item);
        let batch = Batch {
            database: item.database,
            session,
            first_sequence,
            watermark,
            count: item.count,
            commands: item.commands.clone(),
            lane: item.lane(),
            slot_version: item.slot_version,
            ticket: BatchTicket { sink, number: wire_ticket },
        };
        let taken = if aside { replica.read_aside(batch) } else { replica.enqueue(batch) };
        Some(taken.err())
    }

    fn request(&self, state: &LinkState, item: &QueuedPart, wire_ticket: u64) -> ExecRequest {
        let (session, first_sequence, watermark) = state.place(item);
        ExecRequest {
            ticket: wire_ticket,
            shard: self.shard.0,
            database: item.database.0,
            slot_version: item.slot_version,
            attempt: state.attempt,
            session,
            first_sequence,
            watermark,
            count: item.count,
            commands: item.commands.clone(),
            lane: item.lane(),
            takes_deferrals: true,
            ..ExecRequest::default()
        }
    }

    fn settle(
        &self,
        state: &mut LinkState,
        wire_ticket: u64,
        outcome: Outcome,
        answers: &mut CompletedParts,
    ) {
        let Some(index) = state.index_of(wire_ticket) else { return };
        let client = state.items[index].client;
        match outcome {
            Outcome::Done(replies) => {
                if state.items[index].waiter.as_ref().is_none_or(|waiter| !waiter.target.is_wanted()) {
                    state.waiting.came_too_late(&replies);
                }
                if state.items[index].logged {
                    state.session_seen = Moment::now();
                    self.close_span(state.session, &mut state.items[index]);
                }
                self.take_replies(state, index, replies, answers);
            }
            Outcome::Malformed | Outcome::WaiterUnknown => {
                if state.fill_gap(index, answers) {
                    self.pump(state, answers);
                } else {
                    state.resolve(index, Err(ReplyError::INTERNAL_MALFORMED), answers);
                }
            }
            Outcome::Overtaken => {
                state.resolve(index, Err(ReplyError::NOT_APPLIED_NO_LEADER), answers);
            }
            Outcome::Moved(_) if state.items[index].is_slice => {
                state.resolve(index, Ok(Bytes::new()), answers)
            }
            Outcome::Moved(place) => self.send_away(state, index, place),
            Outcome::NotLeader(hint) => self.search(state, hint),
            // All earlier writes were acknowledged, so the shard has lost some: `meridian recover` went on with an older copy.
            Outcome::Gap if index == 0 => {
                state.renew_session(index, answers);
                self.pump(state, answers);
            }
            Outcome::Unknown | Outcome::Gap => self.search(state, None),
            Outcome::Busy => {
                let item = &mut state.items[index];
                // It was not taken, so a refusal after this is still sure that nothing was applied. A read keeps the count:
                // writes sent behind it may have been executed.
                if item.logged {
                    item.sends = item.sends.saturating_sub(1);
                }
                self.search(state, None);
            }
            Outcome::DiskFull => {
                state.give_up_writes(index, answers);
                self.pump(state, answers);
            }
            Outcome::SessionExpired => {
                state.renew_session(index, answers);
                self.pump(state, answers);
            }
        }
        if state.moved > 0 {
            self.send_moved(state, client);
        }
        let before = state.bytes;
        state.pop_resolved();
        if before >= LINK_BYTES && state.bytes < LINK_BYTES {
            self.room.notify_waiters();
        }
    }

    /// Ends the trace of a write, if it is sampled.
    fn close_span(&self, session: u64, item: &mut QueuedPart) {
        let Some(write) = SampledWrite::at(session, item.first_sequence) else { return };
        let first = wire::Records::new(&item.commands).next().and_then(Result::ok);
        let name = first.map_or("write", |record| record.head.command.spec().name);
        write.close_root(std::mem::replace(&mut item.span, Span::none()), name, self.shard.0);
    }

    /// Gives up the target and looks for the leader, unless that is under way.
    fn search(&self, state: &mut LinkState, hint: Option<NodeId>) {
        state.restart();
        self.give_up_tracking(state);
        state.note_index();
        state.target = None;
        self.leader.store(0, Ordering::Release);
        if state.searching {
            return;
        }
        let Some(this) = self.this.upgrade() else { return };
        state.searching = true;
        tracing::debug!(shard = %self.shard, ?hint, "looking for the leader");
        self.finder.find(this, hint);
    }
}

impl OutcomeSink for Link {
    fn complete(self: Arc<Self>, number: u64, outcome: Outcome) {
        Link::complete(&self, number, outcome, LeaderReport::default());
    }
}

fn new_session() -> u64 {
    random::next_u64() | 1
}

#[cfg(test)]
mod tests;
