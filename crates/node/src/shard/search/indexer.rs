//! Keeps a replica's indexes in step with its catalogs and keys, and shares the process's threads among them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock, Weak, atomic::AtomicUsize},
    time::Duration,
};

use meridian_command::search::IndexDefinition;
use meridian_engine::{DocumentView, Engine, IndexedDatabase};
use meridian_rt::{blocking, clock::Instant};
use meridian_topology::DatabaseId;
use parking_lot::{Mutex, RwLockWriteGuard};
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit},
    time::{sleep, timeout_at},
};

use super::{
    IndexState,
    local::{LocalIndex, Obstacle},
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
/// With less work left, a throttled database writes again.
const LAG_MIN: Duration = Duration::from_millis(1);
/// It waits so long for the queries of an index, and then turns to the others.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);
/// Databases whose ids differ by a multiple of this share their threads.
const STRIPES: usize = 251;

/// The memory of the matches of a database's large queries on a shard, in KB. A query counts at least a 256th.
const WAITING_KB_MAX: u32 = 256 << 10;

/// The steps of a query have threads of their own, so that a small query never waits for the rows of a large one.
#[derive(Clone, Copy)]
pub(super) enum Step {
    /// Catching up, finding the matches, and the rows of a small query.
    Select,
    /// The rows of a large query.
    Finish,
}

/// Each step of queries may use all cores, and that of one database half. Indexing may use half too.
struct Threads {
    queries: [Semaphore; 2],
    by_database: [[Semaphore; 2]; STRIPES],
    indexing: Semaphore,
}

static THREADS: LazyLock<Threads> = LazyLock::new(|| {
    let half = blocking::parallelism().div_ceil(2);
    let by_step = |permits| [permits; 2].map(Semaphore::new);
    Threads {
        queries: by_step(2 * half),
        by_database: std::array::from_fn(|_| by_step(half)),
        indexing: Semaphore::new(half),
    }
});

/// Simulated nodes share a process, and must not wait for each other.
async fn permit(of: impl FnOnce(&'static Threads) -> &'static Semaphore) -> Option<SemaphorePermit<'static>> {
    blocking::has_threads().then(|| of(&THREADS))?.acquire().await.ok()
}

/// Waits until a query of the database may use a thread.
pub(super) async fn query_permits(database: DatabaseId, step: Step) -> [Option<SemaphorePermit<'static>>; 2] {
    [
        permit(|threads| &threads.by_database[database.0 as usize % STRIPES][step as usize]).await,
        permit(|threads| &threads.queries[step as usize]).await,
    ]
}

/// The indexes of one catalog.
#[derive(Debug)]
pub(super) struct DatabaseIndexes {
    pub(super) indexed: Arc<IndexedDatabase>,
    pub(super) locals: Vec<Arc<LocalIndex>>,
    uncounted: Arc<AtomicUsize>,
    waiting_kb: Arc<Semaphore>,
}

impl DatabaseIndexes {
    /// Lets a large query keep so many bytes while it waits for a thread, unless the others keep too many.
    pub(super) fn admit_large(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let kb = (bytes >> 10).clamp(WAITING_KB_MAX as usize / 256, WAITING_KB_MAX as usize);
        Arc::clone(&self.waiting_kb).try_acquire_many_owned(kb as u32).ok()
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
            let (uncounted, waiting_kb) = match &before {
                Some(before) => (Arc::clone(&before.uncounted), Arc::clone(&before.waiting_kb)),
                None => (Arc::default(), Arc::new(Semaphore::new(WAITING_KB_MAX as usize))),
            };
            let locals = indexed.catalog.indexes().iter().zip(&indexed.marks).map(|(definition, marks)| {
                let known = before.as_ref().and_then(|before| {
                    Some(&before.locals[before.indexed.catalog.position(&definition.name)?])
                });
                known.filter(|local| Arc::ptr_eq(&local.marks, marks)).cloned().unwrap_or_else(|| {
                    let is_first_build = is_edited && known.is_none();
                    let uncounted = Arc::clone(&uncounted);
                    Arc::new(LocalIndex::new(
                        database,
                        definition.clone(),
                        Arc::clone(marks),
                        uncounted,
                        is_first_build,
                    ))
                })
            });
            Arc::new(DatabaseIndexes {
                indexed: Arc::clone(indexed),
                locals: locals.collect(),
                uncounted,
                waiting_kb,
            })
        });
        databases.extend(indexes.clone().map(|indexes| (database, indexes)));
        blocking::discard(before);
        indexes
    }

    fn locals(&self) -> Vec<Arc<LocalIndex>> {
        self.databases.lock().values().flat_map(|indexes| &indexes.locals).cloned().collect()
    }

    /// Gives each index of the engine a state. The indexer would do so shortly after its definition.
    pub(in crate::shard) fn follow(&self, engine: &Engine) {
        for database in engine.indexed_databases() {
            self.of(database, &engine.documents(database));
        }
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
    let locals =
        indexes.iter().flat_map(|indexes| indexes.locals.iter().map(|local| (local, &indexes.indexed)));
    for (at, (local, indexed)) in locals.enumerate().collect::<Vec<_>>() {
        local.watches.end_overdue();
        if local.is_idle(&indexed.catalog.indexes()[at]) {
            continue;
        }
        let _permit = permit(|threads| &threads.indexing).await;
        let shared = Arc::clone(state);
        let own = Arc::clone(local);
        let indexed = Arc::clone(indexed);
        let wanted = blocking::offload(move || {
            own.guarded(&shared.indexes, || turn(&shared, database, &own, &indexed.catalog.indexes()[at]))
        });
        next = next.max(wanted.await.unwrap_or(Next::Later));
        lag += local.lag();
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

fn turn(state: &ShardState, database: DatabaseId, local: &LocalIndex, definition: &IndexDefinition) -> Next {
    let Some(mut place) = local.built.try_write_for(LOCK_TIMEOUT) else { return Next::Now };
    if let Some(built) = place.as_ref().filter(|_| !local.state().is_paused) {
        local.fetch_for_build(built, state);
    }
    let next = match local.advance(&mut place, definition, state, |_| Some(())) {
        Ok(Some(())) if let Some(mut built) = place.take() => {
            let begun = Instant::now();
            let steps = (0..LINK_TURN.1)
                .take_while(|step| (*step == 0 || begun.elapsed() < LINK_TURN.0) && built.index.link());
            let next = match steps.count() {
                0 if local.state().is_paused => Next::Later,
                0 if !built.is_complete() => Next::Now,
                0 if local.audit(&mut built, state) => Next::Later,
                0 => {
                    local.note_idle(&built);
                    Next::OnChange
                }
                _ => Next::Now,
            };
            state.busy().add_read(database, begun.elapsed());
            *place = Some(built);
            next
        }
        Ok(_) | Err(Obstacle::Behind | Obstacle::Replaced) => Next::Now,
        Err(Obstacle::Crashed | Obstacle::NoRoom | Obstacle::Unusable(_)) => Next::Later,
    };
    RwLockWriteGuard::unlock_fair(place);
    next
}

#[cfg(test)]
mod tests {
    use meridian_command::{EngineCommand, Protocol, ProxyCommand, search::Catalog, wire};
    use meridian_engine::entry::{Builder, Header, SectionHead};
    use meridian_meta::gauge::{NodeGauge, ReplicaReading};
    use meridian_raft::StateMachine;
    use meridian_topology::{Format, NodeCapacity, ShardId};

    use super::*;

    const SHOP: DatabaseId = DatabaseId(2);

    fn apply(state: &ShardState, index: u64, command: EngineCommand, args: &[&[u8]]) {
        let mut commands = Vec::new();
        let head = wire::Head { command, protocol: Protocol::Resp2, db_index: 0 };
        wire::encode(&mut commands, head, args.iter().copied());
        let mut builder = Builder::new(Header { time_ms: 1, seed: index });
        let head =
            SectionHead { database: SHOP, session: 1, first_sequence: index, count: 1, ..Default::default() };
        builder.section(head, &commands);
        state.apply(index, &builder.finish());
    }

    #[tokio::test]
    async fn the_time_of_a_build_is_load_of_its_database() {
        let state = ShardState::new(ShardId(1), 7, Arc::default(), Arc::default());
        for number in 1..=5000 {
            let key = format!("book:{number}");
            apply(&state, number, EngineCommand::Hset, &[key.as_bytes(), b"text", key.repeat(40).as_bytes()]);
        }
        let create = ["books", "SCHEMA", "text", "TEXT"].map(str::as_bytes);
        let catalog = meridian_search::edit::apply(
            Catalog::default(),
            ProxyCommand::FtCreate,
            &create,
            &[Vec::new()],
            Format::NEWEST,
        );
        apply(
            &state,
            5001,
            EngineCommand::SetCatalog,
            &[&Catalog::stamp_of(&[]), &catalog.unwrap().encode()],
        );
        let mut gauge = NodeGauge::default();
        let start = Instant::now();
        let mut loads_at = |now| {
            let replica = ReplicaReading {
                shard: ShardId(1),
                memory_bytes: 0,
                spillable_bytes: 0,
                maxmemory: None,
                leads: true,
                is_filling: false,
                busy: state.busy(),
            };
            gauge.report(NodeCapacity { cores: 1, memory_bytes: 1 }, &[replica], now).loads
        };
        loads_at(start);
        while !matches!(serve(&state, SHOP).await, Next::OnChange | Next::Later) {}
        let loads = loads_at(start + Duration::from_secs(1));
        let [busiest] = &loads[0].busiest[..] else { panic!("{loads:?}") };
        assert!(
            busiest.database == SHOP.0 && busiest.read_permille > 0 && busiest.busy_permille == 0,
            "{loads:?}"
        );
    }
}
