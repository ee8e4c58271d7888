//! Keeps the registry of the databases that this process serves.
//!
//! Each database has its own [`DatabaseState`]: users, clients, channels, tracked keys, slow log and counters. So a
//! client cannot see another database, and commands need no ownership checks. The state of the default database is
//! created at startup, that of any other when one of its users logs in, and dropped again after ten minutes without a
//! client. A connection belongs to the default database until it logs in to another.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use meridian_router::{ClientCaches, DatabaseUsage, Router, UsageMeter, local::TouchedKeys};
use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, DatabaseId, ShardId};
use parking_lot::{Mutex, RwLock};

use crate::{
    DatabaseMetrics, DatabaseState,
    auth::users::DEFAULT_USER,
    clients::ClientRegistry,
    stats::counters::{DatabaseCounters, UsageTotals},
    tracking::Tracking,
};

/// The state of a database is dropped once it has had no client for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// The databases that this process serves, by id and by user name.
#[derive(Debug, Default)]
pub(crate) struct Databases {
    first: OnceLock<Weak<DatabaseState>>,
    others: RwLock<BTreeMap<DatabaseId, Arc<DatabaseState>>>,
    /// The map that the states follow. A new state is built from it, so that it misses no later change.
    map: RwLock<Arc<ClusterMap>>,
    /// The databases without a client: since when, and their counters then.
    idle: Mutex<BTreeMap<DatabaseId, (Instant, UsageTotals)>>,
    /// The metrics of the states that were dropped as idle. Locked after `others`.
    retired: Mutex<DatabaseMetrics>,
}

impl Databases {
    /// Registers the default database.
    pub(crate) fn begin(&self, first: &Arc<DatabaseState>) {
        // The default database is set only once.
        drop(self.first.set(Arc::downgrade(first)));
    }

    /// The default database. `None` only during shutdown.
    pub(crate) fn first(&self) -> Option<Arc<DatabaseState>> {
        self.first.get()?.upgrade()
    }

    /// The database that a user belongs to. Creates its state on first use.
    pub(crate) fn of_user(&self, name: &[u8]) -> Option<Arc<DatabaseState>> {
        let first = self.first()?;
        let id = self
            .map
            .read()
            .database_of_user(name)
            .filter(|id| *id != DatabaseId::DEFAULT && name != DEFAULT_USER);
        let Some(id) = id else { return first.users.load().get(name).map(|_| Arc::clone(&first)) };
        if let Some(known) = self.others.read().get(&id) {
            return Some(Arc::clone(known));
        }
        let mut others = self.others.write();
        let map = Arc::clone(&self.map.read());
        map.databases.get(&id).filter(|database| !database.dropped)?;
        let db = others.entry(id).or_insert_with(|| {
            let db = Arc::new(first.of_database(id, &map));
            first.process.router.served().add(id, Arc::new(DatabaseMeter::new(&db)));
            db
        });
        Some(Arc::clone(db))
    }

    /// All databases being served, including the default one.
    pub(crate) fn all(&self) -> Vec<Arc<DatabaseState>> {
        self.first().into_iter().chain(self.others.read().values().cloned()).collect()
    }

    /// Like [`Databases::all`], with the metrics of those that were dropped as idle up to the same moment.
    pub(crate) fn with_retired_metrics(&self) -> (Vec<Arc<DatabaseState>>, DatabaseMetrics) {
        let others = self.others.read();
        (self.first().into_iter().chain(others.values().cloned()).collect(), self.retired.lock().clone())
    }

    /// The database with this id, if it is being served.
    pub(crate) fn get(&self, id: DatabaseId) -> Option<Arc<DatabaseState>> {
        if id == DatabaseId::DEFAULT { self.first() } else { self.others.read().get(&id).cloned() }
    }

    /// Drops all but the default database. They refer back to this registry, and the cycle would leak them if the
    /// process outlives its proxy.
    pub(crate) fn end(&self) {
        self.others.write().clear();
    }

    /// Drops the state of the databases that have had no client for [`IDLE_TIMEOUT`].
    pub(crate) fn drop_idle(&self, now: Instant) {
        // A request over HTTP holds the state only while it runs, but changes the counters.
        let is_unused = |db: &Arc<DatabaseState>| {
            Arc::strong_count(db) == 1
                && Arc::strong_count(&db.pubsub) == 1
                && db.clients.count() == 0
                && !db.pause.lasts(now)
        };
        let mut idle = self.idle.lock();
        let mut unused = BTreeMap::new();
        for (id, db) in self.others.read().iter().filter(|(_, db)| is_unused(db)) {
            let totals = db.stats.load();
            unused.insert(
                *id,
                idle.get(id).copied().filter(|(_, before)| *before == totals).unwrap_or((now, totals)),
            );
        }
        *idle = unused;
        let first_unlabelled = self.map.read().databases.first_unlabelled();
        for (id, (_, totals)) in idle.iter().filter(|(_, (since, _))| now >= *since + IDLE_TIMEOUT) {
            // The state is dropped under the lock, so that its successor cannot register with the router before that.
            let mut others = self.others.write();
            if let Some(db) = others.get(id).filter(|db| is_unused(db) && db.stats.load() == *totals) {
                db.process.router.served().remove(*id);
                self.retire(db, *id >= first_unlabelled);
                others.remove(id);
            }
        }
    }

