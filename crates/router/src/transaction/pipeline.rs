//! Runs a pipeline over several shards so that its commands take effect in their order.
//!
//! A [batch](super::batch) does that in one round. Without it, each *run* of commands for one shard waits for the one before it.
//! That costs a commit per run, so a batch outwaits locks, slot moves and elections, and leaves out the requests that a full or
//! closed shard [refuses](super::refusal). After any other refusal it is halved, and only the last few commands go run by run,
//! to get the replies that they would get alone.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use meridian_command::{
    ReplyError,
    wire::{self, Record, Records, Replies},
};
use meridian_rt::{Backoff, Retry, clock::Instant};
use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{
    attempt::Setback,
    batch::{BatchCommands, BatchSetback, BatchSource, HALVED_REQUESTS_MIN, may_join},
    framed,
    groups::Admission,
    has_script, host_link,
    refusal::Refusals,
};
use crate::{
    BatchPart, DEADLINE_PASSED, PartWaiter, Router, RoutingTable, WaitFor, plan::link_of, with_deadline,
};

/// Where a write takes less, two runs are as fast one after the other as in a batch, and take no locks.
const NEARBY_WRITE_TIME: Duration = Duration::from_millis(10);
/// The delays of a batch while one of its shards has no known leader.
const LEADER_BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(100));
/// After this long, the commands before the first one for that shard go ahead. A search for a healthy leader takes less.
const LEADER_PATIENCE: Duration = Duration::from_millis(400);

/// A pipeline, and the table with which its commands were encoded.
struct Pipeline {
    part: BatchPart,
    table: Arc<RoutingTable>,
    source: BatchSource,
}

/// Consecutive commands for one shard, or one that needs several.
struct Run {
    link: Option<usize>,
    /// All of them [may join](may_join) a batch.
    may_join: bool,
    bytes: Range<usize>,
}

/// Consecutive commands of a pipeline.
struct Piece {
    commands: Bytes,
    may_transact: bool,
}

/// The outcome of trying a piece.
enum Tried {
    /// The replies that the waiter lacks, or the error for that many commands.
    Answered(Result<Bytes, (ReplyError, usize)>),
    /// The replies to its first commands, and the others.
    Begun(Bytes, Piece),
    /// Nothing was applied, and these pieces take its place.
    Divided(Vec<Piece>),
}

impl Tried {
    /// The outcome of a batch that has answered all of `commands`, or the first ones.
    fn with_replies(commands: &Bytes, replies: Vec<u8>) -> Tried {
        let answered = wire::bytes_of_first(commands, Replies::new(&replies).count() as u32);
        if answered == commands.len() {
            return Tried::Answered(Ok(replies.into()));
        }
        Tried::Begun(replies.into(), Piece { commands: commands.slice(answered..), may_transact: true })
    }

    /// Two batches, the first of which has `count` of the commands.
    fn divided_after(commands: &Bytes, count: usize) -> Tried {
        let middle = wire::bytes_of_first(commands, count as u32);
        let halves = [commands.slice(..middle), commands.slice(middle..)];
        Tried::Divided(halves.map(|commands| Piece { commands, may_transact: true }).into())
    }
}

impl Router {
    /// Executes a part whose commands are on several shards of `table`. Its client must have no other commands in flight.
    pub fn submit_in_order(self: &Arc<Self>, part: BatchPart, table: Arc<RoutingTable>) {
        tokio::spawn(Arc::clone(self).run_in_order(Pipeline { part, table, source: BatchSource::Pipeline }));
    }

    /// Executes commands that a shard has sent back, because a script needs other shards or slots have moved. They run only as
    /// transactions, which never wait in their client's lane or in the redirect queue.
    pub(crate) fn submit_strays(self: &Arc<Self>, part: BatchPart) {
        let pipeline = Pipeline { part, table: self.table(), source: BatchSource::Strays };
        tokio::spawn(Arc::clone(self).run_in_order(pipeline));
    }

    async fn run_in_order(self: Arc<Self>, mut pipeline: Pipeline) {
        let PartWaiter { target, part: number } = pipeline.part.waiter.clone();
        let mut pieces = vec![Piece { commands: pipeline.part.commands.clone(), may_transact: true }];
        while let Some(piece) = pieces.pop() {
            let part = &mut pipeline.part;
            if !target.has_room(number) {
                Arc::clone(&target).room(number).await;
            }
            if target.is_wanted() {
                part.renew(self.deadline());
            }
            if !part.logged && !target.is_wanted() || part.deadline <= Instant::now() {
                return target.part_done(number, Err(DEADLINE_PASSED));
            }
            let replies = match with_deadline(part.deadline, self.try_piece(&pipeline, piece)).await {
                Tried::Divided(smaller) => {
                    pieces.extend(smaller.into_iter().rev());
                    continue;
                }
                Tried::Begun(replies, rest) => {
                    pieces.push(rest);
                    replies
                }
                Tried::Answered(Ok(replies)) => replies,
                // As on one shard, nothing runs behind a timeout.
                Tried::Answered(Err((error, _)))
                    if matches!(error.code(), "TIMEOUT" | "CLUSTERDOWN")
                        || pipeline.part.deadline <= Instant::now() =>
                {
                    return target.part_done(number, Err(error));
                }
                Tried::Answered(Err((error, count))) => {
                    let mut line = Vec::new();
                    let mut replies = Vec::new();
                    error.write(&mut line);
                    (0..count).for_each(|_| Replies::put(&mut replies, &line));
                    replies.into()
                }
            };
            if pieces.is_empty() {
                return target.part_done(number, Ok(replies));
            }
            target.part_advanced(number, replies);
        }
    }

