//! The queue of batches, and the rule for when they make the next entry.

use std::{
    collections::VecDeque,
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use meridian_command::wire;
use meridian_engine::Victim;
use meridian_router::{local::Batch, pubsub::Hub};
use meridian_rt::{
    clock,
    spans::{self, SampledWrite},
};
use meridian_topology::{Format, WrittenFormat};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::{
    WriteTimes,
    hold::WriteHold,
    linger::{Linger, ORDER_DELAY, awaited_commands, is_order},
    pacing::{ENTRIES_IN_FLIGHT_MAX, EntryPacer},
};
use crate::shard::{
    evictions::Evictors,
    scripts::{ScriptLanes, is_script_read},
};

/// While an entry is in flight, this many commands or bytes justify another one. With 32 commands, pipelining clients
/// that connect directly to the leaders cost a seventh more CPU time; with 256, those that go through one process cost
/// a sixteenth more.
pub(super) const COMMANDS_WORTH_AN_ENTRY: usize = 128;

pub(super) const BYTES_WORTH_AN_ENTRY: usize = 64 << 10;

/// The target size of an entry. A single larger batch still forms one entry.
pub(super) const ENTRY_TARGET_BYTES: usize = 1 << 20;

/// Backpressure: the queue refuses batches while it holds more bytes than this.
pub(super) const QUEUE_BYTES_MAX: usize = 128 << 20;

#[derive(Debug)]
pub(super) struct ProposalQueue {
    pub(super) waiting: Mutex<QueuedBatches>,
    /// Held while draining and proposing, so that batches enter the log in queue order.
    pub(super) turn: Mutex<()>,
    pub(super) in_flight: AtomicUsize,
    /// Whether a tick (an empty entry that advances the shard's time) is in flight.
    pub(super) ticking: AtomicBool,
    /// When the last tick failed. Delays the retry, which would otherwise be immediate because the key is still due.
    pub(super) tick_refused: Mutex<Option<clock::Instant>>,
    /// Signalled when there is something to propose, or an entry has completed.
    pub(super) wakeup: Notify,
    /// Chooses the keys to evict.
    pub(super) evictor: Mutex<Evictors>,
    /// Where keyspace events are published.
    pub(super) hub: Arc<Hub>,
    /// The format of the proposed entries.
    pub(super) format: WrittenFormat,
    pub(super) times: WriteTimes,
}

#[derive(Debug, Default)]
pub(super) struct QueuedBatches {
    pub(super) batches: VecDeque<Batch>,
    pub(super) commands: usize,
    pub(super) bytes: usize,
    /// When the oldest batch started waiting.
    pub(super) since: Option<clock::Instant>,
    /// The sampled writes among the batches, each with its open `queue` span.
    pub(super) traced: Vec<(SampledWrite, tracing::Span)>,
    /// How many of the batches are reads with scripts.
    pub(super) scripts: usize,
    /// Whether the first batch was held back only because it could not share the previous entry. It then need not wait
    /// any longer.
    pub(super) held_back: bool,
    /// Decides whether to wait for more commands after an entry completes.
    pub(super) linger: Linger,
    /// The spacing of entries while others are in flight, and when the last one was proposed.
    pub(super) pacer: EntryPacer,
    pub(super) left_at: Option<clock::Instant>,
    /// While this is active, no batch is proposed.
    pub(super) hold: Option<WriteHold>,
    /// The number of holds so far, used to identify them.
    pub(super) holds: u64,
    pub(super) closed: bool,
}

impl QueuedBatches {
    /// Whether there is something to do once an entry has completed.
    pub(super) fn is_waited_for(&self) -> bool {
        !self.batches.is_empty() || self.hold.is_some()
    }

    pub(super) fn is_held(&self) -> bool {
        self.hold.as_ref().is_some_and(|hold| clock::Instant::now() < hold.until)
    }

    /// When the batches are proposed without company, if all of them are [orders](is_order).
    pub(super) fn orders_due(&self) -> Option<clock::Instant> {
        let has_only_orders = self.commands == 0 && self.batches.iter().all(is_order);
        if has_only_orders { self.since.map(|since| since + ORDER_DELAY) } else { None }
    }

    pub(super) fn is_worth_an_entry(&self) -> bool {
        self.commands >= COMMANDS_WORTH_AN_ENTRY || self.bytes >= BYTES_WORTH_AN_ENTRY
    }

    /// When the next entry may be proposed, however small, while others are in flight.
    pub(super) fn paced_until(&self) -> Option<clock::Instant> {
        Some(self.left_at? + self.pacer.distance()?)
    }

    pub(super) fn is_its_turn(&self, now: clock::Instant) -> bool {
        self.paced_until().is_some_and(|until| until <= now)
    }
}

impl ProposalQueue {
    /// Queues a batch. Returns it if the queue is full or closed, or its commands need a format that this node does
    /// not write yet.
    pub(super) fn add(&self, batch: Batch) -> Result<(), Batch> {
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
    pub(super) fn is_too_early(&self, batch: &Batch) -> bool {
        let written = self.format.get();
        !written.includes(Format::NEWEST) && !written.includes(wire::format(&batch.commands))
    }

    /// Takes the batches for the next entry, if it is time to propose one.
    pub(super) fn drain(&self) -> Option<Vec<Batch>> {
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
    pub(super) fn take_traced(&self, batches: &[Batch]) -> Vec<SampledWrite> {
        if !spans::are_enabled() {
            return Vec::new();
        }
        let writes = batches.iter().filter_map(|batch| SampledWrite::at(batch.session, batch.first_sequence));
        let writes: Vec<SampledWrite> = writes.collect();
        self.waiting.lock().traced.retain(|(write, _)| !writes.contains(write));
        writes
    }

    /// Takes the sender of a hold whose barrier entry has not been proposed yet.
    pub(super) fn begin_hold(&self) -> Option<oneshot::Sender<bool>> {
        self.waiting.lock().hold.as_mut()?.begun.take()
    }

    /// When the queued batches are proposed even if no more arrive.
    pub(super) fn gathered_at(&self) -> Option<clock::Instant> {
        let waiting = self.waiting.lock();
        if let Some(hold) = waiting.hold.as_ref()
            && waiting.is_held()
        {
            return Some(hold.until);
        }
        match self.in_flight.load(Ordering::Acquire) {
            _ if waiting.batches.is_empty() => None,
            0 => waiting.orders_due().or(waiting.linger.until()),
            in_flight => {
                if in_flight < ENTRIES_IN_FLIGHT_MAX {
                    waiting.paced_until()
                } else {
                    None
                }
            }
        }
    }

    /// Records that the eviction of `victims` was applied or has failed, and wakes the queue's task to check for more.
    pub(super) fn settled(&self, victims: Vec<Victim>) {
        if !victims.is_empty() {
            self.evictor.lock().settled(victims);
            self.wakeup.notify_one();
        }
    }

    /// Records that an entry was applied or has failed. `is_limited` means that there may now be more to evict.
    pub(super) fn completed(&self, commands: usize, took: Duration, is_applied: bool, is_limited: bool) {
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
