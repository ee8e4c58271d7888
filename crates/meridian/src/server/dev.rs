//! `meridian dev`: runs a whole cluster in one process, with real Raft groups, logs and connections.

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

use machine::{DevMachine, MachineClients, MachineSetup};
use ports::PortAllocator;
use secret::secret;
use settle::settle;

/// How long the cluster may take to form.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of voters per shard.
const REPLICATION: u32 = 3;
/// The maximum size of an audit log file.
const AUDIT_LOG_BYTES: u64 = 64 << 20;

#[derive(Debug, clap::Args)]
pub(crate) struct DevArguments {
    /// Redis port of the first region; 0 picks a free port. The other regions use the following ports, or free ones if
    /// those are in use
    #[arg(long, default_value_t = CLIENT_PORT)]
    port: u16,
    /// IP addresses to listen on for clients, such as 0.0.0.0 for all interfaces. There is no password: anyone who can
    /// connect can read and write
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', default_values = ["127.0.0.1", "::1"], value_parser = ip)]
    bind: Vec<IpAddr>,
    /// HTTP port of the first region, on the first --bind address; 0 picks a free port. The other regions use the
    /// following ports [default: 8079, or a free port if that is in use]
    #[arg(long, value_name = "PORT")]
    http_port: Option<u16>,
    /// Port of the first node for Redis Cluster clients; 0 picks a free port. The other nodes use the following ports
    /// [default: 7000, or a free port if that is in use]
    #[arg(long, value_name = "PORT")]
    cluster_port: Option<u16>,
    /// Port for Prometheus (/metrics) and health checks (/healthz, /readyz), on the first --bind address; 0 picks a
    /// free port. Metrics are off by default, or at the address in MERIDIAN_METRICS_LISTEN
    #[arg(long, value_name = "PORT")]
    metrics_port: Option<u16>,
    /// The images set this for their health check. `--metrics-port` overrides it.
    #[arg(long, hide = true, env = "MERIDIAN_METRICS_LISTEN", value_parser = config::metrics_address)]
    metrics_listen: Option<String>,
    /// Keep the data in this directory, and reuse it on the next start. By default, the data is deleted on exit
    #[arg(long, value_name = "DIR", value_parser = config::directory)]
    data: Option<PathBuf>,
    /// Number of nodes, spread over the regions
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=31))]
    nodes: u64,
    /// Names of the regions. Each region gets its own client ports
    #[arg(long, value_delimiter = ',', value_name = "NAME,…", default_values = ["us-east", "us-west", "eu-west"])]
    regions: Vec<String>,
    /// Initial number of shards; change it later with `meridian db alter default --spread`. With more than one,
    /// commands whose keys are on different shards are rejected
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: u32,
    /// Emulate the round-trip times between regions. Times for well-known regions are built in; give others as
    /// a:b=80ms,… or in a TOML file with lines like "a:b" = "80ms"
    #[arg(long, value_name = "TABLE", num_args = 0..=1, default_missing_value = KNOWN)]
    wan: Option<String>,
    /// Log level: error, warn, info, debug, trace or off. Modules can have their own level, as in
    /// info,meridian_raft=debug
    #[arg(long, value_name = "LEVEL", default_value = "warn", env = "MERIDIAN_LOG", hide_env = true, value_parser = log_filter)]
    log: String,
    /// Log format
    #[arg(long, value_name = "FORMAT", default_value = "text", env = "MERIDIAN_LOG_FORMAT", hide_env = true)]
    log_format: LogFormat,
}

fn ip(text: &str) -> Result<IpAddr, String> {
    let address = text.trim().trim_start_matches('[').trim_end_matches(']').parse();
    address.map_err(|_| "write an IP address, like 0.0.0.0, and set the port with --port".to_owned())
}

