//! Runs the Redis listeners: accepts connections, rejects those over the limit, and drains all at shutdown.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use meridian_audit::Audit;
use meridian_command::ReplyError;
use meridian_rt::{
    clock::Instant,
    net::{
        TcpStream,
        tls::{Accepted, ApplicationProtocol, Credentials, ListenEndpoint, SocketListener},
    },
};
use thiserror::Error;
use tokio::{io::AsyncWriteExt, sync::watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    ClientAcceptor, ClusterView, DatabaseState, IncomingClient, Listener, ProcessIdentity, ProcessSettings,
    ProcessState,
    auth::users::follow,
    clients::ClientFlags,
    cluster::{departure, sentinel::quorum},
    config::{Config, ListenInfo},
    connection,
    listener::BoundListener,
    prepare,
    pubsub::leaders::leader_changes,
    state::databases::DatabaseMeter,
    stats::activity::ActivitySampler,
};
use meridian_router::Router;
use meridian_topology::DatabaseId;

/// How often to close idle clients, sample rates, and announce this process's clients to the other processes.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for killed connections to close.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for sending the error to a rejected connection.
const REFUSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a node keeps serving after its leadership transfers, while clients of a cluster listener are still
/// connected.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

/// Binding a listener to its address failed.
#[derive(Debug, Error)]
#[error("cannot listen on {address}: {source}")]
pub struct BindError {
    pub address: SocketAddr,
    pub source: io::Error,
}

/// The settings and services that a server needs.
pub struct ServerOptions {
    /// The address in it is replaced by the actual listening address.
    pub identity: ProcessIdentity,
    pub settings: ProcessSettings,
    pub cluster: Arc<dyn ClusterView>,
    /// Routes commands to the shards.
    pub router: Arc<Router>,
    pub audit: Audit,
}

/// The listeners for Redis clients, and the state that their connections share.
#[derive(Debug)]
pub struct RespServer {
    listeners: Vec<SocketListener>,
    /// The name and kind of each entry of `listeners`, in the same order.
    client_listeners: Vec<Arc<Listener>>,
    db: Arc<DatabaseState>,
}

impl RespServer {
    /// Creates a server for these listeners, of which there must be at least one. Must be called within a Tokio
    /// runtime.
    pub fn new(listeners: Vec<SocketListener>, options: ServerOptions) -> RespServer {
        let (tls, plain): (Vec<&SocketListener>, Vec<&SocketListener>) =
            listeners.iter().partition(|listener| listener.tls().is_some());
        let port = |of: &[&SocketListener]| of.first().map_or(0, |first| first.address().port());
        let address = plain.first().or(tls.first()).map_or(options.identity.address, |first| first.address());
        let listens = ListenInfo {
            ip: address.ip(),
            port: port(&plain),
            tls_port: port(&tls),
            asks_for_certificates: tls
                .iter()
                .any(|listener| listener.tls().is_some_and(Credentials::asks_for_certificates)),
        };
        let identity = ProcessIdentity { address, ..options.identity };
        let ServerOptions { settings, cluster, router, audit, .. } = options;
        let served = Arc::clone(router.served());
        let process = ProcessState::new(identity, Config::new(settings, listens), router, audit);
        let db = Arc::new(DatabaseState::first(process, cluster));
        db.process.databases.begin(&db);
        served.add(DatabaseId::DEFAULT, Arc::new(DatabaseMeter::new(&db)));
        db.pubsub.hub_client.attach(Arc::downgrade(&db) as _);
        tokio::spawn(follow::run(Arc::downgrade(&db)));
        let client_listeners = vec![Arc::default(); listeners.len()];
        RespServer { listeners, client_listeners, db }
    }

    /// Adds another listener.
    pub fn add_listener(&mut self, socket: SocketListener, listener: &Arc<Listener>) {
        self.listeners.push(socket);
        self.client_listeners.push(Arc::clone(listener));
    }

    /// The state of the default database, for listeners of other protocols.
    pub fn default_database(&self) -> &Arc<DatabaseState> {
        &self.db
    }

