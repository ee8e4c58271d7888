//! The databases that this process serves.
//!
//! Each has a [`DatabaseState`] of its own: its users, clients, channels, what clients cache, what was slow, and all counters. So
//! nobody sees anything of another database, and no command has to look whose something is. The one of the first database is
//! made with the process, those of others when a user of theirs first logs in. Until then a connection belongs to the first.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, OnceLock, Weak},
};

use meridian_router::{ClientCaches, DatabaseUsage, ManageError, UsageMeter, Router, local::TouchedKeys};
use meridian_topology::{ClusterMap, DatabaseChange, DatabaseId, ListedDatabase, ShardId};
use parking_lot::{Mutex, RwLock};

use crate::{
    DatabaseState,
    auth::users::DEFAULT_USER,
    clients::ClientRegistry,
    stats::counters::{Stats, UsageTotals},
    tracking::Tracking,
};

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Databases {
    first: OnceLock<Weak<DatabaseState>>,
    others: RwLock<BTreeMap<DatabaseId, Arc<DatabaseState>>>,
    /// The databases besides the first, by the names of their users.
    users: RwLock<HashMap<Vec<u8>, DatabaseId>>,
}

impl Databases {
    /// Begins with the first database.
    pub(crate) fn begin(&self, first: &Arc<DatabaseState>) {
        // There is one first database.
        drop(self.first.set(Arc::downgrade(first)));
    }

    /// The first database. `None` only while the process ends.
    pub(crate) fn first(&self) -> Option<Arc<DatabaseState>> {
        self.first.get()?.upgrade()
    }

    /// The database that a user belongs to.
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

    /// All that are served, the first among them.
    pub(crate) fn all(&self) -> Vec<Arc<DatabaseState>> {
        self.first().into_iter().chain(self.others.read().values().cloned()).collect()
    }

    /// The one of that number, if it is served.
    pub(crate) fn get(&self, id: DatabaseId) -> Option<Arc<DatabaseState>> {
        if id == DatabaseId::DEFAULT { self.first() } else { self.others.read().get(&id).cloned() }
    }

    /// Forgets all but the first: they hold this, and nothing of them would be freed where the process outlives its proxy.
    pub(crate) fn end(&self) {
        self.others.write().clear();
    }

    /// Takes over which databases there are and whose users they have. Those that are gone are no longer served.
    pub(crate) fn take(&self, map: &ClusterMap) {
        let others = || map.databases.iter().filter(|(id, _)| **id != DatabaseId::DEFAULT);
        let users = others().flat_map(|(id, database)| database.users.keys().map(|name| (name.clone(), *id)));
        *self.users.write() = users.filter(|(name, _)| name != DEFAULT_USER).collect();
        let is_there = |id: &DatabaseId| map.databases.get(id).is_some_and(|database| !database.dropped);
        let gone: Vec<_> = self.others.write().extract_if(.., |id, _| !is_there(id)).collect();
        for (id, db) in gone {
            tracing::info!(database = %id, "dropped: its clients are closed");
            db.process.router.served().remove(id);
            db.clients.list().iter().for_each(|client| client.kill());
        }
    }
}

impl DatabaseState {
    /// Makes, changes or drops a database. When this returns, every process that can be reached knows of it.
    ///
    /// # Errors
    /// If that is refused, or the cluster does not answer.
    pub async fn change_database(&self, change: DatabaseChange) -> Result<(), ManageError> {
        self.process.router.change_database(change).await
    }

    /// All databases, or the one of that name, with what they use.
    ///
    /// # Errors
    /// If the cluster does not answer.
    pub async fn list_databases(&self, name: Option<&str>) -> Result<Vec<ListedDatabase>, ManageError> {
        self.process.router.list_databases(name).await
    }
}

/// Counts for the cluster what the users of a database use here.
#[derive(Debug)]
pub(crate) struct DatabaseMeter {
    database: DatabaseId,
    stats: Arc<Stats>,
    clients: ClientRegistry,
}

impl DatabaseMeter {
    pub(crate) fn new(db: &DatabaseState) -> DatabaseMeter {
        let (stats, clients) = (Arc::clone(&db.stats), db.clients.clone());
        DatabaseMeter { database: db.id, stats, clients }
    }
}

impl UsageMeter for DatabaseMeter {
    fn usage(&self) -> DatabaseUsage {
        let UsageTotals { commands, input_bytes, output_bytes } = self.stats.load();
        DatabaseUsage { database: self.database.0, commands, input_bytes, output_bytes }
    }

    fn connections(&self) -> u64 {
        self.clients.count() as u64
    }
}

/// Hears which keys change, for the clients of all databases.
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

    /// The clients of a database are told which keys change, or no longer.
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
