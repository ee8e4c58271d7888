//! Runs a pipeline whose commands each have one shard or are scripts, so that they take effect in their order.
//!
//! One transaction does that in one round. Without it, each *run* of commands for one shard waits for the one before it. That is
//! the fallback after any refusal, so each command gets the reply that it would get alone.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use meridian_command::{
    ReplyError,
    wire::{self, Records, Replies},
};
use meridian_rt::clock::Instant;
use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{BatchSource, attempt::Setback, framed, groups::Admission, has_script};
use crate::{BatchPart, DEADLINE_PASSED, PartWaiter, Router, RoutingTable, WaitFor};

/// Fewer runs are as fast one after the other, and take no locks.
const RUNS_MIN: usize = 3;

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

impl Router {
    /// Executes a part whose commands are on several shards. Its client must have no other commands in flight.
    pub fn submit_in_order(self: &Arc<Self>, part: BatchPart) {
        let router = Arc::clone(self);
        tokio::spawn(async move { router.run_in_order(part).await });
    }

    async fn run_in_order(&self, mut part: BatchPart) {
        let PartWaiter { target, part: number } = part.waiter.clone();
        let mut pieces = vec![Piece { commands: part.commands.clone(), may_transact: true }];
        while let Some(piece) = pieces.pop() {
            if !target.has_room(number) {
                Arc::clone(&target).room(number).await;
            }
            if target.is_wanted() {
                part.renew(self.deadline());
            }
            if !part.logged && !target.is_wanted() || part.deadline <= Instant::now() {
                return target.part_done(number, Err(DEADLINE_PASSED));
            }
            let replies = match self.try_piece(&part, piece).await {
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
                        || part.deadline <= Instant::now() =>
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

    async fn try_piece(&self, part: &BatchPart, Piece { commands, may_transact }: Piece) -> Tried {
        let table = self.table();
        let count = wire::commands(&commands).count();
        let runs = runs_of(&commands, &table, part.database);
        let from = (part.database, part.client);
        match runs[..] {
            [] => return Tried::Answered(Err((ReplyError::INTERNAL_MALFORMED, count))),
            [(Some(link), _)] => return Tried::Answered(send_run(&table, link, part, commands).await),
            [(None, _)] => {
                let outcome = self.transact_until(from, &commands, part.deadline, &|| None).await;
                return Tried::Answered(outcome.map(|reply| framed(&reply)).map_err(|error| (error, 1)));
            }
            _ => {}
        }
        if may_transact && (has_script(&commands) || runs.len() >= RUNS_MIN) {
            let outcome = match self.join(part.database, &commands, part.deadline).await {
                Admission::Joined(replies) => replies.map_err(Setback::Error),
                Admission::Alone(_in_flight) => {
                    self.run_batch(from, &commands, part.deadline, BatchSource::Pipeline).await
                }
            };
            match outcome {
                Ok(replies) => {
                    self.transaction_counts.note_end(part.database, None);
                    let answered = Replies::new(&replies).count();
                    if answered == count {
                        return Tried::Answered(Ok(replies.into()));
                    }
                    let commands = commands.slice(wire::bytes_of_first(&commands, answered as u32)..);
                    return Tried::Begun(replies.into(), Piece { commands, may_transact });
                }
                Err(Setback::Failed(_)) => {
                    let middle = wire::bytes_of_first(&commands, count as u32 / 2);
                    let halves = [commands.slice(..middle), commands.slice(middle..)];
                    return Tried::Divided(halves.map(|commands| Piece { commands, may_transact }).into());
                }
                Err(setback) => {
                    if let Some(error) = setback.if_unknown() {
                        self.transaction_counts.note_end(part.database, Some(error));
                        return Tried::Answered(Err((error.clone(), count)));
                    }
                }
            }
        }
        Tried::Divided(
            runs.into_iter().map(|(_, commands)| Piece { commands, may_transact: false }).collect(),
        )
    }
}

/// The runs of commands, each with the link to its shard. A script is a run without one, and so is a command whose keys a slot
/// move has separated.
fn runs_of(commands: &Bytes, table: &RoutingTable, database: DatabaseId) -> Vec<(Option<usize>, Bytes)> {
    let mut runs: Vec<(Option<usize>, Range<usize>)> = Vec::new();
    for call in Records::new(commands).flatten() {
        let owner = |key: &[u8]| table.owner_of_key(database, key);
        let link = call
            .find_map_key(owner)
            .filter(|_| !has_script(call.bytes))
            .filter(|link| call.find_map_key(|key| owner(key).filter(|other| other != link)).is_none());
        let start = runs.last().map_or(0, |(_, bytes)| bytes.end);
        match runs.last_mut().filter(|(last, _)| link.is_some() && *last == link) {
            Some((_, bytes)) => bytes.end += call.bytes.len(),
            None => runs.push((link, start..start + call.bytes.len())),
        }
    }
    runs.into_iter().map(|(link, bytes)| (link, commands.slice(bytes))).collect()
}

/// Executes a run. The part's waiter gets the early replies to deferred commands directly.
async fn send_run(
    table: &RoutingTable,
    link: usize,
    part: &BatchPart,
    commands: Bytes,
) -> Result<Bytes, (ReplyError, usize)> {
    let link = table.link(link);
    let count = wire::commands(&commands).count();
    let logged = wire::commands(&commands).any(|command| command.spec().is_write());
    let slot_version = table.version_on(part.database, link.shard());
    let run = BatchPart { logged, count: count as u32, commands, slot_version, ..part.clone() };
    RunWaiter::execute(run, |run| link.submit(run)).await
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

    fn write_deadline(&self) -> Option<Instant> {
        self.whole.target.write_deadline()
    }
}
