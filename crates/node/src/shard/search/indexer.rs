//! Keeps a replica's indexes in step with its catalogs and keys, and shares the process's threads among them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock, Weak},
    time::Duration,
};

use meridian_engine::{DocumentView, IndexedDatabase};
use meridian_rt::{blocking, clock::Instant};
use meridian_topology::DatabaseId;
use parking_lot::{Mutex, MutexGuard, RwLockWriteGuard};
use tokio::{
    sync::{Notify, Semaphore, SemaphorePermit},
    time::{sleep, timeout_at},
};

use super::{
    IndexState,
    local::{LocalIndex, Obstacle},
    source::EngineAccess,
};
use crate::shard::ShardState;

/// An idle indexer lets marks gather for so long. Queries do not wait for it.
const GATHER_DELAY: Duration = Duration::from_millis(10);
/// The time between the slices of an audit, and between the checks of a paused build.
const SLOW_INTERVAL: Duration = Duration::from_millis(100);
/// The leader throttles a database whose marks are more work.
const LAG_MAX: Duration = Duration::from_millis(200);
/// The indexer works on a graph for so long at a time, or so many steps.
const LINK_TURN: (Duration, usize) = (Duration::from_millis(2), 64);
/// Such growth of an index is counted at once, so that the next index sees it.
pub(super) const COUNTED_BYTES: usize = 64 << 10;
/// With less work left, a throttled database writes again.
const LAG_MIN: Duration = Duration::from_millis(1);
/// It waits so long for the queries of an index, and then turns to the others.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);
/// Databases whose ids differ by a multiple of this share their threads.
const STRIPES: usize = 251;

/// Queries may use all cores, and those of one database half. Indexing may use half too.
struct Threads {
    queries: Semaphore,
    by_database: [Semaphore; STRIPES],
    indexing: Semaphore,
}

static THREADS: LazyLock<Threads> = LazyLock::new(|| {
    let half = blocking::parallelism().div_ceil(2);
    let by_database = std::array::from_fn(|_| Semaphore::new(half));
    Threads { queries: Semaphore::new(2 * half), by_database, indexing: Semaphore::new(half) }
});

/// Simulated nodes share a process, and must not wait for each other.
async fn permit(of: impl FnOnce(&'static Threads) -> &'static Semaphore) -> Option<SemaphorePermit<'static>> {
    blocking::has_threads().then(|| of(&THREADS))?.acquire().await.ok()
}

/// Waits until a query of the database may use a thread.
pub(super) async fn query_permits(database: DatabaseId) -> [Option<SemaphorePermit<'static>>; 2] {
    [
        permit(|threads| &threads.by_database[database.0 as usize % STRIPES]).await,
        permit(|threads| &threads.queries).await,
    ]
}

/// The indexes of one catalog.
#[derive(Debug)]
pub(super) struct DatabaseIndexes {
    pub(super) indexed: Arc<IndexedDatabase>,
    pub(super) locals: Vec<Arc<LocalIndex>>,
    rests_until: Mutex<Option<Instant>>,
}

impl DatabaseIndexes {
    /// Lets one query hold the engine. It must set the end of an equally long rest.
    pub(super) fn claim_engine(&self) -> Option<MutexGuard<'_, Option<Instant>>> {
        self.rests_until.try_lock().filter(|until| until.is_none_or(|until| until <= Instant::now()))
    }
}

/// The indexes of all databases on one replica.
#[derive(Debug, Default)]
pub(in crate::shard) struct ShardIndexes {
    databases: Mutex<BTreeMap<DatabaseId, Arc<DatabaseIndexes>>>,
    /// The databases whose indexes may have work.
    woken: Mutex<BTreeSet<DatabaseId>>,
    signal: Arc<Notify>,
    lagging: Mutex<BTreeSet<DatabaseId>>,
    /// The databases for which this replica has proposed a catalog.
    edited: Mutex<BTreeSet<DatabaseId>>,
}

impl Drop for ShardIndexes {
    fn drop(&mut self) {
        self.signal.notify_one();
    }
}

impl ShardIndexes {
    /// The indexes of the catalog in `view`. The engine's lock keeps an older catalog from replacing a newer one.
    pub(super) fn of(&self, database: DatabaseId, view: &DocumentView<'_>) -> Option<Arc<DatabaseIndexes>> {
        let mut databases = self.databases.lock();
        let known = databases.get(&database);
        if known.map(|known| Arc::as_ptr(&known.indexed)) == view.indexed().map(Arc::as_ptr) {
            return known.cloned();
        }
        let before = databases.remove(&database);
        let is_edited = self.edited.lock().remove(&database);
        let indexes = view.indexed().map(|indexed| {
            let locals = indexed.catalog.indexes().iter().zip(&indexed.marks).map(|(definition, marks)| {
                let kept = before
                    .iter()
                    .flat_map(|before| &before.locals)
                    .find(|local| Arc::ptr_eq(&local.marks, marks));
                kept.cloned().unwrap_or_else(|| {
                    let is_new = before
                        .as_ref()
                        .is_none_or(|before| before.indexed.catalog.find(&definition.name).is_none());
                    Arc::new(LocalIndex::new(
                        database,
                        definition.clone(),
                        Arc::clone(marks),
                        is_edited && is_new,
                    ))
                })
            });

            Arc::new(DatabaseIndexes {
                indexed: Arc::clone(indexed),
                locals: locals.collect(),
                rests_until: Mutex::default(),
            })
        });
        databases.extend(indexes.clone().map(|indexes| (database, indexes)));
        blocking::discard(before);
        indexes
    }

