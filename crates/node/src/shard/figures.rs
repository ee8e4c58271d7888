//! Measures a replica for all reports: the status, `INFO`, the metrics, the activity and the sizes. None of them waits for a
//! long write.

use std::{cmp::Reverse, sync::Arc, time::Duration};

use meridian_engine::{DatabaseFigures, Engine, Stats};
use meridian_proto::admin::HeldLocks;
use meridian_rt::clock::Instant;
use meridian_topology::{DatabaseId, IdMap};

use super::{Shard, index_status::index_count};

/// The most databases whose locks the figures name.
const LOCKS_MAX: usize = 16;
/// A write that holds the engine for longer is a long one.
const SHORT_WRITE: Duration = Duration::from_millis(20);

/// A replica's applied state at one moment.
#[derive(Debug)]
pub(crate) struct Figures {
    pub(crate) measured_at: Instant,
    /// See [`ShardState::generation`](super::ShardState::generation).
    generation: u64,
    pub(crate) totals: Stats,
    /// Consecutive figures share the databases that were idle between them.
    pub(crate) databases: IdMap<DatabaseId, Arc<DatabaseFigures>>,
    /// The number of keys that the shard serves.
    pub(crate) keys: u64,
    pub(crate) prepared_transactions: u64,
    /// The oldest prepared transaction of each database, the oldest first.
    pub(crate) held_locks: Vec<HeldLocks>,
    /// The number of search indexes of each database that has any.
    pub(crate) index_counts: Vec<(DatabaseId, usize)>,
    pub(crate) changed_settings: Vec<String>,
}

#[derive(Debug, Default)]
pub(super) struct LastFigures {
    figures: Option<Arc<Figures>>,
    /// The applied index at which a long write was last met.
    busy_at: Option<u64>,
}

impl Figures {
    fn of(engine: &Engine, generation: u64, before: Option<&Figures>, now_ms: u64) -> Figures {
        let before = before.filter(|before| before.generation == generation);
        let mut databases = before.map(|before| before.databases.clone()).unwrap_or_default();
        for used in engine.take_figures() {
            databases.insert(used.stats.database, Arc::new(used));
        }
        let mut prepared_transactions = 0;
        let locks = engine.held_locks().map(|(database, count, (since_ms, head))| {
            prepared_transactions += count as u64;
            let shards = head.shards.iter().map(|shard| shard.0).collect();
            HeldLocks { database: database.0, age_ms: now_ms.saturating_sub(since_ms), shards }
        });
        let mut held_locks: Vec<HeldLocks> = locks.collect();
        held_locks.sort_by_key(|one| Reverse(one.age_ms));
        held_locks.truncate(LOCKS_MAX);
        Figures {
            measured_at: Instant::now(),
            generation,
            totals: engine.totals(),
            databases,
            keys: engine.served_keys() as u64,
            prepared_transactions,
            held_locks,
            index_counts: engine.indexed_databases().map(|id| (id, index_count(engine, id))).collect(),
            changed_settings: engine.changed_settings(),
        }
    }
}

impl Shard {
    /// The current figures, or during a long write the last ones: the node measures once a second. `None` while a snapshot
    /// replaces the state, or before the first measurement.
    pub(crate) fn figures(&self) -> Option<Arc<Figures>> {
        let index = self.state.index();
        let is_busy = self.figures.lock().busy_at == Some(index);
        let engine = self.state.engine_beside_reads(if is_busy { Duration::ZERO } else { SHORT_WRITE });
        let generation = self.state.generation()?;
        let mut last = self.figures.lock();
        last.busy_at = engine.is_none().then_some(index);
        if let Some(engine) = engine {
            let figures = Figures::of(&engine, generation, last.figures.as_deref(), self.now_ms());
            last.figures = Some(Arc::new(figures));
        }
        last.figures.clone().filter(|figures| figures.generation == generation)
    }
}
