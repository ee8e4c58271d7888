//! Keeps the registry of the databases that this process serves.
//!
//! Each database has its own [`DatabaseState`]: users, clients, channels, tracked keys, slow log and counters. So a
//! client cannot see another database, and commands need no ownership checks. The state of the default database is
//! created at startup, that of any other when one of its users first logs in. A connection belongs to the default
//! database until it logs in to another.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, OnceLock, Weak},
};

use meridian_router::{ClientCaches, DatabaseUsage, Router, UsageMeter, local::TouchedKeys};
use meridian_topology::{ClusterMap, DatabaseId, ShardId};
use parking_lot::{Mutex, RwLock};

use crate::{
    DatabaseState,
    auth::users::DEFAULT_USER,
    clients::ClientRegistry,
    stats::counters::{DatabaseCounters, UsageTotals},
    tracking::Tracking,
};

/// The databases that this process serves, by id and by user name.
#[derive(Debug, Default)]
pub(crate) struct Databases {
    first: OnceLock<Weak<DatabaseState>>,
    others: RwLock<BTreeMap<DatabaseId, Arc<DatabaseState>>>,
    /// Maps user names to their database, for all but the default database.
    users: RwLock<HashMap<Vec<u8>, DatabaseId>>,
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
        let id = self.users.read().get(name).copied();
        let Some(id) = id else { return first.users.load().get(name).map(|_| Arc::clone(&first)) };
        if let Some(known) = self.others.read().get(&id) {
            return Some(Arc::clone(known));
        }
        let mut others = self.others.write();
        let db = others.entry(id).or_insert_with(|| {
            let db = Arc::new(first.of_database(id));
            first.process.router.served().add(id, Arc::new(DatabaseMeter::new(&db)));
            db
        });
        Some(Arc::clone(db))
    }

    /// All databases being served, including the default one.
    pub(crate) fn all(&self) -> Vec<Arc<DatabaseState>> {
        self.first().into_iter().chain(self.others.read().values().cloned()).collect()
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

    /// Updates the user index from the cluster map. Stops serving dropped databases and closes their connections.
    pub(crate) fn take(&self, map: &ClusterMap) {
        let others = || map.databases.iter().filter(|(id, _)| **id != DatabaseId::DEFAULT);
        let users = others().flat_map(|(id, database)| database.users.keys().map(|name| (name.clone(), *id)));
        *self.users.write() = users.filter(|(name, _)| name != DEFAULT_USER).collect();
        let is_there = |id: &DatabaseId| map.databases.get(id).is_some_and(|database| !database.dropped);
        let gone: Vec<_> = self.others.write().extract_if(.., |id, _| !is_there(id)).collect();
        for (id, db) in gone {
            tracing::info!(database = %id, "database dropped: closing its client connections");
            db.clients.list().iter().for_each(|client| client.kill());
        }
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

    /// Starts forwarding invalidations to a database's `tracking`, or stops if it is `None`.
    pub(crate) fn track(&self, database: DatabaseId, tracking: Option<Arc<Tracking>>) {
        let mut trackings = self.trackings.lock();
        match tracking {
            Some(tracking) => drop(trackings.insert(database, tracking)),
            None => drop(trackings.remove(&database)),
        }
        self.router.track(!trackings.is_empty());
    }

    fn all(&self) -> Vec<(DatabaseId, Arc<Tracking>)> {
        self.trackings.lock().iter().map(|(id, tracking)| (*id, Arc::clone(tracking))).collect()
    }
}

impl ClientCaches for InvalidationFanout {
    fn touched(&self, shard: ShardId, clients: &[u64], touched: &[TouchedKeys]) {
        let all = self.all();
        if let [(database, tracking)] = &all[..]
            && touched.iter().all(|one| one.database == *database)
        {
            return tracking.touched(shard, clients, touched);
        }
        for (database, tracking) in all {
            let own = clients.iter().zip(touched).filter(|(_, one)| one.database == database);
            let (clients, touched): (Vec<u64>, Vec<TouchedKeys>) =
                own.map(|(client, one)| (*client, one.clone())).unzip();
            if !touched.is_empty() {
                tracking.touched(shard, &clients, &touched);
            }
        }
    }

    fn lost(&self, shard: ShardId) {
        self.all().iter().for_each(|(_, tracking)| tracking.lost(shard));
    }
}
