//! Reads at the leader that take long: each runs on a thread of its own.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use meridian_command::wire::deferred;
use meridian_engine::{Moment, ReadError};
use meridian_raft::Group;
use meridian_router::{
    local::{Batch, Outcome},
    pubsub::Hub,
};

use super::{Shard, ShardState, engine_lock::OwnedReadGuard, proposer::Proposer, state::ReplicatedState};
use crate::shard::notifications;

/// The outcome of a batch of which every command is deferred.
pub(super) fn all_deferred(count: u32) -> Outcome {
    let mut replies = Vec::new();
    deferred::put(&mut replies, count as usize);
    Outcome::Done(Bytes::from(replies))
}

/// A read that has its turn.
pub(super) struct LongRead {
    batch: Batch,
    turn: OwnedReadGuard<ReplicatedState>,
    now_ms: u64,
    state: Arc<ShardState>,
    group: Group,
    hub: Arc<Hub>,
    needs_tick: Arc<AtomicBool>,
    /// There if the answer has to wait for an entry.
    proposer: Option<Arc<Proposer>>,
}

impl LongRead {
    pub(super) fn new(shard: &Shard, batch: Batch, turn: OwnedReadGuard<ReplicatedState>) -> LongRead {
        // Commands that are queued behind it may be executed before it is done: it must not have to begin again for a key
        // that falls due. So it sees none that is, and is answered when the log has come to that time.
        let now_ms = shard.state.clock().fix_ms();
        LongRead {
            proposer: turn.may_be_due(now_ms).then(|| Arc::clone(&shard.proposer)),
            batch,
            turn,
            now_ms,
            state: Arc::clone(&shard.state),
            group: shard.group.clone(),
            hub: Arc::clone(&shard.hub),
            needs_tick: Arc::clone(&shard.needs_tick),
        }
    }

    /// Runs it once its database may, or defers it.
    pub(super) async fn run(self) {
        let permit = self.state.fairness().permit(self.batch.database).await;
        if permit.is_none() && self.batch.lane != 0 {
            let LongRead { batch, turn, .. } = self;
            drop(turn);
            return batch.ticket.sink.complete(batch.ticket.number, all_deferred(batch.count));
        }
        tokio::task::spawn_blocking(move || {
            self.read();
            drop(permit);
        });
    }

    fn read(self) {
        let LongRead { batch, turn, now_ms, state, group, hub, needs_tick, proposer } = self;
        let mut replies = Vec::new();
        let read = |mode| {
            turn.read(
                batch.database,
                batch.slot_version,
                Moment::Ahead(now_ms),
                mode,
                &batch.commands,
                &mut replies,
            )
        };
        let read =
            state.scripts().unless_given_up(|| state.fairness().read(batch.database, batch.lane != 0, read));
        drop(turn);
        let outcome = match read {
            // The client that has ended it does not want another leader to begin it anew.
            Some(Ok(looked)) if group.can_read() || looked.killed && batch.count == 1 => {
                notifications::publish(&hub, &looked.effects);
                let done = Outcome::Done(replies.into());
                match proposer.filter(|_| !looked.killed) {
                    Some(proposer) => return proposer.answer_after_next(batch.ticket, done),
                    None => done,
                }
            }
            Some(Err(ReadError::Malformed | ReadError::NotARead)) => Outcome::Malformed,
            Some(Ok(_)) | None => Outcome::NotLeader(None),
            Some(Err(ReadError::Long)) => all_deferred(batch.count),
            Some(Err(ReadError::NeedsTick | ReadError::Moved)) => {
                needs_tick.store(true, Ordering::Relaxed);
                Outcome::NotLeader(None)
            }
        };
        batch.ticket.sink.complete(batch.ticket.number, outcome);
    }
}
