//! Runs a drill: the safety checks, the traffic, each fault in turn, and the evaluation.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    net::SocketAddr,
    time::Duration,
};

use futures_util::future::join_all;
use meridian_admin::NodeClient;
use meridian_client::{ClientTls, ServerTls};
use meridian_proto::admin::ClientPorts;
use meridian_rt::{Backoff, Retry, clock::Instant};
use meridian_topology::{ClusterMap, NodeId, NodeInfo};
use tokio::time::{sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    DrillError, DrillEvent, DrillKind, DrillLogin, DrillReport,
    connection::connect,
    faults::FaultInjector,
    health::ClusterHealth,
    outages::OutageMeter,
    progress::StepReporter,
    report::millis,
    target::{self, DrillTarget},
    traffic::{DrillTraffic, ProxyAddress},
};

const DEFAULT_FAULT_DURATION: Duration = Duration::from_secs(5);
/// How long all replicas may take to catch up after a fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(100));
/// How long deleting the keys may take after a failure or an interruption.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a drill waits for a healthy cluster before it is refused: leaderships may still be moving after an earlier drill.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The options of a drill.
#[derive(Clone, Debug)]
pub struct DrillOptions {
    /// The fault.
    pub kind: DrillKind,
    /// A shard, node or region, depending on the kind. By default the leader of the first shard, or its region.
    pub target: Option<String>,
    /// How long the fault lasts. By default 5 seconds, and no time for a rolling restart.
    pub duration: Option<Duration>,
    /// Runs the drill even if the cluster is degraded or would lose a quorum.
    pub force: bool,
    /// For proxies that serve Redis clients only with TLS.
    pub tls: ServerTls,
}

/// A drill that has passed its checks.
pub struct Drill {
    kind: DrillKind,
    target: DrillTarget,
    duration: Duration,
    map: ClusterMap,
    proxies: Vec<ProxyAddress>,
    seed: NodeClient,
    faults: FaultInjector,
    outages: OutageMeter,
}

#[derive(Default)]
struct FaultTimes {
    /// The start of each fault, counted from the start of the traffic.
    starts: Vec<Duration>,
    /// The longest time from the end of a fault until all replicas had caught up.
    catch_up: Duration,
}

impl Drill {
    /// Chooses the nodes and checks that the drill is safe. No fault is injected yet.
    ///
    /// # Errors
    /// If the target does not exist, the cluster is degraded or would not survive the fault, or a node forbids drills.
    pub async fn prepare(options: &DrillOptions, seed: NodeClient) -> Result<Drill, DrillError> {
        let kind = options.kind;
        let mut retry = Retry::within(POLL_BACKOFF, SETTLE_TIMEOUT);
        let health = loop {
            let health = ClusterHealth::observe(&seed, &[]).await?;
            if health.fault.is_none() || options.force || retry.next_poll().await.is_err() {
                break health;
            }
        };
        let target = target::find(kind, options.target.as_deref(), &health)?;
        let degraded = health.fault.as_ref().map(|fault| format!("the cluster is degraded: {fault}"));
        let lost_quorum =
            || if kind != DrillKind::SlowDisk { target::lost_quorum(&target, &health) } else { None };
        if let Some(reason) = degraded.or_else(lost_quorum)
            && !options.force
        {
            return Err(DrillError::Unsafe(reason));
        }
        let faults = FaultInjector::new(&health.map, seed.pool())?;
        faults.check(kind, &target.nodes()).await?;
        let default = if kind == DrillKind::RollingRestart { Duration::ZERO } else { DEFAULT_FAULT_DURATION };
        let duration = options.duration.unwrap_or(default);
        let proxies = find_proxies(&health, &options.tls).await?;
        let drill = Drill {
            kind,
            target,
            duration,
            map: health.map,
            proxies,
            seed,
            faults,
            outages: OutageMeter::default(),
        };
        let leaves_proxy =
            |step: &BTreeSet<NodeId>| drill.proxies.iter().any(|proxy| !drill.takes_down(step, proxy));
        if !drill.target.steps.iter().all(leaves_proxy) {
            return Err(DrillError::NoProxyLeft { target: drill.target.name });
        }
        Ok(drill)
    }

