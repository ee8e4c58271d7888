//! What all connections of a listener share.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use tokio_util::sync::CancellationToken;

use meridian_audit::Audit;
use meridian_command::acl::{RuleError, User};
use meridian_router::Router;
use meridian_topology::{ClusterMap, DatabaseId, Epoch, ReadLevel};
use parking_lot::RwLock;

use crate::{
    ClusterView, Settings,
    admission::quota::Limiter,
    auth::{throttle::Logins, users::Users},
    clients::{Elsewhere, Registry},
    config::{Config, Listens},
    follower_read::{access_samples::Uses, session_token::Scope},
    pubsub::PubSub,
    saving::Saving,
    script_sync::KnownScripts,
    state::{
        databases::{AllCaches, Databases},
        readiness::Readiness,
    },
    stats::{counters::Stats, diagnostics::Observed, held_keys::HeldKeys},
    tracking::Tracking,
};

/// Who this process is, for `INFO` and `HELLO`.
#[derive(Clone, Debug)]
pub struct Identity {
    /// 40 hexadecimal digits, drawn when the process starts.
    pub run_id: String,
    /// Where clients connect to.
    pub address: SocketAddr,
    /// The version of the binary.
    pub version: &'static str,
    /// The file that the process was configured from; empty if none.
    pub config_file: String,
}

impl Identity {
    /// An identity with a fresh run id.
    pub fn new(version: &'static str, config_file: String) -> Identity {
        let words = [meridian_rt::random::next_u64(), meridian_rt::random::next_u64()];
        let run_id =
            format!("{:016x}{:016x}{:08x}", words[0], words[1], meridian_rt::random::next_u64() as u32);
        let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        Identity { run_id, address, version, config_file }
    }
}

/// What all connections to a database share.
pub struct Shared {
    pub(crate) database: DatabaseId,
    /// All that this process serves.
    pub(crate) databases: Arc<Databases>,
    /// The name of the database.
    pub(crate) name: String,
    pub(crate) limiter: Arc<Limiter>,
    /// How its users read unless they say so themselves.
    reads: RwLock<ReadLevel>,
    /// What replicas were read for.
    pub(crate) uses: Uses,
    caches: Arc<AllCaches>,
    pub(crate) identity: Identity,
    pub(crate) config: Arc<Config>,
    pub(crate) clients: Registry,
    /// The clients of other processes.
    pub(crate) elsewhere: Arc<Elsewhere>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) pubsub: Arc<PubSub>,
    pub(crate) users: Users,
    /// Those of all databases.
    pub(crate) logins: Arc<Logins>,
    pub(crate) audit: Audit,
    /// What clients may have cached.
    pub(crate) tracking: Arc<Tracking>,
    pub(crate) observed: Observed,
    /// What clients watch.
    pub(crate) watched_keys: Arc<HeldKeys>,
    /// What clients wait for.
    pub(crate) blocking_keys: Arc<HeldKeys>,
    /// Of these, those whose removal ends the wait too.
    pub(crate) blocking_keys_on_none: Arc<HeldKeys>,
    /// Which shards know which scripts.
    pub(crate) known_scripts: KnownScripts,
    pub(crate) cluster: Arc<dyn ClusterView>,
    pub(crate) router: Arc<Router>,
    /// Cancelled when connections shall finish what is in flight and close.
    pub(crate) drain: CancellationToken,
    is_leaving: Arc<AtomicBool>,
    pub(crate) readiness: Readiness,
    /// Writes snapshot files of the first database.
    pub(crate) saving: Arc<Saving>,
}

