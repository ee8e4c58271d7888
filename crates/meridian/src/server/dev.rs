//! `meridian dev`: a whole cluster in this process, over real groups, logs and connections.

mod machine;
mod ports;
mod rest;
mod secret;
mod settle;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use meridian_audit::{Audit, Scope};
use meridian_node::InitError;
use meridian_raft::Timing;
use meridian_rt::net::{Dialer, TcpListener};
use meridian_topology::ClusterMap;
use tokio_util::sync::CancellationToken;

use crate::{
    config::{self, CLIENT_PORT, log_filter},
    failure::Failure,
    output, process,
    security::audit,
    server::{
        logging::{self, LogFormat},
        run::{ServerExit, run_server},
        serve::ListenAddresses,
        telemetry::Telemetry,
        wan::{KNOWN, Wan},
    },
    signals,
};

use machine::{Machine, MachineClients, MachineSetup};
use ports::PortAllocator;
use secret::secret;
use settle::settle;

/// How long the cluster may take to form.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(60);
/// Voters of a shard.
const REPLICATION: u32 = 3;
/// A file of the audit log has no more bytes.
const AUDIT_LOG_BYTES: u64 = 64 << 20;

#[derive(Debug, clap::Args)]
pub(crate) struct DevArguments {
    /// Port for Redis clients of the first region; 0 takes any free one. The other regions have the ports that follow, or any
    /// free ones if those are in use
    #[arg(long, default_value_t = CLIENT_PORT)]
    port: u16,
    /// IP addresses on which clients are served, such as 0.0.0.0 for all of this machine. There is no password: whoever
    /// gets there can read and write
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', default_values = ["127.0.0.1", "::1"], value_parser = ip)]
    bind: Vec<IpAddr>,
    /// Port for HTTP clients of the first region, on the first address of --bind; 0 takes any free one. The other regions have
    /// the ports that follow [default: 8079, or any free one if that is in use]
    #[arg(long, value_name = "PORT")]
    http_port: Option<u16>,
    /// Port of the first node for clients that know Redis Cluster; 0 takes any free one. The other nodes have the ports that
    /// follow [default: 7000, or any free one if that is in use]
    #[arg(long, value_name = "PORT")]
    cluster_port: Option<u16>,
    /// Port for Prometheus (/metrics) and health checks (/healthz, /readyz), on the first address of --bind; 0 takes any free
    /// one. Without it, there are no metrics
    #[arg(long, value_name = "PORT")]
    metrics_port: Option<u16>,
    /// Keep the data in this directory, and go on with it next time. Without it, the data is removed at the end
    #[arg(long, value_name = "DIR", value_parser = config::directory)]
    data: Option<PathBuf>,
    /// Number of nodes, spread over the regions
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=31))]
    nodes: u64,
    /// Names of the regions. Clients are served in each of them
    #[arg(long, value_delimiter = ',', value_name = "NAME,…", default_values = ["us-east", "us-west", "eu-west"])]
    regions: Vec<String>,
    /// Number of shards at first; `meridian db alter default --spread` changes it. With more than one, commands with keys of
    /// different shards are refused
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: u32,
    /// Emulate the round-trip times between the regions. Those of well-known regions are built in; give others as
    /// a:b=80ms,… or as a TOML file with lines like "a:b" = "80ms"
    #[arg(long, value_name = "TABLE", num_args = 0..=1, default_missing_value = KNOWN)]
    wan: Option<String>,
    /// Log level: error, warn, info, debug, trace or off. A module may have its own, as in info,meridian_raft=debug
    #[arg(long, value_name = "LEVEL", default_value = "warn", env = "MERIDIAN_LOG", hide_env = true, value_parser = log_filter)]
    log: String,
    /// Log format
    #[arg(long, value_name = "FORMAT", default_value = "text", env = "MERIDIAN_LOG_FORMAT", hide_env = true)]
    log_format: LogFormat,
}

fn ip(text: &str) -> Result<IpAddr, String> {
    let address = text.trim().trim_start_matches('[').trim_end_matches(']').parse();
    address.map_err(|_| "write an IP address, like 0.0.0.0, and the port as --port".to_owned())
}