    /// Serves until `drain` is cancelled, and briefly longer after [`ProcessState::begin_redirecting_clients`]. Then it stops
    /// accepting connections, finishes and answers in-flight commands, and closes the connections that remain after
    /// `shutdown-timeout`.
    pub fn run(self, drain: CancellationToken) -> BoxFuture<'static, ()> {
        async move {
            let RespServer { listeners, client_listeners, db } = self;
            let connections = TaskTracker::new();
            let is_reachable = listeners.iter().any(is_beyond_loopback);
            db.process.set_listeners(announce(&listeners, &client_listeners));
            tokio::spawn(quorum::watch(Arc::downgrade(&db.process)));
            let leaders = leader_changes(Arc::clone(&db.process));
            let cluster_clients = ClusterClients { connections: TaskTracker::new() };
            if client_listeners.iter().any(|one| one.is_cluster()) {
                departure::register(&db);
            }
            let mut stop = std::pin::pin!(async {
                drain.cancelled().await;
                cluster_clients.linger(&db).await;
            });
            let mut tick = tokio::time::interval(MAINTENANCE_INTERVAL);
            tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            let mut sampler = ActivitySampler::new();
            let trusted = db.process.config.load().trusted_proxies.clone();
            let mut acceptor = ClientAcceptor::new(listeners, trusted, connection::error_line);
            loop {
                tokio::select! {
                    biased;
                    () = &mut stop => break,
                    _ = tick.tick() => {
                        run_maintenance(&db, Instant::now());
                        sampler.sample(&db.process, Instant::now());
                        db.warn_if_open(is_reachable);
                    }
                    client = acceptor.next() => {
                        let listener = &client_listeners[client.listener];
                        accept(&db, &connections, &cluster_clients, client, listener, leaders.clone());
                    }
                }
            }
            drop(acceptor);
            finish(&db, &connections).await;
            db.process.databases.end();
            tracing::info!("no clients left");
        }
        .boxed()
    }
}

/// Logs the listeners, and pairs each with its socket's address.
fn announce(sockets: &[SocketListener], listeners: &[Arc<Listener>]) -> Vec<BoundListener> {
    let bound = sockets.iter().zip(listeners).map(|(socket, listener)| {
        let address = socket.address();
        let tls = socket.tls().is_some();
        let Listener { name, kind } = &**listener;
        if **listener == Listener::default() {
            tracing::info!(%address, tls, "listening for clients")
        } else {
            tracing::info!(%address, tls, name, ?kind, "listening for clients")
        }
        BoundListener { listener: Arc::clone(listener), address, tls }
    });
    bound.collect()
}

/// The clients of cluster listeners.
struct ClusterClients {
    connections: TaskTracker,
}

impl ClusterClients {
    /// Gives the clients time to learn the new leaders, from a push or from `MOVED`, and to disconnect. Some libraries
    /// fail a command when its connection closes, instead of retrying it on another node.
    async fn linger(&self, db: &DatabaseState) {
        self.connections.close();
        let longest =
            LINGER_TIMEOUT.min(Duration::from_secs(db.process.config.load().shutdown_timeout_seconds));
        let disconnected = async {
            departure::announce(db).await;
            self.connections.wait().await;
        };
        if db.process.is_leaving() && tokio::time::timeout(longest, disconnected).await.is_err() {
            tracing::debug!(
                connections = self.connections.len(),
                "cluster clients did not disconnect in time"
            );
        }
    }
}

/// Binds a listener.
///
/// # Errors
/// Fails if the address cannot be bound.
pub async fn listen(place: impl Into<ListenEndpoint>) -> Result<SocketListener, BindError> {
    let place = place.into();
    let address = place.address;
    SocketListener::bind(place).await.map_err(|source| BindError { address, source })
}

/// Whether other machines can connect to the listener.
fn is_beyond_loopback(listener: &SocketListener) -> bool {
    !listener.address().ip().to_canonical().is_loopback()
}

