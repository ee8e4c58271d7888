//! Runs a command, a transaction or a script whose keys are on several shards, so that it is strictly serializable.
//!
//! This module chooses the path, and retries after conflicts. [`attempt`] has the commit protocol, and the README its rules.

mod attempt;
mod batch;
mod counts;
mod cut;
mod groups;
mod inputs;
mod pipeline;
mod pop;
mod program;
mod refusal;
mod resolver;
mod stops;
mod streams;
mod turns;
mod waiting;

use std::sync::Arc;

use bytes::Bytes;
use meridian_command::{
    EngineCommand, Flags, ReplyError, ReplyWriter,
    wire::{self, Head, PrepareKind, Record, Records, Replies, WatchCondition, has_script},
};
use meridian_rt::{Retry, clock::Instant};
use meridian_topology::{DatabaseId, slot_of};

use crate::{
    Router, RoutingTable, deadline, merge,
    redirect::replan::{Replanned, split_by_shard},
    with_deadline,
};
pub(crate) use attempt::Coordinator;
pub use attempt::is_export_lock;
use attempt::{Setback, Share};
pub(crate) use batch::may_join;
pub use counts::{DatabaseCounts, TransactionCounts};
use groups::Admission;
pub(crate) use groups::TransactionGroups;
pub(crate) use pipeline::RunWaiter;
pub use pop::FoundElements;
pub use program::host_link;
pub use turns::Turn;
pub(crate) use turns::Turns;

/// Returns an error once a transaction must not commit any more, because its client has left.
type Veto<'a> = &'a (dyn Fn() -> Option<ReplyError> + Sync);

/// A database, and the id of its client in this process; 0 for none.
type Sender = (DatabaseId, u64);

/// Whether this error of [`plan`](crate::plan::plan) only says that a command needs several shards.
pub fn needs_several_shards(error: &ReplyError) -> bool {
    [ReplyError::CROSS_SHARD, ReplyError::TRANSACTION_OVER_SHARDS, ReplyError::SORT_BY, ReplyError::SORT_GET]
        .contains(error)
}

impl Router {
    /// This process's counts of transactions over shards.
    pub fn transaction_counts(&self) -> &TransactionCounts {
        &self.transaction_counts
    }

    /// Executes one record atomically on all shards that it needs, and returns its reply. The record may be an `EXECUTE-ALL`,
    /// whose watches end, and may have an idempotency key. A blocking command does not block.
    ///
    /// It ends at the deadline of the surrounding [`with_deadline`], or after the command timeout. A `TIMEOUT` means that all
    /// of it or nothing is applied.
    pub async fn transact(&self, from: Sender, record: &[u8]) -> Vec<u8> {
        self.transact_unless(from, record, &|| None).await
    }

    async fn transact_unless(&self, from: Sender, record: &[u8], veto: Veto<'_>) -> Vec<u8> {
        let deadline = deadline::current().unwrap_or_else(|| self.deadline());
        self.transact_until(from, record, deadline, veto).await.unwrap_or_else(|error| {
            let mut reply = Vec::new();
            error.write(&mut reply);
            reply
        })
    }

    /// The error is that of the coordinator, not one with which the command has replied.
    async fn transact_until(
        &self,
        from: Sender,
        record: &[u8],
        deadline: Instant,
        veto: Veto<'_>,
    ) -> Result<Vec<u8>, ReplyError> {
        let outcome =
            Box::pin(with_deadline(deadline, self.try_transact(from, record, deadline, veto))).await;
        self.transaction_counts.note_end(from.0, outcome.as_ref().err());
        outcome
    }

