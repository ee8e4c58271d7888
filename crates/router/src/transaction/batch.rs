//! Runs commands that need not be atomic together as one transaction, so that they take effect in order and in one round.

use std::time::Duration;

use meridian_command::{
    EngineCommand, Protocol, ReplyError, ReplyWriter, Route,
    acl::ScriptReport,
    wire::{self, PrepareKind, Record, Records, Replies},
};
use meridian_rt::{Retry, clock::Instant};
use meridian_topology::{DatabaseId, Feature};

use super::{Coordinator, Sender, attempt::Setback, commands_of, has_script, streams};
use crate::{Router, RoutingTable, merge, plan::link_of, with_deadline};

/// A batch is [long](PrepareKind::LongBatch) if a commit for each of its commands would take more than this. Each of them may
/// wake a client, who is blocked again a commit later.
const ONE_BY_ONE_TIME_MAX: Duration = Duration::from_secs(1);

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

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReplyShape {
    Unchanged,
    Transaction(Protocol),
    Streams(Protocol),
}

/// Whether a client's record may be a part of a batch.
pub(crate) fn may_join(record: &Record<'_>) -> bool {
    let names_its_keys = |call: Record<'_>| {
        let spec = call.head.command.spec();
        match spec.route {
            Route::Keys if spec.single_key().is_some() => true,
            Route::Keys | Route::SplitKeys => {
                spec.pattern_positions(&call.call().0).is_empty() && !call.keys().is_empty()
            }
            route => route == Route::Script,
        }
    };
    match record.head.command {
        EngineCommand::ExecuteOnce => {
            let inner = wire::without_key(record.clone());
            !inner.head.command.spec().is_internal() && names_its_keys(inner)
        }
        EngineCommand::ExecuteAll => {
            record.conditions().is_some_and(|watched| watched.is_empty())
                && record.inner().all(names_its_keys)
        }
        command => !command.spec().is_internal() && names_its_keys(record.clone()),
    }
}

impl BatchCommands {
    /// `requests` are records that [may join](may_join).
    pub(super) fn of(requests: &[u8], table: &RoutingTable, database: DatabaseId) -> BatchCommands {
        let mut batch = BatchCommands { records: Vec::with_capacity(requests.len()), requests: Vec::new() };
        let mut count = 0;
        for request in Records::new(requests).flatten() {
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
    fn may_end_after(&self, count: usize) -> bool {
        self.requests.iter().any(|(end, _)| *end == count)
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
            match *shape {
                ReplyShape::Unchanged => out.extend_from_slice(own),
                ReplyShape::Transaction(protocol) => {
                    Replies::put(&mut out, &transaction_reply(protocol, own))
                }
                ReplyShape::Streams(protocol) => Replies::put(&mut out, &streams::merge(protocol, own)),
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
    ) -> Result<Vec<u8>, Setback> {
        let mut coordinator = Coordinator::new(self, from, &[], &|| None);
        let mut retry = Retry::until(coordinator.conflict_backoff(), deadline);
        let records = &batch.records[..];
        let has_keys = wire::has_idempotency_key(records);
        // Only a program tells client-side caches which keys its scripts read.
        let prepares_scripts = source == BatchSource::Pipeline
            && coordinator.table.format().has(Feature::PreparedScripts)
            && self.caches_of(database).is_none();
        let mut is_program = !prepares_scripts && has_script(records);
        let one_by_one = coordinator.table.write_time(database) * wire::commands(records).count() as u32;
        coordinator.is_long_batch =
            one_by_one > ONE_BY_ONE_TIME_MAX && coordinator.table.format().has(Feature::LongBatches);
        let kind = if coordinator.is_long_batch { PrepareKind::LongBatch } else { PrepareKind::Batch };
        let may_end_after = |count| batch.may_end_after(count);
        loop {
            coordinator.refresh_table()?;
            // A program stores only one reply.
            if has_keys && (is_program || !coordinator.table.format().has(Feature::IdempotentBatches)) {
                return Err(Setback::Failed(KEYED_ALONE));
            }
            let outcome = if is_program {
                let run = Box::pin(coordinator.run_together(records, &may_end_after));
                with_deadline(deadline, run).await.map(Some)
            } else {
                with_deadline(deadline, coordinator.run_split(kind, records)).await
            };
            coordinator.release();
            match outcome {
                Ok(Some(replies)) => return Ok(replies),
                Ok(None) => is_program = true,
                Err(Setback::Failed(error))
                    if error == ReplyError::TRANSACTION_OVER_SHARDS && !is_program =>
                {
                    is_program = true;
                }
                Err(Setback::Conflict) if retry.wait().await.is_ok() => {
                    self.transaction_counts.note_retry(database);
                }
                Err(setback) => return Err(setback),
            }
        }
    }
}
