//! Delivers commands to one shard: keeps their order, finds the leader, and resends after a failover.
//!
//! The unit of delivery is a *part*: the commands of one connection for this shard. Parts are sent in the order of
//! submission. When the target node rejects a part, disconnects or loses leadership, all unanswered parts are resent,
//! in order, to the current leader. That starts a new *attempt*, and responses to earlier attempts are ignored. A leader
//! that only lacks room for a write still answers the parts before it, so those stay in their attempt.
//!
//! On timeout, a read or a write that was never sent fails with "not applied"; a write that was sent fails with "outcome
//! unknown", and is not sent again. The leader gets a write's deadline too, and does not log it afterwards.

mod blocked;
mod lanes;
mod moved;
mod queue;
mod refusals;
mod slices;
mod stall;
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
    local::{Batch, BatchOutcome, BatchTicket, LocalReadReply, OutcomeSink, Replica},
    peer::ExecStream,
    router::LeaderFinder,
};
use blocked::BlockedPolls;
pub(crate) use blocked::parked_origin;
pub use blocked::{BlockedReply, BlockedReplyFuture};
use lanes::Lanes;
use refusals::RecentRefusals;
pub(crate) use slices::CollectedReplies;
use stall::StallDetector;
pub use tracking::ClientCaches;
use tracking::LinkTracking;
pub(crate) use tracking::TrackedDatabases;

/// How long a remote leader's report of full memory is trusted. It must expire, because keys get deleted and no
/// further request may be sent that would refresh it.
const MEMORY_FULL_TTL: Duration = Duration::from_millis(100);
/// Backpressure: new parts should wait while a link holds this many bytes of commands.
const LINK_BYTES: usize = 64 << 20;
/// A link starts a new session after this long without a reply in the old one. The shard may have expired the old
/// session, and would then treat a resend of its first command as a new command.
const SESSION_IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// A longer answer to a write comes from a fault, not from distance.
const WRITE_TIME_MAX: Duration = Duration::from_secs(1);
/// The reply to a read that was resent after a later write of its client had been applied.
const OVERTAKEN: ReplyError = ReplyError::new(
    "CLUSTERDOWN A later write of this connection has overtaken the read, nothing was applied",
);
/// The number of low bits in a wire ticket that identify the part. The higher bits hold the attempt.
const TICKET_BITS: u32 = 40;
const TICKET_MASK: u64 = (1 << TICKET_BITS) - 1;
/// The two highest bits are reserved for other tickets: leader probes, and polls for the replies of blocked commands.
const ATTEMPT_MASK: u64 = (1 << (62 - TICKET_BITS)) - 1;

/// Commands of one connection for one shard.
#[derive(Clone, Debug)]
pub struct BatchPart {
    /// The database that the commands act on.
    pub database: DatabaseId,
    /// Whether they go through the shard's log.
    pub logged: bool,
    /// For reads: they need a position in the log, after the client's earlier commands and before its later ones.
    pub placed: bool,
    /// The number of commands.
    pub count: u32,
    /// The encoded command records.
    pub commands: Bytes,
    /// The database's slot version with which the commands were routed; 0 for none.
    pub slot_version: u64,
    /// When the part times out and the client gets an error.
    pub deadline: Instant,
    /// The id of the client connection in this process that sent the commands; 0 for none.
    pub client: u64,
    /// The recipient of the replies.
    pub waiter: PartWaiter,
}

impl BatchPart {
    /// Postpones the deadline to `wanted`, because the shard is making progress, but not beyond [`WaitFor::latest_deadline`].
    pub(crate) fn renew(&mut self, wanted: Instant) {
        let limit = self.waiter.target.latest_deadline();
        self.deadline = self.deadline.max(limit.map_or(wanted, |limit| limit.min(wanted)));
    }
}

/// The recipient of a part's replies.
#[derive(Clone, Debug)]
pub struct PartWaiter {
    /// Receives the replies.
    pub target: Arc<dyn WaitFor>,
    /// The index by which the target tells its parts apart.
    pub part: usize,
}

/// Receives the result of a part: for every command the reply's length (u32 little endian) and the reply, or one error
/// for all commands.
pub trait WaitFor: Send + Sync + fmt::Debug {
    /// Called once for every part, on the task that receives the replies.
    fn part_done(self: Arc<Self>, part: usize, result: Result<Bytes, ReplyError>);

    /// Receives the replies to the first commands of a part whose remainder the shard has deferred. Later calls,
    /// including that of [`WaitFor::part_done`], cover only the remaining commands.
    fn part_advanced(&self, part: usize, replies: Bytes);