impl Shared {
    /// The first database. Nobody is connected yet.
    pub(crate) fn new(
        identity: Identity,
        listens: Listens,
        settings: Settings,
        cluster: Arc<dyn ClusterView>,
        router: Arc<Router>,
        audit: Audit,
    ) -> Shared {
        let users = Users::new(&settings.password);
        // Before the first client: a password that was set must not be forgotten even for a moment.
        users.take(&router.map(), router.wall_ms());
        let config = Arc::new(Config::new(settings, listens));
        let stats = Arc::new(Stats::new());
        let pubsub = PubSub::new(Arc::clone(&router), Arc::clone(&config), Arc::clone(&stats));
        let clients = Registry::new();
        let elsewhere = Elsewhere::new(Arc::clone(&pubsub.follower), clients.clone(), DatabaseId::DEFAULT);
        let elsewhere = Arc::new(elsewhere);
        let caches = AllCaches::new(Arc::clone(&router));
        let tracking = Tracking::new(
            (DatabaseId::DEFAULT, Arc::clone(&caches)),
            Arc::clone(&router),
            (clients.clone(), Arc::clone(&elsewhere)),
            Arc::clone(&config),
            Arc::clone(&stats),
        );
        Shared {
            database: DatabaseId::DEFAULT,
            databases: Arc::default(),
            name: "default".to_owned(),
            limiter: limiter(&router, DatabaseId::DEFAULT),
            reads: RwLock::default(),
            uses: Uses::default(),
            caches,
            config,
            users,
            logins: Arc::default(),
            audit,
            tracking,
            pubsub: Arc::new(pubsub),
            observed: Observed::default(),
            watched_keys: Arc::default(),
            blocking_keys: Arc::default(),
            blocking_keys_on_none: Arc::default(),
            known_scripts: KnownScripts::default(),
            identity,
            clients,
            elsewhere,
            stats,
            cluster,
            router,
            drain: CancellationToken::new(),
            is_leaving: Arc::default(),
            readiness: Readiness::default(),
            saving: Arc::default(),
        }
    }

    /// The same for another database of this process.
    pub(crate) fn of_database(&self, database: DatabaseId) -> Shared {
        let (config, stats) = (Arc::clone(&self.config), Arc::new(Stats::new()));
        let pubsub = self.pubsub.of(database, Arc::clone(&config), Arc::clone(&stats));
        let clients = self.clients.of(database);
        let elsewhere = Arc::new(Elsewhere::new(Arc::clone(&pubsub.follower), clients.clone(), database));
        let tracking = Tracking::new(
            (database, Arc::clone(&self.caches)),
            Arc::clone(&self.router),
            (clients.clone(), Arc::clone(&elsewhere)),
            Arc::clone(&config),
            Arc::clone(&stats),
        );
        let users = Users::of(database);
        let map = self.router.map();
        users.take(&map, self.router.wall_ms());
        users.arrived(&map);
        let shared = Shared {
            database,
            databases: Arc::clone(&self.databases),
            name: map.databases.get(&database).map(|known| known.name.clone()).unwrap_or_default(),
            limiter: limiter(&self.router, database),
            reads: RwLock::default(),
            uses: Uses::default(),
            caches: Arc::clone(&self.caches),
            identity: Identity { config_file: String::new(), ..self.identity.clone() },
            config,
            clients,
            elsewhere,
            stats,
            pubsub: Arc::new(pubsub),
            users,
            logins: Arc::clone(&self.logins),
            audit: self.audit.clone(),
            tracking,
            observed: Observed::default(),
            watched_keys: Arc::default(),
            blocking_keys: Arc::default(),
            blocking_keys_on_none: Arc::default(),
            known_scripts: KnownScripts::default(),
            cluster: self.cluster.of(database),
            router: Arc::clone(&self.router),
            drain: self.drain.clone(),
            is_leaving: Arc::clone(&self.is_leaving),
            readiness: Readiness::default(),
            saving: Arc::clone(&self.saving),
        };
        shared.follow_limits(&map);
        shared
    }

    /// Whether this is the first database, whose users may administrate the process and the cluster.
    pub(crate) fn is_first(&self) -> bool {
        self.database == DatabaseId::DEFAULT
    }

    /// How the users of the database read unless they say so themselves.
    pub(crate) fn read_level(&self) -> ReadLevel {
        *self.reads.read()
    }

    /// Puts into force what the cluster map says of the database: its limits, and how its users read.
    pub(crate) fn follow_limits(&self, map: &ClusterMap) {
        let Some(database) = map.databases.get(&self.database) else { return };
        *self.reads.write() = database.reads;
        let load = self.router.served().load(self.database);
        self.limiter.set(&database.limits, load.as_ref(), self.clients.count() as u64);
        if !self.is_first() {
            self.stats.pools.bound_by(database.limits.memory_bytes);
        }
    }

