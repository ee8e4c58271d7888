//! The load balancer configurations of `deploy/`, in the real programs, between an application and failing nodes.
//!
//! Every node, the balancer and a second client have a network namespace each, and so an address of their own.

mod addresses;
mod application;
mod balancer;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    process::Command,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use meridian_testkit::{Cluster, Network, Setup, binary, client_folder, within};

use crate::{WITHIN, clients::missing};
use application::Application;
use balancer::{Balancer, Program};

/// The nodes are in these regions in turn, as in the shipped files.
const REGIONS: [&str; 3] = ["fra", "ams", "lon"];
const NODES: usize = 5;
/// The nodes in the balancer's region.
const OWN_NODES: [usize; 2] = [0, 3];
const OTHER_NODES: [usize; 3] = [1, 2, 4];
/// The hosts of the network that follow the nodes.
const BALANCER_HOST: usize = NODES;
const STRANGER_HOST: usize = NODES + 1;
const REDIS_PORT: u16 = 6379;
const HTTP_PORT: u16 = 8079;
const METRICS_PORT: u16 = 7490;
/// The meta group, the shard of the database `default`, and that of the application's database.
const SHARDS: usize = 3;
/// A replica that is fewer entries behind has caught up with the application's writes.
const LAG_MAX: u64 = 100;
/// The longest time for which `XREAD` blocks over HTTP.
const BLOCK_MAX: Duration = Duration::from_secs(10);

/// A cluster behind a balancer, and an application that writes through the balancer all the time.
struct Site<'a> {
    cluster: &'a mut Cluster,
    network: &'a Network,
    balancer: &'a Balancer,
    application: Application,
}

/// Otherwise a node that was cut off could apply a write after the client has resent it and continued.
#[test]
fn haproxy_gives_up_on_a_node_only_after_its_commands_have_timed_out() -> Result<()> {
    let seconds = |text: &str| text.trim_matches('"').strip_suffix('s')?.parse::<u64>().ok();
    let settings = String::from_utf8(Command::new(binary()?).args(["config", "print"]).output()?.stdout)?;
    let timeout = settings.lines().find_map(|line| seconds(line.strip_prefix("command_timeout = ")?));
    let timeout = timeout.context("command_timeout")?;
    for file in [
        include_str!("../../../../deploy/haproxy/haproxy.cfg"),
        include_str!("../../../../deploy/compose-ha/haproxy.cfg"),
    ] {
        for server in file.lines().filter(|line| line.trim_start().starts_with("server ")) {
            let limit =
                server.split_whitespace().skip_while(|word| *word != "tcp-ut").nth(1).and_then(seconds);
            ensure!(limit >= Some(timeout + 2), "{server}");
        }
    }
    Ok(())
}

#[test]
fn haproxy_hides_a_rolling_restart() -> Result<()> {
    behind(Program::Haproxy, "1500ms", |site| {
        addresses::are_those_of_the_clients(site)?;
        (0..NODES).try_for_each(|node| site.restart(node))?;
        site.application.finish()?;
        site.partition()
    })
}

#[test]
fn haproxy_survives_the_loss_of_any_node_and_of_its_region() -> Result<()> {
    behind(Program::Haproxy, "0s", |site| {
        let killed = site.kill_a_node_under_a_request()?;
        site.start(killed)?;
        for node in (0..NODES).filter(|node| *node != killed) {
            site.kill(node)?;
            site.start(node)?;
        }
        site.silence_own_region()?;
        site.expect_traffic_only_at(&OTHER_NODES)?;
        site.application.finish()
    })
}

#[test]
fn nginx_hides_restarts_and_survives_the_loss_of_its_region() -> Result<()> {
    behind(Program::Nginx, "500ms", |site| {
        addresses::are_those_of_the_clients(site)?;
        OWN_NODES.into_iter().try_for_each(|node| site.restart(node))?;
        let killed = site.kill_a_node_under_a_request()?;
        OWN_NODES.into_iter().filter(|node| *node != killed).try_for_each(|node| site.kill(node))?;
        site.expect_traffic_only_at(&OTHER_NODES)?;
        site.application.finish()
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
            site.expect_normal_service()?;
            scenario(&mut site)
        });
        let log = balancer.log()?;
        outcome.with_context(|| format!("the log of {}:\n{log}", program.name()))
    });
    Ok(())
}