    /// Like [`Router::transact`], with the reply in the form of a part's. Like a part, it fails if it times out.
    pub(crate) async fn transact_framed(
        &self,
        from: Sender,
        record: &[u8],
        deadline: Option<Instant>,
    ) -> Result<Bytes, ReplyError> {
        let deadline = deadline.unwrap_or_else(|| self.deadline());
        let mut reply = Vec::new();
        match self.transact_until(from, record, deadline, &|| None).await {
            Ok(own) => reply = own,
            Err(error) if deadline <= Instant::now() && matches!(error.code(), "TIMEOUT" | "CLUSTERDOWN") => {
                return Err(error);
            }
            Err(error) => error.write(&mut reply),
        }
        Ok(framed(&reply))
    }

    async fn try_transact(
        &self,
        from @ (database, _): Sender,
        record: &[u8],
        deadline: Instant,
        veto: Veto<'_>,
    ) -> Result<Vec<u8>, ReplyError> {
        let call = Records::new(record).next().and_then(Result::ok).ok_or(ReplyError::INTERNAL_MALFORMED)?;
        let inner = wire::without_key(call.clone());
        let is_exec = inner.head.command == EngineCommand::ExecuteAll;
        let conditions = call.conditions().ok_or(ReplyError::INTERNAL_MALFORMED)?;
        // The reply under an idempotency key must be known before the commit.
        let mut is_program = wire::Once::of(&call).is_some();
        let may_group = conditions.is_empty()
            && !is_program
            && !inner.head.command.spec().flags.contains(Flags::BLOCKING);
        let mut must_join = may_group;
        let mut in_flight = None;
        let mut coordinator = Coordinator::new(self, from, &conditions, veto);
        let mut retry = Retry::until(coordinator.conflict_backoff(), deadline);
        let outcome = loop {
            if must_join {
                match self.join(database, commands_of(&call), deadline).await {
                    Admission::Alone(own) => in_flight = own,
                    Admission::Joined(replies) => return Ok(reply_to(&call, &replies?)),
                }
            }
            let outcome = coordinator.run(&call, is_program).await;
            coordinator.release();
            // Without a leader it holds no locks, so nobody needs to wait for it. All that have gathered during the election
            // then form groups again, or each would need commits of its own.
            must_join = may_group && matches!(outcome, Err(Setback::NoLeader));
            in_flight.take_if(|_| must_join);
            match outcome {
                Ok(reply) => break Ok(reply),
                Err(Setback::Conflict | Setback::NoLeader) if let Some(error) = veto() => break Err(error),
                Err(Setback::Conflict | Setback::NoLeader) if retry.wait().await.is_ok() => {
                    self.transaction_counts.note_retry(from.0);
                }
                Err(Setback::Conflict) => break Err(ReplyError::LOCKED),
                Err(Setback::NoLeader) => break Err(ReplyError::NOT_APPLIED_NO_LEADER),
                // The other commands of a transaction still run.
                Err(Setback::Failed(_)) if is_exec && !is_program => is_program = true,
                Err(Setback::WatchBroken) => {
                    let mut reply = Vec::new();
                    ReplyWriter::new(&mut reply, inner.head.protocol).null_array();
                    break Ok(reply);
                }
                Err(Setback::Error(error))
                    if is_exec && ReplyError::OUT_OF_MEMORY.is_for_any_limit(error.line()) =>
                {
                    break Err(error.aborting_transaction());
                }
                Err(Setback::Failed(error) | Setback::Error(error)) => {
                    break stops::report(&inner, error, coordinator.has_memory_quota());
                }
            }
        };
        self.end_watches(database, &conditions);
        outcome
    }

