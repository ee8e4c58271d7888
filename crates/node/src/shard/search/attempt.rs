//! Runs a query on one thread: lets its index catch up, finds the matches, and loads them.
//!
//! The state at which the index has caught up is the query's linearization point. The query keeps the index's lock only until
//! it has its matches, and the engine's for a slice at a time. Snapshots of the index and a pin of the documents preserve that
//! state from then on.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, LazyLock},
    time::Duration,
};

use bytes::Bytes;
use meridian_command::{
    EngineCommand, ReplyError,
    search::{CatalogStamp, IndexDefinition},
    wire::{self, TransactionId},
};
use meridian_engine::{DocumentPin, Engine, PinKind, check_json_paths};
use meridian_router::is_export_lock;
use meridian_rt::{blocking, clock::Instant};
use meridian_search::{
    Budget, BuildState, Index, IndexPoint, Merged, Operation, Part, Request, Schema, SearchError, Selection,
    ShardReply, ShardRequest, Source, Stage, Value, edit::NO_PERMISSION,
};
use meridian_topology::{DatabaseId, SlotOwner};
use parking_lot::{RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::OwnedSemaphorePermit;

use super::{
    WAIT_MAX,
    indexer::DatabaseIndexes,
    local::{Built, LocalIndex, Obstacle},
    source::{EngineAccess, PinnedSource},
    watches::WATCHED_BYTES_MAX,
};
use crate::shard::ShardState;

/// A query helps to build its index for so long, and then gives its thread to others.
const CATCH_UP_MAX: Duration = Duration::from_millis(20);
/// A query runs on a runtime's thread for so long, and then starts again on another.
const INLINE_MAX: Duration = Duration::from_millis(1);
/// The time of a query whose proxy states none: the default `command_timeout`.
pub(super) const TIME_MAX: Duration = Duration::from_secs(10);
const QUERY_FAILED: ReplyError =
    ReplyError::new("ERR The query has met an internal error, which the node has logged");
const NO_ROOM: ReplyError = ReplyError::new(
    "OOM The index does not fit into the database's memory: raise the limit, or drop the index without DD",
);
const CRASHED: ReplyError = ReplyError::new("ERR The index has failed, and is being rebuilt");

/// Stands for any query where the engine checks its slots, which do not depend on the arguments.
static ANY_QUERY: LazyLock<Bytes> =
    LazyLock::new(|| wire::record(EngineCommand::QueryIndex, &[&b""[..], b""]));

/// Why an attempt has no reply.
pub(super) enum Interruption {
    Moved(SlotOwner),
    /// A document has expired since the last entry.
    Expired,
    /// A transaction that was prepared before the query has not ended.
    Locked,
    /// The query is not quick, or its catalog has changed.
    Again,
    /// It has its matches, but they are too many for this step.
    Large(Box<Selected>, OwnedSemaphorePermit),
}

/// A shard's answer, before it is encoded.
pub(super) enum Answer {
    Rows(Part),
    Other(ShardReply),
}

type Outcome = Result<Answer, Interruption>;

fn refused(error: ReplyError) -> Outcome {
    Ok(Answer::Other(ShardReply::Refused(error)))
}

/// A query that has found its matches.
pub(super) struct Selected {
    local: Arc<LocalIndex>,
    selection: Selection,
    pin: DocumentPin,
    /// The effects of the keys whose changes count, unless the ranking leaves them out.
    rivals: Vec<Vec<Part>>,
    /// The memory of all that.
    bytes: usize,
}

/// An index that equals the state of an entry.
struct Current<'i> {
    built: RwLockReadGuard<'i, Option<Built>>,
    pin: DocumentPin,
    /// See [`IndexPoint::lock`].
    lock: [u64; 2],
}