impl Site<'_> {
    /// Waits until these nodes, and no others, get new connections.
    fn expect_traffic_only_at(&self, nodes: &[usize]) -> Result<()> {
        let expected: BTreeSet<_> = nodes.iter().map(|node| self.network.address(*node)).collect();
        let mut reached = Default::default();
        let outcome = within(WITHIN, "the expected nodes", || match self.reached_nodes() {
            Ok(nodes) => {
                reached = nodes;
                reached.iter().all(|reached| *reached == expected).then_some(Ok(()))
            }
            Err(error) => Some(Err(error)),
        });
        outcome.with_context(|| format!("Redis and HTTP clients reach {reached:?}, not {expected:?}"))?
    }

    /// The nodes that Redis clients and HTTP clients reach in a series of connections.
    fn reached_nodes(&self) -> Result<[BTreeSet<IpAddr>; 2]> {
        let mut reached = [BTreeSet::new(), BTreeSet::new()];
        for _ in 0..NODES {
            for (nodes, connection) in reached.iter_mut().zip(self.application.describe_connections()?) {
                nodes.insert(connection.node);
            }
        }
        Ok(reached)
    }

    /// One step of a rolling restart.
    fn restart(&mut self, node: usize) -> Result<()> {
        let exit = self.cluster.node(node).stop(WITHIN)?;
        ensure!(exit.code == Some(0), "node {node} exited with {:?}", exit.code);
        self.start(node)
    }

    fn start(&mut self, node: usize) -> Result<()> {
        self.cluster.start_node(node)?;
        self.expect_normal_service()
    }

    /// Waits until the cluster is complete, and the balancer uses exactly the nodes of its region.
    fn expect_normal_service(&mut self) -> Result<()> {
        let mut last = anyhow!("nothing was asked");
        within(WITHIN, "a complete cluster", || self.check_complete().map_err(|error| last = error).ok())
            .with_context(|| format!("{last:#}"))?;
        self.expect_traffic_only_at(&OWN_NODES)?;
        self.application.expect_progress()
    }

    /// Checks that all nodes are up, and that every shard has a leader and would survive the loss of any region.
    fn check_complete(&self) -> Result<()> {
        let status = self.cluster.status(OTHER_NODES[0])?;
        let mut region_of = BTreeMap::new();
        for (index, node) in self.cluster.nodes().iter().enumerate() {
            let Some((id, true)) = status.node(&node.listen().to_string()) else {
                bail!("node {index} is down")
            };
            region_of.insert(id, REGIONS[index % REGIONS.len()]);
        }
        let shards = status.shards()?;
        ensure!(shards.len() == SHARDS, "{} shards", shards.len());
        for shard in shards {
            ensure!(shard.leader.is_some(), "shard {} has no leader", shard.id);
            let caught_up = shard.voters.iter().filter(|(_, lag)| lag.is_some_and(|lag| lag < LAG_MAX));
            let regions: Vec<_> = caught_up.map(|(id, _)| region_of.get(id)).collect();
            for lost in &REGIONS {
                let left = regions.iter().filter(|region| **region != Some(lost)).count();
                ensure!(2 * left > shard.voters.len(), "shard {} needs {lost}: {:?}", shard.id, shard.voters);
            }
        }
        Ok(())
    }

    /// A node of another region has no clients, so its death must not disturb any request.
    fn kill(&mut self, node: usize) -> Result<()> {
        if OTHER_NODES.contains(&node) {
            self.cluster.node(node).kill();
            return self.application.expect_progress();
        }
        self.application.during_fault(|| {
            self.cluster.node(node).kill();
            Ok(())
        })
    }

    /// Kills the node that is executing a `GET` request, which the balancer must not resend. Returns that node.
    fn kill_a_node_under_a_request(&mut self) -> Result<usize> {
        let mut client = self.application.http_client(self.balancer.address(HTTP_PORT))?;
        client.send("GET", &format!("/xread/block/{}/streams/nothing/$", BLOCK_MAX.as_millis()), &[], "")?;
        let node = within(WITHIN, "a node with a blocked request", || self.blocked_node().transpose())??;
        self.kill(node)?;
        match (self.balancer.program, client.line()) {
            (Program::Haproxy, Ok(status)) if status.contains(" 502 ") => Ok(node),
            (Program::Nginx, Err(error)) if error.to_string() == "the connection was closed" => Ok(node),
            (_, outcome) => bail!("the request at the killed node ended with {outcome:?}"),
        }
    }

    fn blocked_node(&self) -> Result<Option<usize>> {
        for node in OWN_NODES {
            let address = self.cluster.nodes()[node].client_listen();
            let clients = self.application.redis_client(address)?.call(&["CLIENT", "LIST"])?;
            // The list has the clients of all nodes.
            let own = format!(" laddr={}:", address.ip());
            let mut lines = clients.as_str().context("CLIENT LIST is no text")?.lines();
            if lines.any(|line| line.contains(" cmd=xread ") && line.contains(&own)) {
                return Ok(Some(node));
            }
        }
        Ok(None)
    }

    /// Partitions nodes from the cluster while they still accept connections, so that only the health checks can tell.
    fn partition(&self) -> Result<()> {
        let links_of = |nodes: &'static [usize]| {
            nodes.iter().flat_map(|from| (0..NODES).filter(move |to| to != from).map(move |to| (*from, to)))
        };
        links_of(&OWN_NODES).try_for_each(|(from, to)| self.network.cut(from, to))?;
        self.expect_traffic_only_at(&OTHER_NODES)?;
        // Without any ready node, the balancer falls back on the running ones.
        links_of(&OTHER_NODES).try_for_each(|(from, to)| self.network.cut(from, to))?;
        self.expect_traffic_only_at(&OWN_NODES)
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
