//! Runs long reads on the leader, each on a thread of its own.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use meridian_command::wire::deferred;
use meridian_engine::{Moment, ReadError};
use meridian_raft::Group;
use meridian_router::{
    local::{Batch, BatchOutcome},
    pubsub::Hub,
};

use super::{Shard, ShardState, engine_lock::OwnedReadGuard, proposer::Proposer, state::ReplicatedState};
use crate::shard::notifications;

/// The outcome of a batch of which every command is deferred.
pub(super) fn all_deferred(count: u32) -> BatchOutcome {
    let mut replies = Vec::new();
    deferred::put(&mut replies, count as usize);
    BatchOutcome::Done(Bytes::from(replies))
}

/// Like [`all_deferred`], because the batch has met a lock. Its deadline keeps running.
pub(super) fn all_locked(count: u32) -> BatchOutcome {
    let mut replies = Vec::new();
    (0..count).for_each(|_| deferred::put_locked(&mut replies));
    BatchOutcome::Done(Bytes::from(replies))
}

/// A long read that holds the engine's read lock.
pub(super) struct LongRead {
    batch: Batch,
    guard: OwnedReadGuard<ReplicatedState>,
    now_ms: u64,
    state: Arc<ShardState>,
    group: Group,
    hub: Arc<Hub>,
    needs_tick: Arc<AtomicBool>,
    /// Set if the reply must wait for the next log entry.
    proposer: Option<Arc<Proposer>>,
}

impl LongRead {
    pub(super) fn new(shard: &Shard, batch: Batch, guard: OwnedReadGuard<ReplicatedState>) -> LongRead {
        // Later commands may execute before this read is done, so it cannot restart when it finds an expired key.
        // Instead it treats such keys as gone, and its reply waits until the log's time has caught up.
        let now_ms = shard.state.clock().fix_ms();
        LongRead {
            proposer: guard.may_be_due(now_ms).then(|| Arc::clone(&shard.proposer)),
            batch,
            guard,
            now_ms,
            state: Arc::clone(&shard.state),
            group: shard.group.clone(),
            hub: Arc::clone(&shard.hub),
            needs_tick: Arc::clone(&shard.needs_tick),
        }
    }

    /// Runs the read once its database gets a permit, or defers it.
    pub(super) async fn run(self) {
        let permit = self.state.fairness().permit(self.batch.database).await;
        if permit.is_none() && self.batch.lane != 0 {
            let LongRead { batch, guard, .. } = self;
            drop(guard);
            return batch.ticket.sink.complete(batch.ticket.number, all_deferred(batch.count));
        }
        tokio::task::spawn_blocking(move || {
            self.read();
            drop(permit);
        });
    }

    fn read(self) {
        let LongRead { batch, guard, now_ms, state, group, hub, needs_tick, proposer } = self;
        let mut replies = Vec::new();
        let read = |mode| {
            let begun = meridian_rt::clock::Instant::now();
            let moment = Moment::Ahead(now_ms);
            let result =
                guard.read(batch.database, batch.slot_version, moment, mode, &batch.commands, &mut replies);
            state.busy().add_read(batch.database, begun.elapsed());
            result
        };
        let read =
            state.scripts().unless_given_up(|| state.fairness().read(batch.database, batch.lane != 0, read));
        drop(guard);
        let outcome = match read {
            // A killed script is answered even without the lease, so that it is not retried on another leader.
            Some(Ok(looked)) if group.can_read() || looked.killed && batch.count == 1 => {
                notifications::publish(&hub, &looked.effects);
                let done = BatchOutcome::Done(replies.into());
                let proposer = if looked.killed { None } else { proposer };
                match proposer {
                    Some(proposer) => return proposer.answer_after_next(batch.ticket, done),
                    None => done,
                }
            }
            Some(Err(ReadError::Malformed | ReadError::NotARead)) => BatchOutcome::Malformed,
            Some(Ok(_) | Err(ReadError::Unreadable)) | None => BatchOutcome::NotLeader(None),
            Some(Err(ReadError::Long)) => all_deferred(batch.count),
            Some(Err(ReadError::Locked)) if batch.lane != 0 => all_locked(batch.count),
            Some(Err(ReadError::NeedsTick | ReadError::Moved | ReadError::Locked)) => {
                needs_tick.store(true, Ordering::Relaxed);
                BatchOutcome::NotLeader(None)
            }
        };
        batch.ticket.sink.complete(batch.ticket.number, outcome);
    }
}
