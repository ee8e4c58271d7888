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
    search::{Datum, DocumentContents, DocumentCopy, IndexDefinition},
};
use meridian_engine::{DocumentView, Engine, Marks, Projection, ScanCursor};
use meridian_rt::{blocking, clock::Instant, random};
use meridian_search::{Index, Schema};
use meridian_topology::DatabaseId;
use parking_lot::{Mutex, RwLock};

use super::{
    ShardIndexes,
    source::{EngineAccess, SLICE_WORK},
};
use crate::shard::ShardState;

/// Units of work to pass a key in a scan.
const SCANNED_KEY: u64 = 10;
/// A build may exceed a memory limit by one part in so many, so that a full database gets its indexes back after a restart.
const OVERDRAFT_SHARE: usize = 4;
/// Beyond that, an index that changed keys would grow by more than this is discarded.
const OVERDRAWN_GROWTH_MAX: usize = 256 << 10;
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
    schema: Arc<Schema>,
    projection: Projection,
    /// The rest of the build, and the number of keys before it.
    scan: Option<ScanCursor>,
    scanned: usize,
    /// Its memory when the database was last within its overdraft.
    covered_bytes: usize,
}

#[derive(Debug, Default)]
struct Status {
    shown: IndexState,
    /// The recent time to index a document.
    pace: Duration,
    resumes_at: Option<Instant>,
    audit: Option<Audit>,
}

/// The copies that one hold of the engine yields.
struct Slice<'v> {
    view: &'v DocumentView<'v>,
    projection: &'v Projection,
    copies: Vec<DocumentCopy>,
    work: u64,
}

impl Slice<'_> {
    /// Returns whether there is room for more.
    fn add(&mut self, key: &[u8]) -> bool {
        let (copy, units) = self.view.copy(key, self.projection);
        self.copies.push(copy);
        self.work += units + key.len() as u64 / 32;
        self.work < SLICE_WORK
    }

    /// The size of the copied fields.
    fn bytes(&self) -> usize {
        let bytes = |copy: &DocumentCopy| match &copy.contents {
            DocumentContents::Fields(values) => values.iter().map(Datum::bytes).sum(),
            _ => 0,
        };
        self.copies.iter().map(bytes).sum()
    }

    fn scan(
        &mut self,
        from: ScanCursor,
        definition: &IndexDefinition,
        scanned: &mut usize,
    ) -> Option<ScanCursor> {
        self.view.scan(from, |key| {
            *scanned += 1;
            self.work += SCANNED_KEY + definition.prefixes.len() as u64;
            if definition.covers(key) { self.add(key) } else { self.work < SLICE_WORK }
        })
    }
}

