//! Emulates one machine of the `meridian dev` cluster: a node and a proxy.
//!
//! The proxy serves Redis Cluster clients and, on the first machine of each region, all other clients. A drill can
//! stop and restart a machine as if it were a separate process.

use std::{
    net::SocketAddr,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use meridian_audit::Audit;
use meridian_node::{
    CacheSize, ClientListeners, FaultHooks, LogLimits, Member, Node, NodeOptions, Secrets, StopOrder,
};
use meridian_proxy::{ListenerKind, ProcessSettings as ClientSettings};
use meridian_raft::Timing;
use meridian_router::local::{LocalNode, Replicas};
use meridian_rt::{
    Backoff, Retry,
    disk::{RealDisk, SlowDisk},
    net::{Dialer, Partitions, TcpListener},
};
use meridian_server::{
    ServerExit, backup_worker,
    serve::{ListenAddresses, Proxy, ProxyOptions},
};
use meridian_telemetry::Telemetry;
use meridian_topology::{ClusterSettings, Region, Zone};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{DevError, rest};

/// How long a command may wait for its shard.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a restarting machine retries binding its port.
const PORT_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(20));

/// The configuration of a machine, which stays the same across restarts.
pub(super) struct MachineSetup {
    /// The node's data directory.
    pub(super) data: PathBuf,
    /// The node's `host:port`.
    pub(super) address: String,
    pub(super) region: String,
    pub(super) zone: String,
    /// The addresses of the other nodes; empty for the node that bootstraps the cluster.
    pub(super) join: Vec<String>,
    pub(super) timing: Timing,
    pub(super) key_cache: CacheSize,
    /// Connects to the other machines, with the emulated latency of `--wan`.
    pub(super) dialer: Dialer,
    pub(super) audit: Audit,
    pub(super) telemetry: Arc<Telemetry>,
}

/// The configuration of a machine's proxy.
pub(super) struct MachineClients {
    /// The addresses to listen on. Once the proxy runs, these are the bound addresses, so a restart reuses the ports.
    pub(super) listen: ListenAddresses,
    /// The secret from which the passwords of the HTTP users are derived.
    pub(super) secret: Arc<str>,
    /// Whether metrics and health checks report on this machine's proxy.
    pub(super) is_observed: bool,
    /// The HTTP tokens, as returned by [`rest::create_tokens`].
    pub(super) tokens: [Option<String>; 2],
}

/// A node and its proxy, which stop and restart together.
pub struct DevMachine {
    pub(super) place: MachineSetup,
    pub(super) clients: Option<MachineClients>,
    node: Option<Node>,
    proxy: Option<Proxy>,
    /// Connects to the other machines, unless a drill partitions them. Replaced on every start.
    dialer: Dialer,
    /// The pending stop order of a drill.
    ordered: watch::Sender<Option<StopOrder>>,
}

impl DevMachine {
    /// Creates a machine without starting it.
    pub(super) fn new(place: MachineSetup) -> DevMachine {
        let dialer = place.dialer.clone();
        DevMachine {
            place,
            clients: None,
            node: None,
            proxy: None,
            dialer,
            ordered: watch::Sender::new(None),
        }
    }

    /// Starts the node.
    pub(super) async fn start(&mut self, listener: TcpListener) -> Result<(), DevError> {
        self.ordered.send_replace(None);
        let cuts = Partitions::default();
        self.dialer = self.place.dialer.clone().with_cuts(cuts.clone());
        let disk = Arc::new(SlowDisk::new(Arc::new(RealDisk)));
        let ordered = self.ordered.clone();
        let severed = cuts.clone();
        let stop = move |order: StopOrder| {
            if !order.graceful {
                severed.sever();
            }
            ordered.send_replace(Some(order));
        };
        let options = NodeOptions {
            data: self.place.data.clone(),
            disk: Arc::clone(&disk) as _,
            keys: Default::default(),
            address: self.place.address.clone(),
            client_address: String::new(),
            region: Region(self.place.region.as_str().into()),
            zone: Zone(self.place.zone.as_str().into()),
            join: self.place.join.clone(),
            timing: self.place.timing,
            dialer: self.dialer.clone(),
            client_tls: None,
            secrets: Secrets::default(),
            is_protected: false,
            limits: LogLimits { key_cache: self.place.key_cache, ..LogLimits::default() },
            settings: ClusterSettings::defaults(),
            surplus_delay: meridian_raft::SURPLUS_DELAY,
            audit: self.place.audit.clone(),
            drills: Some(FaultHooks { cuts, disk, stop: Arc::new(stop), by_setting: false }),
        };
        let node = Node::start(options, listener).await?;
        self.place.telemetry.watch_node(node.observer());
        self.node = Some(node);
        Ok(())
    }

    /// The running node. Panics if the machine is stopped, as it is during a drill's restart.
    pub(super) fn node(&self) -> &Node {
        self.node.as_ref().expect("only `live` ends the node, and starts it again")
    }