    /// Backpressure: whether the recipient can accept more replies to the part now. Called with the link's lock held,
    /// so it must not take a lock.
    fn has_room(&self, part: usize) -> bool {
        let _ = part;
        true
    }

    /// Waits until the recipient can accept more replies.
    fn room(self: Arc<Self>, part: usize) -> BoxFuture<'static, ()> {
        let _ = part;
        Box::pin(std::future::ready(()))
    }

    /// Whether the replies are still needed; `false` once the client has gone, for example.
    fn is_wanted(&self) -> bool {
        true
    }

    /// The time after which the recipient's writes must not be applied, because a client may have given up on them.
    /// `None` if they may take as long as the shard makes progress. Called with the link's lock held.
    fn latest_deadline(&self) -> Option<Instant> {
        None
    }

    /// The client whose changes these are for client-side caching, if the part is not in that client's lane.
    fn on_behalf_of(&self) -> Option<u64> {
        None
    }

    /// For a part that has been redirected before by a slot move: its position in the redirect queue, and the
    /// wrapped waiter.
    fn redirect(&self) -> Option<(Vec<u64>, PartWaiter)> {
        None
    }
}

/// The ordered, exactly-once channel from this process to the leader of one shard.
#[derive(derive_more::Debug)]
#[debug("Link({shard})")]
pub struct Link {
    shard: ShardId,
    this: Weak<Link>,
    finder: Arc<dyn LeaderFinder>,
    state: Mutex<LinkState>,
    room: Notify,
    /// The node id of the target, or 0 for none. Duplicated here so that the per-command path can read it without the
    /// lock.
    leader: AtomicU64,
    /// See [`Link::write_time`]; in microseconds.
    write_time_us: AtomicU64,
}

#[derive(Clone)]
pub(crate) enum LinkTarget {
    Local(Arc<dyn Replica>),
    Remote(Arc<ExecStream>),
}

struct LinkState {
    target: Option<(NodeId, LinkTarget)>,
    searching: bool,
    /// When the last target was set.
    found_at: Option<Instant>,
    attempt: u64,
    items: VecDeque<QueuedPart>,
    /// The ticket of the first item. The following items have consecutive tickets.
    first_ticket: u64,
    /// How many items at the front need not be sent in this attempt.
    sent: usize,
    /// The leader cannot take the next item now. It is retried once the writes before it are answered.
    is_paused: bool,
    session: u64,
    /// The previous session.
    last_session: u64,
    next_sequence: u64,
    watermark: u64,
    bytes: usize,
    /// Bytes of the parts that the shard has redirected and that are still unanswered.
    away: usize,
    /// The number of redirected items that still wait here for earlier items of their client.
    moved: usize,
    /// When the session started or last received a reply. A `Moment`, because the shard's time goes on while this
    /// machine is suspended.
    session_seen: Moment,
    /// When a remote leader reported full memory, if its latest response did so.
    memory_full: Option<Instant>,
    /// See [`Link::index`]. While the target is the replica in this process, this lags until `note_index` is called.
    index: u64,
    lanes: Lanes,
    refusals: RecentRefusals,
    waiting: BlockedPolls,
    tracking: LinkTracking,
    stall: StallDetector,
    /// The write that is being timed: its wire ticket, and when it was sent.
    timed: Option<(u64, Instant)>,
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
    /// Taken when the client gets its reply or an error.
    waiter: Option<PartWaiter>,
    /// 0 until it is first sent, and for reads outside the log.
    first_sequence: u64,
    /// For a read that needs a position in the log: the first sequence number whose write it must not see. Otherwise 0.
    before: u64,
    sends: u32,
    /// The attempt in which it was sent, while its response counts.
    attempt: Option<u64>,
    /// Its sequence number may be an argument of another command, and so must not pass to another item.
    is_named: bool,
    /// Sent instead of the commands, after a full disk has refused them.
    stand_in: Option<Bytes>,
    resolved: bool,
    /// The item is a slice of a deferred part: it bypasses its client's lane, and its replies are delivered unchanged.
    is_slice: bool,
    /// Replies held back until the earlier items of the same client are answered.
    parked: Option<Bytes>,
    /// Set if the shard has redirected the item. It is forwarded once the earlier items of its client are resolved.
    moved_to: Option<SlotOwner>,
    /// The root span of a write. Disabled unless traces are exported.
    span: Span,
}

impl QueuedPart {
    /// The lane id of the item's client; 0 for none. Two clients may get the same id, which only makes them wait for
    /// each other.
    fn lane(&self) -> u32 {
        (self.client as u32).max(u32::from(self.client != 0))
    }

