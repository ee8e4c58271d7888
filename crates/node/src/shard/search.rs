//! Answers `QUERY-INDEX` from this replica's search indexes, outside the log.
//!
//! A small query on a current index runs at once. Any other gets a task, which waits for the lease, for transactions and for a
//! thread. Until it has its matches it never waits long, because its link keeps all later requests meanwhile: the proxy asks
//! again instead.

mod attempt;
mod indexer;
mod local;
mod room;
mod source;
mod watches;

use std::time::Duration;

use bytes::Bytes;
use meridian_command::{
    EngineCommand, ReplyError,
    wire::{self, Record, Records},
};
use meridian_router::local::{Batch, BatchOutcome, LocalReadReply};
use meridian_rt::{blocking, clock::Instant};
use meridian_search::{Budget, Part, Request, ShardReply, ShardRequest};
use meridian_topology::DatabaseId;
use tokio::time::timeout_at;

use super::Shard;
use attempt::{Answer, Interruption, PendingQuery};
pub(super) use indexer::{ShardIndexes, keep_current};
use indexer::{Step, query_permits};
pub use local::IndexState;

/// The longest wait for a thread, an index or transactions.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// A longer request is not parsed on a runtime's thread.
const INLINE_BYTES_MAX: usize = 32 << 10;
const BUSY: ReplyError =
    ReplyError::new("TRYAGAIN The query has waited too long for the database's other queries");

/// Whether encoded commands are a request for the indexes.
#[inline]
pub(crate) fn is_query(commands: &[u8]) -> bool {
    wire::commands(commands).next() == Some(EngineCommand::QueryIndex)
}

/// The record of a batch that has exactly one.
fn only_record(commands: &[u8]) -> Option<Record<'_>> {
    Records::new(commands).flatten().next().filter(|record| record.bytes.len() == commands.len())
}

/// A request, and its query if it has one.
fn parse<'r>(record: Option<&'r Record<'_>>) -> Result<(ShardRequest<'r>, Option<Request<'r>>), ReplyError> {
    let asked = record.and_then(|record| ShardRequest::decode(record.args().as_slice()));
    let asked = asked.ok_or(ReplyError::INTERNAL_MALFORMED)?;
    asked.query().map(|request| (asked, request))
}

/// The outcome of a batch with one reply.
fn answered(reply: &[u8]) -> BatchOutcome {
    let mut replies = Vec::new();
    wire::Replies::put(&mut replies, reply);
    BatchOutcome::Done(replies.into())
}

/// Runs `work` within a query's task, but off the runtime's threads. `None` if no thread is free by `deadline`.
async fn on_thread<R>(
    database: DatabaseId,
    step: Step,
    deadline: Instant,
    work: impl FnOnce() -> R,
) -> Option<R> {
    let _permits = timeout_at(deadline, query_permits(database, step)).await.ok()?;
    Some(blocking::in_place(work))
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
        if self.is_behind_followers() || commands.len() > INLINE_BYTES_MAX {
            return LocalReadReply::Queue;
        }
        let record = only_record(commands);
        let Ok((asked, request)) = parse(record.as_ref()) else { return LocalReadReply::Queue };
        let mut query =
            PendingQuery::new(&self.state, (database, slot_version), asked, request.as_ref(), true);
        match query.attempt() {
            Ok(answer) if self.group.can_read() => {
                wire::Replies::put(replies, &query.encode(answer));
                LocalReadReply::Done
            }
            _ => LocalReadReply::Queue,
        }
    }

    /// See [`Replica::search`](meridian_router::local::Replica::search).
    pub(super) fn search_inline(
        &self,
        database: DatabaseId,
        slot_version: u64,
        asked: ShardRequest<'_>,
        request: &Request<'_>,
    ) -> Option<Part> {
        if !self.reads_by_lease() || !self.state.clock().is_known() || self.is_behind_followers() {
            return None;
        }
        match PendingQuery::new(&self.state, (database, slot_version), asked, Some(request), true).attempt() {
            Ok(Answer::Rows(part)) if self.group.can_read() => Some(part),
            _ => None,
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
                shard.reads_by_lease() && shard.state.clock().is_known() && !shard.is_behind_followers()
                    || shard.resolve_time().await.is_ok();
            let outcome = if leads {
                shard.query(batch.database, batch.slot_version, batch.commands, true).await
            } else {
                BatchOutcome::NotLeader(None)
            };
            batch.ticket.sink.complete(batch.ticket.number, outcome);
        });
        Ok(())
    }

    /// Answers a query from a state that is at least as new as the present one. It blocks its task, which must do
    /// nothing else.
    pub(super) async fn query(
        &self,
        database: DatabaseId,
        slot_version: u64,
        commands: Bytes,
        leads: bool,
    ) -> BatchOutcome {
        let record = only_record(&commands);
        let parse = || parse(record.as_ref());
        let parsed = if commands.len() > INLINE_BYTES_MAX {
            on_thread(database, Step::Select, Instant::now() + attempt::TIME_MAX, parse)
                .await
                .unwrap_or(Err(BUSY))
        } else {
            parse()
        };
        let (asked, request) = match parsed {
            Ok(parsed) => parsed,
            Err(error) => return answered(&[b"-", error.line()].concat()),
        };
        let mut query =
            PendingQuery::new(&self.state, (database, slot_version), asked, request.as_ref(), false);
        let encoded = |query: &PendingQuery<'_>, answer| answered(&query.encode(answer));
        let locks_deadline = Instant::now() + WAIT_MAX;
        let reply = loop {
            let applied = self.state.index();
            let attempt = || query.attempt().map(|answer| encoded(&query, answer));
            let outcome = on_thread(database, Step::Select, Instant::now() + WAIT_MAX, attempt).await;
            match outcome.unwrap_or(Err(Interruption::Again)) {
                Ok(outcome) => return outcome,
                Err(Interruption::Large(selected, _room)) => {
                    let finish = || query.finish(*selected).ok().map(|answer| encoded(&query, answer));
                    match on_thread(database, Step::Finish, query.deadline(), finish).await {
                        Some(Some(outcome)) => return outcome,
                        Some(None) => break ShardReply::Later(BUSY),
                        None => break ShardReply::Refused(Budget::TIMED_OUT),
                    }
                }
                Err(Interruption::Moved(owner)) => return BatchOutcome::Moved(owner),
                Err(Interruption::Expired) if leads && self.resolve_time().await.is_ok() => query.now_ms = 0,
                Err(Interruption::Expired) => return BatchOutcome::NotLeader(None),
                Err(Interruption::Locked) => {
                    if timeout_at(locks_deadline, self.state.reached(applied + 1)).await.is_err()
                        || Instant::now() > locks_deadline
                    {
                        break ShardReply::Later(ReplyError::LOCKED);
                    }
                }
                Err(Interruption::Again) => break ShardReply::Later(BUSY),
            }
        };
        encoded(&query, Answer::Other(reply))
    }
}
