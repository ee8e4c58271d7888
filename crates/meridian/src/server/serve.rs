//! A proxy in this process: the router, and the listeners for clients.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use meridian_audit::Audit;
use meridian_proto::admin::ClientPorts;
use meridian_proxy::{DatabaseState, Identity, RouterView, Server, ServerOptions, Settings};
use meridian_router::{Router, RouterOptions, local::Replicas};
use meridian_rt::net::{
    Dialer,
    tls::{Credentials, ListenEndpoint, Listener},
};
use meridian_topology::{ClusterMap, NodeId};
use tokio::{sync::watch, task::JoinHandle, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::{failure::Failure, process};

/// How long connections that are cut off may take to end.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// Where clients are served, by what they speak. Each may be several addresses of one host: if the port is 0, the others take
/// that of the first, and are left out where it is taken.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListenAddresses {
    pub(crate) redis: Vec<SocketAddr>,
    pub(crate) redis_tls: Vec<SocketAddr>,
    pub(crate) http: Vec<SocketAddr>,
    pub(crate) https: Vec<SocketAddr>,
    pub(crate) named: Vec<NamedAddresses>,
}

/// One more listener for Redis clients.
#[derive(Clone, Debug)]
pub(crate) struct NamedAddresses {
    /// What it is to its clients.
    pub(crate) listener: Arc<meridian_proxy::Listener>,
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) tls: bool,
}

impl ListenAddresses {
    /// The first for Redis clients, without TLS if there is one.
    pub(crate) fn first(&self) -> SocketAddr {
        let first = self.redis.first().or(self.redis_tls.first());
        *first.expect("the settings were checked: there is a listener for Redis clients")
    }
}

/// What a proxy is made of.
pub(crate) struct ProxyOptions {
    pub(crate) listen: ListenAddresses,
    /// What clients with TLS are shown. Needed if there is a listener for them.
    pub(crate) tls: Option<Arc<Credentials>>,
    pub(crate) settings: Settings,
    pub(crate) map: watch::Receiver<Arc<ClusterMap>>,
    pub(crate) local: Option<(NodeId, Arc<dyn Replicas>)>,
    pub(crate) dialer: Dialer,
    pub(crate) command_timeout: Duration,
    pub(crate) config_file: String,
    pub(crate) audit: Audit,
}

/// A running proxy.
pub(crate) struct Proxy {
    /// Those that are listened on.
    pub(crate) addresses: Vec<SocketAddr>,
    /// The first for HTTP clients.
    pub(crate) http_address: Option<SocketAddr>,
    /// Those of each listener with a name, as in [`ListenAddresses::named`].
    pub(crate) named: Vec<Vec<SocketAddr>>,
    /// What its clients share.
    pub(crate) db: Arc<DatabaseState>,
    drain: CancellationToken,
    tasks: Vec<JoinHandle<()>>,
}

impl Proxy {
    /// Starts to serve clients. Must be called in a runtime.
    pub(crate) async fn start(options: ProxyOptions) -> Result<Proxy, Failure> {
        let router = Router::new(RouterOptions {
            map: options.map,
            local: options.local,
            dialer: options.dialer,
            deadline: options.command_timeout,
        });
        let mut settings = options.settings;
        settings.max_clients = process::possible_clients(settings.max_clients);
        let server = ServerOptions {
            identity: Identity::new(env!("CARGO_PKG_VERSION"), options.config_file),
            settings,
            cluster: Arc::new(RouterView::new(Arc::clone(&router))),
            router,
            audit: options.audit,
        };
        let served = Arc::clone(server.router.served());
        let ListenAddresses { redis, redis_tls, http, https, named: with_names } = &options.listen;
        let mut listeners = listen(redis, None).await?;
        listeners.extend(listen(redis_tls, options.tls.as_ref()).await?);
        let addresses = listeners.iter().map(Listener::address).collect();
        let mut for_http = listen(http, None).await?;
        for_http.extend(listen(https, options.tls.as_ref()).await?);
        let http_address = for_http.first().map(Listener::address);
        served.set_ports(ports(&listeners, &for_http));
        let mut server = Server::new(listeners, server);
        let mut named = Vec::new();
        for NamedAddresses { listener: policy, addresses, tls } in with_names {
            let listeners = listen(addresses, options.tls.as_ref().filter(|_| *tls)).await?;
            named.push(listeners.iter().map(Listener::address).collect());
            listeners.into_iter().for_each(|listener| server.add_listener(listener, policy));
        }
        let drain = CancellationToken::new();
        let db = Arc::clone(server.default_database());
        let mut tasks = Vec::new();
        if !for_http.is_empty() {
            let http = meridian_http::Server::new(for_http, Arc::clone(&db));
            tasks.push(tokio::spawn(http.run(drain.clone())));
        }
        tasks.push(tokio::spawn(server.run(drain.clone())));
        Ok(Proxy { addresses, http_address, named, db, drain, tasks })
    }

    /// Ends as by `kill -9`: clients see their connections break.
    pub(crate) async fn kill(self) {
        self.drain.cancel();
        self.db.cut_off();
        // Nobody listens any more. What an HTTP client still waits for comes to its end by itself.
        drop(timeout(KILL_TIMEOUT, self.end()).await);
    }

    /// Lets clients finish what is under way, and ends.
    pub(crate) async fn drain(self) {
        self.drain.cancel();
        self.end().await;
    }

    /// Must precede the leadership transfers of a graceful shutdown, and [`Proxy::leave`] must follow them.
    pub(crate) fn begin_departure(&self) {
        self.db.process().begin_departure();
    }

    /// The same for a node that has handed its leaders over: clients of cluster listeners are sent to other nodes first.
    pub(crate) async fn leave(self) {
        self.db.process().begin_redirecting_clients();
        self.drain().await;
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
fn ports(redis: &[Listener], http: &[Listener]) -> ClientPorts {
    let port = |listeners: &[Listener], tls: bool| {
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

/// Listens at all of the addresses, but for those that are left out.
async fn listen(addresses: &[SocketAddr], tls: Option<&Arc<Credentials>>) -> Result<Vec<Listener>, Failure> {
    let mut listeners: Vec<Listener> = Vec::new();
    for wanted in addresses {
        let mut address = *wanted;
        if let Some(first) = listeners.first() {
            address.set_port(first.address().port());
        }
        match meridian_proxy::listen(ListenEndpoint { address, tls: tls.cloned() }).await {
            Ok(listener) => listeners.push(listener),
            Err(error) if wanted.port() == 0 && !listeners.is_empty() => tracing::info!(%error, "left out"),
            Err(error) => return Err(process::cannot_listen(error.address, &error.source)),
        }
    }
    Ok(listeners)
}