    /// Lets a user in that only this process knows. False if the cluster has one of that name, which comes first.
    ///
    /// # Errors
    /// If a rule is not one of `ACL SETUSER`.
    pub fn add_own_user(&self, name: &str, rules: &[&str]) -> Result<bool, RuleError> {
        let rules = User::of_rules(rules.iter().map(|rule| rule.as_bytes()))?;
        Ok(self.users.add_own(name.as_bytes(), rules))
    }

    /// What tokens of this database's clients are good for.
    pub(crate) fn scope(&self) -> Scope {
        let slot_version = self.router.newest_slot_version(self.database);
        Scope { cluster: self.router.map().cluster, database: self.database, slot_version }
    }

    /// Closes the connections of all databases at once, whatever they wait for, as the end of the process would.
    pub fn cut_off(&self) {
        self.clients.everybody().iter().for_each(|client| client.kill());
    }

    /// Tells clients of cluster listeners from now on to use other nodes. For a node that has handed its leaders over, and stops.
    pub fn send_clients_away(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    /// Whether [`Shared::send_clients_away`] was called.
    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Relaxed)
    }

    /// The audit log of the process.
    pub fn audit(&self) -> &Audit {
        &self.audit
    }

    /// The settings in force.
    pub fn settings(&self) -> Arc<Settings> {
        self.config.load()
    }

    /// Whether clients of other machines are refused while the user `default` needs no password.
    pub(crate) fn is_protected(&self) -> bool {
        self.config.load().protected_mode.unwrap_or_else(|| {
            let map = self.router.map();
            // Without a map the cluster is being made.
            map.protected || map.epoch == Epoch(0)
        })
    }

    /// Whether a client that has come from `peer` to `local` is refused for that reason.
    pub(crate) fn keeps_out(&self, peer: IpAddr, local: IpAddr) -> bool {
        let keeps_out = !is_near(peer, local)
            && self.users.load().default_account().rules.needs_no_password()
            && self.is_protected();
        if keeps_out {
            self.stats.totals.rejected_connections.fetch_add(1, Ordering::Relaxed);
        }
        keeps_out
    }

    /// Whether somebody who has come from `peer` to `local`, and has to have a password, cannot have one for that reason: there
    /// is none.
    pub fn lacks_passwords(&self, peer: IpAddr, local: IpAddr) -> bool {
        !is_near(peer, local) && self.is_protected() && self.users.load().have_no_password()
    }

    /// Tells administrators if clients of other machines need no password and nobody has said that it is to be so.
    /// `is_reachable`: they can connect at all.
    pub(crate) fn tell_whether_open(&self, is_reachable: bool) {
        let is_open = is_reachable
            && self.config.load().protected_mode.is_none()
            && self.users.load().default_account().rules.needs_no_password()
            && !self.is_protected();
        if self.router.cross_slot().set_open(is_open) && is_open {
            tracing::warn!(
                "clients of other machines need no password. Set one with CONFIG SET requirepass, or protected_mode if this \
                 is how it should be"
            );
        }
    }

    /// Whether a new connection is one too many; it is counted as refused then. `connections` are those that a listener has
    /// by its own count: with other protocols than RESP there may be connections that are no clients yet.
    pub fn turns_away(&self, connections: usize) -> bool {
        let is_full = self.clients.len().max(connections) as u64 >= self.config.load().max_clients;
        if is_full {
            self.stats.totals.rejected_connections.fetch_add(1, Ordering::Relaxed);
        }
        is_full
    }
}

/// A limiter whose share of the rate is kept up to date.
fn limiter(router: &Router, database: DatabaseId) -> Arc<Limiter> {
    let limiter = Arc::new(Limiter::default());
    router.served().rates().add(database, Arc::downgrade(&limiter) as _);
    limiter
}

/// Whether both are the same machine. What comes from the address that it goes to has not left it.
fn is_near(peer: IpAddr, local: IpAddr) -> bool {
    peer.to_canonical().is_loopback() || peer == local
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("identity", &self.identity).finish_non_exhaustive()
    }
}