#[derive(Debug)]
pub(super) struct LocalIndex {
    database: DatabaseId,
    /// Its aliases may be outdated.
    pub(super) definition: IndexDefinition,
    pub(super) marks: Arc<Marks>,
    /// Locked before the engine. Only its writer removes marks.
    pub(super) built: RwLock<Option<Built>>,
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
        view.indexed()?.marks.iter().any(|marks| Arc::ptr_eq(marks, &self.marks)).then_some(view)
    }

    /// Whether the index equals the engine's state.
    pub(super) fn is_current(&self, Built { index, scan, .. }: &Built, engine: &Engine) -> bool {
        scan.is_none()
            && self.marks.count() == Some(0)
            && self.view(engine).is_some_and(|view| {
                index.due(view.time_ms).next().is_none() && index.hidden() == &*view.hidden()
            })
    }

    /// Indexes a slice: marks first, then expired documents, then the keys that a build lacks. If nothing is left, returns the
    /// time of the state that the index equals, in which `condition` has held.
    pub(super) fn advance(
        &self,
        place: &mut Option<Built>,
        engine: &EngineAccess<'_>,
        condition: impl Fn(&Engine) -> bool,
    ) -> Result<Option<u64>, Obstacle> {
        if self.status.lock().resumes_at.is_some_and(|at| Instant::now() < at) {
            return Err(Obstacle::Crashed);
        }
        // A panic must not leave a half-changed index behind the lock.
        let mut built = place.take().map_or_else(|| self.begin(), Ok)?;
        let advanced = self.index_slice(&mut built, engine, condition);
        *place = Some(built);
        advanced
    }

    fn begin(&self) -> Result<Built, Obstacle> {
        let schema = Arc::new(Schema::of(&self.definition).map_err(Obstacle::Unusable)?);
        let projection = Projection::new(self.definition.document_type, schema.columns(), |_| Ok(()))
            .map_err(Obstacle::Unusable)?;
        Ok(Built {
            index: Index::new(Arc::clone(&schema)),
            schema,
            projection,
            scan: Some(ScanCursor::default()),
            scanned: 0,
            covered_bytes: 0,
        })
    }

    fn index_slice(
        &self,
        built: &mut Built,
        access: &EngineAccess<'_>,
        condition: impl Fn(&Engine) -> bool,
    ) -> Result<Option<u64>, Obstacle> {
        let Built { index, schema, projection, scan, scanned, covered_bytes } = built;
        let mut is_caught_up = false;
        let (copies, hidden, keys, outcome, begun) = access.with(|engine| {
            let begun = Instant::now();
            let view = &self.view(engine).filter(|_| condition(engine)).ok_or(Obstacle::Replaced)?;
            self.version.store(self.version_of_keys(), Ordering::SeqCst);
            if self.marks.begin_tracking() {
                blocking::discard(std::mem::replace(index, Index::new(Arc::clone(schema))));
                (*scan, *scanned, *covered_bytes) = (Some(ScanCursor::default()), 0, 0);
            }
            let mut slice = Slice { view, projection, copies: Vec::new(), work: 0 };
            let has_room = std::iter::from_fn(|| self.marks.take()).all(|key| slice.add(&key))
                && index.due(view.time_ms).all(|key| slice.add(key));
            is_caught_up =
                has_room || self.marks.count() == Some(0) && index.due(view.time_ms).next().is_none();
            let outcome = if !is_overdrawn(access.state, engine, self.database) {
                *covered_bytes = index.bytes();
                // A build gets its share however many marks there are.
                slice.work /= 2;
                *scan = scan.and_then(|from| slice.scan(from, &self.definition, scanned));
                Ok(is_caught_up && scan.is_none())
            } else if slice.bytes() > 0
                && index.bytes() + slice.bytes() > *covered_bytes + OVERDRAWN_GROWTH_MAX
            {
                self.rebuild(&access.state.indexes);
                return Err(Obstacle::NoRoom);
            } else if is_caught_up && scan.is_some() {
                Err(Obstacle::NoRoom)
            } else {
                Ok(is_caught_up)
            };
            Ok((
                slice.copies,
                view.hidden().into_owned(),
                view.keys(),
                outcome.map(|is_done| is_done.then_some(view.time_ms)),
                begun,
            ))
        })?;
        let count = copies.len() as u32;
        copies.into_iter().for_each(|copy| _ = index.put(copy));
        let pace = begun.elapsed().checked_div(count);
        index.hide(hidden);
        let bytes = index.bytes();
        self.marks.report(bytes, index.keys(), is_caught_up.then_some(keys));
        let Status { shown, pace: recent, .. } = &mut *self.status.lock();
        *recent = pace.map_or(*recent, |pace| (*recent * 3 + pace) / 4);
        shown.progress = if scan.is_some() { (*scanned as f64 / keys.max(1) as f64).min(0.99) } else { 1.0 };
        shown.is_first_build &= scan.is_some();
        (shown.is_paused, shown.documents, shown.bytes, shown.unlinked) =
            (outcome.is_err(), index.keys(), bytes, index.unlinked());
        outcome
    }

    /// Starts an audit, unless one is running.
    pub(super) fn begin_audit(&self) {
        self.status.lock().audit.get_or_insert(Audit::Keys(ScanCursor::default()));
    }

    /// Audits a slice of a built index. Returns whether an audit was running.
    pub(super) fn audit(&self, Built { index, projection, .. }: &mut Built, state: &ShardState) -> bool {
        let Some(audit) = self.status.lock().audit else { return false };
        let (next, copies) = state.with_engine(|engine| {
            let Some(view) = &self.view(engine) else { return (None, Vec::new()) };
            if index.due(view.time_ms).next().is_some() {
                return (Some(audit), Vec::new());
            }
            let mut slice = Slice { view, projection, copies: Vec::new(), work: 0 };
            let next = match audit {
                Audit::Keys(from) => {
                    Some(slice.scan(from, &self.definition, &mut 0).map_or(Audit::Documents(0), Audit::Keys))
                }
                Audit::Documents(first) => index
                    .keys_from(first)
                    .find(|(_, key)| !slice.add(key))
                    .map(|(id, _)| Audit::Documents(id + 1)),
            };
            slice.copies.retain(|copy| !self.marks.has(&copy.key));
            (next, slice.copies)
        });
        self.status.lock().audit = next;
        self.note_mismatches(copies.into_iter().map(|copy| usize::from(index.put(copy))).sum());
        true
    }
}

/// Whether the database or the node is well beyond its memory limit.
fn is_overdrawn(state: &ShardState, engine: &Engine, database: DatabaseId) -> bool {
    let exceeds = |bytes: usize, limit: Option<usize>| {
        limit.is_some_and(|limit| bytes.saturating_sub(limit) > limit / OVERDRAFT_SHARE)
    };
    exceeds(engine.database_size(database).bytes, engine.memory_limit_of(database).bytes)
        || state
            .memory_limit()
            .is_some_and(|limit| exceeds(state.memory().node().counted_bytes(limit), Some(limit)))
}