/// Runs the cluster until a signal ends it.
pub(crate) fn run(arguments: &DevArguments) -> Result<(), Failure> {
    logging::begin(arguments.log_format, &arguments.log, "warn")?;
    for variable in config::variables_of_start(&["log", "log_format"]) {
        tracing::warn!(
            "{variable} has no effect: it is a setting of `meridian start`, not of `meridian dev`"
        );
    }
    let wan = arguments.wan.as_deref().map(|table| Wan::parse(table, &arguments.regions)).transpose()?;
    if arguments.regions.iter().any(|name| name.trim().is_empty()) {
        return Err(Failure::usage("--regions: a name is empty"));
    }
    run_server(0, async |stop| {
        signals::stop_with_terminal(stop.clone()).map_err(Failure::running)?;
        let begun = Instant::now();
        let data = DataDirectory::open(arguments)?;
        // The port first: with it in use there is no point in starting anything.
        let listen = arguments.bind.iter().map(|ip| SocketAddr::new(*ip, arguments.port));
        let listen = process::available(&listen.collect::<Vec<_>>()).await;
        let listen = listen.map_err(|failure| failure.with_advice("--port takes another port"))?;
        let telemetry = Telemetry::new(true, stop.clone());
        let metrics = match arguments.metrics_port {
            Some(port) => {
                let listener = process::listen(SocketAddr::new(listen[0].ip(), port)).await;
                let advised =
                    listener.map_err(|failure| failure.with_advice("--metrics-port takes another port"));
                Some(telemetry.serve(advised?)?)
            }
            None => None,
        };
        let mut cluster = DevCluster::start(arguments, &data, wan.as_ref(), &telemetry).await?;
        let serve = async {
            audit::open_in(&data.audit, &data.path, AUDIT_LOG_BYTES).await?;
            let Some(map) = stop.run_until_cancelled(cluster.open(arguments, listen)).await else {
                return Ok(ServerExit::Stop);
            };
            output::print(&cluster.greeting(&*map?, metrics, &data, begun)?)?;
            cluster.live(&data, &stop).await
        };
        let result = serve.await;
        cluster.stop().await;
        data.audit.flush().await;
        result
    })
}

/// Where the data is.
struct DataDirectory {
    path: PathBuf,
    /// Removes the directory at the end.
    temporary: Option<tempfile::TempDir>,
    /// None for data that is not kept.
    audit: Audit,
}

impl DataDirectory {
    fn open(arguments: &DevArguments) -> Result<DataDirectory, Failure> {
        let Some(path) = &arguments.data else {
            let temporary =
                tempfile::Builder::new().prefix("meridian-dev-").tempdir().map_err(Failure::running)?;
            let path = temporary.path().to_owned();
            return Ok(DataDirectory { path, temporary: Some(temporary), audit: Audit::default() });
        };
        let name = path.display();
        let held = match std::fs::read_dir(path) {
            Ok(entries) => entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect(),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(Failure::usage(format!("--data: {name}: {error}"))),
        };
        let nodes = held.iter().filter(|entry| entry.starts_with("node-")).count() as u64;
        if nodes == 0 && !held.is_empty() {
            return Err(Failure::usage(format!(
                "--data: {name} holds other files than those of `meridian dev`; give an empty directory or a new one"
            )));
        }
        if nodes > arguments.nodes {
            return Err(Failure::usage(format!(
                "--data: {name} holds a cluster of {nodes} nodes, add --nodes {nodes}"
            )));
        }
        Ok(DataDirectory { path: path.clone(), temporary: None, audit: Audit::new(Scope::Administration) })
    }

    fn node(&self, number: u64) -> PathBuf {
        self.path.join(format!("node-{number}"))
    }
}

/// The machines of this process.
struct DevCluster {
    machines: Vec<Machine>,
}

