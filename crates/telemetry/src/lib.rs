//! The telemetry of a process: Prometheus metrics, the liveness and readiness probes, and the export of metrics and
//! traces over OTLP.
//!
//! This crate keeps no counters of its own. Each scrape reads the values from the components.

mod collect;
mod metrics;
mod otlp;
#[cfg(test)]
mod page;
pub mod push;
pub mod traces;

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, OnceLock, Weak},
};

use futures_util::{FutureExt, future::BoxFuture};
use meridian_http::MonitoredProcess;
use meridian_node::NodeObserver;
use meridian_proxy::{DatabaseState, ReadinessLevel};
use meridian_rt::{
    clock::wall_ms,
    net::{
        TcpListener,
        tls::{self, Credentials},
    },
};
use meridian_topology::NodeId;
use parking_lot::RwLock;
use tokio_util::sync::CancellationToken;

use metrics::Samples;
pub use otlp::{CollectorUrlError, ExportOptions};

/// The source of a process's metrics and health checks. Components are registered as the process starts them.
pub struct Telemetry {
    /// The start time of the process, in seconds since 1970.
    started: f64,
    /// Cancelled when the process is asked to stop.
    stop: CancellationToken,
    /// Whether the process is configured to serve clients.
    is_proxy: bool,
    nodes: RwLock<Vec<NodeObserver>>,
    proxy: RwLock<Weak<DatabaseState>>,
    credentials: RwLock<Vec<Arc<Credentials>>>,
    /// The id of this process's node, for traces. Set once the node has joined a cluster.
    pub node: OnceLock<NodeId>,
}

impl Telemetry {
    /// Creates the telemetry, with no components registered yet.
    pub fn new(is_proxy: bool, stop: CancellationToken) -> Arc<Telemetry> {
        let started = wall_ms() as f64 / 1e3;
        Arc::new(Telemetry {
            started,
            stop,
            is_proxy,
            nodes: RwLock::default(),
            proxy: RwLock::default(),
            credentials: RwLock::default(),
            node: OnceLock::new(),
        })
    }

    /// Serves metrics and health checks on `listener` until the process exits. Returns the bound address.
    pub fn serve(self: &Arc<Telemetry>, listener: TcpListener) -> io::Result<SocketAddr> {
        let address = listener.local_addr()?;
        tracing::info!(%address, "listening for metrics and health checks");
        let operated: Arc<dyn MonitoredProcess> = Arc::<Telemetry>::clone(self);
        tokio::spawn(meridian_http::serve_monitoring(listener, operated));
        Ok(address)
    }

    /// Registers a node of this process, and drops the nodes that have stopped.
    pub fn watch_node(&self, node: NodeObserver) {
        let mut nodes = self.nodes.write();
        nodes.retain(|node| !node.has_ended());
        nodes.push(node);
    }

    /// Registers the proxy of this process, replacing any previous one.
    pub fn watch_proxy(&self, db: &Arc<DatabaseState>) {
        *self.proxy.write() = Arc::downgrade(db);
    }

    /// Registers the certificates of this process.
    pub fn watch_certificates(&self, credentials: Vec<Arc<Credentials>>) {
        *self.credentials.write() = credentials;
    }

    fn proxy(&self) -> Option<Arc<DatabaseState>> {
        self.proxy.read().upgrade()
    }

    fn nodes(&self) -> Vec<NodeObserver> {
        self.nodes.read().clone()
    }
}

impl Telemetry {
    /// The current values of all metrics. May block for milliseconds.
    fn samples(&self) -> Samples {
        let mut samples = Samples::default();
        collect::process(&mut samples, self.started);
        collect::certificates(&mut samples, &tls::expiries(self.credentials.read().iter()));
        let of_nodes = self.nodes().into_iter().filter_map(|node| Some(collect::map(&*node.member()?)));
        if let Some(map) =
            of_nodes.chain(self.proxy().map(|db| db.process().map())).max_by_key(|map| map.epoch)
        {
            collect::cluster(&mut samples, &map);
        }
        if let Some(db) = self.proxy() {
            collect::clients(&mut samples, &db);
        }
        self.nodes().iter().for_each(|node| collect::node(&mut samples, node));
        self.nodes()
            .iter()
            .filter_map(NodeObserver::member)
            .for_each(|member| member.shards.announce_monitoring());
        collect::health(
            &mut samples,
            self.nodes().iter().filter_map(|node| node.member()?.health().borrow().clone()),
        );
        samples
    }
}

impl MonitoredProcess for Telemetry {
    fn metrics(&self) -> (&'static str, String) {
        self.samples().text()
    }

    fn ready(&self, level: ReadinessLevel) -> BoxFuture<'_, Result<(), String>> {
        async move {
            if self.stop.is_cancelled() {
                return Err("the process is stopping".to_owned());
            }
            self.credentials.read().iter().try_for_each(|credentials| credentials.check_unexpired())?;
            match self.proxy() {
                Some(db) => db.process().ready(level).await,
                None if self.is_proxy || self.nodes().is_empty() => {
                    Err("the process belongs to no cluster yet".to_owned())
                }
                None => self.nodes().iter().try_for_each(|node| check_node_readiness(node, level)),
            }
        }
        .boxed()
    }
}

/// The readiness check of a node without a proxy: any of its replicas is running and knows its leader, or all are.
fn check_node_readiness(node: &NodeObserver, level: ReadinessLevel) -> Result<(), String> {
    let (Some(member), Some(status)) = (node.member(), node.status()) else {
        return Err("the process belongs to no cluster yet".to_owned());
    };
    let map = member.map();
    let map = map.borrow();
    let mut first_fault = None;
    let mut serves_any = false;
    for shard in map.shards.iter().filter(|(_, info)| info.replicas.contains_key(&member.id)).map(|one| one.0)
    {
        let reason = match status.replicas.iter().find(|replica| replica.shard == shard.0) {
            None => "is not open yet",
            Some(replica) if !replica.failure.is_empty() => "has stopped",
            Some(replica) if replica.leader == 0 || replica.serves == Some(false) => "has no leader",
            Some(_) => {
                serves_any = true;
                continue;
            }
        };
        first_fault.get_or_insert_with(|| format!("the replica of shard {shard} {reason}"));
    }
    if level == ReadinessLevel::Strict || !serves_any { first_fault.map_or(Ok(()), Err) } else { Ok(()) }
}
