//! Starts and stops the proxy of a process: its router and its client listeners.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use meridian_audit::Audit;
use meridian_node::Member;
use meridian_proto::admin::ClientPorts;
use meridian_proxy::{
    DatabaseState, ProcessIdentity, ProcessSettings, RespServer, RouterView, ServerOptions,
};
use meridian_router::{Router, RouterOptions, local::LocalNode};
use meridian_rt::net::{
    Dialer,
    tls::{Credentials, ListenEndpoint, SocketListener},
};
use meridian_topology::ClusterMap;
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::sockets::{self, ListenError};

/// How long a killed proxy waits for its connections to end.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);
/// A stopping node keeps its votes and leaderships for this long, so that nodes which are stopped together with it still
/// have a quorum to record their usage.
const DEPARTURE_GRACE: Duration = Duration::from_millis(200);

/// The listen addresses for clients, by protocol.
///
/// Each list may hold several addresses of one host. If the port is 0, the later addresses use the port that the first
/// one got, and are skipped if they cannot bind it.
#[derive(Clone, Debug, Default)]
pub struct ListenAddresses {
    pub redis: Vec<SocketAddr>,
    pub redis_tls: Vec<SocketAddr>,
    pub http: Vec<SocketAddr>,
    pub https: Vec<SocketAddr>,
    pub named: Vec<NamedAddresses>,
}

/// An additional, named listener for Redis clients.
#[derive(Clone, Debug)]
pub struct NamedAddresses {
    /// The listener's name and kind, which determine how it serves clients.
    pub listener: Arc<meridian_proxy::Listener>,
    pub addresses: Vec<SocketAddr>,
    pub tls: bool,
}

impl ListenAddresses {
    /// The first address for Redis clients, preferring one without TLS.
    pub fn first(&self) -> SocketAddr {
        let first = self.redis.first().or(self.redis_tls.first());
        *first.expect("the settings were checked: there is a listener for Redis clients")
    }
}

/// The settings and services that a proxy starts with.
pub struct ProxyOptions {
    pub listen: ListenAddresses,
    /// The credentials presented to TLS clients. Required if a listener uses TLS.
    pub tls: Option<Arc<Credentials>>,
    pub settings: ProcessSettings,
    pub map: watch::Receiver<Arc<ClusterMap>>,
    pub local: Option<LocalNode>,
    /// The region of a proxy without a node, if it was given one.
    pub region: Option<meridian_topology::Region>,
    pub dialer: Dialer,
    pub command_timeout: Duration,
    pub config_file: String,
    pub audit: Audit,
}

/// A running proxy.
pub struct Proxy {
    /// The bound addresses for Redis clients.
    pub addresses: Vec<SocketAddr>,
    /// The first bound address for HTTP clients.
    pub http_address: Option<SocketAddr>,
    /// The bound addresses of each named listener, in the order of [`ListenAddresses::named`].
    pub named: Vec<Vec<SocketAddr>>,
    /// The state of the default database, which also leads to that of the process.
    pub db: Arc<DatabaseState>,
    drain: CancellationToken,
    tasks: Vec<JoinHandle<()>>,
}

