//! Answers `QUERY-INDEX` from this replica's search indexes, outside the log.
//!
//! A small query on a current index runs at once. Any other gets a task, which waits for the lease, for transactions and for a
//! thread. It never waits long, because its link keeps all later requests meanwhile: the proxy asks again instead.

mod attempt;
mod indexer;
mod local;
mod source;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use meridian_command::{EngineCommand, ReplyError, wire};
use meridian_router::local::{Batch, BatchOutcome, LocalReadReply};
use meridian_rt::{blocking, clock::Instant};
use meridian_search::ShardReply;
use meridian_topology::DatabaseId;
use tokio::time::{timeout, timeout_at};

use super::Shard;
use attempt::{Interruption, PendingQuery};
pub(super) use indexer::{ShardIndexes, keep_current};
pub use local::IndexState;

/// The longest wait for a thread, an index or transactions.
const WAIT_MAX: Duration = Duration::from_millis(250);
const BUSY: ReplyError =
    ReplyError::new("TRYAGAIN The query has waited too long for the database's other queries");

/// Whether encoded commands are a request for the indexes.
#[inline]
pub(crate) fn is_query(commands: &[u8]) -> bool {
    wire::commands(commands).next() == Some(EngineCommand::QueryIndex)
}

impl Shard {
    /// The states of this replica's indexes. Takes no lock that a query or the engine holds.
    pub fn index_states(&self) -> Vec<IndexState> {
        self.state.indexes.states()
    }

    /// Whether a follower may have shown an entry that this leader has not applied yet.
    fn is_behind_followers(&self) -> bool {
        self.group.announced_commit() > self.state.index()
    }

    /// Answers a query on this thread, if that is quick. The leader has just checked its lease.
    pub(super) fn query_inline(
        &self,
        database: DatabaseId,
        slot_version: u64,
        commands: &[u8],
        replies: &mut Vec<u8>,
    ) -> LocalReadReply {
        if self.is_behind_followers() {
            return LocalReadReply::Queue;
        }
        let mut query = PendingQuery::new(database, slot_version, self.now_ms());
        match query.attempt(&self.state, commands, true) {
            Ok(reply) if self.group.can_read() => {
                wire::Replies::put(replies, &reply.encode(query.stamp, query.point.get()));
                LocalReadReply::Done
            }
            _ => LocalReadReply::Queue,
        }
    }

    /// Answers a query as the leader, in a task.
    pub(super) fn spawn_query(&self, batch: Batch) -> Result<(), BatchOutcome> {
        let shard = self.this.upgrade().ok_or(BatchOutcome::NotLeader(None))?;
        if batch.count != 1 || batch.session != 0 {
            return Err(BatchOutcome::Malformed);
        }
        tokio::spawn(async move {
            // An entry that commits after the query has arrived proves as much as the lease.
            let leads =
                shard.group.can_read() && shard.state.clock().is_known() && !shard.is_behind_followers()
                    || shard.resolve_time().await.is_ok();
            let outcome = match leads {
                true => shard.query(batch.database, batch.slot_version, batch.commands, true).await,
                false => BatchOutcome::NotLeader(None),
            };
            batch.ticket.sink.complete(batch.ticket.number, outcome);
        });
        Ok(())
    }

    /// Answers a query from a state that is at least as new as the present one.
    pub(super) async fn query(
        &self,
        database: DatabaseId,
        slot_version: u64,
        commands: Bytes,
        leads: bool,
    ) -> BatchOutcome {
        let mut query = PendingQuery::new(database, slot_version, self.now_ms());
        let deadline = Instant::now() + WAIT_MAX;
        let reply = loop {
            let Ok(permits) = timeout(WAIT_MAX, indexer::query_permits(database)).await else {
                break ShardReply::Later(BUSY);
            };
            let applied = self.state.index();
            let state = Arc::clone(&self.state);
            let commands = commands.clone();
            let outcome;
            (outcome, query) = blocking::offload(move || {
                let _permits = permits;
                (query.attempt(&state, &commands, false), query)
            })
            .await;
            match outcome {
                Ok(reply) => break reply,
                Err(Interruption::Moved(owner)) => return BatchOutcome::Moved(owner),
                Err(Interruption::Expired) if leads && self.resolve_time().await.is_ok() => query.now_ms = 0,
                Err(Interruption::Expired) => return BatchOutcome::NotLeader(None),
                Err(Interruption::Locked) => {
                    if timeout_at(deadline, self.state.reached(applied + 1)).await.is_err()
                        || Instant::now() > deadline
                    {
                        break ShardReply::Later(ReplyError::LOCKED);
                    }
                }
                Err(Interruption::Again) => break ShardReply::Later(BUSY),
            }
        };
        let mut replies = Vec::new();
        wire::Replies::put(&mut replies, &reply.encode(query.stamp, query.point.get()));
        BatchOutcome::Done(replies.into())
    }
}