    /// Runs the drill, with traffic in the database of `login`. `report` must not block.
    ///
    /// # Errors
    /// If the traffic cannot start, a fault fails, the cluster does not recover, or `stop` is cancelled. Faults are then healed
    /// as far as possible; the others expire.
    pub async fn run(
        &self,
        login: DrillLogin,
        report: &dyn Fn(DrillEvent<'_>),
        stop: &CancellationToken,
    ) -> Result<DrillReport, DrillError> {
        let mut traffic = DrillTraffic::start(&self.map, self.proxies.clone(), login).await?;
        let injected = tokio::select! {
        injected = stop.run_until_cancelled(Box::pin(self.inject_all(&traffic, report))) => injected,
        never = Box::pin(self.outages.watch(&self.map, self.seed.pool().dialer())) => match never {},
        };
        match injected.unwrap_or(Err(DrillError::Interrupted)) {
            Ok(times) => self.evaluate(&mut traffic, &times).await,
            Err(error) => {
                self.clean_up(&mut traffic, report).await;
                Err(error)
            }
        }
    }

    /// Whether a proxy is unusable while these nodes have the fault.
    fn takes_down(&self, step: &BTreeSet<NodeId>, proxy: &ProxyAddress) -> bool {
        self.kind != DrillKind::SlowDisk && step.contains(&proxy.node)
    }

    /// Injects the fault into one group of nodes after the other, and waits until each has recovered.
    async fn inject_all(
        &self,
        traffic: &DrillTraffic,
        report: &dyn Fn(DrillEvent<'_>),
    ) -> Result<FaultTimes, DrillError> {
        let progress = StepReporter { report, traffic };
        progress.during("traffic begins", traffic.wait_steady()).await;
        let mut times = FaultTimes::default();
        let name = self.kind.into_str();
        for (number, nodes) in self.target.steps.iter().enumerate() {
            let down = if self.kind == DrillKind::SlowDisk { BTreeSet::new() } else { nodes.clone() };
            traffic.avoid(&down).await;
            let step = match self.target.steps.len() {
                1 => format!("{name} of {}", self.target.name),
                steps => format!("{name}, {} of {steps}", number + 1),
            };
            let ended = progress.during(&step, self.inject(traffic, nodes, &mut times)).await?;
            let recovered = async {
                let recovered = self.wait_recovered(nodes, ended - self.duration).await;
                // A node rejoins the cluster shortly before its proxy accepts clients.
                traffic.wait_listening(nodes).await;
                recovered
            };
            let recovered =
                progress.during("waiting for all replicas", timeout(RECOVERY_TIMEOUT, recovered)).await;
            let Ok(recovered) = recovered else {
                let fault = self.observe().await?.fault.unwrap_or_default();
                return Err(DrillError::NotRecovered { timeout: RECOVERY_TIMEOUT, fault });
            };
            times.catch_up = times.catch_up.max(recovered.saturating_duration_since(ended));
            traffic.avoid(&BTreeSet::new()).await;
        }
        progress.during("traffic continues", traffic.wait_steady()).await;
        Ok(times)
    }

    /// Injects the fault into these nodes, waits for its end, and returns the time of that.
    async fn inject(
        &self,
        traffic: &DrillTraffic,
        nodes: &BTreeSet<NodeId>,
        times: &mut FaultTimes,
    ) -> Result<Instant, DrillError> {
        let ends = Instant::now() + self.duration;
        self.faults.inject(self.kind, nodes, self.duration).await?;
        if self.kind == DrillKind::Partition {
            self.outages
                .cuts
                .cut_off(nodes.iter().map(|node| self.map.nodes[node].address.clone()).collect());
        }
        times.starts.push(traffic.now());
        sleep_until(ends).await;
        if !self.kind.restarts_nodes() {
            self.outages.cuts.cut_off(BTreeSet::new());
            self.faults.heal().await;
        }
        Ok(ends)
    }

    /// Waits until the cluster is healthy, and returns the time of that. If the fault restarts nodes, each of `nodes` must have
    /// started after `stopped`.
    async fn wait_recovered(&self, nodes: &BTreeSet<NodeId>, stopped: Instant) -> Instant {
        let mut retry = Retry::forever(POLL_BACKOFF);
        loop {
            let asked = Instant::now();
            if let Ok(health) = self.observe().await {
                let has_restarted = |node: &NodeId| {
                    let status = health.statuses.get(node).and_then(Option::as_ref);
                    status.is_some_and(|status| Duration::from_millis(status.uptime_ms) < asked - stopped)
                };
                let are_back = !self.kind.restarts_nodes() || nodes.iter().all(has_restarted);
                if are_back && health.fault.is_none() {
                    return Instant::now();
                }
            }
            retry.wait().await;
        }
    }

    async fn observe(&self) -> Result<ClusterHealth, DrillError> {
        let addresses: Vec<String> = self.map.nodes.values().map(|node| node.address.clone()).collect();
        ClusterHealth::observe(&self.seed, &addresses).await
    }

    /// Stops the traffic, compares its history with the final values, and deletes its keys.
    async fn evaluate(
        &self,
        traffic: &mut DrillTraffic,
        times: &FaultTimes,
    ) -> Result<DrillReport, DrillError> {
        let database_outages_ms = self.outages.outages_ms(&self.map);
        let missed = self.missed_objectives(&database_outages_ms);
        let history = traffic.stop().await?;
        let anomalies = history.compare(&traffic.read_back(&history).await?);
        traffic.delete_keys(&history).await?;
        let from = times.starts.first().copied().unwrap_or_default();
        let lost = anomalies.first_lost.map(|acknowledged| history.duration.saturating_sub(acknowledged));
        Ok(DrillReport {
            drill: self.kind.into_str().to_owned(),
            target: self.target.name.clone(),
            nodes: self.target.steps.iter().flatten().map(|node| node.0).collect(),
            write_gap_ms: millis(history.longest_gap(false, from)),
            read_gap_ms: millis(history.longest_gap(true, from)),
            recovery_ms: millis(history.recovery(&times.starts)),
            whole_ms: millis(times.catch_up),
            database_outages_ms,
            writes: history.count(false),
            reads: history.count(true),
            errors: history.errors(),
            lost_writes: anomalies.lost,
            lost_period_ms: lost.map_or(0, |lost| millis(lost).max(1)),
            unwanted_writes: anomalies.unwanted,
            stale_reads: history.stale(),
            missed,
        })
    }

    /// Holds each database to its own recovery time objective.
    fn missed_objectives(&self, outages_ms: &BTreeMap<String, u64>) -> Vec<String> {
        let missed = outages_ms.iter().filter_map(|(name, outage_ms)| {
            let rto = self.map.database_named(name)?.1.limits.rto_seconds;
            (rto > 0 && *outage_ms > rto.saturating_mul(1000)).then(|| {
                format!("the database {name} took no write for {outage_ms} ms, and its --rto is {rto}s")
            })
        });
        missed.collect()
    }

    /// Heals all faults and deletes the keys, as far as possible. Both also expire by themselves.
    async fn clean_up(&self, traffic: &mut DrillTraffic, report: &dyn Fn(DrillEvent<'_>)) {
        self.faults.heal().await;
        let deleted = timeout(CLEANUP_TIMEOUT, async {
            let history = traffic.stop().await?;
            traffic.delete_keys(&history).await
        });
        if !matches!(deleted.await, Ok(Ok(()))) {
            report(DrillEvent::Note("the keys drill:… are still there, and expire within an hour"));
        }
    }
}

/// The proxies that are reachable from here: on the host of a node's `listen`, or else at its advertised client address.
/// A port without TLS is preferred.
async fn find_proxies(health: &ClusterHealth, tls: &ServerTls) -> Result<Vec<ProxyAddress>, DrillError> {
    let found = join_all(health.map.nodes.values().map(|node| async {
        let ports = health.statuses.get(&node.id)?.as_ref()?.client_ports?;
        let mut found = None;
        for (address, has_tls) in candidates(node, ports) {
            found = Some(reach(node.id, address, has_tls.then_some(tls)).await);
            if matches!(found, Some(Ok(_))) {
                break;
            }
        }
        found
    }));
    let found: Vec<_> = found.await.into_iter().flatten().collect();
    match found.first() {
        Some(Err(reason)) if found.iter().all(Result::is_err) => Err(DrillError::Unavailable(reason.clone())),
        _ => Ok(found.into_iter().flatten().collect()),
    }
}

/// The addresses at which a node may serve Redis clients, and whether with TLS.
fn candidates(node: &NodeInfo, ports: ClientPorts) -> Vec<(String, bool)> {
    // From another machine, an advertised loopback address leads to the wrong node or to none.
    let is_loopback = node.client_address.parse().is_ok_and(|address: SocketAddr| address.ip().is_loopback());
    let host = host_of(&node.address);
    let mut all = Vec::new();
    for (port, has_tls) in
        [(ports.redis, false), (ports.redis_tls, true)].into_iter().filter(|(port, _)| *port != 0)
    {
        all.push((format!("{host}:{port}"), has_tls));
        let is_advertised = !is_loopback && !node.client_address.is_empty() && (!has_tls || ports.redis == 0);
        all.extend(is_advertised.then(|| (node.client_address.clone(), has_tls)));
    }
    all
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Connects once. The error is the message for the user.
async fn reach(node: NodeId, address: String, tls: Option<&ServerTls>) -> Result<ProxyAddress, String> {
    let host = host_of(&address).trim_matches(['[', ']']);
    let hint = if tls.is_some() { "; --ca, --cert and --key set up TLS for clients" } else { "" };
    let failed = |error: &dyn Display| format!("the proxy at {address} is unreachable: {error}{hint}");
    let settings = |tls: &ServerTls| -> Result<ClientTls, String> {
        let server_name = host.to_owned().try_into().map_err(|_| failed(&"its host name is invalid"))?;
        Ok(ClientTls { config: tls.config(host).map_err(|error| failed(&error))?, server_name })
    };
    let proxy = ProxyAddress { node, address: address.clone(), tls: tls.map(settings).transpose()? };
    connect(&proxy).await.map_err(|error| failed(&error))?;
    Ok(proxy)
}