    fn locals(&self) -> Vec<Arc<LocalIndex>> {
        self.databases.lock().values().flat_map(|indexes| &indexes.locals).cloned().collect()
    }

    pub(super) fn states(&self) -> Vec<IndexState> {
        self.locals().iter().map(|local| local.state()).collect()
    }

    pub(in crate::shard) fn wake(&self, databases: impl IntoIterator<Item = DatabaseId>) {
        for database in databases {
            if self.woken.lock().insert(database) {
                self.signal.notify_one();
            }
        }
    }

    pub(in crate::shard) fn note_edit(&self, database: DatabaseId) {
        self.edited.lock().insert(database);
    }

    /// Has all indexes compared with their keys, because a missed mark would otherwise stay wrong for good.
    pub(in crate::shard) fn audit(&self) {
        let databases = self.databases.lock();
        databases.values().flat_map(|indexes| &indexes.locals).for_each(|local| local.begin_audit());
        self.wake(databases.keys().copied());
    }

    /// Delays a database's writes until its indexes have caught up.
    pub(super) fn throttle(&self, database: DatabaseId) {
        self.lagging.lock().insert(database);
        self.wake([database]);
    }

    /// Adds the databases whose writes must wait for their indexes.
    pub(in crate::shard) fn with_lagging(&self, mut throttled: Vec<DatabaseId>) -> Vec<DatabaseId> {
        throttled.extend(self.lagging.lock().iter());
        throttled
    }
}

/// When an index needs its next turn.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Next {
    OnChange,
    Later,
    Now,
}

/// Gives the databases of a replica their turns, until it is dropped.
pub(in crate::shard) async fn keep_current(state: Weak<ShardState>) {
    let Some(signal) = state.upgrade().map(|state| Arc::clone(&state.indexes.signal)) else { return };
    let mut busy = BTreeSet::new();
    let mut slow = BTreeSet::new();
    let mut slow_at = Instant::now();
    loop {
        if !busy.is_empty() {
            tokio::task::yield_now().await;
        } else if slow.is_empty() {
            signal.notified().await;
            sleep(GATHER_DELAY).await;
        } else if timeout_at(slow_at, signal.notified()).await.is_ok() {
            sleep(GATHER_DELAY).await;
        }
        let Some(state) = state.upgrade() else { return };
        busy.append(&mut state.indexes.woken.lock());
        if slow_at <= Instant::now() {
            busy.append(&mut slow);
            slow_at = Instant::now() + SLOW_INTERVAL;
        }
        for database in std::mem::take(&mut busy) {
            match serve(&state, database).await {
                Next::OnChange => {}
                Next::Later => _ = slow.insert(database),
                Next::Now => _ = busy.insert(database),
            }
        }
    }
}

/// Gives each index of a database a turn.
async fn serve(state: &Arc<ShardState>, database: DatabaseId) -> Next {
    let indexes = state.with_engine(|engine| state.indexes.of(database, &engine.documents(database)));
    let mut next = Next::OnChange;
    let mut lag = Duration::ZERO;
    for local in indexes.iter().flat_map(|indexes| &indexes.locals) {
        let _permit = permit(|threads| &threads.indexing).await;
        let before = local.state().bytes;
        let shared = Arc::clone(state);
        let own = Arc::clone(local);
        let wanted = blocking::offload(move || own.guarded(&shared.indexes, || turn(&shared, &own))).await;
        next = next.max(wanted.unwrap_or(Next::Later));
        lag += local.lag();
        if local.state().bytes > before + COUNTED_BYTES {
            state.count_indexes(database);
        }
    }
    state.count_indexes(database);
    // Its catalog may have been replaced meanwhile.
    indexes.and_then(Arc::into_inner).into_iter().for_each(blocking::discard);
    if lag > LAG_MAX {
        state.indexes.throttle(database);
    } else if lag < LAG_MIN {
        state.indexes.lagging.lock().remove(&database);
    }
    next
}

fn turn(state: &ShardState, local: &LocalIndex) -> Next {
    let Some(mut place) = local.built.try_write_for(LOCK_TIMEOUT) else { return Next::Now };
    let next = match local.advance(&mut place, &EngineAccess::free(state), |_| true) {
        Ok(Some(_)) if let Some(mut built) = place.take() => {
            let begun = Instant::now();
            let steps = (0..LINK_TURN.1)
                .take_while(|step| (*step == 0 || begun.elapsed() < LINK_TURN.0) && built.index.link());
            let next = match steps.count() {
                0 if local.audit(&mut built, state) => Next::Later,
                0 => Next::OnChange,
                _ => Next::Now,
            };
            if built.index.is_sparse() {
                local.rebuild(&state.indexes);
            }
            *place = Some(built);
            next
        }
        Ok(_) | Err(Obstacle::Behind | Obstacle::Replaced) => Next::Now,
        Err(Obstacle::Crashed | Obstacle::NoRoom | Obstacle::Unusable(_)) => Next::Later,
    };
    RwLockWriteGuard::unlock_fair(place);
    next
}
