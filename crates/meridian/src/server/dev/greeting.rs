//! Formats the text with which `meridian dev` announces its addresses and tokens.

use std::{
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Instant,
};

use meridian_admin::credentials::ClientEnvironment;
use meridian_dev::{DataDirectory, DevMachine};
use meridian_topology::ClusterMap;
use meridian_topology::units::counted;

use crate::{failure::Failure, process};

/// The text for a cluster that is ready, and whose start began at `begun`.
pub(super) fn greeting(
    machines: &[DevMachine],
    map: &ClusterMap,
    metrics: Option<SocketAddr>,
    data: &DataDirectory,
    begun: Instant,
) -> Result<String, Failure> {
    let shards = map.shards.len() - 1;
    let mut text = format!(
        "meridian: {}, {}, ready after {:.1} s\n\n",
        counted(machines.len(), "node"),
        counted(shards, "shard"),
        begun.elapsed().as_secs_f64()
    );
    let served = || machines.iter().filter_map(|machine| Some((machine, machine.client_addresses()?)));
    for (machine, (redis, http)) in served() {
        let redis: Vec<String> = redis.iter().map(ToString::to_string).collect();
        let region = machine.region();
        text += &format!("  clients   {}  http://{http}  {region}\n", redis.join("  "));
    }
    if let Some(address) = machines.first().and_then(DevMachine::cluster_address) {
        text += &format!("  cluster   {address}  for Redis Cluster clients\n");
    }
    let sentinels: Vec<String> =
        machines.iter().filter_map(DevMachine::sentinel_address).map(|address| address.to_string()).collect();
    if !sentinels.is_empty() {
        text += &format!("  sentinels {}  master name: default\n", sentinels.join("  "));
    }
    let (first, (redis, http)) = served().next().ok_or_else(|| Failure::running("there is no proxy"))?;
    let tokens = first.tokens();
    text += &format!("  console   {}\n", console_url(tokens[0].as_deref(), http));
    if let Some(address) = metrics {
        text += &format!("  metrics   http://{address}/metrics\n");
    }
    for (node, machine) in map.nodes.values().zip(machines) {
        text += &format!("  node {:<4} {}  {}\n", node.id.0, machine.address(), node.region);
    }
    let kept = if data.is_temporary() { "  (deleted on exit; --data DIR keeps it)" } else { "" };
    text += &format!("  data      {}{kept}\n\n", data.path().display());
    text += &format!("  try       redis-cli -p {} set greeting hello\n", redis[0].port());
    let address = match first.address() {
        // A profile in the shell would lead a command without an address elsewhere.
        process::DEFAULT_ADDRESS if std::env::var_os("MERIDIAN_PROFILE").is_none() => String::new(),
        other => format!(" --address {other}"),
    };
    text += &format!("            {} status{address}\n", process::program());
    Ok(text + "\n" + &environment(&tokens, redis[0], http))
}

/// Formats the environment variables for clients, one per line. `clients` and `http` are the Redis and HTTP listen
/// addresses.
fn environment(tokens: &[Option<String>; 2], clients: SocketAddr, http: SocketAddr) -> String {
    let [all, reads] = tokens;
    let redis = format!("redis://{}", reachable(clients));
    let rest = format!("http://{}", reachable(http));
    ClientEnvironment {
        redis_url: Some(&redis),
        rest_url: Some(&rest),
        token: all.as_deref(),
        read_only_token: reads.as_deref(),
    }
    .to_dotenv()
}

/// The URL that opens the console and logs in. The token is in the fragment, which a browser does not send.
fn console_url(token: Option<&str>, http: SocketAddr) -> String {
    let encoded = |token| percent_encoding::utf8_percent_encode(token, percent_encoding::NON_ALPHANUMERIC);
    let login = token.map(|token| format!("#token={}", encoded(token))).unwrap_or_default();
    format!("http://{}/console/{login}", reachable(http))
}

/// Replaces a wildcard address with loopback, so that a local client can connect to it.
fn reachable(mut listened: SocketAddr) -> SocketAddr {
    if listened.ip().is_unspecified() {
        listened.set_ip(if listened.is_ipv4() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }
    listened
}
