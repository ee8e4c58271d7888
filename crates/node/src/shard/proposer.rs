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

mod hold;
mod linger;
mod own_entries;
mod pacing;
mod queue;
mod replies;

use std::{
    mem,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use meridian_command::EngineCommand;
use meridian_engine::entry::{self, Header, SectionHead};
use meridian_raft::{Group, Leadership};
use meridian_router::{
    limits::{ENTRY_BYTES, ENTRY_ROOM, PART_BYTES},
    local::{Batch, BatchOutcome, BatchTicket},
    pubsub::Hub,
};
use meridian_rt::{Histogram, clock, random};
use meridian_topology::{Format, NodeId, ShardId, WrittenFormat};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

pub(super) use hold::WriteHoldGuard;
use linger::awaited_commands;
use own_entries::{evict_if_needed, propose_barrier, propose_evictions, propose_tick, tick_due};
use queue::ProposalQueue;
use replies::{answer, placeholder, refuse_stale};

use super::{
    ShardState,
    evictions::{Evictions, Evictors, hold_back},
    scripts::take_out,
};

/// Evictions share an entry with commands if their keys total at most this many bytes.
const VICTIMS_BESIDE_COMMANDS: usize = ENTRY_ROOM / 2;

// An entry that the log refuses would stop each replica in turn as it becomes leader.
const _: () = assert!(ENTRY_BYTES <= meridian_storage::ENTRY_BYTES_MAX, "the log takes every entry");
const _: () = assert!(PART_BYTES + ENTRY_ROOM <= ENTRY_BYTES, "the largest part makes an entry");
const _: () = assert!(entry::CLAIMS_MAX * 8 <= ENTRY_ROOM / 4, "claims fit beside victims and a part");
/// A candidate refuses the commands that wait for its election after this long.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(1);
#[derive(Debug)]
pub(super) struct Proposer {
    queue: Arc<ProposalQueue>,
    state: Arc<ShardState>,
    group: Group,
    leadership: watch::Receiver<Leadership>,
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

impl Drop for Proposer {
    fn drop(&mut self) {
        let batches = {
            let mut waiting = self.queue.waiting.lock();
            waiting.closed = true;
            mem::take(&mut waiting.batches)
        };
        // Complete the tickets on another task: a link may drop the last handle to the shard while it holds the lock
        // that completions take. Without a runtime, no caller is left to notify.
        if let Some(runtime) = tokio::runtime::Handle::try_current().ok()
            && !batches.is_empty()
        {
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
    builder.limit_opened(state.opened_max());
    builder.real_time(state.clock().real_time());
    state.questions().claims().stamp(&mut builder);
    builder
}

fn header(state: &ShardState) -> Header {
    Header { time_ms: state.clock().now_ms(), seed: random::next_u64() }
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
    builder.limit_opened(state.opened_max());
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
        if state.backlogs().is_some_and(|backlogs| backlogs.records(batch.database)) {
            builder.recorded_section(head, &batch.commands)
        } else {
            builder.section(head, &batch.commands)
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

#[cfg(test)]
mod tests;
