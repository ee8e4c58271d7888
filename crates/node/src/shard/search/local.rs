//! Builds one index from the engine's keys, lets it catch up with its marks, and audits it, all in slices.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use meridian_command::{
    ReplyError,
    search::{DocumentCopy, IndexDefinition},
};
use meridian_engine::{DocumentView, Engine, Marks, Projection, ScanCursor, Version};
use meridian_rt::{blocking, clock::Instant, random};
use meridian_search::{Index, Schema};
use meridian_topology::DatabaseId;
use parking_lot::{Mutex, RwLock};

use super::{
    ShardIndexes,
    room::{Account, room_of},
    source::SLICE_WORK,
    watches::Watches,
};
use crate::shard::ShardState;

/// Units of work to pass a key in a scan.
const SCANNED_KEY: u64 = 10;
/// The delay of the rebuild after the first crash. It doubles with each further one, six times.
const CRASH_DELAY: Duration = Duration::from_secs(1);

/// The state of one index on one replica.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct IndexState {
    pub database: DatabaseId,
    pub name: Vec<u8>,
    /// The share of the keys that its build has read; exactly 1 once it is built.
    pub progress: f64,
    /// This replica was the leader when a client defined the index, and has not finished that build.
    pub is_first_build: bool,
    /// Its build waits for memory.
    pub is_paused: bool,
    /// Including hidden ones, and those that do not fit the schema.
    pub documents: usize,
    pub bytes: usize,
    /// The changed keys that it has yet to read.
    pub marks: usize,
    /// The vectors that are not in their graph yet.
    pub unlinked: usize,
    /// The documents that have differed from their keys without a mark, and were repaired.
    pub mismatches: usize,
    /// The panics that have discarded it.
    pub crashes: u32,
}

/// Why an index has not caught up.
pub(super) enum Obstacle {
    Behind,
    /// Its definition or its engine is gone, or the caller's condition has failed.
    Replaced,
    /// It waits for its rebuild.
    Crashed,
    /// It waits for memory.
    NoRoom,
    Unusable(ReplyError),
}

/// An audit compares all keys with their documents, and then all documents with their keys.
#[derive(Clone, Copy, Debug)]
enum Audit {
    Keys(ScanCursor),
    Documents(u32),
}

#[derive(Debug)]
pub(super) struct Built {
    pub(super) index: Index,
    pub(super) projection: Arc<Projection>,
    /// The number of its definition's arguments. Under the same marks, a definition only gets more.
    arguments: usize,
    /// The rest of the build, and the number of keys before it.
    scan: Option<ScanCursor>,
    scanned: usize,
    /// The keys that the last slice of a build or an audit has passed.
    stride: usize,
    /// It has read all keys once, so a further scan only adds fields.
    has_all_keys: bool,
}

impl Built {
    fn new(definition: &IndexDefinition) -> Result<Built, Obstacle> {
        let (schema, projection) = interpret(definition)?;
        Ok(Built::of(Index::new(schema), projection, definition.arguments.len()))
    }

    fn of(index: Index, projection: Arc<Projection>, arguments: usize) -> Built {
        Built {
            index,
            projection,
            arguments,
            scan: Some(ScanCursor::default()),
            scanned: 0,
            stride: 0,
            has_all_keys: false,
        }
    }

    /// How many keys the next slice may pass, judged by the last.
    fn keys_ahead(&self) -> usize {
        const KEYS_MIN: usize = 32;
        self.stride + self.stride / 2 + KEYS_MIN
    }

    /// Whether all fields have all documents.
    pub(super) fn is_complete(&self) -> bool {
        self.scan.is_none() && self.index.postponed().next().is_none()
    }
}

fn interpret(definition: &IndexDefinition) -> Result<(Arc<Schema>, Arc<Projection>), Obstacle> {
    let schema = Schema::of(definition).map_err(Obstacle::Unusable)?;
    let projection = Projection::new(definition.document_type, schema.columns(), |_| Ok(()))
        .map_err(Obstacle::Unusable)?;
    Ok((Arc::new(schema), Arc::new(projection)))
}

#[derive(Debug, Default)]
struct Status {
    shown: IndexState,
    /// The recent time to index a document.
    pace: Duration,
    resumes_at: Option<Instant>,
    audit: Option<Audit>,
    /// The [arguments](Built::arguments) with which its last turn has left nothing to do, unless it has changed since.
    idle_with: Option<usize>,
}

/// The copies that one hold of the engine yields.
#[derive(Default)]
struct Copies {
    quick: Vec<DocumentCopy>,
    /// The keys that take long to copy, and the Unix time in milliseconds of their versions.
    slow: Vec<(Box<[u8]>, Version, u64)>,
}

