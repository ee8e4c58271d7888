//! Runs a query on one thread: lets its index catch up, searches it, and fetches the documents.
//!
//! The state at which the index has caught up is the query's linearization point. The query keeps the index's lock from then on,
//! so no mark is removed, and a key without one is still as it was then.

use std::{
    cell::Cell,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use meridian_command::{
    ReplyError,
    search::{CatalogStamp, IndexDefinition},
    wire::{Records, TransactionId},
};
use meridian_engine::{Allowance, Engine, check_json_paths};
use meridian_router::is_export_lock;
use meridian_rt::clock::Instant;
use meridian_search::{
    Budget, BuildState, Index, IndexPoint, Operation, Request, SearchError, ShardReply, ShardRequest, Value,
    edit::NO_PERMISSION,
};
use meridian_topology::{DatabaseId, SlotOwner};
use parking_lot::{RwLockReadGuard, RwLockWriteGuard};

use super::{
    WAIT_MAX,
    indexer::{COUNTED_BYTES, DatabaseIndexes},
    local::{Built, IndexState, LocalIndex, Obstacle},
    source::{EngineAccess, EngineSource},
};
use crate::shard::ShardState;

/// A query helps to build its index for so long, and then gives its thread to others.
const CATCH_UP_MAX: Duration = Duration::from_millis(20);
/// A longer request is not parsed on a runtime's thread.
const INLINE_BYTES_MAX: usize = 32 << 10;
/// After so many runs whose documents have changed, a query holds the engine.
const OPTIMISTIC_RUNS: usize = 2;
const QUERY_FAILED: ReplyError =
    ReplyError::new("ERR The query has met an internal error, which the node has logged");
const NO_ROOM: ReplyError = ReplyError::new(
    "OOM The index does not fit into the database's memory: raise the limit, or drop the index without DD",
);
const CRASHED: ReplyError = ReplyError::new("ERR The index has failed, and is being rebuilt");

/// Why an attempt has no reply.
pub(super) enum Interruption {
    Moved(SlotOwner),
    /// A document has expired since the last entry.
    Expired,
    /// A transaction that was prepared before the query has not ended.
    Locked,
    /// The query is not quick, or its catalog has changed.
    Again,
}

type Outcome = Result<ShardReply, Interruption>;

/// The state that a query keeps between its attempts.
pub(super) struct PendingQuery {
    database: DatabaseId,
    slot_version: u64,
    /// Data that has expired by this time must be gone.
    pub(super) now_ms: u64,
    /// The catalog of the last attempt.
    pub(super) stamp: CatalogStamp,
    /// The state from which the last attempt has answered.
    pub(super) point: Cell<IndexPoint>,
    awaited: Option<Vec<TransactionId>>,
}

impl PendingQuery {
    pub(super) fn new(database: DatabaseId, slot_version: u64, now_ms: u64) -> PendingQuery {
        PendingQuery {
            database,
            slot_version,
            now_ms,
            stamp: CatalogStamp::default(),
            point: Cell::default(),
            awaited: None,
        }
    }

    /// With `is_inline`, it waits for no lock, and has the budget of a quick read.
    pub(super) fn attempt(&mut self, state: &ShardState, commands: &[u8], is_inline: bool) -> Outcome {
        let record =
            Records::new(commands).flatten().next().filter(|record| record.bytes.len() == commands.len());
        let asked = record.as_ref().and_then(|record| ShardRequest::decode(record.args().as_slice()));
        let Some(asked) = asked else { return Ok(ShardReply::Refused(ReplyError::INTERNAL_MALFORMED)) };
        let engine = match is_inline {
            true if commands.len() > INLINE_BYTES_MAX || asked.operation == Operation::Catalog => {
                return Err(Interruption::Again);
            }
            true => EngineAccess::held_soon(state).ok_or(Interruption::Again)?,
            false => EngineAccess::free(state),
        };
        let (indexes, is_closed, limits) = engine.with(|engine| {
            let view = engine.documents(self.database);
            let limits = [Allowance::Quick, Allowance::Full].map(|allowance| view.limits(allowance));
            self.admit(engine, commands)
                .map(|()| (state.indexes.of(self.database, &view), view.is_closed(), limits))
        })?;
        self.stamp = indexes.as_ref().map(|indexes| indexes.indexed.stamp).unwrap_or_default();
        if is_closed {
            return Ok(ShardReply::Refused(ReplyError::LOADING));
        } else if asked.operation == Operation::Catalog {
            let encoded = indexes.as_ref().map_or(&[][..], |indexes| &indexes.indexed.encoded);
            let checked = check_json_paths(asked.args);
            return Ok(
                checked.map_or_else(ShardReply::Refused, |()| ShardReply::Done(encoded.into(), limits[1]))
            );
        }
        let found = indexes
            .as_deref()
            .and_then(|indexes| Some((indexes, indexes.indexed.catalog.position(asked.args.first()?)?)));
        let Some((indexes, at)) = found else { return Ok(ShardReply::NoIndex) };
        let definition = &indexes.indexed.catalog.indexes()[at];
        let local = &indexes.locals[at];
        if !definition.is_within(asked.permitted) {
            return Ok(ShardReply::Refused(NO_PERMISSION));
        } else if asked.operation == Operation::Version {
            let now_ms = state.clock().now_ms();
            self.point.set(IndexPoint { version: local.version_of_keys(), now_ms, ..IndexPoint::default() });
            return Ok(ShardReply::Done(Value::Null, limits[1]));
        }
        let request = match asked.query() {
            Ok(request) => request,
            Err(error) => return Ok(ShardReply::Refused(error)),
        };
        let run = Run {
            query: self,
            state,
            commands,
            asked,
            request,
            definition,
            local,
            limits,
            begun: Instant::now(),
        };
        let outcome = local
            .guarded(&state.indexes, || if is_inline { run.inline(&engine) } else { run.patiently(indexes) });
        outcome.unwrap_or(Ok(ShardReply::Refused(CRASHED)))
    }

    fn admit(&mut self, engine: &Engine, commands: &[u8]) -> Result<(), Interruption> {
        if let Some(owner) = engine.redirect_target(self.database, self.slot_version, commands) {
            return Err(Interruption::Moved(owner));
        }
        let view = engine.documents(self.database);
        let prepared: Vec<_> = view.possible_writers().filter(|id| !is_export_lock(*id)).collect();
        let awaited = self.awaited.get_or_insert_with(|| prepared.clone());
        // A program passes its locks on to its next attempt.
        awaited.retain(|id| prepared.iter().any(|other| other.number == id.number));
        if awaited.is_empty() { Ok(()) } else { Err(Interruption::Locked) }
    }
}

/// A query that has found its index.
struct Run<'a> {
    query: &'a PendingQuery,
    state: &'a ShardState,
    commands: &'a [u8],
    asked: ShardRequest<'a>,
    request: Option<Request<'a>>,
    definition: &'a IndexDefinition,
    local: &'a Arc<LocalIndex>,
    /// The quick and the full budget.
    limits: [(u64, usize); 2],
    begun: Instant,
}