/// The state that a query keeps between its attempts.
pub(super) struct PendingQuery<'a> {
    state: &'a ShardState,
    database: DatabaseId,
    slot_version: u64,
    asked: ShardRequest<'a>,
    request: Option<&'a Request<'a>>,
    /// Data that has expired by this time must be gone.
    pub(super) now_ms: u64,
    begun: Instant,
    is_inline: bool,
    awaited: Option<Vec<TransactionId>>,
    /// The catalog, the state and a command's limits, as of the last attempt.
    stamp: CatalogStamp,
    point: IndexPoint,
    limits: (u64, usize),
}

impl<'a> PendingQuery<'a> {
    /// With `is_inline`, it waits for no lock, and has a quick budget.
    pub(super) fn new(
        state: &'a ShardState,
        (database, slot_version): (DatabaseId, u64),
        asked: ShardRequest<'a>,
        request: Option<&'a Request<'a>>,
        is_inline: bool,
    ) -> PendingQuery<'a> {
        let (awaited, stamp, point, limits) = Default::default();
        let now_ms = state.now_ms();
        let begun = Instant::now();
        PendingQuery {
            state,
            database,
            slot_version,
            asked,
            request,
            now_ms,
            begun,
            is_inline,
            awaited,
            stamp,
            point,
            limits,
        }
    }

    /// The time at which it fails.
    pub(super) fn deadline(&self) -> Instant {
        let given = self.asked.options.time_max;
        let own = self.request.and_then(|request| request.timeout);
        self.begun + own.into_iter().chain(self.is_inline.then_some(INLINE_MAX)).fold(given, Duration::min)
    }

    /// The reply to its proxy.
    pub(super) fn encode(&self, answer: Answer) -> Vec<u8> {
        let reply = match answer {
            Answer::Rows(part) => ShardReply::Done(Merged::encode(part), self.limits),
            Answer::Other(reply) => reply,
        };
        reply.encode(self.stamp, self.point)
    }

    fn engine(&self) -> EngineAccess<'a> {
        EngineAccess { state: self.state, is_inline: self.is_inline }
    }

    fn source<'s>(&'s self, local: &'s LocalIndex, pin: &'s DocumentPin) -> PinnedSource<'s> {
        PinnedSource { engine: self.engine(), local, pin, limits: self.limits }
    }

    /// The number of the watch that it begins or ends.
    fn watch(&self) -> Option<u64> {
        Some(self.asked.options.watch).filter(|watch| *watch != 0)
    }

    fn done(&self, value: Value) -> Answer {
        Answer::Other(ShardReply::Done(value, self.limits))
    }

    pub(super) fn attempt(&mut self) -> Outcome {
        let ShardRequest { operation, permitted, args, .. } = self.asked;
        // A cursor's pages follow each other without a pause, on all shards at once.
        let is_page = self.asked.options.stage == Stage::Page;
        if self.is_inline && (operation == Operation::Catalog || is_page) {
            return Err(Interruption::Again);
        }
        let admitted = self.engine().with(|engine| {
            let view = engine.documents(self.database);
            self.limits = view.limits();
            self.admit(engine).map(|()| (self.state.indexes.of(self.database, &view), view.is_closed()))
        });
        let (indexes, is_closed) = admitted.map_err(|_| Interruption::Again)??;
        self.stamp = indexes.as_ref().map(|indexes| indexes.indexed.stamp).unwrap_or_default();
        if is_closed {
            return refused(ReplyError::LOADING);
        } else if operation == Operation::Catalog {
            let encoded = indexes.as_ref().map_or(&[][..], |indexes| &indexes.indexed.encoded);
            return check_json_paths(args).map_or_else(refused, |()| Ok(self.done(encoded.into())));
        }
        let found = indexes
            .as_deref()
            .and_then(|indexes| Some((indexes, indexes.indexed.catalog.position(args.first()?)?)));
        let Some((indexes, at)) = found else { return Ok(Answer::Other(ShardReply::NoIndex)) };
        let definition = &indexes.indexed.catalog.indexes()[at];
        let local = &indexes.locals[at];
        if !definition.is_within(permitted) {
            return refused(NO_PERMISSION);
        } else if operation == Operation::Version {
            let now_ms = self.state.clock().now_ms();
            self.point = IndexPoint { version: local.version_of_keys(), now_ms, ..IndexPoint::default() };
            return Ok(self.done(Value::Null));
        }
        let state = self.state;
        let outcome = local.guarded(&state.indexes, || match self.catch_up(local, definition) {
            Ok(current) => self.answer(current, indexes, at),
            Err(_) if self.is_inline => Err(Interruption::Again),
            Err(obstacle) => self.without_index(local, definition, obstacle),
        });
        // The next attempt needs the watch again.
        if let Some(watch) = self.watch()
            && operation != Operation::CountWords
            && !matches!(outcome, Some(Err(Interruption::Again | Interruption::Expired)))
        {
            local.watches.end(watch);
        }
        outcome.unwrap_or_else(|| refused(CRASHED))
    }

    fn admit(&mut self, engine: &Engine) -> Result<(), Interruption> {
        if let Some(owner) = engine.redirect_target(self.database, self.slot_version, &ANY_QUERY) {
            return Err(Interruption::Moved(owner));
        }
        let view = engine.documents(self.database);
        let prepared: Vec<_> = view.possible_writers().filter(|id| !is_export_lock(*id)).collect();
        let awaited = self.awaited.get_or_insert_with(|| prepared.clone());
        // A program passes its locks on to its next attempt.
        awaited.retain(|id| prepared.iter().any(|other| other.number == id.number));
        if awaited.is_empty() { Ok(()) } else { Err(Interruption::Locked) }
    }

    /// Pins the engine's state, if the catalog, the slots and the fence still are those that admitted the query. Also names
    /// the database's lock.
    fn pin(&self, local: &LocalIndex, engine: &Engine) -> Option<(DocumentPin, [u64; 2])> {
        let view = engine.documents(self.database);
        let is_admitted = view.indexed().is_some_and(|indexed| indexed.stamp == self.stamp)
            && !view.is_closed()
            && engine.redirect_target(self.database, self.slot_version, &ANY_QUERY).is_none();
        let (kind, bytes_max) = match (self.asked.operation, self.watch()) {
            (Operation::CountWords, Some(_)) => (PinKind::Changes, WATCHED_BYTES_MAX),
            _ => (PinKind::State, self.limits.1),
        };
        let lock = engine.oldest_lock(self.database).map(IndexPoint::name_of).unwrap_or_default();
        is_admitted.then(|| (view.pin(&local.marks, kind, bytes_max), lock))
    }

    fn catch_up<'i>(
        &self,
        local: &'i LocalIndex,
        definition: &IndexDefinition,
    ) -> Result<Current<'i>, Obstacle> {
        let built = if self.is_inline { local.built.try_read() } else { local.built.try_read_for(WAIT_MAX) };
        let built = built.ok_or(Obstacle::Behind)?;
        let pinned = self.engine().with(|engine| {
            if local.is_current(built.as_ref()?, definition, engine) { self.pin(local, engine) } else { None }
        });
        if let Ok(Some((pin, lock))) = pinned {
            return Ok(Current { built, pin, lock });
        } else if self.is_inline {
            return Err(Obstacle::Behind);
        }
        drop(built);
        let mut built = local.built.try_write_for(WAIT_MAX).ok_or(Obstacle::Behind)?;
        let deadline = Instant::now() + CATCH_UP_MAX;
        let outcome = loop {
            match local.advance(&mut built, definition, self.state, |engine| self.pin(local, engine)) {
                Ok(Some((pin, lock))) => {
                    break Ok(Current { built: RwLockWriteGuard::downgrade(built), pin, lock });
                }
                Ok(None) if Instant::now() > deadline => break Err(Obstacle::Behind),
                Ok(None) => blocking::share_core(Instant::now()),
                Err(obstacle) => break Err(obstacle),
            }
        };
        // The indexer does the rest, such as linking.
        self.state.indexes.wake([self.database]);
        outcome
    }

    fn without_index(&self, local: &LocalIndex, definition: &IndexDefinition, obstacle: Obstacle) -> Outcome {
        let state = local.state();
        if matches!(obstacle, Obstacle::Behind) && state.progress >= 1.0 {
            // Otherwise a fast writer could keep the index behind for good.
            self.state.indexes.throttle(self.database);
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
            && let Some(built) = local.built.try_read_for(WAIT_MAX)
        {
            let info = |index: &Index| Ok(self.done(index.info(definition, build, local.uses())));
            return match &*built {
                Some(built) => info(&built.index),
                None => {
                    Schema::of(definition).map_or_else(refused, |schema| info(&Index::new(Arc::new(schema))))
                }
            };
        }
        match obstacle {
            Obstacle::Replaced => Err(Interruption::Again),
            Obstacle::NoRoom => refused(NO_ROOM),
            Obstacle::Unusable(error) => refused(error),
            Obstacle::Behind | Obstacle::Crashed => Ok(loading(local)),
        }
    }

    /// Runs `work` within the query's time and memory, as a part of its database's load.
    fn metered(
        &self,
        local: &LocalIndex,
        work: impl FnOnce(&Budget<'_>) -> Result<Outcome, SearchError>,
    ) -> Outcome {
        let deadline = self.deadline();
        let is_late = || {
            let now = Instant::now();
            if !self.is_inline {
                blocking::share_core(now);
            }
            now > deadline
        };
        let budget = if self.is_inline {
            Budget::quick(self.limits.1, &is_late)
        } else {
            Budget::new(self.limits.1, &is_late)
        };
        // A query changes nothing, so its panic must not take the index from other clients.
        let run =
            || catch_unwind(AssertUnwindSafe(|| work(&budget))).unwrap_or_else(|_| Err(QUERY_FAILED.into()));
        let outcome = if self.is_inline {
            self.state.busy().quick_read(self.database, run)
        } else {
            let begun = Instant::now();
            let outcome = run();
            self.state.busy().add_read(self.database, begun.elapsed());
            outcome
        };
        let outcome = outcome.unwrap_or_else(|error| match error {
            SearchError::Refused(error) => refused(error),
            SearchError::Long | SearchError::Stale => Err(Interruption::Again),
            SearchError::Incomplete if local.state().is_paused => refused(NO_ROOM),
            SearchError::Incomplete => Ok(loading(local)),
        });
        if self.asked.operation != Operation::CountWords
            && matches!(outcome, Ok(Answer::Rows(_) | Answer::Other(ShardReply::Done(..))))
        {
            local.count_use();
        }
        outcome
    }

    fn answer(&mut self, current: Current<'_>, indexes: &DatabaseIndexes, at: usize) -> Outcome {
        let local = &indexes.locals[at];
        let index = &current.built.as_ref().ok_or(Interruption::Again)?.index;
        if index.due(self.now_ms).next().is_some() {
            return Err(Interruption::Expired);
        }
        let due_ms = index.next_due_ms().unwrap_or(u64::MAX);
        self.point =
            IndexPoint { version: local.version(), now_ms: current.pin.time_ms, due_ms, lock: current.lock };
        if let (Some(request), Operation::CountWords) = (self.request, self.asked.operation) {
            let source = self.source(local, &current.pin);
            let counts = self
                .metered(local, |budget| Ok(Ok(self.done(index.word_counts(request, &source, budget)?))))?;
            if self.watch().is_some() {
                self.point.version = local.watches.begin(current.pin);
            }
            return Ok(counts);
        }
        self.metered(local, |budget| {
            let Some(request) = self.request else {
                return self
                    .describe(&current, local, &indexes.indexed.catalog.indexes()[at], budget)
                    .map(Ok);
            };
            let Some(selected) = self.select(current, local, request, budget)? else {
                return Ok(Ok(changed()));
            };
            if !selected.selection.is_large(request) {
                return self.load(selected, request, budget).map(Ok);
            }
            budget.expect_long()?;
            let room = indexes.admit_large(selected.bytes).ok_or(SearchError::Long)?;
            Ok(Err(Interruption::Large(Box::new(selected), room)))
        })
    }

    /// Answers an operation without a query.
    fn describe(
        &self,
        current: &Current<'_>,
        local: &LocalIndex,
        definition: &IndexDefinition,
        budget: &Budget<'_>,
    ) -> Result<Answer, SearchError> {
        let built = current.built.as_ref().ok_or(SearchError::Stale)?;
        let Built { index, projection, .. } = built;
        Ok(match (self.asked.operation, self.asked.args) {
            (Operation::TagValues, [_, field]) => {
                let tags = index.tag_values(field, budget)?;
                if let Some(watch) = self.watch() {
                    let Some(changes) = local.watches.changes(watch, &current.pin) else {
                        return Ok(changed());
                    };
                    let ask = |index: &Index, _: &dyn Source| index.tag_values(field, budget);
                    let source = self.source(local, &current.pin);
                    if !changes.effects((index.emptied(), projection), source, budget, ask)?.is_empty() {
                        return Ok(changed());
                    }
                }
                self.done(tags)
            }
            (Operation::Keys, _) => self.done(index.some_keys()),
            _ => {
                let build = if built.is_complete() {
                    BuildState::Done
                } else {
                    BuildState::Running(local.state().progress.min(0.99))
                };
                self.done(index.info(definition, build, local.uses()))
            }
        })
    }

    /// Finds the matches, and releases the index. `None` if a watched change counts however they are ranked.
    fn select(
        &self,
        Current { built, pin, .. }: Current<'_>,
        local: &Arc<LocalIndex>,
        request: &Request<'_>,
        budget: &Budget<'_>,
    ) -> Result<Option<Selected>, SearchError> {
        let Built { index, projection, .. } = built.as_ref().ok_or(SearchError::Stale)?;
        let source = self.source(local, &pin);
        let selection = index.select(request, &source, budget)?;
        let mut rivals = Vec::new();
        if let Some(watch) = self.watch() {
            let Some(changes) = local.watches.changes(watch, &pin) else { return Ok(None) };
            if !changes.is_empty() {
                let scratch = index.emptied();
                let projection = Arc::clone(projection);
                drop(built);
                let ask = |index: &Index, source: &dyn Source| {
                    index.select(request, source, budget)?.finish(request, source, budget)
                };
                rivals = match changes.effects((scratch, &projection), source, budget, ask) {
                    // A step may fail on a version that is gone by now.
                    Err(SearchError::Refused(error)) if error != Budget::TIMED_OUT => return Ok(None),
                    effects => effects?,
                };
            }
        }
        let is_changed = rivals.iter().any(|effects| request.is_changed_by(effects, None));
        Ok((!is_changed).then(|| Selected {
            local: Arc::clone(local),
            selection,
            pin,
            rivals,
            bytes: budget.held(),
        }))
    }

    fn load(
        &self,
        selected: Selected,
        request: &Request<'_>,
        budget: &Budget<'_>,
    ) -> Result<Answer, SearchError> {
        let Selected { local, selection, pin, rivals, .. } = selected;
        let part = selection.finish(request, &self.source(&local, &pin), budget)?;
        let is_changed = rivals.iter().any(|effects| request.is_changed_by(effects, Some(&part)));
        Ok(if is_changed { changed() } else { Answer::Rows(part) })
    }

    /// Continues after [`Interruption::Large`].
    pub(super) fn finish(&self, selected: Selected) -> Outcome {
        let request = self.request.ok_or(Interruption::Again)?;
        self.metered(&Arc::clone(&selected.local), |budget| {
            budget.hold(selected.bytes)?;
            self.load(selected, request, budget).map(Ok)
        })
    }
}

fn changed() -> Answer {
    Answer::Other(ShardReply::Later(ShardReply::CHANGED))
}

fn loading(local: &LocalIndex) -> Answer {
    let percent = local.state().progress * 100.0;
    Answer::Other(ShardReply::Later(ReplyError::from_text(format!(
        "LOADING The index is being built: {percent:.0} %"
    ))))
}