impl Copies {
    /// Needs no engine.
    fn finish(self, projection: &Projection) -> Vec<DocumentCopy> {
        let Copies { mut quick, slow } = self;
        quick.extend(slow.into_iter().map(|(key, version, at_ms)| version.copy(&key, projection, at_ms)));
        quick
    }
}

/// Collects [`Copies`] until the engine must be released.
struct Slice<'v> {
    view: &'v DocumentView<'v>,
    projection: &'v Projection,
    copies: Copies,
    work: u64,
}

impl Slice<'_> {
    /// Returns whether there is room for more.
    fn add(&mut self, key: &[u8]) -> bool {
        let (copy, units) = self.view.copy(key, self.projection);
        match copy {
            Ok(copy) => self.copies.quick.push(copy),
            Err(version) => self.copies.slow.push((key.into(), version, self.view.time_ms)),
        }
        self.work += units + key.len() as u64 / 32;
        self.work < SLICE_WORK
    }

    /// Sets `passed` to the number of keys that it has passed.
    fn scan(
        &mut self,
        from: ScanCursor,
        definition: &IndexDefinition,
        passed: &mut usize,
    ) -> Option<ScanCursor> {
        *passed = 0;
        self.view.scan(from, |key| {
            *passed += 1;
            self.work += SCANNED_KEY + definition.prefixes.len() as u64;
            if definition.covers(key) { self.add(key) } else { self.work < SLICE_WORK }
        })
    }
}

#[derive(Debug)]
pub(super) struct LocalIndex {
    pub(super) database: DatabaseId,
    /// Its aliases and its fields may be outdated.
    pub(super) definition: IndexDefinition,
    pub(super) marks: Arc<Marks>,
    /// Locked before the engine. Only its writer removes marks.
    pub(super) built: RwLock<Option<Built>>,
    pub(super) watches: Watches,
    /// See [`Account::uncounted`].
    uncounted: Arc<AtomicUsize>,
    status: Mutex<Status>,
    uses: AtomicUsize,
    /// Begins at random, and grows before marks are removed or a build begins.
    version: AtomicU64,
}

impl LocalIndex {
    pub(super) fn new(
        database: DatabaseId,
        definition: IndexDefinition,
        marks: Arc<Marks>,
        uncounted: Arc<AtomicUsize>,
        is_first_build: bool,
    ) -> LocalIndex {
        let shown =
            IndexState { database, name: definition.name.clone(), is_first_build, ..IndexState::default() };
        let status = Mutex::new(Status { shown, ..Status::default() });
        LocalIndex {
            database,
            definition,
            marks,
            built: RwLock::default(),
            watches: Watches::new(),
            uncounted,
            status,
            uses: AtomicUsize::default(),
            version: random::next_u64().into(),
        }
    }

    pub(super) fn state(&self) -> IndexState {
        let shown = self.status.lock().shown.clone();
        match self.marks.count() {
            Some(marks) => IndexState { marks, ..shown },
            None => IndexState { progress: 0.0, ..shown },
        }
    }

    /// Whether a turn of the indexer would find nothing to do for this definition.
    pub(super) fn is_idle(&self, definition: &IndexDefinition) -> bool {
        let status = self.status.lock();
        status.idle_with == Some(definition.arguments.len())
            && status.audit.is_none()
            && self.marks.count() == Some(0)
    }

    pub(super) fn note_idle(&self, built: &Built) {
        self.status.lock().idle_with = Some(built.arguments);
    }

    /// About the time that its marks will take.
    pub(super) fn lag(&self) -> Duration {
        self.status.lock().pace.mul_f64(self.marks.count().unwrap_or(0) as f64)
    }