    async fn try_piece(&self, pipeline: &Pipeline, Piece { commands, may_transact }: Piece) -> Tried {
        let Pipeline { part, table, .. } = pipeline;
        let runs = pipeline.runs_of(&commands);
        if let [run] = &runs[..] {
            return Tried::Answered(Box::pin(self.execute_run(pipeline, run.link, commands)).await);
        }
        let is_nearby = || table.write_time(part.database) < NEARBY_WRITE_TIME;
        let is_short = runs.len() == 2 && runs.iter().all(|run| run.link.is_some()) && is_nearby();
        let may_transact = may_transact && !is_short;
        if may_transact
            && runs.iter().all(|run| run.may_join)
            && let Some(tried) = self.try_batch(pipeline, &commands).await
        {
            return tried;
        }
        let may_transact = may_transact && runs.iter().any(|run| !run.may_join);
        let pieces = runs.chunk_by(|run, next| may_transact && run.may_join && next.may_join).map(|runs| {
            let bytes = runs[0].bytes.start..runs[runs.len() - 1].bytes.end;
            Piece { commands: commands.slice(bytes), may_transact }
        });
        Tried::Divided(pieces.collect())
    }

    /// Runs commands as one batch. `None` if nothing was applied, and they must go run by run.
    async fn try_batch(&self, pipeline: &Pipeline, commands: &Bytes) -> Option<Tried> {
        let part = &pipeline.part;
        let count = wire::commands(commands).count();
        let mut refusals = Refusals::default();
        let mut batch = BatchCommands::of(commands, &pipeline.table, part.database, &refusals);
        let begun = Instant::now();
        let mut retry = Retry::until(LEADER_BACKOFF, part.deadline);
        let error = loop {
            match self.attempt_batch(pipeline, commands, &batch).await {
                Ok(replies) => {
                    self.transaction_counts.note_end(part.database, None);
                    let replies = batch.assemble(replies);
                    let refused = batch.refused(Replies::new(&replies).count());
                    refused.for_each(|error| self.transaction_counts.note_refusal(part.database, error));
                    return Some(Tried::with_replies(commands, replies));
                }
                Err(BatchSetback::Refused(found)) if count >= HALVED_REQUESTS_MIN => {
                    refusals.extend(found);
                    let rest = BatchCommands::of(commands, &self.table(), part.database, &refusals);
                    if rest.refused(count).count() <= batch.refused(count).count() {
                        return Some(Tried::divided_after(commands, count / 2));
                    }
                    batch = rest;
                }
                Err(BatchSetback::Other(Setback::NoLeader)) => {
                    let served = self.commands_with_leaders(part.database, commands);
                    if (1..count).contains(&served) && begun.elapsed() >= LEADER_PATIENCE {
                        return Some(Tried::divided_after(commands, served));
                    }
                    if retry.wait().await.is_err() {
                        break ReplyError::NOT_APPLIED_NO_LEADER;
                    }
                }
                Err(BatchSetback::Other(Setback::Conflict)) => break ReplyError::LOCKED,
                Err(BatchSetback::Other(Setback::Error(error)))
                    if error.is_outcome_unknown() || part.deadline <= Instant::now() =>
                {
                    break error;
                }
                Err(_) => {
                    return (count >= HALVED_REQUESTS_MIN).then(|| Tried::divided_after(commands, count / 2));
                }
            }
        };
        self.transaction_counts.note_end(part.database, Some(&error));
        Some(Tried::Answered(Err((error, count))))
    }

    /// Runs the batch of `commands`, alone or in a group.
    async fn attempt_batch(
        &self,
        Pipeline { part, table, source }: &Pipeline,
        commands: &[u8],
        batch: &BatchCommands,
    ) -> Result<Vec<u8>, BatchSetback> {
        if batch.records.is_empty() {
            return Ok(Vec::new());
        }
        if has_script(&batch.records) {
            let host = |call: Record<'_>| host_link(table, part.database, &call);
            let calls =
                Records::new(commands).flatten().filter_map(|call| Some((host(call.clone())?, call.bytes)));
            self.provide_scripts(table, part.database, &calls.collect::<Vec<_>>()).await?;
        }
        match self.join(part.database, &batch.records, part.deadline).await {
            Admission::Joined(replies) => Ok(replies.map_err(Setback::Error)?),
            Admission::Alone(_in_flight) => {
                self.run_batch((part.database, part.client), batch, part.deadline, *source).await
            }
        }
    }