    /// The deadline that the leader enforces. An item that has timed out has none: it only fills a gap in the session.
    fn log_deadline(&self) -> Option<Instant> {
        (self.logged && self.waiter.is_some()).then_some(self.deadline)
    }

    fn commands_to_send(&self) -> Bytes {
        self.stand_in.as_ref().unwrap_or(&self.commands).clone()
    }

    /// Converts the item back into a part, unless its waiter has already been answered.
    fn take_part(&mut self) -> Option<BatchPart> {
        Some(BatchPart {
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

/// The shard state that a remote leader attaches to every response.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeaderReport {
    /// The shard rejects commands that need memory.
    pub(crate) memory_full: bool,
    /// The response reflects the log up to this index; 0 if the leader does not report it.
    pub(crate) index: u64,
}

/// Results that are delivered to their waiters after the lock is released.
type CompletedParts = Vec<(PartWaiter, Result<Bytes, ReplyError>)>;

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
                is_paused: false,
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
                refusals: RecentRefusals::default(),
                waiting: BlockedPolls::new(),
                tracking: LinkTracking::default(),
                stall: StallDetector::default(),
                timed: None,
            }),
            room: Notify::new(),
            leader: AtomicU64::new(0),
            write_time_us: AtomicU64::new(0),
        })
    }

    /// The shard that this link sends to.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// How long the shard has recently taken to answer a write of this process; zero before the first.
    pub(crate) fn write_time(&self) -> Duration {
        Duration::from_micros(self.write_time_us.load(Ordering::Relaxed))
    }

    fn note_write_time(&self, took: Duration) {
        let before = self.write_time();
        // One late answer says little about the distance.
        let time = if before.is_zero() || took < before { took } else { (before * 3 + took) / 4 };
        self.write_time_us.store(time.min(WRITE_TIME_MAX).as_micros() as u64, Ordering::Relaxed);
    }

    /// Whether a write for a database that no client has sent, such as a commit, has no answer yet.
    pub(crate) fn has_own_writes(&self, database: DatabaseId) -> bool {
        let state = self.state.lock();
        state
            .items
            .iter()
            .any(|item| item.database == database && item.logged && item.client == 0 && !item.resolved)
    }

    /// Executes reads at once if this process leads the shard. On `false` the caller must submit them instead.
    /// `slot_version` is the version with which they were routed.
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

    /// Whether the shard is known to reject commands that need memory. If this process leads the shard, the replica is
    /// asked. Otherwise the leader's last response decides, for up to [`MEMORY_FULL_TTL`].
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

    /// A log index that covers every reply this process has received from the shard; 0 if the leaders have reported
    /// none.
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
    #[inline]
    pub fn is_full(&self) -> bool {
        let state = self.state.lock();
        state.bytes + state.away >= LINK_BYTES
    }

    /// Sends a part after all parts that were submitted earlier. A part too large for a log entry is rejected.
    pub fn submit(&self, part: BatchPart) {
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

    /// Like `target`, but without taking the link's lock.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let leader = self.leader.load(Ordering::Acquire);
        (leader != 0).then_some(NodeId(leader))
    }

    /// When the last target was set; `None` before the first.
    pub(crate) fn found_at(&self) -> Option<Instant> {
        self.state.lock().found_at
    }

    /// Starts a leader search if the leader is unknown, without waiting for a part to need it.
    pub(crate) fn seek(&self, hint: Option<NodeId>) {
        let mut state = self.state.lock();
        if state.target.is_none() {
            self.search(&mut state, hint);
        }
    }

    /// Switches to a new leader and resends all unanswered parts to it.
    pub(crate) fn retarget(&self, node: NodeId, target: LinkTarget) {
        let mut answers = CompletedParts::new();
        {
            let mut state = self.state.lock();
            state.searching = false;
            state.found_at = Some(Instant::now());
            state.refusals = RecentRefusals::default();
            state.restart();
            if state.session_is_old() {
                state.renew_session(0, &mut answers);
            }
            self.end_tracking(&mut state);
            state.note_index();
            state.target = Some((node, target));
            self.leader.store(node.0, Ordering::Release);
            // Key tracking must start before any read is sent to the new leader.
            self.begin_tracking(&mut state);
            self.pump(&mut state, &mut answers);
            self.advance(&mut state, &mut answers);
            self.ask_again(&mut state);
        }
        hand_out(answers);
    }

    /// Handles a node that has lost leadership or is unreachable: starts a leader search if it was the target.
    pub(crate) fn lost(&self, node: NodeId) {
        let mut state = self.state.lock();
        if state.target.as_ref().is_some_and(|(target, _)| *target == node) {
            self.search(&mut state, None);
        }
    }

    /// Handles a response from a remote leader or from the local replica. For the latter, `report` is empty.
    pub(crate) fn complete(&self, wire_ticket: u64, outcome: BatchOutcome, report: LeaderReport) {
        let mut answers = CompletedParts::new();
        {
            let mut state = self.state.lock();
            state.memory_full = report.memory_full.then(Instant::now);
            state.index = state.index.max(report.index);
            if wire_ticket & blocked::TICKET == 0 {
                self.settle(&mut state, wire_ticket, outcome, &mut answers);
                if state.sent < state.items.len() && state.target.is_some() {
                    self.pump(&mut state, &mut answers);
                }
                self.advance(&mut state, &mut answers);
            } else if wire_ticket & tracking::TICKET != 0 {
                self.settle_tracking(&mut state, wire_ticket, outcome);
            } else {
                self.settle_waiting(&mut state, wire_ticket, outcome);
            }
        }
        hand_out(answers);
    }

    /// Fails the parts whose deadline has passed.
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
                // A write that has sequence numbers stays queued, even if it was rejected: the gap would make the
                // shard reject all later writes.
                if item.sends == 0 && item.first_sequence == 0 || !item.logged {
                    state.close(index);
                    // A healthy leader may be busy with a long command.
                    let error = if state.target.is_some() {
                        crate::DEADLINE_PASSED
                    } else {
                        ReplyError::NOT_APPLIED_NO_LEADER
                    };
                    answers.push((waiter, Err(error)));
                } else {
                    state.abandon(index);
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
        self.send_heartbeats_if_due(now);
    }

    /// Sends the items that have not been sent in this attempt.
    fn pump(&self, state: &mut LinkState, answers: &mut CompletedParts) {
        while state.sent < state.items.len() {
            if state.is_paused && state.awaits_write_before(state.sent) {
                break;
            }
            let target = if state.is_paused { None } else { state.target.clone() };
            let Some((_, target)) = target else {
                self.search(state, None);
                return;
            };
            let index = state.sent;
            state.sent += 1;
            if state.items[index].resolved || state.items[index].moved_to.is_some() {
                continue;
            }
            if state.would_be_refused(index) {
                state.resolve(index, Err(ReplyError::DISK_FULL), answers);
                continue;
            }
            state.withdraw_if_unwanted(index);
            let may_answer_early = state.may_answer_early(index);
            let item = &state.items[index];
            if may_answer_early
                && let LinkTarget::Local(replica) = &target
                && let Some(reply) = replica.dry_run(item.database, item.slot_version, &item.commands)
            {
                state.resolve(index, Ok(reply), answers);
                continue;
            }
            if state.items[index].placed {
                // No write has this sequence number yet, so the condition holds; and a read with a condition goes
                // through the leader's queue. If an earlier write fails, this link learns of that first and resends
                // both.
                state.items[index].before = state.next_sequence;
            }
            let wire_ticket = state.mark_sent(index);
            let item = &state.items[index];
            if item.logged && item.client != 0 && state.timed.is_none() {
                state.timed = Some((wire_ticket, Instant::now()));
            }
            let refused = match target {
                LinkTarget::Remote(peer) => {
                    let deadline_us = item.log_deadline().map_or(0, |deadline| peer.deadline_us(deadline));
                    let request = self.request(state, item, wire_ticket, deadline_us);
                    peer.send(ExecRequest { may_answer_early, ..request }).then_some(None)
                }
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

    /// Passes an item to the replica in this process. `Some(Some(_))` means that its outcome is known at once.
    fn send_here(
        &self,
        replica: &dyn Replica,
        state: &LinkState,
        index: usize,
        wire_ticket: u64,
    ) -> Option<Option<BatchOutcome>> {
        let item = &state.items[index];
        // A read that waits in the queue must not be overtaken by a later read of the same client.
        let is_queued = |other: &QueuedPart| other.client == item.client && !other.logged && !other.resolved;
        let overtakes = || state.items.range(..index).any(is_queued);
        let mut way = LocalReadReply::Queue;
        if !item.logged && replica.has_cold_reads(item.lane()) {
            way = LocalReadReply::Cold;
        } else if !item.logged && item.before == 0 && !overtakes() {
            let mut replies = Vec::with_capacity(item.commands.len() * 2 + 64);
            match replica.read(item.database, item.slot_version, &item.commands, &mut replies) {
                LocalReadReply::Done => return Some(Some(BatchOutcome::Done(replies.into()))),
                LocalReadReply::Malformed => return Some(Some(BatchOutcome::Malformed)),
                later => way = later,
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
            commands: item.commands_to_send(),
            lane: item.lane(),
            slot_version: item.slot_version,
            deadline: item.log_deadline(),
            ticket: BatchTicket { sink, number: wire_ticket },
        };
        Some(way.submit(replica, batch).err())
    }

    fn request(
        &self,
        state: &LinkState,
        item: &QueuedPart,
        wire_ticket: u64,
        deadline_us: u64,
    ) -> ExecRequest {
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
            commands: item.commands_to_send(),
            lane: item.lane(),
            takes_deferrals: true,
            deadline_us,
            ..ExecRequest::default()
        }
    }

    fn settle(
        &self,
        state: &mut LinkState,
        wire_ticket: u64,
        outcome: BatchOutcome,
        answers: &mut CompletedParts,
    ) {
        let before = state.bytes;
        if let Some((_, sent)) = state.timed.take_if(|(timed, _)| *timed == wire_ticket)
            && matches!(outcome, BatchOutcome::Done(_))
        {
            self.note_write_time(sent.elapsed());
        }
        let Some(index) = state.index_of(wire_ticket) else { return };
        let client = state.items[index].client;
        match outcome {
            BatchOutcome::Done(replies) => {
                self.note_exchange(state, index, &replies);
                if state.items[index].waiter.as_ref().is_none_or(|waiter| !waiter.target.is_wanted()) {
                    state.waiting.came_too_late(&replies);
                    self.finder.came_too_late(state.items[index].database, &replies);
                }
                if state.items[index].logged {
                    state.session_seen = Moment::now();
                    self.close_span(state.session, &mut state.items[index]);
                }
                self.take_replies(state, index, replies, answers);
            }
            BatchOutcome::Early(reply) => {
                self.note_exchange(state, index, &reply);
                state.answer_early(index, reply, answers);
            }
            BatchOutcome::Malformed | BatchOutcome::WaiterUnknown => {
                if state.fill_gap(index, answers) {
                    self.pump(state, answers);
                } else {
                    state.resolve(index, Err(ReplyError::INTERNAL_MALFORMED), answers);
                }
            }
            BatchOutcome::Overtaken => {
                state.resolve(index, Err(OVERTAKEN), answers);
            }
            BatchOutcome::Moved(_) if state.items[index].is_slice => {
                state.resolve(index, Ok(Bytes::new()), answers)
            }
            BatchOutcome::Moved(place) => self.send_away(state, index, place),
            BatchOutcome::NotLeader(hint) => self.search(state, hint),
            // All earlier writes were acknowledged, so the shard has lost some: `meridian recover` resumed from an
            // older replica.
            BatchOutcome::Gap if index == 0 => {
                state.renew_session(index, answers);
                self.pump(state, answers);
            }
            BatchOutcome::Busy if state.items[index].logged => {
                // The write was not accepted, so a later rejection can still report that nothing was applied. A read
                // keeps its count: writes sent after it may have been executed.
                state.items[index].sends -= 1;
                state.restart_from(index);
                state.is_paused = true;
            }
            BatchOutcome::Unknown | BatchOutcome::Gap | BatchOutcome::Busy => self.search(state, None),
            BatchOutcome::DiskFull => state.settle_refusal(index, answers),
            BatchOutcome::SessionExpired => {
                state.renew_session(index, answers);
                self.pump(state, answers);
            }
        }
        if state.moved > 0 {
            self.send_moved(state, client);
        }
        state.pop_resolved();
        if before >= LINK_BYTES && state.bytes < LINK_BYTES {
            self.room.notify_waiters();
        }
    }

    #[inline]
    fn note_exchange(&self, state: &LinkState, index: usize, replies: &[u8]) {
        if let Some((node, LinkTarget::Remote(_))) = &state.target {
            let item = &state.items[index];
            self.finder.exchanged(*node, item.database, item.commands.len() + replies.len());
        }
    }

    /// Ends the trace of a write, if it is sampled.
    fn close_span(&self, session: u64, item: &mut QueuedPart) {
        let Some(write) = SampledWrite::at(session, item.first_sequence) else { return };
        let first = wire::Records::new(&item.commands).next().and_then(Result::ok);
        let name = first.map_or("write", |record| record.head.command.spec().name);
        write.close_root(std::mem::replace(&mut item.span, Span::none()), name, self.shard.0);
    }

    /// Drops the target and starts a leader search, unless one is already running.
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
    fn complete(self: Arc<Self>, number: u64, outcome: BatchOutcome) {
        Link::complete(&self, number, outcome, LeaderReport::default());
    }
}

fn new_session() -> u64 {
    random::next_u64() | 1
}

#[cfg(test)]
mod tests;
