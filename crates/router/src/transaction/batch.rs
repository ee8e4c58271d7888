//! Runs commands that need not be atomic together as one transaction, so that they take effect in order and in one round.

use std::{mem, time::Duration};

use meridian_command::{
    EngineCommand, Protocol, ReplyError, ReplyWriter, Route,
    acl::ScriptReport,
    wire::{self, PrepareKind, Record, Records, Replies},
};
use meridian_rt::{Retry, clock::Instant};
use meridian_topology::{DatabaseId, Feature};

use super::{Coordinator, Sender, attempt::Setback, commands_of, has_script, refusal::Refusals, streams};
use crate::{Router, RoutingTable, merge, plan::link_of, with_deadline};

/// A batch is [long](PrepareKind::LongBatch) if a commit for each of its commands would take more than this. Each of them may
/// wake a client, who is blocked again a commit later.
const ONE_BY_ONE_TIME_MAX: Duration = Duration::from_secs(1);

/// A refused batch with fewer requests goes run by run, or member by member. Halving it would take more rounds than it saves.
pub(super) const HALVED_REQUESTS_MIN: usize = 8;

/// No client gets it.
const KEYED_ALONE: ReplyError =
    ReplyError::new("ERR these commands with idempotency keys cannot run as one batch");

/// The origin of commands that run as one batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BatchSource {
    /// One client. The batch may end after any of its requests.
    Pipeline,
    /// Like [`BatchSource::Pipeline`], with commands that a shard has sent back. Its scripts need a program.
    Strays,
    /// The transactions of a [group](super::groups). All or none of them run.
    Group,
}

/// The commands of a batch. The batch is atomic anyway, so it has those of each transaction in its place.
pub(super) struct BatchCommands {
    pub(super) records: Vec<u8>,
    /// For each request, the number of commands up to its end, and how their replies form its reply.
    requests: Vec<(usize, ReplyShape)>,
}

#[derive(Clone, PartialEq, Eq)]
enum ReplyShape {
    Unchanged,
    /// The request is left out, and this is its reply.
    Refused(ReplyError),
    Transaction(Protocol),
    Streams(Protocol),
}

/// The reason why a batch has no replies.
pub(super) enum BatchSetback {
    /// Nothing was applied, and shards are full or closed.
    Refused(Refusals),
    Other(Setback),
}

impl<T: Into<Setback>> From<T> for BatchSetback {
    fn from(setback: T) -> BatchSetback {
        BatchSetback::Other(setback.into())
    }
}

/// Whether a client's record may be a part of a batch.
pub(crate) fn may_join(record: &Record<'_>) -> bool {
    let names_its_keys = |call: Record<'_>| {
        let spec = call.head.command.spec();
        match spec.route {
            // A batch has no place for the conditions of EXEC.
            _ if spec.is_internal() => false,
            Route::Keys if spec.single_key().is_some() => true,
            Route::Keys | Route::SplitKeys => {
                spec.pattern_positions(&call.call().0).is_empty() && !call.keys().is_empty()
            }
            route => route == Route::Script,
        }
    };
    let command = match record.head.command {
        EngineCommand::ExecuteOnce => wire::without_key(record.clone()).head.command,
        command => command,
    };
    match command {
        EngineCommand::ExecuteAll => {
            record.conditions().is_some_and(|watched| watched.is_empty())
                && record.inner().all(names_its_keys)
        }
        _ => names_its_keys(wire::without_key(record.clone())),
    }
}

impl BatchCommands {
    /// `requests` are records that [may join](may_join). Those that meet one of the `refusals` get its error.
    pub(super) fn of(
        requests: &[u8],
        table: &RoutingTable,
        database: DatabaseId,
        refusals: &Refusals,
    ) -> BatchCommands {
        let mut batch = BatchCommands { records: Vec::with_capacity(requests.len()), requests: Vec::new() };
        let mut count = 0;
        for request in Records::new(requests).flatten() {
            if let Some(error) = refusals.error_for(&request, table, database) {
                batch.requests.push((count, ReplyShape::Refused(error)));
                continue;
            }
            let protocol = request.head.protocol;
            let is_split = request.streams().is_some() && link_of(&request, table, database).is_none();
            let reads = if is_split { request.by_stream() } else { None };
            let (records, shape) = match (&reads, request.head.command) {
                (Some(reads), _) => (&reads[..], ReplyShape::Streams(protocol)),
                (None, EngineCommand::ExecuteAll) => {
                    (commands_of(&request), ReplyShape::Transaction(protocol))
                }
                (None, _) => (request.bytes, ReplyShape::Unchanged),
            };
            batch.records.extend_from_slice(records);
            count += wire::commands(records).count();
            batch.requests.push((count, shape));
        }
        batch
    }

    /// A batch that must not end early, and whose replies need no assembly.
    pub(super) fn atomic(records: Vec<u8>) -> BatchCommands {
        BatchCommands { records, requests: Vec::new() }
    }

    /// Whether the first `count` commands are those of whole requests.
    pub(super) fn may_end_after(&self, count: usize) -> bool {
        self.requests.iter().any(|(end, _)| *end == count)
    }

