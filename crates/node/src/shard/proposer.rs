//! Packs the batches in a shard's queue into log entries, and proposes them.
//!
//! Batching adapts to the load. With no entry in flight, a command is proposed at once. Otherwise the queue
//! accumulates until it is worth an entry or an entry completes (Nagle's algorithm). If commit latency is high, the
//! next entry is proposed without waiting for that ([`pacing`]).
//!
//! When an entry completes, the queue may wait briefly for the next commands of the clients that it answered
//! ([`linger`]). A lone client's command is proposed directly by the task that submits it.
//!
//! A batch whose deadline has passed in the queue, or on its way there, does not enter the log. An entry that is
//! proposed in time may commit later, but never after an entry that is proposed later, by this leader or another.

mod linger;
mod pacing;

use std::{
    collections::VecDeque,
    mem,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use meridian_command::{EngineCommand, wire};
use meridian_engine::{
    SectionResult, Victim,
    entry::{self, Header, SectionHead},
};
use meridian_raft::{Group, Leadership, ProposalReply, ProposeError};
use meridian_router::{
    limits::{ENTRY_BYTES, ENTRY_ROOM, PART_BYTES},
    local::{Batch, BatchOutcome, BatchTicket, Liveness, OutcomeSink, may_block},
    pubsub::Hub,
};
use meridian_rt::Histogram;
use meridian_rt::{
    clock, random,
    spans::{self, SampledWrite},
};
use meridian_topology::{DatabaseId, Feature, Format, NodeId, ShardId, WrittenFormat};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use linger::{Linger, ORDER_DELAY, awaited_commands, is_order};
use pacing::{ENTRIES_IN_FLIGHT_MAX, EntryPacer};

use super::{
    ShardState,
    claims::SessionClaims,
    evictions::{Evictions, Evictors, hold_back},
    scripts::{ScriptLanes, is_script_read, take_out},
    state::AppliedEntry,
};
use crate::shard::notifications;

/// While an entry is in flight, this many commands or bytes justify another one. With 32 commands, pipelining clients
/// that connect directly to the leaders cost a seventh more CPU time; with 256, those that go through one process cost
/// a sixteenth more.
const COMMANDS_WORTH_AN_ENTRY: usize = 128;
const BYTES_WORTH_AN_ENTRY: usize = 64 << 10;
/// The target size of an entry. A single larger batch still forms one entry.
const ENTRY_TARGET_BYTES: usize = 1 << 20;
/// Evictions share an entry with commands if their keys total at most this many bytes.
const VICTIMS_BESIDE_COMMANDS: usize = ENTRY_ROOM / 2;

// An entry that the log refuses would stop each replica in turn as it becomes leader.
const _: () = assert!(ENTRY_BYTES <= meridian_storage::ENTRY_BYTES_MAX, "the log takes every entry");
const _: () = assert!(PART_BYTES + ENTRY_ROOM <= ENTRY_BYTES, "the largest part makes an entry");
const _: () = assert!(entry::CLAIMS_MAX * 8 <= ENTRY_ROOM / 4, "claims fit beside victims and a part");
/// Backpressure: the queue refuses batches while it holds more bytes than this.
const QUEUE_BYTES_MAX: usize = 128 << 20;
/// Expired keys are reclaimed in batches, this many milliseconds after the first one expires. With keys expiring
/// constantly, an entry for every few of them would cost more than all other work. Clients never see an expired key
/// either way. 10 and 40 ms make no clear difference to memory or latency.
const EXPIRY_BATCH_DELAY_MS: u64 = 20;
/// A candidate refuses the commands that wait for its election after this long.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a replica that cannot propose checks whether it has become leader and must propose a tick.
const FOLLOWER_POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct Proposer {
    queue: Arc<ProposalQueue>,
    state: Arc<ShardState>,
    group: Group,
    leadership: watch::Receiver<Leadership>,
}

#[derive(Debug)]
struct ProposalQueue {
    waiting: Mutex<QueuedBatches>,
    /// Held while draining and proposing, so that batches enter the log in queue order.
    turn: Mutex<()>,
    in_flight: AtomicUsize,
    /// Whether a tick (an empty entry that advances the shard's time) is in flight.
    ticking: AtomicBool,
    /// When the last tick failed. Delays the retry, which would otherwise be immediate because the key is still due.
    tick_refused: Mutex<Option<clock::Instant>>,
    /// Signalled when there is something to propose, or an entry has completed.
    wakeup: Notify,
    /// Chooses the keys to evict.
    evictor: Mutex<Evictors>,
    /// Where keyspace events are published.
    hub: Arc<Hub>,
    /// The format of the proposed entries.
    format: WrittenFormat,
    times: WriteTimes,
}

/// The latencies of the stages of writes proposed on this replica.
#[derive(Debug, Default)]
pub(super) struct WriteTimes {
    /// From the arrival of an entry's first command to its proposal.
    pub(super) queue: Histogram,
    /// From the proposal until a quorum has acknowledged the entry.
    pub(super) majority: Histogram,
    /// The time taken to apply the entry.
    pub(super) apply: Histogram,
}

#[derive(Debug, Default)]
struct QueuedBatches {
    batches: VecDeque<Batch>,
    commands: usize,
    bytes: usize,
    /// When the oldest batch started waiting.
    since: Option<clock::Instant>,
    /// The sampled writes among the batches, each with its open `queue` span.
    traced: Vec<(SampledWrite, tracing::Span)>,
    /// How many of the batches are reads with scripts.
    scripts: usize,
    /// Whether the first batch was held back only because it could not share the previous entry. It then need not wait
    /// any longer.
    held_back: bool,
    /// Decides whether to wait for more commands after an entry completes.
    linger: Linger,
    /// The spacing of entries while others are in flight, and when the last one was proposed.
    pacer: EntryPacer,
    left_at: Option<clock::Instant>,
    /// While this is active, no batch is proposed.
    hold: Option<WriteHold>,
    /// The number of holds so far, used to identify them.
    holds: u64,
    closed: bool,
}

/// A pause of writes, started by [`Proposer::hold`].
#[derive(Debug)]
struct WriteHold {
    number: u64,
    until: clock::Instant,
    /// Receives `true` once all earlier proposals are applied, or `false` on failure.
    begun: Option<oneshot::Sender<bool>>,
}

impl QueuedBatches {
    /// Whether there is something to do once an entry has completed.
    fn is_waited_for(&self) -> bool {
        !self.batches.is_empty() || self.hold.is_some()
    }

    fn is_held(&self) -> bool {
        self.hold.as_ref().is_some_and(|hold| clock::Instant::now() < hold.until)
    }

    /// When the batches are proposed without company, if all of them are [orders](is_order).
    fn orders_due(&self) -> Option<clock::Instant> {
        let has_only_orders = self.commands == 0 && self.batches.iter().all(is_order);
        self.since.filter(|_| has_only_orders).map(|since| since + ORDER_DELAY)
    }

    fn is_worth_an_entry(&self) -> bool {
        self.commands >= COMMANDS_WORTH_AN_ENTRY || self.bytes >= BYTES_WORTH_AN_ENTRY
    }

    /// When the next entry may be proposed, however small, while others are in flight.
    fn paced_until(&self) -> Option<clock::Instant> {
        Some(self.left_at? + self.pacer.distance()?)
    }

    fn is_its_turn(&self, now: clock::Instant) -> bool {
        self.paced_until().is_some_and(|until| until <= now)
    }
}

impl Proposer {
    pub(super) fn spawn(
        shard: ShardId,
        node: NodeId,
        state: Arc<ShardState>,
        group: Group,
        hub: Arc<Hub>,
        format: WrittenFormat,
    ) -> Proposer {
        let queue = Arc::new(ProposalQueue {
            waiting: Mutex::default(),
            turn: Mutex::default(),
            in_flight: AtomicUsize::new(0),
            ticking: AtomicBool::new(false),
            tick_refused: Mutex::default(),
            wakeup: Notify::new(),
            evictor: Mutex::new(Evictors::new(random::next_u64())),
            hub,
            format,
            times: WriteTimes::default(),
        });
        tokio::spawn(run(shard, node, Arc::downgrade(&queue), Arc::clone(&state), group.clone()));
        Proposer { queue, state, leadership: group.leadership(), group }
    }

    /// Queues a batch. Returns it if the queue is full or closed, or its commands need a format that this node does
    /// not write yet.
    pub(super) fn push(&self, batch: Batch) -> Result<(), Batch> {
        self.queue.add(batch)?;
        if !self.propose_alone() {
            self.queue.wakeup.notify_one();
        }
        Ok(())
    }

    /// Fast path: proposes the queued batches on the caller's task, if no entry is in flight. Returns whether nothing
    /// is left for the queue's task.
    fn propose_alone(&self) -> bool {
        let queue = &self.queue;
        if queue.in_flight.load(Ordering::Acquire) > 0 || !self.state.clock().is_known() {
            return false;
        }
        // Raft rejects a new leader's proposals until a quorum has answered it. The queue's task waits for that.
        if !self.leadership.borrow().ready {
            return false;
        }
        // The caller holds its link's lock and must not wait for the engine, so evictions are left to the queue's
        // task.
        let admitted = self.state.fairness().admitted();
        if self.state.is_over_limit() || self.state.is_node_over_limit() {
            return false;
        }
        let Some(_turn) = queue.turn.try_lock() else { return false };
        let Some(drained) = queue.drain() else { return false };
        propose_with(queue, &self.state, &self.group, drained, admitted, Evictions::default());
        !queue.waiting.lock().is_waited_for()
    }

    /// Pauses queued and new batches for up to `at_most`. `None` if a hold is already active or the queue is closed.
    ///
    /// The receiver gets `true` once all earlier proposals are applied on this replica, or `false` on failure.
    pub(super) fn hold(
        self: &Arc<Self>,
        at_most: Duration,
    ) -> Option<(WriteHoldGuard, oneshot::Receiver<bool>)> {
        let (begun, is_held) = oneshot::channel();
        let mut waiting = self.queue.waiting.lock();
        if waiting.closed || waiting.is_held() {
            return None;
        }
        waiting.holds += 1;
        let number = waiting.holds;
        waiting.hold = Some(WriteHold { number, until: clock::Instant::now() + at_most, begun: Some(begun) });
        drop(waiting);
        self.queue.wakeup.notify_one();
        Some((WriteHoldGuard { proposer: Arc::clone(self), number }, is_held))
    }

    /// The latencies of the stages of writes.
    pub(super) fn times(&self) -> &WriteTimes {
        &self.queue.times
    }

    /// Delivers `outcome` once an entry with the current time or a later one is applied.
    pub(super) fn answer_after_next(&self, ticket: BatchTicket, outcome: BatchOutcome) {
        if let Err(refused) = self.push(placeholder(ticket, outcome)) {
            refused.ticket.sink.complete(refused.ticket.number, BatchOutcome::Busy);
        }
    }
}

/// A batch without commands that completes `ticket` with `outcome` once its entry is applied.
fn placeholder(ticket: BatchTicket, outcome: BatchOutcome) -> Batch {
    let sink = Arc::new(DeferredOutcome(Mutex::new(Some((ticket, outcome)))));
    Batch {
        database: DatabaseId::DEFAULT,
        session: 0,
        first_sequence: 0,
        watermark: 0,
        count: 0,
        commands: Bytes::new(),
        lane: 0,
        slot_version: 0,
        deadline: None,
        ticket: BatchTicket { sink, number: 0 },
    }
}

/// Replaces the batches that must not enter the log at `now`: those past their deadline, and blocking commands whose
/// proxy has fallen silent since they arrived.
///
/// The proxy learns of the refusal before the outcomes of its later batches, which find a gap in the session. It
/// resends those, and either resends the refused batch or fails it with an unknown outcome.
fn refuse_stale(batches: &mut [Batch], claims: &SessionClaims, now: clock::Instant) {
    for batch in batches.iter_mut().filter(|batch| batch.session != 0) {
        let sink = &batch.ticket.sink;
        let is_silent =
            || sink.is_gone() || sink.liveness() == Liveness::Heartbeats && !claims.holds(batch.session);
        if batch.deadline.is_some_and(|deadline| deadline <= now)
            || may_block(batch.count, &batch.commands) && is_silent()
        {
            *batch = placeholder(batch.ticket.clone(), BatchOutcome::Busy);
        }
    }
}

/// Keeps writes paused until it is dropped or the hold times out.
#[derive(Debug)]
pub(super) struct WriteHoldGuard {
    proposer: Arc<Proposer>,
    number: u64,
}

impl WriteHoldGuard {
    /// Resumes writes. Returns whether the hold was still active, so that no batch got through.
    pub(super) fn release(&self) -> bool {
        let queue = &self.proposer.queue;
        let mut waiting = queue.waiting.lock();
        let is_mine = waiting.hold.as_ref().is_some_and(|hold| hold.number == self.number);
        let was_held = is_mine && waiting.is_held();
        if is_mine {
            waiting.hold = None;
        }
        drop(waiting);
        queue.wakeup.notify_one();
        was_held
    }
}

impl Drop for WriteHoldGuard {
    fn drop(&mut self) {
        self.release();
    }
}

/// An outcome that waits for an entry.
#[derive(Debug)]
struct DeferredOutcome(Mutex<Option<(BatchTicket, BatchOutcome)>>);

impl OutcomeSink for DeferredOutcome {
    fn complete(self: Arc<Self>, _: u64, entry: BatchOutcome) {
        let Some((ticket, outcome)) = self.0.lock().take() else { return };
        let outcome = if matches!(entry, BatchOutcome::Done(_)) { outcome } else { entry };
        ticket.sink.complete(ticket.number, outcome);
    }
}

impl Drop for Proposer {
    fn drop(&mut self) {
        let batches = {
            let mut waiting = self.queue.waiting.lock();
            waiting.closed = true;
            mem::take(&mut waiting.batches)
        };
        // Complete the tickets on another task: a link may drop the last handle to the shard while it holds the lock
        // that completions take. Without a runtime, no caller is left to notify.
        if let Some(runtime) = tokio::runtime::Handle::try_current().ok().filter(|_| !batches.is_empty()) {
            runtime.spawn(async move {
                for batch in batches {
                    batch.ticket.sink.complete(batch.ticket.number, BatchOutcome::NotLeader(None));
                }
            });
        }
        self.queue.wakeup.notify_one();
    }
}

async fn run(shard: ShardId, node: NodeId, queue: Weak<ProposalQueue>, state: Arc<ShardState>, group: Group) {
    let mut pressure = state.memory().node().pressure();
    let mut leadership = group.leadership();
    let mut real_steps = state.clock().node().real_steps();
    loop {
        let Some(queue) = queue.upgrade() else { return };
        let wake = tokio::select! {
            biased;
            () = queue.wakeup.notified() => WakeReason::QueueChanged,
            () = state.due_moved() => WakeReason::DueMoved,
            Ok(()) = leadership.changed() => WakeReason::LeadershipChanged,
            // The state keeps the sender alive.
            Ok(()) = pressure.changed() => WakeReason::MemoryPressure,
            () = sleep_until(queue.gathered_at()) => WakeReason::QueueChanged,
            () = sleep_until(tick_due(&queue, &state, &group)) => WakeReason::Due,
            Ok(()) = real_steps.changed() => WakeReason::DueMoved,
            // Learning the cluster time changes when keys are due.
            () = state.clock().node().known(), if !state.clock().is_known() => WakeReason::DueMoved,
        };
        if !state.clock().is_known() {
            learn_time(node, &state, &group).await;
        }
        if is_taking_over(node, *leadership.borrow()) {
            // Proxies send commands as soon as they hear of the election. The wait also ends when the replica is closed.
            let may_go_on =
                leadership.wait_for(|now| !is_taking_over(node, *now) || may_go_ahead(*now, &state));
            drop(tokio::time::timeout(TAKE_OVER_TIMEOUT, may_go_on).await);
            queue.waiting.lock().pacer.assume(group.round_trip());
            if is_new_leader(node, *leadership.borrow()) {
                drop(
                    leadership.wait_for(|now| !is_new_leader(node, *now) || may_go_ahead(*now, &state)).await,
                );
            }
        }
        let _turn = queue.turn.lock();
        match wake {
            WakeReason::QueueChanged => {
                while let Some(drained) = queue.drain() {
                    propose(&queue, &state, &group, drained);
                }
                if let Some(begun) = queue.begin_hold() {
                    propose_barrier(&queue, &state, &group, begun);
                }
                if queue.waiting.lock().closed {
                    return;
                }
            }
            WakeReason::DueMoved | WakeReason::MemoryPressure | WakeReason::LeadershipChanged => {}
            WakeReason::Due => {
                tracing::trace!(%shard, "proposing a tick: an expiry is due");
                propose_tick(&queue, &state, &group);
            }
        }
        evict_if_needed(&queue, &state, &group);
    }
}

/// Whether `node` is elected, but has not yet applied the entries of earlier leaders.
fn is_new_leader(node: NodeId, leadership: Leadership) -> bool {
    leadership.leader == Some(node) && !leadership.ready
}

/// Whether `node` is a candidate or a new leader.
fn is_taking_over(node: NodeId, leadership: Leadership) -> bool {
    leadership.candidate == Some(node) || is_new_leader(node, leadership)
}

/// Whether a new leader may propose directly behind its first entry, which saves a round trip. Its applied state is then no
/// older than that of any leader with entries in flight, but it cannot choose keys to evict.
fn may_go_ahead(leadership: Leadership, state: &ShardState) -> bool {
    leadership.is_nearly_ready && !state.is_over_limit() && !state.is_node_over_limit()
}

/// Waits until the shard's time is known, or this node does not lead. Until then no command may touch keys, which may
/// have expired while all replicas were down.
async fn learn_time(node: NodeId, state: &ShardState, group: &Group) {
    let mut leadership = group.leadership();
    tokio::select! {
        () = state.clock().node().known_in_time() => {}
        // Also ends when the replica is closed.
        _ = leadership.wait_for(|now| now.leader != Some(node)) => {}
    }
}

enum WakeReason {
    QueueChanged,
    DueMoved,
    MemoryPressure,
    LeadershipChanged,
    Due,
}

/// When to propose a tick, to reclaim expired keys, to serve blocked clients that wait for time to pass, or to log a step of
/// the real time. `None` if nothing is due or a tick is in flight.
fn tick_due(queue: &ProposalQueue, state: &ShardState, group: &Group) -> Option<clock::Instant> {
    if queue.ticking.load(Ordering::Acquire) {
        return None;
    }
    let has_stepped = state.clock().has_stepped() && queue.format.get().has(Feature::RealTimes);
    let at = if has_stepped { 0 } else { state.next_due_ms()? };
    let at = at.saturating_add(EXPIRY_BATCH_DELAY_MS);
    let wait = Duration::from_millis(at.saturating_sub(state.clock().now_ms()));
    let wait = if group.can_propose() { wait } else { wait.max(FOLLOWER_POLL_INTERVAL) };
    let due = clock::Instant::now() + wait;
    let refused = *queue.tick_refused.lock();
    Some(refused.map_or(due, |refused| due.max(refused + FOLLOWER_POLL_INTERVAL)))
}

fn propose_tick(queue: &Arc<ProposalQueue>, state: &ShardState, group: &Group) {
    if !group.can_propose() {
        return;
    }
    queue.ticking.store(true, Ordering::Release);
    let queue = Arc::clone(queue);
    let entry = own_entry(queue.format.get(), state).finish();
    group.propose_with(
        state.durability.of_entry(group, &[]),
        entry,
        Box::new(move |result| {
            *queue.tick_refused.lock() = result.is_err().then(clock::Instant::now);
            if let Ok(reply) = result {
                announce(&queue.hub, reply);
            }
            queue.ticking.store(false, Ordering::Release);
            queue.wakeup.notify_one();
        }),
    );
}

/// Proposes an empty entry as a barrier, and reports through `applied` whether it was applied.
fn propose_barrier(queue: &ProposalQueue, state: &ShardState, group: &Group, applied: oneshot::Sender<bool>) {
    let entry = own_entry(queue.format.get(), state).finish();
    let hub = Arc::clone(&queue.hub);
    group.propose(
        entry,
        Box::new(move |result| {
            let is_applied = result.map(|reply| announce(&hub, reply)).is_ok();
            // The receiver may have been dropped.
            let _ = applied.send(is_applied);
        }),
    );
}

/// Proposes evictions without waiting for a client command, unless some are in flight.
fn evict_if_needed(queue: &Arc<ProposalQueue>, state: &ShardState, group: &Group) {
    if !state.is_limited() || !group.can_propose() || !queue.evictor.lock().is_idle() {
        return;
    }
    let evictions = Evictions::of(state, &mut queue.evictor.lock(), 0);
    if !evictions.victims.is_empty() {
        propose_evictions(queue, state, group, evictions);
    }
}

/// Proposes an entry that contains only evictions.
fn propose_evictions(queue: &Arc<ProposalQueue>, state: &ShardState, group: &Group, evictions: Evictions) {
    let mut builder = own_entry(queue.format.get(), state);
    evictions.begin(&mut builder);
    let queue = Arc::clone(queue);
    group.propose_with(
        state.durability.of_entry(group, &[]),
        builder.finish(),
        Box::new(move |result| {
            if let Ok(reply) = result {
                announce(&queue.hub, reply);
            }
            queue.settled(evictions.victims);
        }),
    );
}

pub(super) async fn sleep_until(due: Option<clock::Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}

/// Starts an entry without client commands. It forgives no overrun, because its caller has not checked the memory
/// limits.
pub(super) fn own_entry(format: Format, state: &ShardState) -> entry::Builder {
    let mut builder = entry::Builder::with_format(format, header(state));
    builder.admit(0);
    builder.real_time(state.clock().real_time());
    state.questions().claims().stamp(&mut builder);
    builder
}

fn header(state: &ShardState) -> Header {
    Header { time_ms: state.clock().now_ms(), seed: random::next_u64() }
}

impl ProposalQueue {
    /// Queues a batch. Returns it if the queue is full or closed, or its commands need a format that this node does
    /// not write yet.
    fn add(&self, batch: Batch) -> Result<(), Batch> {
        let mut waiting = self.waiting.lock();
        if waiting.bytes > QUEUE_BYTES_MAX || waiting.closed || self.is_too_early(&batch) {
            return Err(batch);
        }
        waiting.since.get_or_insert_with(clock::Instant::now);
        let traced = SampledWrite::at(batch.session, batch.first_sequence);
        waiting.traced.extend(traced.map(|write| (write, write.open_phase("queue"))));
        waiting.bytes += batch.commands.len();
        waiting.commands += awaited_commands(&batch);
        waiting.scripts += usize::from(is_script_read(&batch));
        waiting.batches.push_back(batch);
        Ok(())
    }

    /// Whether a batch needs a format that this node does not write yet, because its proxy learned of the upgrade
    /// slightly earlier.
    fn is_too_early(&self, batch: &Batch) -> bool {
        let written = self.format.get();
        !written.includes(Format::NEWEST) && !written.includes(wire::format(&batch.commands))
    }

    /// Takes the batches for the next entry, if it is time to propose one.
    fn drain(&self) -> Option<Vec<Batch>> {
        let in_flight = self.in_flight.load(Ordering::Acquire);
        if in_flight >= ENTRIES_IN_FLIGHT_MAX {
            return None;
        }
        let mut waiting = self.waiting.lock();
        if waiting.is_held() {
            return None;
        }
        let now = clock::Instant::now();
        let commands = waiting.commands;
        let is_time = match in_flight {
            _ if waiting.held_back => true,
            0 => waiting.orders_due().map_or_else(|| !waiting.linger.waits(commands, now), |due| due <= now),
            _ => waiting.is_worth_an_entry() || waiting.is_its_turn(now),
        };
        if waiting.batches.is_empty() || !is_time {
            return None;
        }
        waiting.linger.end(commands, now);
        waiting.held_back = false;
        waiting.left_at = Some(now);
        if let Some(since) = waiting.since.take() {
            self.times.queue.record(now.saturating_duration_since(since));
        }
        if waiting.bytes <= ENTRY_TARGET_BYTES && waiting.scripts == 0 {
            waiting.bytes = 0;
            waiting.commands = 0;
            return Some(mem::take(&mut waiting.batches).into());
        }
        let mut taken = Vec::new();
        let mut lanes = ScriptLanes::default();
        let mut bytes = 0;
        while let Some(batch) = waiting.batches.pop_front() {
            bytes += batch.commands.len();
            waiting.bytes -= batch.commands.len();
            waiting.commands -= awaited_commands(&batch);
            if is_script_read(&batch) {
                waiting.scripts -= 1;
                lanes.add(&batch);
            }
            taken.push(batch);
            let Some(next) = waiting.batches.front() else { break };
            let held_back = lanes.hold_back(next);
            let next = next.commands.len();
            waiting.held_back = held_back;
            if held_back || bytes + next > ENTRY_TARGET_BYTES {
                break;
            }
        }
        // Restart the queue time for the remaining batches.
        waiting.since = (!waiting.batches.is_empty()).then(clock::Instant::now);
        Some(taken)
    }

    /// Closes the `queue` spans of the sampled writes among these batches, and returns those writes.
    fn take_traced(&self, batches: &[Batch]) -> Vec<SampledWrite> {
        if !spans::are_enabled() {
            return Vec::new();
        }
        let writes = batches.iter().filter_map(|batch| SampledWrite::at(batch.session, batch.first_sequence));
        let writes: Vec<SampledWrite> = writes.collect();
        self.waiting.lock().traced.retain(|(write, _)| !writes.contains(write));
        writes
    }

    /// Takes the sender of a hold whose barrier entry has not been proposed yet.
    fn begin_hold(&self) -> Option<oneshot::Sender<bool>> {
        self.waiting.lock().hold.as_mut()?.begun.take()
    }

    /// When the queued batches are proposed even if no more arrive.
    fn gathered_at(&self) -> Option<clock::Instant> {
        let waiting = self.waiting.lock();
        if let Some(hold) = waiting.hold.as_ref().filter(|_| waiting.is_held()) {
            return Some(hold.until);
        }
        match self.in_flight.load(Ordering::Acquire) {
            _ if waiting.batches.is_empty() => None,
            0 => waiting.orders_due().or(waiting.linger.until()),
            in_flight => waiting.paced_until().filter(|_| in_flight < ENTRIES_IN_FLIGHT_MAX),
        }
    }

    /// Records that the eviction of `victims` was applied or has failed, and wakes the queue's task to check for more.
    fn settled(&self, victims: Vec<Victim>) {
        if !victims.is_empty() {
            self.evictor.lock().settled(victims);
            self.wakeup.notify_one();
        }
    }

    /// Records that an entry was applied or has failed. `is_limited` means that there may now be more to evict.
    fn completed(&self, commands: usize, took: Duration, is_applied: bool, is_limited: bool) {
        let now = clock::Instant::now();
        let mut waiting = self.waiting.lock();
        if is_applied {
            waiting.pacer.took(took, now);
        }
        let expected = commands + waiting.commands;
        waiting.linger.begin(expected, took, now);
        // Under the lock, so that a concurrent `push` either is seen here or sees the lower in-flight count.
        self.in_flight.fetch_sub(1, Ordering::AcqRel);
        let is_waited_for = waiting.is_waited_for();
        drop(waiting);
        if is_waited_for || is_limited {
            self.wakeup.notify_one();
        }
    }
}

fn propose(queue: &Arc<ProposalQueue>, state: &Arc<ShardState>, group: &Group, batches: Vec<Batch>) {
    let commands = batches.iter().map(|batch| batch.count as usize).sum();
    // Read before checking memory: an entry may forgive an overrun only if its evictions account for that overrun's
    // effect.
    let admitted = state.fairness().admitted();
    let mut evictions = Evictions::of(state, &mut queue.evictor.lock(), commands);
    if evictions.key_bytes() > VICTIMS_BESIDE_COMMANDS {
        propose_evictions(queue, state, group, mem::take(&mut evictions));
    }
    propose_with(queue, state, group, batches, admitted, evictions);
}

fn propose_with(
    queue: &Arc<ProposalQueue>,
    state: &Arc<ShardState>,
    group: &Group,
    mut batches: Vec<Batch>,
    admitted: u64,
    evictions: Evictions,
) {
    let commands = batches.iter().map(awaited_commands).sum();
    let header = header(state);
    let mut builder = entry::Builder::with_format(queue.format.get(), header);
    builder.admit(admitted);
    builder.real_time(state.clock().real_time());
    let proposed_at = clock::Instant::now();
    let traced = queue.take_traced(&batches);
    refuse_stale(&mut batches, state.questions().claims(), proposed_at);
    state.questions().claims().stamp(&mut builder);
    let own_sections = evictions.begin(&mut builder)
        + hold_back(
            &mut builder,
            EngineCommand::Throttle,
            &state.indexes.with_lagging(state.fairness().begin_entry()),
        )
        + hold_back(&mut builder, EngineCommand::Rest, &state.fairness().penalized())
        + state.finished_commits.forget_in(&mut builder);
    let reads = take_out(&mut batches, own_sections);
    let has_reads = !reads.is_empty();
    if has_reads {
        state.scripts().place(header.seed, reads);
    }
    builder.reserve(batches.len(), batches.iter().map(|batch| batch.commands.len()).sum());
    for batch in &batches {
        let head = SectionHead {
            database: batch.database,
            session: batch.session,
            first_sequence: batch.first_sequence,
            watermark: batch.watermark,
            count: batch.count,
            slot_version: batch.slot_version,
            lane: batch.lane,
        };
        match state.backlogs().is_some_and(|backlogs| backlogs.records(batch.database)) {
            true => builder.recorded_section(head, &batch.commands),
            false => builder.section(head, &batch.commands),
        }
    }
    queue.in_flight.fetch_add(1, Ordering::AcqRel);
    let queue = Arc::clone(queue);
    let state = Arc::clone(state);
    let durability = state.durability.of_entry(group, &batches);
    let tickets: Vec<BatchTicket> = batches.into_iter().map(|batch| batch.ticket).collect();
    group.propose_with(
        durability,
        builder.finish(),
        Box::new(move |result| {
            let took = proposed_at.elapsed();
            // Release the next entry first, so that it need not wait until this one's replies are delivered.
            state.fairness().end_entry();
            queue.settled(evictions.victims);
            queue.completed(commands, took, result.is_ok(), state.is_limited());
            if has_reads {
                state.scripts().forget(header.seed);
            }
            let applied = answer(&queue.hub, tickets, own_sections, result);
            if let Some(applied) = applied {
                let majority = took.saturating_sub(applied);
                queue.times.majority.record(majority);
                queue.times.apply.record(applied);
                for write in traced {
                    let ago = proposed_at.elapsed();
                    write.record_phase("majority", ago, majority);
                    write.record_phase("apply", ago.saturating_sub(majority), applied);
                }
            }
        }),
    );
}

/// Publishes the notifications of an applied entry, and returns its result.
fn announce(hub: &Hub, reply: ProposalReply) -> AppliedEntry {
    let applied = reply.downcast::<AppliedEntry>().expect("a shard's state machine replies with what it did");
    notifications::publish(hub, &applied.effects);
    *applied
}

/// Completes each batch's ticket with the outcome of its section, skipping the leader's `own_sections` at the start.
/// Returns how long the entry took to apply, if it was applied.
fn answer(
    hub: &Hub,
    tickets: Vec<BatchTicket>,
    own_sections: usize,
    result: Result<ProposalReply, ProposeError>,
) -> Option<Duration> {
    let outcome = match result {
        Ok(reply) => {
            let applied = announce(hub, reply);
            let mut read = applied.read.into_iter().peekable();
            let sections = applied.sections.into_iter().enumerate().skip(own_sections);
            for (ticket, (position, section)) in tickets.into_iter().zip(sections) {
                let read = read.next_if(|(section, _)| *section == position);
                let outcome = read.map_or_else(|| outcome_of(section), |(_, outcome)| outcome);
                ticket.sink.complete(ticket.number, outcome);
            }
            return Some(applied.took);
        }
        Err(ProposeError::NotLeader { leader }) => BatchOutcome::NotLeader(leader),
        Err(ProposeError::Unknown) => BatchOutcome::Unknown,
    };
    for ticket in tickets {
        ticket.sink.complete(ticket.number, outcome.clone());
    }
    None
}

fn outcome_of(section: SectionResult) -> BatchOutcome {
    match section {
        SectionResult::Done(replies) => BatchOutcome::Done(replies),
        SectionResult::Gap { .. } => BatchOutcome::Gap,
        SectionResult::SessionExpired => BatchOutcome::SessionExpired,
        SectionResult::Overtaken => BatchOutcome::Overtaken,
        SectionResult::Moved(place) => BatchOutcome::Moved(place),
    }
}

#[cfg(test)]
mod tests;