/// An index that equals the state of an entry, and that entry's time.
type Current<'a> = (RwLockReadGuard<'a, Option<Built>>, u64);

impl<'a> Run<'a> {
    /// Whether the catalog, the slots and the fence still are those that admitted the query.
    fn is_admitted(&self, engine: &Engine) -> bool {
        let PendingQuery { database, slot_version, stamp, .. } = *self.query;
        let view = engine.documents(database);
        view.indexed().is_some_and(|indexed| indexed.stamp == stamp)
            && !view.is_closed()
            && engine.redirect_target(database, slot_version, self.commands).is_none()
    }

    fn if_current(
        &self,
        built: RwLockReadGuard<'a, Option<Built>>,
        engine: &EngineAccess<'_>,
    ) -> Option<Current<'a>> {
        let time_ms = engine.with(|engine| {
            (self.is_admitted(engine) && self.local.is_current(built.as_ref()?, engine))
                .then(|| engine.time_ms())
        });
        time_ms.map(|time_ms| (built, time_ms))
    }

    fn inline(&self, engine: &EngineAccess<'_>) -> Outcome {
        let current = self.local.built.try_read().and_then(|built| self.if_current(built, engine));
        match self.answer(&current.ok_or(Interruption::Again)?, engine, self.limits[0])? {
            Err(SearchError::OverBudget(_) | SearchError::Stale) => Err(Interruption::Again),
            answer => Ok(self.reply(answer)),
        }
    }

    fn patiently(&self, indexes: &DatabaseIndexes) -> Outcome {
        for run in 0..=OPTIMISTIC_RUNS {
            let holds = run == OPTIMISTIC_RUNS;
            let turn = holds.then(|| indexes.claim_engine()).flatten();
            if holds && turn.is_none() {
                break;
            }
            let mut engine = EngineAccess::free(self.state);
            let current = match self.catch_up(&mut engine, holds) {
                Ok(current) => current,
                Err(obstacle) => {
                    drop(engine);
                    self.state.count_indexes(self.query.database);
                    return self.without_index(obstacle);
                }
            };
            let begun = Instant::now();
            let answer = self.answer(&current, &engine, self.limits[1])?;
            if let Some(mut rests_until) = turn {
                *rests_until = Some(Instant::now() + begun.elapsed());
            }
            if answer != Err(SearchError::Stale) {
                return Ok(self.reply(answer));
            } else if holds {
                self.local.note_mismatches(1);
                self.local.rebuild(&self.state.indexes);
            }
        }
        Err(Interruption::Again)
    }

    /// With `holds`, `engine` is locked from the last slice on.
    fn catch_up(&self, engine: &mut EngineAccess<'_>, holds: bool) -> Result<Current<'a>, Obstacle> {
        if !holds
            && let Some(current) =
                self.if_current(self.local.built.try_read_for(WAIT_MAX).ok_or(Obstacle::Behind)?, engine)
        {
            return Ok(current);
        }
        let mut built = self.local.built.try_write_for(WAIT_MAX).ok_or(Obstacle::Behind)?;
        let deadline = Instant::now() + CATCH_UP_MAX;
        let counted_bytes = self.local.state().bytes + COUNTED_BYTES;
        // A build pauses only for memory that its database has counted.
        let needs_count = |state: IndexState| state.progress < 1.0 && state.bytes > counted_bytes;
        self.state.indexes.wake([self.query.database]);
        loop {
            match self.local.advance(&mut built, engine, |engine| self.is_admitted(engine))? {
                Some(_) if holds && engine.hold() => {}
                Some(time_ms) => return Ok((RwLockWriteGuard::downgrade(built), time_ms)),
                None if Instant::now() > deadline || needs_count(self.local.state()) => {
                    return Err(Obstacle::Behind);
                }
                // On a busy machine, the threads of other databases would wait for the scheduler's time slice.
                None => std::thread::yield_now(),
            }
        }
    }

    fn without_index(&self, obstacle: Obstacle) -> Outcome {
        let state = self.local.state();
        if matches!(obstacle, Obstacle::Behind) && state.progress >= 1.0 {
            // Otherwise a fast writer could keep the index behind for good.
            self.state.indexes.throttle(self.query.database);
        }
        let build = match (&obstacle, self.asked.operation) {
            (Obstacle::NoRoom, Operation::Info | Operation::Status) => {
                Some(BuildState::Paused(state.progress))
            }
            // Clients number new keys from `num_docs`, so only an index that they have just created may report too few.
            (Obstacle::Behind, Operation::Status) if state.is_first_build => {
                Some(BuildState::Running(state.progress))
            }
            _ => None,
        };
        if let Some(build) = build
            && let Some(Some(built)) = self.local.built.try_read_for(WAIT_MAX).as_deref()
        {
            return Ok(self.reply(Ok(built.index.info(self.definition, build, self.local.uses()))));
        }
        Ok(match obstacle {
            Obstacle::Replaced => return Err(Interruption::Again),
            Obstacle::NoRoom => ShardReply::Refused(NO_ROOM),
            Obstacle::Unusable(error) => ShardReply::Refused(error),
            Obstacle::Behind | Obstacle::Crashed => ShardReply::Later(ReplyError::from_text(format!(
                "LOADING The index is being built: {:.0} %",
                state.progress * 100.0
            ))),
        })
    }

    fn answer(
        &self,
        (built, time_ms): &Current<'_>,
        engine: &EngineAccess<'_>,
        limits: (u64, usize),
    ) -> Result<Result<Value, SearchError>, Interruption> {
        let index = &built.as_ref().ok_or(Interruption::Again)?.index;
        if index.due(self.query.now_ms).next().is_some() {
            return Err(Interruption::Expired);
        }
        let lock = engine
            .with(|engine| engine.oldest_lock(self.query.database))
            .map(IndexPoint::name_of)
            .unwrap_or_default();
        let due_ms = index.next_due_ms().unwrap_or(u64::MAX);
        self.query.point.set(IndexPoint { version: self.local.version(), now_ms: *time_ms, due_ms, lock });
        let timeout = self.request.as_ref().and_then(|request| request.timeout);
        let is_late = || timeout.is_some_and(|timeout| self.begun.elapsed() > timeout);
        let budget = &Budget::new(limits, &is_late);
        let begun = Instant::now();
        let answer = match (&self.request, self.asked.operation, self.asked.args) {
            (Some(request), operation, _) => {
                let run =
                    if operation == Operation::CountWords { Index::word_counts } else { Index::execute };
                let source = &EngineSource { engine, local: self.local, time_ms: *time_ms };
                // A query changes nothing, so its panic must not take the index from other clients.
                catch_unwind(AssertUnwindSafe(|| run(index, request, source, budget)))
                    .unwrap_or_else(|_| Err(QUERY_FAILED.into()))
            }
            (_, Operation::TagValues, [_, field]) => index.tag_values(field, budget),
            (_, Operation::Keys, _) => Ok(index.some_keys()),
            _ => Ok(index.info(self.definition, BuildState::Done, self.local.uses())),
        };
        self.state.busy().add_read(self.query.database, begun.elapsed());
        Ok(answer)
    }

    fn reply(&self, answer: Result<Value, SearchError>) -> ShardReply {
        if self.asked.operation != Operation::CountWords {
            self.local.count_use();
        }
        answer.map_or_else(
            |error| ShardReply::Refused(error.into()),
            |value| ShardReply::Done(value, self.limits[1]),
        )
    }
}