    /// Whether a command may keep an error that it has got in a program, although it might not get it alone. A long
    /// pipeline cannot afford to find out.
    pub(super) fn may_keep(&self, error: &ReplyError) -> bool {
        let is_long = self.requests.len() >= HALVED_REQUESTS_MIN;
        let is_transaction = |(_, shape): &(usize, ReplyShape)| matches!(shape, ReplyShape::Transaction(_));
        match error.code() {
            // The program is as full as its fullest shard. The members of a group all have the same shards.
            "OOM" => is_long || self.requests.is_empty(),
            // The program's shard may have lost a script that another has. A client can retry only outside a transaction.
            "NOSCRIPT" => is_long && !self.requests.iter().any(is_transaction),
            _ => true,
        }
    }

    /// The errors of the requests that are left out, among the first `count`.
    pub(super) fn refused(&self, count: usize) -> impl Iterator<Item = &ReplyError> {
        self.requests.iter().take(count).filter_map(|(_, shape)| match shape {
            ReplyShape::Refused(error) => Some(error),
            _ => None,
        })
    }

    /// The length-prefixed replies to the first requests, from those to their commands.
    pub(super) fn assemble(&self, replies: Vec<u8>) -> Vec<u8> {
        if self.requests.iter().all(|(_, shape)| *shape == ReplyShape::Unchanged) {
            return replies;
        }
        let mut frames = Replies::new(&replies);
        let answered = Replies::new(&replies).count();
        let mut out = Vec::with_capacity(replies.len());
        let mut start = 0;
        for (end, shape) in self.requests.iter().take_while(|(end, _)| *end <= answered) {
            let rest = frames.rest();
            frames.by_ref().take(end - start).for_each(drop);
            let own = &rest[..rest.len() - frames.rest().len()];
            match shape {
                ReplyShape::Unchanged => out.extend_from_slice(own),
                ReplyShape::Refused(error) => {
                    let mut line = Vec::new();
                    error.write(&mut line);
                    Replies::put(&mut out, &line);
                }
                ReplyShape::Transaction(protocol) => {
                    Replies::put(&mut out, &transaction_reply(*protocol, own))
                }
                ReplyShape::Streams(protocol) => Replies::put(&mut out, &streams::merge(*protocol, own)),
            }
            start = *end;
        }
        out
    }
}

/// The reply to a transaction, from the length-prefixed replies to its commands. The reports of its scripts precede it.
pub(super) fn transaction_reply(protocol: Protocol, replies: &[u8]) -> Vec<u8> {
    let mut reports = ScriptReport::default();
    let mut reply = Vec::new();
    ReplyWriter::new(&mut reply, protocol).array(Replies::new(replies).count());
    for one in Replies::new(replies).map(merge::without_mark) {
        let (report, bare) = ScriptReport::split(one).unwrap_or((ScriptReport::default(), one));
        reports.merge(report);
        reply.extend_from_slice(bare);
    }
    if !reports.is_empty() {
        reply.splice(..0, reports.encode());
    }
    reply
}

impl Router {
    /// Runs a batch, and returns the length-prefixed replies to its commands. Unless it is a group, those may be only the
    /// first ones. After a conflict it keeps its age, and tries again until the deadline.
    pub(super) async fn run_batch(
        &self,
        from @ (database, _): Sender,
        batch: &BatchCommands,
        deadline: Instant,
        source: BatchSource,
    ) -> Result<Vec<u8>, BatchSetback> {
        let mut coordinator = Coordinator::new(self, from, &[], &|| None);
        let mut retry = Retry::until(coordinator.conflict_backoff(), deadline);
        let records = &batch.records[..];
        let has_keys = wire::has_idempotency_key(records);
        // Only a program tells client-side caches which keys its scripts read.
        let prepares_scripts = source == BatchSource::Pipeline && self.caches_of(database).is_none();
        let mut is_program = !prepares_scripts && has_script(records) || wire::has_keyed_transaction(records);
        let one_by_one = coordinator.table.write_time(database) * wire::commands(records).count() as u32;
        coordinator.is_long_batch =
            one_by_one > ONE_BY_ONE_TIME_MAX && coordinator.table.format().has(Feature::LongBatches);
        let kind = if coordinator.is_long_batch { PrepareKind::LongBatch } else { PrepareKind::Batch };
        loop {
            coordinator.refresh_table()?;
            if has_keys && !coordinator.table.format().has(Feature::IdempotentBatches) {
                return Err(Setback::Failed(KEYED_ALONE).into());
            }
            let outcome = if is_program {
                let run = Box::pin(coordinator.run_together(batch));
                with_deadline(deadline, run).await.map(Some)
            } else {
                with_deadline(deadline, coordinator.run_split(kind, records)).await
            };
            coordinator.release();
            let full_shards = mem::take(&mut coordinator.full_shards);
            match outcome {
                Ok(Some(replies)) => return Ok(replies),
                Ok(None) => is_program = true,
                Err(Setback::Failed(error))
                    if error == ReplyError::TRANSACTION_OVER_SHARDS && !is_program =>
                {
                    is_program = true;
                }
                // Only a program can refuse an MSET with an idempotency key on all its shards, and run the other commands.
                Err(Setback::Failed(error))
                    if has_keys && !is_program && full_shards.is_empty() && error.code() == "OOM" =>
                {
                    is_program = true;
                }
                Err(Setback::Conflict) if retry.wait().await.is_ok() => {
                    self.transaction_counts.note_retry(database);
                }
                Err(Setback::Failed(error) | Setback::Error(error))
                    if !error.is_outcome_unknown()
                        && let Some(refusals) = Refusals::of(&error, full_shards.clone()) =>
                {
                    return Err(BatchSetback::Refused(refusals));
                }
                Err(setback) => return Err(setback.into()),
            }
        }
    }
}
