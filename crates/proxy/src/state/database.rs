//! The state that the connections to one database share.

use std::{
    net::IpAddr,
    sync::{Arc, atomic::Ordering},
};

use meridian_command::acl::{RuleError, User};
use meridian_doctor::EXAMPLE_PASSWORD;
use meridian_router::Router;
use meridian_rt::net::is_same_host;
use meridian_topology::{ClusterMap, DatabaseId, ReadLevel};
use parking_lot::RwLock;

use crate::{
    ClusterView, ProcessState,
    admission::{pause::ClientPause, quota::QuotaLimiter},
    auth::{acl_log::AclLog, users::Users},
    clients::{ClientRegistry, RemoteClients},
    cluster::departure,
    commands::search::cursors::Cursors,
    follower_read::{access_samples::AccessSamples, session_token::TokenScope},
    pubsub::PubSub,
    replicas::SnapshotPlaces,
    stats::{
        counters::DatabaseCounters, diagnostics::Diagnostics, gathering::PeerStats, held_keys::HeldKeys,
    },
    tracking::Tracking,
};

/// The state that all connections to a database share.
#[derive(derive_more::Debug)]
#[debug("DatabaseState({id})")]
pub struct DatabaseState {
    pub(crate) id: DatabaseId,
    pub(crate) process: Arc<ProcessState>,
    /// The name of the database.
    pub(crate) name: String,
    pub(crate) limiter: Arc<QuotaLimiter>,
    /// The database's default read level.
    reads: RwLock<ReadLevel>,
    /// Keys sampled from follower reads, to be reported to the leaders.
    pub(crate) access_samples: AccessSamples,
    pub(crate) cursors: Cursors,
    /// Limits the threads that merge its aggregations.
    pub(crate) merges: tokio::sync::Semaphore,

    pub(crate) clients: ClientRegistry,
    /// The clients of other processes.
    pub(crate) remote_clients: Arc<RemoteClients>,
    pub(crate) stats: Arc<DatabaseCounters>,
    /// The statistics that other processes have reported.
    pub(crate) peer_stats: PeerStats,
    pub(crate) pubsub: Arc<PubSub>,
    pub(crate) users: Users,

    /// Tracks the keys that clients may have cached.
    pub(crate) tracking: Arc<Tracking>,
    pub(crate) diagnostics: Diagnostics,
    pub(crate) pause: ClientPause,
    pub(crate) acl_log: AclLog,
    /// The keys that clients WATCH.
    pub(crate) watched_keys: Arc<HeldKeys>,
    /// The keys that clients are blocked on.
    pub(crate) blocking_keys: Arc<HeldKeys>,
    /// The subset of `blocking_keys` whose deletion also unblocks a client.
    pub(crate) blocking_keys_on_none: Arc<HeldKeys>,
    pub(crate) snapshots: SnapshotPlaces,
    pub(crate) cluster: Arc<dyn ClusterView>,
}

impl DatabaseState {
    /// Tells the clients that expect a maintenance notification where to go. Called on the default database of a node that
    /// has transferred its leaderships. A drain does this too.
    pub async fn announce_departure(&self) {
        departure::announce(self).await;
    }

    /// Suspends `MOVED` for the clients that expect a maintenance notification, and tells the other nodes. Called on the
    /// default database of a node that is shutting down, before it transfers its leaderships.
    pub async fn begin_departure(&self) {
        departure::begin(self).await;
    }

    /// Creates the state of the default database, without connections.
    pub(crate) fn first(process: Arc<ProcessState>, cluster: Arc<dyn ClusterView>) -> DatabaseState {
        let router = &process.router;
        let users = Users::new(&process.config.load().password);
        // Load the users before the first client connects, so that a configured password is enforced from the start.
        users.take(&router.map(), router.wall_ms());
        let stats = Arc::new(DatabaseCounters::new());
        let pubsub = PubSub::new(
            Arc::clone(router),
            Arc::clone(&process.config),
            Arc::clone(&stats),
            limiter(router, DatabaseId::DEFAULT),
        );
        DatabaseState::new(
            process,
            "default".to_owned(),
            users,
            ClientRegistry::new(),
            pubsub,
            stats,
            cluster,
        )
    }

    /// Creates the state of another database in the same process.
    pub(crate) fn of_database(&self, id: DatabaseId, map: &ClusterMap) -> DatabaseState {
        let process = Arc::clone(&self.process);
        let stats = Arc::new(DatabaseCounters::new());
        let users = Users::of(id);
        users.take(map, process.router.wall_ms());
        users.arrived(map);
        let name = map.databases.get(&id).map(|known| known.name.clone()).unwrap_or_default();
        let limiter = limiter(&process.router, id);
        let pubsub =
            self.pubsub.of(id, name.clone(), Arc::clone(&process.config), Arc::clone(&stats), limiter);
        let db =
            DatabaseState::new(process, name, users, self.clients.of(id), pubsub, stats, self.cluster.of(id));
        db.follow_limits(map);
        db
    }

