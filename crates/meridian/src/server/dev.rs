//! `meridian dev`: runs a whole cluster in one process, with real Raft groups, logs and connections.

mod greeting;

use meridian_topology::units::ByteSize;
use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::Instant,
};

use meridian_dev::{DataDirectory, DevCluster, DevError, DevOptions};
use meridian_process::logging;
use meridian_server::{
    ServerExit, sockets,
    wan::{KNOWN, Wan},
};
use meridian_telemetry::Telemetry;

use crate::{
    config::{self, CLIENT_PORT, LogFormat, log_filter},
    failure::Failure,
    output,
    server::run::run_server,
    signals,
};

use greeting::greeting;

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
    /// Port of the first node for Sentinel clients, such as 26379; 0 picks a free port. The other nodes use the following
    /// ports. Sentinels are off by default
    #[arg(long, value_name = "PORT")]
    sentinel_port: Option<u16>,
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
    /// commands whose keys are on different shards are slower
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: u32,
    /// Memory for the data, which the nodes divide. Keys beyond it are kept on disk [default: up to two thirds of the machine's
    /// memory]
    #[arg(long, value_name = "SIZE", value_parser = cache_size)]
    cache: Option<u64>,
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

impl DevArguments {
    fn options(&self) -> DevOptions {
        DevOptions {
            data: self.data.clone(),
            nodes: self.nodes,
            regions: self.regions.clone(),
            shards: self.shards,
            cache_bytes: self.cache,
            http_port: self.http_port,
            cluster_port: self.cluster_port,
            sentinel_port: self.sentinel_port,
        }
    }
}

fn cache_size(text: &str) -> Result<u64, String> {
    let size: ByteSize = text.parse()?;
    if size.0 >= config::CACHE_BYTES_MIN {
        Ok(size.0)
    } else {
        Err("write at least 1MB, with a unit".to_owned())
    }
}

fn ip(text: &str) -> Result<IpAddr, String> {
    let address = text.trim().trim_start_matches('[').trim_end_matches(']').parse();
    address.map_err(|_| "write an IP address, like 0.0.0.0, and set the port with --port".to_owned())
}

/// Runs the cluster until a signal ends it.
pub(crate) fn run(arguments: &DevArguments) -> Result<(), Failure> {
    logging::begin(arguments.log_format.into(), &arguments.log, "warn")?;
    for variable in config::variables_of_start(&["log", "log_format", "metrics_listen"]) {
        tracing::warn!(
            "{variable} has no effect: it is a setting of `meridian start`, not of `meridian dev`"
        );
    }
    let wan = arguments.wan.as_deref().map(|table| Wan::parse(table, &arguments.regions)).transpose()?;
    if arguments.regions.iter().any(|name| name.trim().is_empty()) {
        return Err(Failure::usage("--regions: a name is empty"));
    }
    let options = arguments.options();
    run_server(0, async |stop| {
        signals::stop_with_terminal(stop.clone()).map_err(Failure::running)?;
        let begun = Instant::now();
        let data = DataDirectory::open(&options)?;
        // Check the client port first, to fail before anything has started if it is in use.
        let listen = arguments.bind.iter().map(|ip| SocketAddr::new(*ip, arguments.port));
        let listen = sockets::available(&listen.collect::<Vec<_>>()).await;
        let listen = listen.map_err(|source| DevError::Port { source, flag: "--port" })?;
        let telemetry = Telemetry::new(true, stop.clone());
        let metrics = match (arguments.metrics_port, arguments.metrics_listen.as_deref()) {
            (Some(port), _) => Some(SocketAddr::new(listen[0].ip(), port)),
            (None, None | Some("")) => None,
            (None, Some(address)) => {
                sockets::resolve("MERIDIAN_METRICS_LISTEN", address).await?.first().copied()
            }
        };
        let metrics = match metrics {
            Some(address) => {
                let listener = sockets::listen(address).await;
                let advised = listener.map_err(|source| DevError::Port { source, flag: "--metrics-port" });
                Some(telemetry.serve(advised?).map_err(Failure::running)?)
            }
            None => None,
        };
        let mut cluster = DevCluster::start(&options, &data, wan.as_ref(), &telemetry).await?;
        let serve = async {
            data.open_audit_log().await?;
            let Some(map) = stop.run_until_cancelled(cluster.open(&options, listen)).await else {
                return Ok(ServerExit::Stop);
            };
            output::print(&greeting(cluster.machines(), &*map?, metrics, &data, begun)?)?;
            Ok(cluster.live(&data, &stop).await?)
        };
        let result = serve.await;
        cluster.stop().await;
        data.audit.flush().await;
        result
    })
}