    /// Keeps the latencies of a database in the sum of the others, and with `counts` its counters.
    fn retire(&self, db: &DatabaseState, counts: bool) {
        let metrics = DatabaseMetrics { clients: 0, blocked_clients: 0, ..db.own_metrics(String::new()) };
        self.retired.lock().add(&metrics, counts);
    }

    /// Follows a new cluster map, and returns the previous one with the databases that have changed since. Stops serving dropped
    /// databases and closes their connections.
    pub(crate) fn take(&self, map: &Arc<ClusterMap>) -> (Arc<ClusterMap>, Vec<DatabaseId>) {
        let before = std::mem::replace(&mut *self.map.write(), Arc::clone(map));
        let changed = map.databases.changed_since(&before.databases);
        let is_there = |id: &DatabaseId| map.databases.get(id).is_some_and(|database| !database.dropped);
        let gone =
            changed.iter().filter(|id| !is_there(id)).filter_map(|id| self.others.write().remove_entry(id));
        let unlabelled = [&before, map].map(|map| map.databases.first_unlabelled());
        for (id, db) in gone {
            if id >= unlabelled[0] {
                self.retire(&db, true);
            }
            tracing::info!(database = %id, "database dropped: closing its client connections");
            db.clients.list().iter().for_each(|client| client.kill());
        }
        if unlabelled[0] < unlabelled[1] {
            // These get labels of their own, and the sum must not go back.
            self.others.read().range(unlabelled[0]..unlabelled[1]).for_each(|(_, db)| self.retire(db, true));
        }
        (before, changed)
    }
}

/// Reports a database's usage in this process to the cluster.
#[derive(Debug)]
pub(crate) struct DatabaseMeter {
    database: DatabaseId,
    stats: Arc<DatabaseCounters>,
    clients: ClientRegistry,
}

impl DatabaseMeter {
    pub(crate) fn new(db: &DatabaseState) -> DatabaseMeter {
        let stats = Arc::clone(&db.stats);
        let clients = db.clients.clone();
        DatabaseMeter { database: db.id, stats, clients }
    }
}

impl UsageMeter for DatabaseMeter {
    fn usage(&self) -> DatabaseUsage {
        let UsageTotals { commands, input_bytes, output_bytes } = self.stats.load();
        DatabaseUsage { database: self.database.0, commands, input_bytes, output_bytes, region_bytes: 0 }
    }

    fn connections(&self) -> u64 {
        self.clients.count() as u64
    }
}

/// Receives key invalidations from the router and passes each to the client tracking of its database.
#[derive(Debug)]
pub(crate) struct InvalidationFanout {
    router: Arc<Router>,
    trackings: Mutex<BTreeMap<DatabaseId, Arc<Tracking>>>,
}

impl InvalidationFanout {
    pub(crate) fn new(router: Arc<Router>) -> Arc<InvalidationFanout> {
        let all = Arc::new(InvalidationFanout { router, trackings: Mutex::default() });
        let caches: Arc<dyn ClientCaches> = Arc::<InvalidationFanout>::clone(&all);
        all.router.attach(Arc::downgrade(&caches));
        all
    }

    /// Starts forwarding invalidations to a database's `tracking`, or stops if it is `None`. The calls for one database must
    /// not overlap.
    pub(crate) fn track(&self, database: DatabaseId, tracking: Option<Arc<Tracking>>) {
        let wanted = tracking.is_some();
        match tracking {
            Some(tracking) => drop(self.trackings.lock().insert(database, tracking)),
            None => drop(self.trackings.lock().remove(&database)),
        }
        // Without the lock: a link that has lost its leader takes it while holding its own.
        self.router.track(database, wanted);
    }

    fn of(&self, database: DatabaseId) -> Option<Arc<Tracking>> {
        self.trackings.lock().get(&database).cloned()
    }
}

impl ClientCaches for InvalidationFanout {
    fn touched(&self, shard: ShardId, clients: &[u64], touched: &[TouchedKeys]) {
        let Some(first) = touched.first() else { return };
        if touched.iter().all(|one| one.database == first.database) {
            return self
                .of(first.database)
                .iter()
                .for_each(|tracking| tracking.touched(shard, clients, touched));
        }
        // One call for each database, whose budget of steps is that of a whole entry.
        let mut by_database: BTreeMap<DatabaseId, (Vec<u64>, Vec<TouchedKeys>)> = BTreeMap::new();
        for (client, one) in clients.iter().zip(touched) {
            let (own_clients, own) = by_database.entry(one.database).or_default();
            own_clients.push(*client);
            own.push(one.clone());
        }
        for (database, (own_clients, own)) in by_database {
            self.of(database).iter().for_each(|tracking| tracking.touched(shard, &own_clients, &own));
        }
    }

    fn lost(&self, shard: ShardId) {
        let all: Vec<Arc<Tracking>> = self.trackings.lock().values().cloned().collect();
        for tracking in all.iter() {
            tracking.lost(shard);
        }
    }
}
