//! Checks that the nodes see the address of each client, and not that of the balancer.

use std::{
    collections::BTreeSet,
    fs,
    net::{IpAddr, SocketAddr},
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use meridian_testkit::{Client, External, Value};

use super::{HTTP_PORT, OWN_NODES, REDIS_PORT, STRANGER_HOST, Site};
use crate::WITHIN;

/// The longest delay of a login.
const THROTTLE_DELAY: Duration = Duration::from_secs(1);
/// So many failed logins at one node lead to that delay, with some to spare.
const GUESSES_PER_NODE: usize = 14;
/// So many failed logins are not delayed.
const FREE_FAILURES: usize = 3;

pub(super) fn are_those_of_the_clients(site: &Site) -> Result<()> {
    in_the_client_list(site).context("CLIENT LIST")?;
    in_the_allow_list(site).context("the allow-list")?;
    in_login_throttling(site).context("login throttling")?;
    in_the_audit_log(site).context("the audit log")
}

fn in_the_client_list(site: &Site) -> Result<()> {
    let own = site.application.ip;
    let connections = site.application.describe_connections()?;
    ensure!(connections.iter().all(|connection| connection.client == own), "{connections:?}");
    let list = site.application.redis_client(site.balancer.address(REDIS_PORT))?.call(&["CLIENT", "LIST"])?;
    let list = list.as_str().context("the reply is no text")?;
    ensure!(list.lines().all(|line| line.contains(&format!(" addr={own}:"))), "{list}");
    Ok(())
}

/// The application is served, so its address is allowed. The stranger is not, even if it claims that address.
fn in_the_allow_list(site: &Site) -> Result<()> {
    let (user, password) = site.application.credentials()?;
    let redis = log_in_as_stranger(site, user, password)?;
    ensure!(redis.contains("NOPERM"), "{redis}");
    let url = format!("http://{}/get/a?_token={}", site.balancer.address(HTTP_PORT), site.application.token);
    let claim = format!("X-Forwarded-For: {}", site.application.ip);
    let http = as_stranger(site, "curl", &["--include", "--noproxy", "*", "--header", &claim, &url])?;
    ensure!(http.starts_with("HTTP/1.1 403 ") && http.contains("NOPERM"), "{http}");
    Ok(())
}

/// Wrong passwords from the test's address delay its logins, but not those of the stranger.
fn in_login_throttling(site: &Site) -> Result<()> {
    let began = Instant::now();
    let mut guessers = Vec::new();
    for guess in 0..GUESSES_PER_NODE * OWN_NODES.len() {
        let mut guesser = Client::connect(site.balancer.address(REDIS_PORT), WITHIN)?;
        guesser.send(&["AUTH", "guessed", &format!("wrong-{guess}")])?;
        guessers.push(guesser);
    }
    for mut guesser in guessers {
        let reply = guesser.read()?;
        // The guesses that find the queue of their address full are refused unchecked.
        let is_refusal = |text: &str| text.starts_with("WRONGPASS") || text.contains("max failed logins");
        ensure!(matches!(&reply, Value::Error(text) if is_refusal(text)), "{reply:?}");
    }
    ensure!(began.elapsed() >= THROTTLE_DELAY, "the guesses were not delayed");

    // A busy machine may delay some attempts, but throttling would delay all of them.
    for attempt in 0..FREE_FAILURES {
        let began = Instant::now();
        log_in_as_stranger(site, "mistyped", &format!("wrong-{attempt}"))?;
        if began.elapsed() < THROTTLE_DELAY {
            return Ok(());
        }
    }
    bail!("the stranger is delayed for the failures of another client")
}

/// The failed logins of both clients are on disk, because a record is written before the reply.
fn in_the_audit_log(site: &Site) -> Result<()> {
    let mut sources = BTreeSet::<IpAddr>::new();
    for node in site.cluster.nodes() {
        let log = fs::read_to_string(node.data().join("audit.log"))?;
        for line in log.lines().filter(|line| line.contains(r#""via":"redis""#)) {
            let record: serde_json::Value = serde_json::from_str(line)?;
            sources.insert(record["from"].as_str().context("no address")?.parse::<SocketAddr>()?.ip());
        }
    }
    let clients = BTreeSet::from([site.application.ip, site.network.address(STRANGER_HOST)]);
    ensure!(sources == clients, "{sources:?} instead of {clients:?}");
    Ok(())
}

fn log_in_as_stranger(site: &Site, user: &str, password: &str) -> Result<String> {
    let url = format!("redis://{}", site.balancer.address(REDIS_PORT));
    as_stranger(site, "redis-cli", &["-u", &url, "AUTH", user, password])
}

/// Runs a client on a host that the database does not allow, and returns its output.
fn as_stranger(site: &Site, program: &str, arguments: &[&str]) -> Result<String> {
    External::start(site.network.command(STRANGER_HOST, Path::new(program)).args(arguments))?.finish(WITHIN)
}