    /// Starts the backup worker, and the proxy if the machine is configured to serve clients.
    pub(super) async fn serve(&mut self) -> Result<(), DevError> {
        let member = self.node().member().await;
        backup_worker::attach(&member, self.dialer.clone(), &self.place.data);
        meridian_server::monitor::attach(&member);
        let Some(clients) = &mut self.clients else { return Ok(()) };
        let shards: Arc<dyn Replicas> = Arc::<meridian_node::Shards>::clone(&member.shards);
        let proxy = Proxy::start(ProxyOptions {
            listen: clients.listen.clone(),
            tls: None,
            // A user who passes --bind wants remote clients to connect.
            settings: ClientSettings {
                protected_mode: Some(false),
                sentinel_public: vec!["*".to_owned()],
                ..ClientSettings::default()
            },
            map: member.map(),
            local: Some(LocalNode { id: member.id, replicas: shards }),
            region: None,
            dialer: self.dialer.clone(),
            command_timeout: COMMAND_TIMEOUT,
            config_file: String::new(),
            audit: self.place.audit.clone(),
        });
        let proxy = proxy.await?;
        clients.listen.redis.clone_from(&proxy.addresses);
        clients.listen.http = proxy.http_address.into_iter().collect();
        let mut advertised = ClientListeners {
            usual: proxy.addresses.first().map(ToString::to_string).unwrap_or_default(),
            ..ClientListeners::default()
        };
        for (named, addresses) in clients.listen.named.iter_mut().zip(&proxy.named) {
            named.addresses.clone_from(addresses);
            advertised.named.insert(named.listener.name_in_map(), addresses[0].to_string());
        }
        member.announce_listeners(advertised);
        clients.tokens = rest::create_tokens(&proxy.db, &clients.secret)?;
        if clients.is_observed {
            self.place.telemetry.watch_proxy(&proxy.db);
        }
        self.proxy = Some(proxy);
        Ok(())
    }

    /// Runs until `stop` is cancelled, or until a disk problem requires a process restart. If a drill stops the
    /// machine meanwhile, restarts it after the drill's pause.
    pub(super) async fn live(&mut self, stop: &CancellationToken) -> Result<ServerExit, DevError> {
        let mut ordered = self.ordered.subscribe();
        loop {
            let member = self.node().member().await;
            let order = tokio::select! {
                () = stop.cancelled() => return Ok(ServerExit::Stop),
                () = member.to_restart() => return Ok(ServerExit::Restart),
                order = next(&mut ordered) => order,
            };
            let begun = Instant::now();
            self.end(member, order.graceful).await;
            let pause = tokio::time::sleep(order.pause.saturating_sub(begun.elapsed()));
            if stop.run_until_cancelled(pause).await.is_none() {
                return Ok(ServerExit::Stop);
            }
            let Some(listener) = stop.run_until_cancelled(listen_again(&self.place.address)).await else {
                return Ok(ServerExit::Stop);
            };
            self.start(listener).await?;
            self.node().member().await.fresh_map().await;
            self.serve().await?;
        }
    }

    /// Stops the proxy and the node and closes their connections, as the exit of a separate process would.
    async fn end(&mut self, member: Arc<Member>, graceful: bool) {
        if graceful {
            if let Some(proxy) = &self.proxy {
                proxy.begin_departure().await;
            }
            member.hand_over().await;
        }
        match self.proxy.take() {
            Some(proxy) if graceful => proxy.leave(&member, Instant::now().into()).await,
            Some(proxy) => proxy.kill().await,
            None => {}
        }
        // Release the node's state, so that none of it survives the restart in memory.
        drop(member);
        self.halt().await;
        // A process exit would close its connections. Without this, peers would keep sending to the stopped node.
        if let Some(cuts) = self.dialer.cuts() {
            cuts.sever();
        }
    }

    /// Stops the proxy once its clients have finished their commands in flight.
    pub(super) async fn drain(&mut self) {
        if let Some(proxy) = self.proxy.take() {
            proxy.drain().await;
        }
    }

    /// Stops the node without leadership transfers.
    pub(super) async fn halt(&mut self) {
        if let Some(node) = self.node.take() {
            node.halt().await;
        }
    }

    /// The node's `host:port`.
    pub fn address(&self) -> &str {
        &self.place.address
    }

    pub fn region(&self) -> &str {
        &self.place.region
    }

    /// The HTTP tokens: the one with full access, and the read-only one.
    pub fn tokens(&self) -> [Option<String>; 2] {
        self.clients.as_ref().map(|clients| clients.tokens.clone()).unwrap_or_default()
    }

    /// The address of the listener for Redis Cluster clients.
    pub fn cluster_address(&self) -> Option<SocketAddr> {
        self.clients.as_ref()?.listen.named.first()?.addresses.first().copied()
    }

    /// The address of the listener for Sentinel clients.
    pub fn sentinel_address(&self) -> Option<SocketAddr> {
        let named = &self.clients.as_ref()?.listen.named;
        named.iter().find(|named| named.listener.kind == ListenerKind::Sentinel)?.addresses.first().copied()
    }

    /// The addresses for Redis clients, and the address for HTTP clients.
    pub fn client_addresses(&self) -> Option<(&[SocketAddr], SocketAddr)> {
        let listen = &self.clients.as_ref()?.listen;
        Some((&listen.redis, *listen.http.first().or(listen.redis.first())?))
    }
}

/// Waits for a drill's next stop order.
async fn next(ordered: &mut watch::Receiver<Option<StopOrder>>) -> StopOrder {
    let order = ordered.wait_for(Option::is_some).await.map(|order| *order);
    order.ok().flatten().expect("the sender lives as long as the machine")
}

/// Binds the machine's previous address, retrying while it is in use: a connection of this process may hold the port
/// briefly.
async fn listen_again(address: &str) -> TcpListener {
    let mut is_told = false;
    let mut retry = Retry::forever(PORT_BACKOFF);
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(error) if !is_told => {
                tracing::info!(address, %error, "cannot bind the address of a restarting node; retrying");
                is_told = true;
            }
            Err(_) => {}
        }
        retry.wait().await;
    }
}
