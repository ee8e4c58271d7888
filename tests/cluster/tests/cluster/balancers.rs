//! The load balancer configurations of `deploy/`, in the real programs, between an application and failing nodes.
//!
//! Every node, the balancer and a second client have a network namespace each, and so an address of their own.

mod addresses;
mod application;
mod balancer;

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, Network, Setup, client_folder, within};

use crate::{WITHIN, clients::missing};
use application::Application;
use balancer::{Balancer, Program};

/// The nodes are in these regions in turn, as in the shipped files.
const REGIONS: [&str; 3] = ["fra", "ams", "lon"];
const NODES: usize = 5;
/// The nodes in the balancer's region.
const OWN_NODES: [usize; 2] = [0, 3];
/// The hosts of the network that follow the nodes.
const BALANCER_HOST: usize = NODES;
const STRANGER_HOST: usize = NODES + 1;
const REDIS_PORT: u16 = 6379;
const HTTP_PORT: u16 = 8079;
const METRICS_PORT: u16 = 7490;
/// The longest time for which `XREAD` blocks over HTTP.
const BLOCK_MAX: Duration = Duration::from_secs(10);

/// A cluster behind a balancer, and an application that writes through the balancer all the time.
struct Site<'a> {
    cluster: &'a mut Cluster,
    network: &'a Network,
    balancer: &'a Balancer,
    application: Application,
}

#[test]
fn haproxy_keeps_an_application_up() -> Result<()> {
    behind(Program::Haproxy, "2s", |site| {
        site.expect_traffic_only_in_own_region()?;
        addresses::are_those_of_the_clients(site)?;
        OWN_NODES.into_iter().try_for_each(|node| site.restart(node))?;
        let killed = site.kill_a_node_under_a_request()?;
        site.start(killed)?;
        site.silence_own_region()
    })
}

#[test]
fn nginx_keeps_an_application_up() -> Result<()> {
    behind(Program::Nginx, "500ms", |site| {
        site.expect_traffic_only_in_own_region()?;
        addresses::are_those_of_the_clients(site)?;
        OWN_NODES.into_iter().try_for_each(|node| site.restart(node))?;
        site.kill_a_node_under_a_request()?;
        site.application.during_fault(|| {
            OWN_NODES.into_iter().for_each(|node| site.cluster.node(node).kill());
            Ok(())
        })
    })
}

/// Runs a scenario on nodes with this `shutdown_delay`.
fn behind(
    program: Program,
    shutdown_delay: &str,
    scenario: impl FnOnce(&mut Site) -> Result<()>,
) -> Result<()> {
    let Some(path) = program.find() else { return missing(program.name()) };
    if !client_folder()?.join("node/node_modules").exists() {
        return missing("@vercel/kv");
    }
    let Some(network) = Network::new(STRANGER_HOST + 1)?.map(Arc::new) else { return Ok(()) };
    let setup = Setup::new(NODES)
        .regions(&REGIONS)
        .network(&network)
        .setting(&format!("http_listen = \"0.0.0.0:{HTTP_PORT}\""))
        .setting(&format!("metrics_listen = \"0.0.0.0:{METRICS_PORT}\""))
        .setting(&format!("proxy_protocol_from = [\"{}\"]", network.address(BALANCER_HOST)))
        .setting(&format!("shutdown_delay = \"{shutdown_delay}\""))
        // A busy machine must not turn a slow election into an error.
        .setting("command_timeout = \"30s\"");
    setup.run(|cluster| {
        let balancer = Balancer::start(program, &path, &network, cluster)?;
        let outcome = Application::start(cluster, &balancer).and_then(|application| {
            let mut site = Site { cluster, network: &network, balancer: &balancer, application };
            scenario(&mut site)?;
            site.application.finish()
        });
        let log = balancer.log()?;
        outcome.with_context(|| format!("the log of {}:\n{log}", program.name()))
    });
    Ok(())
}

impl Site<'_> {
    /// Waits until the own nodes, and no others, get a series of connections long enough to reach every node in turn.
    fn expect_traffic_only_in_own_region(&self) -> Result<()> {
        let mut own = OWN_NODES.map(|node| self.network.address(node)).to_vec();
        own.sort();
        within(WITHIN, "traffic only in the balancer's region", || {
            let series = (0..2 * NODES).map(|_| self.application.describe_connections());
            let series = match series.collect::<Result<Vec<_>>>() {
                Ok(series) => series,
                Err(error) => return Some(Err(error)),
            };
            let mut nodes: Vec<_> = series.iter().flatten().map(|connection| connection.node).collect();
            nodes.sort();
            nodes.dedup();
            (nodes == own).then_some(Ok(()))
        })?
    }

    /// One step of a rolling restart.
    fn restart(&mut self, node: usize) -> Result<()> {
        let exit = self.cluster.node(node).stop(WITHIN)?;
        ensure!(exit.code == Some(0), "node {node} exited with {:?}", exit.code);
        self.start(node)
    }

    /// Starts a node of the balancer's region, and waits until the balancer uses it again.
    fn start(&mut self, node: usize) -> Result<()> {
        self.cluster.start_node(node)?;
        self.cluster.wait_ready()?;
        self.expect_traffic_only_in_own_region()?;
        self.application.expect_progress()
    }

    /// Kills the node that is executing a `GET` request, which the balancer must not resend. Returns that node.
    fn kill_a_node_under_a_request(&mut self) -> Result<usize> {
        let mut client = self.application.http_client(self.balancer.address(HTTP_PORT))?;
        let sent = Instant::now();
        client.send("GET", &format!("/xread/block/{}/streams/nothing/$", BLOCK_MAX.as_millis()), &[], "")?;
        let node = within(WITHIN, "a node with a blocked request", || self.blocked_node().transpose())??;
        self.application.during_fault(|| {
            self.cluster.node(node).kill();
            Ok(())
        })?;
        let was_in_flight = sent.elapsed() < BLOCK_MAX;
        match client.line() {
            Ok(status) => ensure!(status.contains(" 502 ") || !was_in_flight, "resent: {status}"),
            // A TCP balancer closes the connection.
            Err(error) => {
                let kind = error.downcast_ref().map(io::Error::kind);
                ensure!(kind.is_none_or(|kind| kind == io::ErrorKind::ConnectionReset), "{error}");
            }
        }
        Ok(node)
    }

    fn blocked_node(&self) -> Result<Option<usize>> {
        for (node, address) in self.cluster.client_addresses().into_iter().enumerate() {
            let clients = self.application.redis_client(address)?.call(&["CLIENT", "LIST"])?;
            if clients.as_str().context("CLIENT LIST is no text")?.contains(" cmd=xread ") {
                return Ok(Some(node));
            }
        }
        Ok(None)
    }

    /// Loses the balancer's region as in a power cut: no packet tells the balancer that its connections are gone.
    fn silence_own_region(&mut self) -> Result<()> {
        self.application.during_fault(|| {
            for node in OWN_NODES {
                self.network.cut(node, BALANCER_HOST)?;
                self.cluster.node(node).kill();
            }
            Ok(())
        })
    }
}