fn run_maintenance(db: &DatabaseState, now: Instant) {
    let router = &db.process.router;
    let map = router.map();
    for database in db.process.databases.all() {
        database.stats.sample(now);
        database.follow_limits(&map);
        database.users.load().report_uses(router, database.id);
        database.access_samples.report(router, database.id);
    }
    db.process.databases.drop_idle(now);
    db.remote_clients.announce();
    let timeout = db.process.config.load().timeout_seconds;
    if timeout > 0 {
        db.clients.kill_idle(Duration::from_secs(timeout), now);
    }
}

fn accept(
    db: &Arc<DatabaseState>,
    connections: &TaskTracker,
    cluster_clients: &ClusterClients,
    IncomingClient { accepted, address: peer, .. }: IncomingClient,
    listener: &Arc<Listener>,
    leaders: watch::Receiver<()>,
) {
    if db.exceeds_maxclients(0) {
        connections.spawn(refuse(accepted));
        return;
    }
    let socket = accepted.socket();
    let prepared = prepare(socket, &db.process);
    let local = match prepared.and_then(|()| socket.local_addr()) {
        Ok(local) => local,
        Err(error) => {
            tracing::debug!(%error, %peer, "connection closed before it was served");
            return;
        }
    };
    if db.rejects_in_protected_mode(peer.ip(), local.ip()) {
        connections.spawn(deny(accepted));
        return;
    }
    db.stats.totals.connected();
    let account = Arc::clone(db.users.load().default_account());
    let registration = db.clients.register(peer, local, descriptor(socket), account);
    registration.client().set(ClientFlags::TLS, accepted.is_tls());
    let listener = Arc::clone(listener);
    let db = Arc::clone(db);
    if listener.is_cluster() {
        let served = connection::run(accepted, registration, listener, leaders, db);
        connections.spawn(cluster_clients.connections.track_future(served));
    } else {
        connections.spawn(connection::run(accepted, registration, listener, leaders, db));
    }
}

async fn refuse(accepted: Accepted) {
    let mut reply = Vec::new();
    ReplyError::MAX_CLIENTS.write(&mut reply);
    let refusal = async {
        let mut stream = accepted.open(ApplicationProtocol::Redis, &reply).await?;
        stream.write_all(&reply).await.ok()?;
        stream.shutdown().await.ok()
    };
    if !matches!(tokio::time::timeout(REFUSE_TIMEOUT, refusal).await, Ok(Some(()))) {
        tracing::debug!("could not send the error to a rejected connection");
    }
}

/// Rejects a remote client with the protected mode error.
async fn deny(accepted: Accepted) {
    let mut reply = Vec::new();
    ReplyError::PROTECTED.write(&mut reply);
    let refusal = async {
        let mut stream = accepted.open(ApplicationProtocol::Redis, &reply).await?;
        stream.write_all(&reply).await.ok()?;
        stream.shutdown().await.ok()?;
        // Closing with unread input would reset the connection, and the client might not see the error.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.ok()
    };
    if !matches!(tokio::time::timeout(REFUSE_TIMEOUT, refusal).await, Ok(Some(_))) {
        tracing::debug!("could not send the protected mode error to a remote client");
    }
}

/// Drains the connections, and kills those that remain after the shutdown timeout.
async fn finish(db: &DatabaseState, connections: &TaskTracker) {
    db.process.drain.cancel();
    connections.close();
    let timeout = Duration::from_secs(db.process.config.load().shutdown_timeout_seconds);
    if tokio::time::timeout(timeout, connections.wait()).await.is_ok() {
        return;
    }
    let left = db.clients.everybody();
    tracing::info!(connections = left.len(), "shutdown timeout expired: closing the remaining connections");
    for client in left {
        client.kill();
    }
    if tokio::time::timeout(KILL_TIMEOUT, connections.wait()).await.is_err() {
        tracing::warn!(connections = connections.len(), "connections did not close");
    }
}

/// The file descriptor for `CLIENT LIST`; -1 in a simulation.
fn descriptor(stream: &TcpStream) -> i32 {
    meridian_rt::net::os_socket(stream).map_or(-1, std::os::fd::AsRawFd::as_raw_fd)
}