    fn end_watches(&self, database: DatabaseId, conditions: &[WatchCondition<'_>]) {
        let table = self.table();
        for WatchCondition { db_index, key, .. } in
            conditions.iter().filter(|condition| condition.moment != 0)
        {
            let Some(link) = table.owner(database, slot_of(key)).map(|link| table.link(link)) else { return };
            let head = Head { db_index: *db_index, ..internal(EngineCommand::UnwatchKeys) };
            let record = record(head, &[key]);
            // A watch that does not end only costs memory until it expires.
            self.submit_unawaited(link, database, table.version_on(database, link.shard()), record.into());
        }
    }
}

impl Coordinator<'_> {
    /// Makes one attempt with the current routing table.
    async fn run(&mut self, call: &Record<'_>, is_program: bool) -> Result<Vec<u8>, Setback> {
        self.refresh_table()?;
        if is_program || call.has_script() {
            return self.run_program(call).await;
        }
        let spec = call.head.command.spec();
        let reads = call.by_stream();
        let mut kind = PrepareKind::Commands;
        // A prepare may wait for locks, and the veto must come after that. Pops and programs take their locks themselves.
        if spec.flags.contains(Flags::BLOCKING)
            && spec.is_write()
            && split_by_shard(reads.as_deref().unwrap_or(call.bytes), &self.table, self.database).is_some()
        {
            self.lock_keys(call).await?;
            kind = PrepareKind::UnderLocks;
        }
        if let Some(replies) = self.run_split(kind, commands_of(call)).await? {
            return Ok(reply_to(call, &replies));
        }
        if let Some(reads) = reads
            && let Some(replies) = self.run_split(kind, &reads).await?
        {
            return Ok(streams::merge(call.head.protocol, &replies));
        }
        if call.is_pop() { self.pop(call).await } else { self.run_program(call).await }
    }

    /// Runs commands that each have one shard or split by key, and returns their length-prefixed replies. `None` if there are
    /// others among them.
    async fn run_split(&mut self, kind: PrepareKind, records: &[u8]) -> Result<Option<Vec<u8>>, Setback> {
        let Some(mut planned) = split_by_shard(records, &self.table, self.database) else { return Ok(None) };
        let calls: Vec<_> = planned.pieces.iter().map(|piece| (piece.link, &piece.commands[..])).collect();
        self.router.provide_scripts(&self.table, self.database, &calls).await?;
        let shares = shares_of(&self.table, &mut planned);
        let answers = match self.try_cut(records, &shares).await? {
            Some(answers) => answers,
            None => self.commit(kind, shares).await?,
        };
        Ok(Some(assemble(&planned, answers)))
    }
}

/// One reply in the form of a part's.
fn framed(reply: &[u8]) -> Bytes {
    let mut framed = Vec::new();
    Replies::put(&mut framed, reply);
    framed.into()
}

/// The records of a transaction's commands, or the record itself.
fn commands_of<'a>(call: &'a Record<'_>) -> &'a [u8] {
    match call.head.command {
        EngineCommand::ExecuteAll => call.args().get(1).unwrap_or_default(),
        _ => call.bytes,
    }
}

/// The reply to a record, from the length-prefixed replies to its [commands](commands_of).
fn reply_to(call: &Record<'_>, replies: &[u8]) -> Vec<u8> {
    if call.head.command == EngineCommand::ExecuteAll {
        return batch::transaction_reply(call.head.protocol, replies);
    }
    Replies::new(replies).flat_map(merge::without_mark).copied().collect()
}

/// Takes the commands of each shard out of a plan.
fn shares_of(table: &RoutingTable, planned: &mut Replanned) -> Vec<Share> {
    let pieces = planned.take_parts().0.into_iter();
    pieces.map(|piece| Share::of(Arc::clone(table.link(piece.link)), piece.commands)).collect()
}

/// The length-prefixed replies to the commands of a plan, from the replies to its shares.
fn assemble(planned: &Replanned, answers: Vec<Bytes>) -> Vec<u8> {
    planned.assemble(&answers.into_iter().map(Ok).collect::<Vec<_>>())
}

/// The head of a command that the coordinator issues.
fn internal(command: EngineCommand) -> Head {
    Head { command, protocol: meridian_command::Protocol::Resp2, db_index: 0 }
}

fn record(head: Head, args: &[&[u8]]) -> Vec<u8> {
    wire::record_as(head, wire::ExecutionMode::default(), args)
}