/// Runs the cluster until a signal ends it.
pub(crate) fn run(arguments: &DevArguments) -> Result<(), Failure> {
    logging::begin(arguments.log_format, &arguments.log, "warn")?;
    for variable in config::variables_of_start(&["log", "log_format", "metrics_listen"]) {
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
        // Check the client port first, to fail before anything has started if it is in use.
        let listen = arguments.bind.iter().map(|ip| SocketAddr::new(*ip, arguments.port));
        let listen = process::available(&listen.collect::<Vec<_>>()).await;
        let listen = listen.map_err(|failure| failure.with_advice("choose another port with --port"))?;
        let telemetry = Telemetry::new(true, stop.clone());
        let metrics = match (arguments.metrics_port, arguments.metrics_listen.as_deref()) {
            (Some(port), _) => Some(SocketAddr::new(listen[0].ip(), port)),
            (None, None | Some("")) => None,
            (None, Some(address)) => {
                process::resolve("MERIDIAN_METRICS_LISTEN", address).await?.first().copied()
            }
        };
        let metrics = match metrics {
            Some(address) => {
                let listener = process::listen(address).await;
                let advised = listener
                    .map_err(|failure| failure.with_advice("choose another port with --metrics-port"));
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

/// The directory that holds the data of all nodes.
struct DataDirectory {
    path: PathBuf,
    /// Set if the directory is temporary. Dropping it deletes the directory.
    temporary: Option<tempfile::TempDir>,
    /// Disabled if the directory is temporary.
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
                "--data: {name} contains other files, not data of `meridian dev`; use an empty or new directory"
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

/// The emulated machines that make up the cluster.
struct DevCluster {
    machines: Vec<DevMachine>,
}

impl DevCluster {
    /// Starts the nodes in order. The first bootstraps the cluster and the others join it, unless they are members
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
            let machine = DevMachine::new(MachineSetup {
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

    async fn add(&mut self, machine: DevMachine, listener: TcpListener, shards: u32) -> Result<(), Failure> {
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
            Some(founder) if founder.cluster != member.cluster => Err(Failure::usage(format!(
                "node {} belongs to another cluster, not to that of node 1",
                member.id
            ))),
            _ => Ok(()),
        }
    }

    /// Waits until the cluster has formed or recovered, then starts the proxies. Every machine serves Redis Cluster
    /// clients, and the first of each region also serves plain Redis and HTTP clients.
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
                "--shards {} has no effect: the existing cluster has {shards}; change that with `meridian db alter default --spread`",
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

    /// Runs until `stop` is cancelled or a machine cannot continue, then drains the clients.
    async fn live(&mut self, data: &DataDirectory, stop: &CancellationToken) -> Result<ServerExit, Failure> {
        let ending = stop.child_token();
        let lives = self.machines.iter_mut().map(|machine| async {
            let end = machine.live(&ending).await;
            // When one machine exits, all others stop too.
            ending.cancel();
            end
        });
        let ends = join_all(lives).await;
        join_all(self.machines.iter_mut().map(DevMachine::drain)).await;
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
        if let Some(address) = self.machines.first().and_then(DevMachine::cluster_address) {
            text += &format!("  cluster   {address}  for Redis Cluster clients\n");
        }
        let (first, (redis, http)) = served().next().ok_or_else(|| Failure::running("there is no proxy"))?;
        let tokens = first.clients.as_ref().map(|clients| clients.tokens.clone()).unwrap_or_default();
        text += &format!("  console   {}\n", rest::console_url(tokens[0].as_deref(), http));
        if let Some(address) = metrics {
            text += &format!("  metrics   http://{address}/metrics\n");
        }
        for (node, machine) in map.nodes.values().zip(&self.machines) {
            text += &format!("  node {:<4} {}  {}\n", node.id.0, machine.place.address, node.region);
        }
        let kept = if data.temporary.is_some() { "  (deleted on exit; --data DIR keeps it)" } else { "" };
        text += &format!("  data      {}{kept}\n\n", data.path.display());
        text += &format!("  try       redis-cli -p {} set greeting hello\n", redis[0].port());
        let address = match first.place.address.as_str() {
            process::DEFAULT_ADDRESS => String::new(),
            other => format!(" --address {other}"),
        };
        text += &format!("            {} status{address}\n", process::program());
        Ok(text + "\n" + &rest::environment(&tokens, redis[0], http))
    }

    async fn stop(mut self) {
        // All nodes stop together, so leadership transfers would be pointless.
        join_all(self.machines.iter_mut().map(DevMachine::halt)).await;
    }
}

/// Binds a node's listener. The first node gets the default address of `meridian status`, if that port is free.
async fn listen(is_first: bool) -> Result<TcpListener, Failure> {
    if is_first && let Ok(listener) = TcpListener::bind(process::DEFAULT_ADDRESS).await {
        return Ok(listener);
    }
    process::listen(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).await
}

/// Formats a count with its noun, such as `1 node` or `3 nodes`.
fn counted(count: usize, name: &str) -> String {
    format!("{count} {name}{}", if count == 1 { "" } else { "s" })
}

/// The name of a zone by its index: a, b, c, …
fn zone(number: usize) -> String {
    let letter = u8::try_from(number).ok().and_then(|number| b'a'.checked_add(number)).unwrap_or(b'z');
    char::from(letter).to_string()
}