    /// The number of commands before the first that names a key of a shard without a known leader.
    fn commands_with_leaders(&self, database: DatabaseId, commands: &[u8]) -> usize {
        let table = self.table();
        // An attempt looks only for the first leader that it lacks.
        table.owners(database).for_each(|link| table.link(link).seek(None));
        let has_leader = |key: &&[u8]| {
            table.owner_of_key(database, key).is_some_and(|link| table.link(link).leader().is_some())
        };
        Records::new(commands).flatten().take_while(|call| call.keys().iter().all(has_leader)).count()
    }

    /// Executes a run. The part's waiter gets the early replies to deferred commands directly.
    async fn execute_run(
        &self,
        Pipeline { part, table, .. }: &Pipeline,
        link: Option<usize>,
        commands: Bytes,
    ) -> Result<Bytes, (ReplyError, usize)> {
        let Some(link) = link else {
            let outcome =
                self.transact_until((part.database, part.client), &commands, part.deadline, &|| None);
            return outcome.await.map(|reply| framed(&reply)).map_err(|error| (error, 1));
        };
        let count = wire::commands(&commands).count();
        let provided = self.provide_scripts(table, part.database, &[(link, &commands)]).await;
        provided.map_err(|error| (error, count))?;
        let link = table.link(link);
        // Only the log runs a script as a trial.
        let logged =
            has_script(&commands) || wire::commands(&commands).any(|command| command.spec().is_write());
        let slot_version = table.version_on(part.database, link.shard());
        let run = BatchPart { logged, count: count as u32, commands, slot_version, ..part.clone() };
        RunWaiter::execute(run, |run| link.submit(run)).await
    }
}

impl Pipeline {
    fn runs_of(&self, commands: &[u8]) -> Vec<Run> {
        let mut runs: Vec<Run> = Vec::new();
        for call in Records::new(commands).flatten() {
            let is_planned = self.source == BatchSource::Pipeline;
            let link = if is_planned { link_of(&call, &self.table, self.part.database) } else { None };
            let start = runs.last().map_or(0, |run| run.bytes.end);
            let own = Run { link, may_join: may_join(&call), bytes: start..start + call.bytes.len() };
            match runs.last_mut() {
                Some(last) if link.is_some() && last.link == link => {
                    last.may_join &= own.may_join;
                    last.bytes.end = own.bytes.end;
                }
                _ => runs.push(own),
            }
        }
        runs
    }
}

/// Stands for the waiter of a pipeline while one of its runs is executed.
#[derive(Debug)]
pub(crate) struct RunWaiter {
    whole: PartWaiter,
    rest: Mutex<Option<oneshot::Sender<Result<Bytes, ReplyError>>>>,
    /// The number of replies that `whole` has got.
    answered: AtomicUsize,
}

impl RunWaiter {
    /// Submits the next commands of a pipeline, and returns the replies that its waiter has not got early.
    ///
    /// # Errors
    /// The error for the commands without a reply, and their number.
    pub(crate) async fn execute(
        run: BatchPart,
        submit: impl FnOnce(BatchPart),
    ) -> Result<Bytes, (ReplyError, usize)> {
        let count = run.count as usize;
        let (sender, rest) = oneshot::channel();
        let own = Arc::new(RunWaiter {
            whole: run.waiter,
            rest: Mutex::new(Some(sender)),
            answered: AtomicUsize::new(0),
        });
        submit(BatchPart { waiter: PartWaiter { target: Arc::clone(&own) as _, part: 0 }, ..run });
        rest.await
            .unwrap_or(Err(ReplyError::OUTCOME_UNKNOWN))
            .map_err(|error| (error, count - own.answered.load(Relaxed)))
    }
}

impl WaitFor for RunWaiter {
    fn part_done(self: Arc<Self>, _: usize, result: Result<Bytes, ReplyError>) {
        // The receiver lives until the runtime ends.
        drop(self.rest.lock().take().map(|rest| rest.send(result)));
    }

    fn part_advanced(&self, _: usize, replies: Bytes) {
        self.answered.fetch_add(Replies::new(&replies).count(), Relaxed);
        self.whole.target.part_advanced(self.whole.part, replies);
    }

    fn has_room(&self, _: usize) -> bool {
        self.whole.target.has_room(self.whole.part)
    }

    fn room(self: Arc<Self>, _: usize) -> BoxFuture<'static, ()> {
        Arc::clone(&self.whole.target).room(self.whole.part)
    }

    fn is_wanted(&self) -> bool {
        self.whole.target.is_wanted()
    }

    fn latest_deadline(&self) -> Option<Instant> {
        self.whole.target.latest_deadline()
    }
}