impl Proxy {
    /// Starts to serve clients. Must be called in a runtime.
    pub fn start(options: ProxyOptions) -> BoxFuture<'static, Result<Proxy, ListenError>> {
        Box::pin(async move {
            let for_peers = options.dialer.tls().and_then(|tls| tls.credentials());
            let certificates = for_peers.into_iter().chain(&options.tls).cloned().collect();
            let router = Router::new(RouterOptions {
                map: options.map,
                local: options.local,
                dialer: options.dialer,
                deadline: options.command_timeout,
            });
            let mut settings = options.settings;
            settings.max_clients = sockets::client_limit(settings.max_clients);
            let server = ServerOptions {
                identity: ProcessIdentity::new(env!("CARGO_PKG_VERSION"), options.config_file),
                settings,
                cluster: Arc::new(RouterView::new(Arc::clone(&router))),
                router,
                audit: options.audit,
            };
            let served = Arc::clone(server.router.served());
            options.region.into_iter().for_each(|region| served.set_region(region));
            let ListenAddresses { redis, redis_tls, http, https, named: with_names } = &options.listen;
            let mut listeners = listen(redis, None).await?;
            listeners.extend(listen(redis_tls, options.tls.as_ref()).await?);
            let addresses = listeners.iter().map(SocketListener::address).collect();
            let mut for_http = listen(http, None).await?;
            for_http.extend(listen(https, options.tls.as_ref()).await?);
            let http_address = for_http.first().map(SocketListener::address);
            served.set_ports(ports(&listeners, &for_http));
            let mut server = RespServer::new(listeners, server);
            let mut named = Vec::new();
            for NamedAddresses { listener: policy, addresses, tls } in with_names {
                let listeners = listen(addresses, if *tls { options.tls.as_ref() } else { None }).await?;
                named.push(listeners.iter().map(SocketListener::address).collect());
                for listener in listeners.into_iter() {
                    server.add_listener(listener, policy);
                }
            }
            let drain = CancellationToken::new();
            let db = Arc::clone(server.default_database());
            db.process().certificates.get_or_init(|| certificates);
            let mut tasks = Vec::new();
            if !for_http.is_empty() {
                let http = meridian_http::HttpServer::new(for_http, Arc::clone(&db));
                tasks.push(tokio::spawn(http.run(drain.clone())));
            }
            tasks.push(tokio::spawn(server.run(drain.clone())));
            Ok(Proxy { addresses, http_address, named, db, drain, tasks })
        })
    }

    /// Stops as if by `kill -9`: client connections are closed without draining.
    pub fn kill(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.drain.cancel();
            self.db.cut_off();
            // The listeners are closed. An HTTP request that outlasts the timeout ends on its own.
            drop(timeout(KILL_TIMEOUT, self.end()).await);
        })
    }

    /// Fails the readiness check. Returns the time until which to keep serving, while load balancers move on.
    pub fn withdraw(&self, delay: Duration) -> Instant {
        self.db.process().begin_stopping();
        if !delay.is_zero() {
            tracing::info!(?delay, "no longer ready; serving until shutdown_delay has passed");
        }
        Instant::now() + delay
    }

    /// Lets clients finish their commands in flight, then stops.
    pub fn drain(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.drain.cancel();
            let process = Arc::clone(self.db.process());
            self.end().await;
            process.record_final_usage().await;
        })
    }

    /// Must precede the leadership transfers of a graceful shutdown, and [`Proxy::leave`] must follow them.
    pub fn begin_departure(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // If the whole cluster is stopping, it has no quorum by the time that the clients are gone.
            tokio::join!(
                self.db.begin_departure(),
                self.db.process().record_final_usage(),
                tokio::time::sleep(DEPARTURE_GRACE)
            );
        })
    }

    /// Drains the proxy of a node that has transferred its leaderships, at `drain_at`. Clients of cluster listeners are first
    /// redirected to other nodes. A leadership that the node wins meanwhile is transferred too.
    pub fn leave(self, member: &Member, drain_at: Instant) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.db.process().begin_redirecting_clients();
            let left = CancellationToken::new();
            let drain = async {
                if drain_at > Instant::now() {
                    self.db.announce_departure().await;
                    sleep_until(drain_at).await;
                }
                self.drain().await;
                left.cancel();
            };
            tokio::join!(drain, member.keep_handing_over(&left));
        })
    }

    async fn end(self) {
        for task in self.tasks {
            if let Err(error) = task.await {
                tracing::error!(%error, "a listener for clients has failed");
            }
        }
    }
}

/// The first port for each kind of client.
fn ports(redis: &[SocketListener], http: &[SocketListener]) -> ClientPorts {
    let port = |listeners: &[SocketListener], tls: bool| {
        let first = listeners.iter().find(|listener| listener.tls().is_some() == tls);
        first.map_or(0, |listener| listener.address().port().into())
    };
    ClientPorts {
        redis: port(redis, false),
        redis_tls: port(redis, true),
        http: port(http, false),
        https: port(http, true),
    }
}

/// Binds all addresses to the port of the first. If any port was allowed (0), later addresses that cannot be bound are
/// skipped.
async fn listen(
    addresses: &[SocketAddr],
    tls: Option<&Arc<Credentials>>,
) -> Result<Vec<SocketListener>, ListenError> {
    let mut listeners: Vec<SocketListener> = Vec::new();
    for wanted in addresses {
        let mut address = *wanted;
        if let Some(first) = listeners.first() {
            address.set_port(first.address().port());
        }
        match meridian_proxy::listen(ListenEndpoint { address, tls: tls.cloned() }).await {
            Ok(listener) => listeners.push(listener),
            Err(error) if wanted.port() == 0 && !listeners.is_empty() => {
                tracing::info!(%error, "skipping a listen address")
            }
            Err(error) => return Err(sockets::cannot_listen(error.address, error.source)),
        }
    }
    Ok(listeners)
}