    /// The state of the database that `pubsub` belongs to.
    fn new(
        process: Arc<ProcessState>,
        name: String,
        users: Users,
        clients: ClientRegistry,
        pubsub: PubSub,
        stats: Arc<DatabaseCounters>,
        cluster: Arc<dyn ClusterView>,
    ) -> DatabaseState {
        let id = pubsub.database;
        let remote_clients = Arc::new(RemoteClients::new(
            Arc::clone(&pubsub.hub_client),
            clients.clone(),
            id,
            process.router.node(),
        ));
        DatabaseState {
            id,
            name,
            limiter: Arc::clone(&pubsub.table.limiter),
            reads: RwLock::default(),
            access_samples: AccessSamples::default(),
            cursors: Cursors::default(),
            merges: tokio::sync::Semaphore::new(2),
            tracking: Tracking::new(
                &process,
                id,
                clients.clone(),
                Arc::clone(&remote_clients),
                Arc::clone(&stats),
            ),
            clients,
            remote_clients,
            peer_stats: PeerStats::default(),
            pubsub: Arc::new(pubsub),
            users,
            diagnostics: Diagnostics::new(&stats.pools.logs),
            pause: ClientPause::default(),
            acl_log: AclLog::new(&stats.pools.logs),
            watched_keys: Arc::default(),
            blocking_keys: Arc::default(),
            blocking_keys_on_none: Arc::default(),
            snapshots: SnapshotPlaces::default(),
            stats,
            cluster,
            process,
        }
    }

    /// The state that all databases of the process share.
    pub fn process(&self) -> &Arc<ProcessState> {
        &self.process
    }

    /// Whether this is the default database, whose users may administer the process and the cluster.
    pub(crate) fn is_first(&self) -> bool {
        self.id == DatabaseId::DEFAULT
    }

    /// Whether a client of this database may administer the cluster: it is the default one, and the client may change
    /// users.
    pub(crate) fn is_administrator(&self, session: &crate::session::Session) -> bool {
        self.is_first() && session.may_call(&[b"ACL", b"SETUSER", b"user"])
    }

    /// The read level that applies unless the user or the connection sets another.
    pub(crate) fn read_level(&self) -> ReadLevel {
        *self.reads.read()
    }

    /// Applies the database's limits and default read level from the cluster map.
    pub(crate) fn follow_limits(&self, map: &ClusterMap) {
        let Some(database) = map.databases.get(&self.id) else { return };
        *self.reads.write() = database.reads;
        let load = self.process.router.served().load(self.id);
        self.limiter.set(&database.limits, load.as_ref(), self.clients.count() as u64);
        if !self.is_first() {
            self.stats.pools.bound_by(database.limits.nominal_memory_bytes(), database.limits.request_bytes);
        }
    }

    /// Adds a user that exists only in this process. Returns false if the cluster has a user of that name, which takes
    /// precedence.
    ///
    /// # Errors
    /// Fails if a rule is not a valid `ACL SETUSER` rule.
    pub fn add_local_user(&self, name: &str, rules: &[&str]) -> Result<bool, RuleError> {
        let rules = User::of_rules(rules.iter().map(|rule| rule.as_bytes()))?;
        Ok(self.users.add_own(name.as_bytes(), rules))
    }

    /// The scope of the session tokens of this database's clients.
    pub(crate) fn scope(&self) -> TokenScope {
        TokenScope { cluster: self.process.router.map().cluster, database: self.id }
    }

    /// Closes the connections of all databases at once, even blocked ones, as a process exit would.
    pub fn cut_off(&self) {
        self.clients.everybody().iter().for_each(|client| client.kill());
    }

    /// Whether protected mode rejects a connection from `peer` to `local`. Counts the rejection if so.
    pub(crate) fn rejects_in_protected_mode(&self, peer: IpAddr, local: IpAddr) -> bool {
        let rejects_in_protected_mode = !is_same_host(peer, local)
            && self.users.load().default_account().rules.needs_no_password()
            && self.process.is_protected();
        if rejects_in_protected_mode {
            self.stats.totals.rejected_connections.fetch_add(1, Ordering::Relaxed);
        }
        rejects_in_protected_mode
    }

    /// Whether protected mode requires a password of a client that connects from `peer` to `local`, while no user has
    /// one.
    pub fn lacks_passwords(&self, peer: IpAddr, local: IpAddr) -> bool {
        !is_same_host(peer, local) && self.process.is_protected() && self.users.load().have_no_password()
    }

    /// Warns administrators if remote clients need no password and `protected_mode` was not set explicitly, and
    /// reports a missing or well-known password to `doctor`. `is_reachable`: remote clients can connect at all.
    pub(crate) fn warn_if_open(&self, is_reachable: bool) {
        let users = self.users.load();
        let rules = &users.default_account().rules;
        let is_example = !rules.takes_any_password() && rules.admits(EXAMPLE_PASSWORD.as_bytes());
        self.process.router.cross_slot().set_default_password(rules.needs_no_password(), is_example);
        let is_open = is_reachable
            && self.process.config.load().protected_mode.is_none()
            && rules.needs_no_password()
            && !self.process.is_protected();
        if self.process.router.cross_slot().set_passwordless(is_open) && is_open {
            tracing::warn!(
                "clients of other machines need no password. Set one with CONFIG SET requirepass, or protected_mode if this \
                 is how it should be"
            );
        }
    }

    /// Whether a new connection would exceed `maxclients`. Counts the rejection if so. `connections` is the listener's
    /// own count: with protocols other than RESP, some connections may not be registered as clients yet.
    pub fn exceeds_maxclients(&self, connections: usize) -> bool {
        let is_full = self.clients.len().max(connections) as u64 >= self.process.config.load().max_clients;
        if is_full {
            self.stats.totals.rejected_connections.fetch_add(1, Ordering::Relaxed);
            self.stats.note_refusal(meridian_command::ReplyError::MAX_CLIENTS.line());
        }
        is_full
    }
}

/// Creates a limiter and registers it, so that this process's share of the rate limit is kept up to date.
fn limiter(router: &Router, database: DatabaseId) -> Arc<QuotaLimiter> {
    let limiter = Arc::new(QuotaLimiter::default());
    router.served().rates().add(database, Arc::downgrade(&limiter) as _);
    limiter
}