impl DevCluster {
    /// Starts the nodes one after the other: the first founds the cluster, the others join it, unless they belong to it
    /// already.
    async fn start(
        arguments: &DevArguments,
        data: &DataDirectory,
        wan: Option<&Wan>,
        telemetry: &Arc<Telemetry>,
    ) -> Result<DevCluster, Failure> {
        let mut listeners = Vec::new();
        for index in 0..arguments.nodes {
            listeners.push(listen(index == 0).await?);
        }
        let addresses = listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string()));
        let addresses: Vec<String> = addresses.collect::<std::io::Result<_>>().map_err(Failure::running)?;
        let region = |index: usize| arguments.regions[index % arguments.regions.len()].as_str();
        let placed =
            addresses.iter().enumerate().map(|(index, address)| (address.clone(), region(index).to_owned()));
        let placed: BTreeMap<String, String> = placed.collect();
        let timing = wan.map_or_else(Timing::default, |wan| Timing::for_round_trip(wan.longest()));
        let mut cluster = DevCluster { machines: Vec::new() };
        for (index, listener) in listeners.into_iter().enumerate() {
            let own = addresses[index].clone();
            let others = addresses.iter().filter(|other| index > 0 && **other != own).cloned().collect();
            let machine = Machine::new(MachineSetup {
                data: data.node(index as u64 + 1),
                address: own,
                region: region(index).to_owned(),
                zone: zone(index / arguments.regions.len()),
                join: others,
                timing,
                dialer: wan.map_or_else(Dialer::direct, |wan| wan.dialer(region(index), placed.clone())),
                audit: data.audit.clone(),
                telemetry: Arc::clone(telemetry),
            });
            if let Err(failure) = cluster.add(machine, listener, arguments.shards).await {
                cluster.stop().await;
                return Err(failure);
            }
        }
        Ok(cluster)
    }

    async fn add(&mut self, machine: Machine, listener: TcpListener, shards: u32) -> Result<(), Failure> {
        let first = self.machines.is_empty();
        self.machines.push(machine);
        let last = self.machines.len() - 1;
        self.machines[last].start(listener).await?;
        let node = self.machines[last].node();
        if first {
            match node.init(shards, REPLICATION).await {
                Ok(_) | Err(InitError::Member(_)) => return Ok(()),
                Err(error) => return Err(Failure::running(error)),
            }
        }
        let joined = tokio::time::timeout(BOOTSTRAP_TIMEOUT, node.member()).await;
        let member = joined.map_err(|_| {
            Failure::running("a node could not join the cluster; run it with --log info to see why")
        })?;
        match self.machines[0].node().member_now() {
            Some(founder) if founder.cluster != member.cluster => {
                Err(Failure::usage(format!("node {} belongs to another cluster than node 1", member.id)))
            }
            _ => Ok(()),
        }
    }

    /// Forms the cluster, or waits until it is back, and begins to serve clients: those that know the cluster at every machine,
    /// others at the first of each region.
    async fn open(
        &mut self,
        arguments: &DevArguments,
        listen: Vec<SocketAddr>,
    ) -> Result<Arc<ClusterMap>, Failure> {
        let members = join_all(self.machines.iter().map(|machine| machine.node().member())).await;
        let formed = tokio::time::timeout(BOOTSTRAP_TIMEOUT, settle(&members)).await;
        formed.map_err(|_| {
            Failure::running("the cluster was not ready in time; run it with --log info to see why")
        })?;
        let map = Arc::clone(&members[0].map().borrow());
        let shards = map.shards.len() - 1;
        if arguments.shards > 1 && shards != arguments.shards as usize {
            tracing::warn!(
                "--shards {} has no effect: the data has {shards}; `meridian db alter default --spread` changes that",
                arguments.shards
            );
        }
        let secret: Arc<str> = secret(arguments.data.as_deref()).into();
        let mut ports = PortAllocator::new(arguments, listen);
        let mut regions = BTreeSet::new();
        for machine in &mut self.machines {
            let is_first = regions.insert(machine.place.region.clone());
            let mut listen = if is_first { ports.next().await? } else { ListenAddresses::default() };
            listen.named.extend([ports.cluster().await?, ports.replica()]);
            machine.clients = Some(MachineClients {
                is_observed: is_first && regions.len() == 1,
                listen,
                secret: Arc::clone(&secret),
                tokens: [None, None],
            });
            machine.serve().await?;
        }
        Ok(map)
    }

    /// Runs until it is told to stop.
    async fn live(&mut self, data: &DataDirectory, stop: &CancellationToken) -> Result<ServerExit, Failure> {
        let ending = stop.child_token();
        let lives = self.machines.iter_mut().map(|machine| async {
            let end = machine.live(&ending).await;
            // If one cannot go on, none does.
            ending.cancel();
            end
        });
        let ends = join_all(lives).await;
        join_all(self.machines.iter_mut().map(Machine::drain)).await;
        let ends = ends.into_iter().collect::<Result<Vec<ServerExit>, Failure>>()?;
        match ends.into_iter().find(|end| *end != ServerExit::Stop) {
            None => Ok(ServerExit::Stop),
            Some(end) if data.temporary.is_none() => Ok(end),
            Some(_) => {
                let path = data.path.display();
                Err(Failure::running(format!("the disk of {path} is full or has failed")))
            }
        }
    }

    fn greeting(
        &self,
        map: &ClusterMap,
        metrics: Option<SocketAddr>,
        data: &DataDirectory,
        begun: Instant,
    ) -> Result<String, Failure> {
        let shards = map.shards.len() - 1;
        let mut text = format!(
            "meridian: {}, {}, ready after {:.1} s\n\n",
            counted(self.machines.len(), "node"),
            counted(shards, "shard"),
            begun.elapsed().as_secs_f64()
        );
        let served =
            || self.machines.iter().filter_map(|machine| Some((machine, machine.client_addresses()?)));
        for (machine, (redis, http)) in served() {
            let redis: Vec<String> = redis.iter().map(ToString::to_string).collect();
            let region = &machine.place.region;
            text += &format!("  clients   {}  http://{http}  {region}\n", redis.join("  "));
        }
        if let Some(address) = self.machines.first().and_then(Machine::cluster_address) {
            text += &format!("  cluster   {address}  for clients that know Redis Cluster\n");
        }
        if let Some(address) = metrics {
            text += &format!("  metrics   http://{address}/metrics\n");
        }
        for (node, machine) in map.nodes.values().zip(&self.machines) {
            text += &format!("  node {:<4} {}  {}\n", node.id.0, machine.place.address, node.region);
        }
        let kept = if data.temporary.is_some() { "  (removed at the end; --data DIR keeps it)" } else { "" };
        text += &format!("  data      {}{kept}\n\n", data.path.display());
        let (first, (redis, http)) = served().next().ok_or_else(|| Failure::running("there is no proxy"))?;
        text += &format!("  try       redis-cli -p {} set greeting hello\n", redis[0].port());
        let address = match first.place.address.as_str() {
            process::DEFAULT_ADDRESS => String::new(),
            other => format!(" --address {other}"),
        };
        text += &format!("            {} status{address}\n", process::program());
        let tokens = first.clients.as_ref().map(|clients| clients.tokens.clone()).unwrap_or_default();
        Ok(text + "\n" + &rest::environment(&tokens, redis[0], http))
    }

    async fn stop(mut self) {
        // Nobody is left to hand anything over to.
        join_all(self.machines.iter_mut().map(Machine::halt)).await;
    }
}

/// A listener for a node. The first is where `meridian status` looks by default, if that port is free.
async fn listen(is_first: bool) -> Result<TcpListener, Failure> {
    if is_first && let Ok(listener) = TcpListener::bind(process::DEFAULT_ADDRESS).await {
        return Ok(listener);
    }
    process::listen(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).await
}

/// So many of what is called so.
fn counted(count: usize, name: &str) -> String {
    format!("{count} {name}{}", if count == 1 { "" } else { "s" })
}

/// Zones are called a, b, c, …
fn zone(number: usize) -> String {
    let letter = u8::try_from(number).ok().and_then(|number| b'a'.checked_add(number)).unwrap_or(b'z');
    char::from(letter).to_string()
}
