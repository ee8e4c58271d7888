//! The entries that a leader proposes without a client's command: ticks, barriers and evictions.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use meridian_raft::Group;
use meridian_rt::clock;
use meridian_topology::Feature;
use tokio::sync::oneshot;

use super::{own_entry, queue::ProposalQueue, replies::announce};
use crate::shard::{ShardState, evictions::Evictions};

/// Expired keys are reclaimed in batches, this many milliseconds after the first one expires. With keys expiring
/// constantly, an entry for every few of them would cost more than all other work. Clients never see an expired key
/// either way. 10 and 40 ms make no clear difference to memory or latency.
pub(super) const EXPIRY_BATCH_DELAY_MS: u64 = 20;

/// How often a replica that cannot propose checks whether it has become leader and must propose a tick.
pub(super) const FOLLOWER_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// When to propose a tick, to reclaim expired keys, to serve blocked clients that wait for time to pass, or to log a step of
/// the real time. `None` if nothing is due or a tick is in flight.
pub(super) fn tick_due(queue: &ProposalQueue, state: &ShardState, group: &Group) -> Option<clock::Instant> {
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

pub(super) fn propose_tick(queue: &Arc<ProposalQueue>, state: &ShardState, group: &Group) {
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
pub(super) fn propose_barrier(
    queue: &ProposalQueue,
    state: &ShardState,
    group: &Group,
    applied: oneshot::Sender<bool>,
) {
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
pub(super) fn evict_if_needed(queue: &Arc<ProposalQueue>, state: &ShardState, group: &Group) {
    if !state.is_limited() || !group.can_propose() || !queue.evictor.lock().is_idle() {
        return;
    }
    let evictions = Evictions::of(state, &mut queue.evictor.lock(), 0);
    if !evictions.victims.is_empty() {
        propose_evictions(queue, state, group, evictions);
    }
}

/// Proposes an entry that contains only evictions.
pub(super) fn propose_evictions(
    queue: &Arc<ProposalQueue>,
    state: &ShardState,
    group: &Group,
    evictions: Evictions,
) {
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