    /// The version of the documents that the index has. It stands still while `built` is locked.
    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }

    /// Equals an earlier [version](LocalIndex::version) only if no document has been written since.
    pub(super) fn version_of_keys(&self) -> u64 {
        // The marks come first, so that no slice removes them unnoticed.
        let is_behind = self.marks.count() != Some(0);
        self.version().wrapping_add(is_behind.into())
    }

    pub(super) fn uses(&self) -> usize {
        self.uses.load(Ordering::Relaxed)
    }

    pub(super) fn count_use(&self) {
        self.uses.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn rebuild(&self, indexes: &ShardIndexes) {
        self.marks.demand_rebuild();
        indexes.wake([self.database]);
    }

    /// Runs `work`. A panic discards the index, and gives `None`.
    pub(super) fn guarded<R>(&self, indexes: &ShardIndexes, work: impl FnOnce() -> R) -> Option<R> {
        let outcome = catch_unwind(AssertUnwindSafe(work)).ok();
        if outcome.is_none() {
            let mut status = self.status.lock();
            status.resumes_at = Some(Instant::now() + CRASH_DELAY * (1 << status.shown.crashes.min(6)));
            status.shown.crashes += 1;
            self.rebuild(indexes);
        }
        outcome
    }

    pub(super) fn note_mismatches(&self, count: usize) {
        if count > 0 {
            self.status.lock().shown.mismatches += count;
            tracing::error!(
                database = self.database.0,
                count,
                "a search index has differed from its keys, and is repaired"
            );
        }
    }

    /// The database's documents, if the engine still marks their changes for this index.
    pub(super) fn view<'e>(&self, engine: &'e Engine) -> Option<DocumentView<'e>> {
        let view = engine.documents(self.database);
        let indexed = view.indexed()?;
        Arc::ptr_eq(&indexed.marks[indexed.catalog.position(&self.definition.name)?], &self.marks)
            .then_some(view)
    }

    /// Whether the index equals the engine's state, in the fields that are complete.
    pub(super) fn is_current(&self, built: &Built, definition: &IndexDefinition, engine: &Engine) -> bool {
        let Built { index, arguments, has_all_keys, .. } = built;
        *has_all_keys
            && *arguments == definition.arguments.len()
            && !index.lacks_documents()
            && self.marks.count() == Some(0)
            && self.view(engine).is_some_and(|view| {
                index.due(view.time_ms).next().is_none() && index.hidden() == &*view.hidden()
            })
    }

    /// Indexes a slice: marks first, then expired and postponed documents, then the keys that a build lacks. `if_current` runs
    /// on a state that the index may be about to equal, and fails the call with `None`. If the index does, its result is returned.
    pub(super) fn advance<T>(
        &self,
        place: &mut Option<Built>,
        definition: &IndexDefinition,
        state: &ShardState,
        if_current: impl FnOnce(&Engine) -> Option<T>,
    ) -> Result<Option<T>, Obstacle> {
        if self.status.lock().resumes_at.is_some_and(|at| Instant::now() < at) {
            return Err(Obstacle::Crashed);
        }
        if place.is_none() && state.with_engine(|engine| room_of(state, engine, self.database)) == 0 {
            self.status.lock().shown.is_paused = true;
            return Err(Obstacle::NoRoom);
        }
        // A panic must not leave a half-changed index behind the lock.
        let mut built = place.take().map_or_else(|| Built::new(definition), Ok)?;
        let advanced = self
            .add_fields(&mut built, definition)
            .and_then(|()| self.index_slice(&mut built, state, if_current));
        *place = Some(built);
        advanced
    }

    /// Follows a definition that has got more arguments.
    fn add_fields(&self, built: &mut Built, definition: &IndexDefinition) -> Result<(), Obstacle> {
        if definition.arguments.len() > built.arguments {
            let (schema, projection) = interpret(definition)?;
            // Those of a restored definition may be options of the last field.
            if !built.index.extend(&schema) {
                self.marks.demand_rebuild();
                blocking::discard(std::mem::replace(&mut built.index, Index::new(schema)));
            }
            (built.projection, built.arguments) = (projection, definition.arguments.len());
            (built.scan, built.scanned) = (Some(ScanCursor::default()), 0);
        }
        Ok(())
    }

    /// Copies the next keys while there is so much `room`. Also returns whether they include all that have changed.
    fn copy_slice(&self, built: &mut Built, view: &DocumentView<'_>, room: usize) -> (Copies, bool) {
        self.version.store(self.version_of_keys(), Ordering::SeqCst);
        if self.marks.begin_tracking() {
            let empty = Built::of(built.index.emptied(), Arc::clone(&built.projection), built.arguments);
            blocking::discard(std::mem::replace(built, empty));
        }
        let Built { index, projection, scan, scanned, stride, .. } = built;
        let mut slice = Slice { view, projection, copies: Copies::default(), work: 0 };
        let is_short = std::iter::from_fn(|| self.marks.take()).all(|key| slice.add(&key))
            && index.due(view.time_ms).all(|key| {
                view.note_expiry(&self.marks, key);
                slice.add(key)
            });
        let is_caught_up =
            is_short || self.marks.count() == Some(0) && index.due(view.time_ms).next().is_none();
        // A build gets its share however many marks there are.
        slice.work /= 2;
        if index.postponed().next().is_some() {
            _ = index.postponed().take_while(|(_, wanted)| *wanted < room).all(|(key, _)| slice.add(key));
        } else if let Some(from) = scan.filter(|_| room > 0) {
            *scan = slice.scan(from, &self.definition, stride);
            *scanned += *stride;
        }
        (slice.copies, is_caught_up)
    }

    fn index_slice<T>(
        &self,
        built: &mut Built,
        state: &ShardState,
        if_current: impl FnOnce(&Engine) -> Option<T>,
    ) -> Result<Option<T>, Obstacle> {
        let LocalIndex { database, ref marks, ref uncounted, .. } = *self;
        let mut account =
            Account { state, database, marks, uncounted, room: 0, grown: 0, since: Instant::now() };
        let (copies, hidden, keys, is_caught_up, current) = state.with_engine(|engine| {
            let view = &self.view(engine).ok_or(Obstacle::Replaced)?;
            account.since = Instant::now();
            account.room = room_of(state, engine, database);
            let (copies, is_caught_up) = self.copy_slice(built, view, account.room);
            built.has_all_keys |= built.scan.is_none();
            let current = (is_caught_up && built.has_all_keys).then(|| if_current(engine));
            Ok((copies, view.hidden().into_owned(), view.keys(), is_caught_up, current))
        })?;
        let Account { room, since: begun, .. } = account;
        let copies = copies.finish(&built.projection);
        let count = copies.len() as u32;
        for copy in copies {
            built.index.put_within(copy, &mut |bytes| account.grow(bytes));
        }
        let pace = begun.elapsed().checked_div(count);
        if built.is_complete() {
            built.index.complete();
        }
        let Built { index, scan, scanned, .. } = built;
        index.hide(hidden);
        let bytes = index.bytes();
        marks.report(bytes, index.keys(), is_caught_up.then_some(keys));
        let is_paused =
            index.postponed().next().map_or(room == 0 && scan.is_some(), |(_, wanted)| wanted >= room);
        {
            let Status { shown, pace: recent, idle_with, .. } = &mut *self.status.lock();
            *recent = pace.map_or(*recent, |pace| (*recent * 3 + pace) / 4);
            *idle_with = None;
            account.grown = bytes.saturating_sub(shown.bytes);
            shown.progress =
                if scan.is_some() { (*scanned as f64 / keys.max(1) as f64).min(0.99) } else { 1.0 };
            shown.is_first_build &= scan.is_some();
            (shown.is_paused, shown.documents, shown.bytes, shown.unlinked) =
                (is_paused, index.keys(), bytes, index.unlinked());
        }
        account.charge();
        if count > 0 && index.postponed().next().is_some() {
            // The other indexes can have the room of a document that was taken out again.
            state.count_indexes(database);
        }
        match current {
            Some(current) if !index.lacks_documents() => current.map(Some).ok_or(Obstacle::Replaced),
            _ if is_paused && is_caught_up => Err(Obstacle::NoRoom),
            _ => Ok(None),
        }
    }

    /// Reads the cold keys of a build's next slice, without the engine's lock. Blocks on the disk.
    pub(super) fn fetch_for_build(&self, built: &Built, state: &ShardState) {
        if let Some(from) = built.scan {
            state.fetch_planned(|engine| engine.plan_fetch_for_scan(self.database, from, built.keys_ahead()));
        }
    }

    /// The same for an audit.
    fn fetch_for_audit(&self, audit: Audit, built: &Built, state: &ShardState) {
        state.fetch_planned(|engine| match audit {
            Audit::Keys(from) => engine.plan_fetch_for_scan(self.database, from, built.keys_ahead()),
            Audit::Documents(first) => {
                let keys = built.index.keys_from(first).take(built.keys_ahead());
                engine.plan_fetch_of_documents(self.database, &keys.map(|(_, key)| key).collect::<Vec<_>>())
            }
        });
    }

    /// Starts an audit, unless one is running.
    pub(super) fn begin_audit(&self) {
        self.status.lock().audit.get_or_insert(Audit::Keys(ScanCursor::default()));
    }

    /// Audits a slice of a built index. Returns whether an audit was running.
    pub(super) fn audit(&self, built: &mut Built, state: &ShardState) -> bool {
        let Some(audit) = self.status.lock().audit else { return false };
        self.fetch_for_audit(audit, built, state);
        let Built { index, projection, stride, .. } = built;
        let (next, copies) = state.with_engine(|engine| {
            let Some(view) = &self.view(engine) else { return (None, Copies::default()) };
            if index.due(view.time_ms).next().is_some() {
                return (Some(audit), Copies::default());
            }
            let mut slice = Slice { view, projection, copies: Copies::default(), work: 0 };
            let next = match audit {
                Audit::Keys(from) => {
                    Some(slice.scan(from, &self.definition, stride).map_or(Audit::Documents(0), Audit::Keys))
                }
                Audit::Documents(first) => {
                    let last = index.keys_from(first).find(|(_, key)| !slice.add(key));
                    *stride = slice.copies.quick.len() + slice.copies.slow.len();
                    last.map(|(id, _)| Audit::Documents(id + 1))
                }
            };
            slice.copies.quick.retain(|copy| !self.marks.has(&copy.key));
            slice.copies.slow.retain(|(key, ..)| !self.marks.has(key));
            (next, slice.copies)
        });
        self.status.lock().audit = next;
        self.note_mismatches(
            copies.finish(projection).into_iter().map(|copy| usize::from(index.put(copy))).sum(),
        );
        true
    }
}
