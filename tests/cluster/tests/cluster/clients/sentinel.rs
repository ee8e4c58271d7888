//! The Sentinel protocol: clients find a live process, and follow the leader, without a load balancer.

mod failover;
mod replies;

use std::{net::SocketAddr, process::Command, sync::Arc};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{CallError, Client, Cluster, Network, Node, Setup, Value, until};

use super::writer::Writer;
use crate::{WITHIN, databases::login};

fn words(value: &Value) -> Vec<String> {
    value
        .as_array()
        .unwrap_or_default()
        .iter()
        .map(|word| word.as_str().unwrap_or_default().to_owned())
        .collect()
}

fn master(client: &mut Client, name: &str) -> Option<SocketAddr> {
    words(&client.call(&["SENTINEL", "get-master-addr-by-name", name]).ok()?).join(":").parse().ok()
}

/// The value of a field of a master, replica or Sentinel.
fn field(entry: &Value, name: &str) -> Option<String> {
    words(entry).chunks(2).find(|pair| pair[0] == name).map(|pair| pair[1].clone())
}

/// The addresses in the reply to a `SENTINEL` subcommand, in order.
fn listed(client: &mut Client, call: &[&str]) -> Result<Vec<SocketAddr>> {
    let reply = client.call(&[&["SENTINEL"], call].concat())?;
    let address = |entry| format!("{}:{}", field(entry, "ip")?, field(entry, "port")?).parse().ok();
    let all: Option<Vec<_>> = reply.as_array().context("a list")?.iter().map(address).collect();
    let mut all = all.with_context(|| format!("{reply:?}"))?;
    all.sort_unstable();
    Ok(all)
}

/// The first word of the error reply to a call.
fn refusal(client: &mut Client, call: &[&str]) -> Option<String> {
    let Err(CallError::Refused(text)) = client.call(call) else { return None };
    text.split(' ').next().map(str::to_owned)
}

fn logged_in(address: SocketAddr, (user, password): &(String, String)) -> Result<Client> {
    let mut client = Client::connect(address, WITHIN)?;
    until(WITHIN, "the user at this node", || client.call(&["AUTH", user, password]).is_ok())?;
    Ok(client)
}

/// Creates the database `shop`, and returns its user and password.
fn shop(cluster: &Cluster) -> Result<(String, String)> {
    let address = cluster.nodes()[0].listen().to_string();
    ensure!(cluster.command(&["db", "create", "shop", "--address", &address])?.status.success());
    login(&String::from_utf8(cluster.command(&["db", "env", "shop", "--address", &address])?.stdout)?)
}

#[test]
fn all_processes_name_the_leader_and_announce_its_successor() {
    Setup::new(3).run(|cluster| {
        let (user, password) = shop(cluster)?;
        let leader = cluster.busiest()?;
        let old = cluster.nodes()[leader].client_listen();
        let survivor = (leader + 1) % 3;
        let tenant = |cluster: &Cluster, node| -> Result<Client> {
            let mut client = cluster.client(node)?;
            client.call(&["AUTH", &user, &password])?;
            Ok(client)
        };
        for node in 0..3 {
            let mut client = tenant(cluster, node)?;
            until(WITHIN, "the leader as master", || master(&mut client, "shop") == Some(old))?;
            ensure!(master(&mut client, "default").is_none(), "a tenant sees another database");
            ensure!(client.call(&["SENTINEL", "REPLICAS", "default"]).is_err());
            for (list, length) in
                [(&["MASTERS"][..], 1), (&["REPLICAS", "shop"], 0), (&["SENTINELS", "shop"], 2)]
            {
                let reply = client.call(&[&["SENTINEL"], list].concat())?;
                ensure!(reply.as_array().map(<[Value]>::len) == Some(length), "{list:?}: {reply:?}");
            }
        }
        let mut subscriber = tenant(cluster, survivor)?;
        let mut bystander = tenant(cluster, survivor)?;
        subscriber.call(&["SUBSCRIBE", "+switch-master"])?;
        bystander.call(&["PSUBSCRIBE", "*"])?;
        let mut client = tenant(cluster, survivor)?;
        let forged = client.call(&["PUBLISH", "+switch-master", "shop 127.0.0.1 1 127.0.0.1 2"])?;
        ensure!(forged.as_integer() == Some(0), "a forged announcement is delivered");

        cluster.node(leader).kill();
        let message = words(&subscriber.read()?);
        let new = master(&mut client, "shop").context("a master")?;
        ensure!(new != old);
        let payload = format!("shop {} {} {} {}", old.ip(), old.port(), new.ip(), new.port());
        ensure!(message == ["message", "+switch-master", &payload], "{message:?}");
        client.call(&["PUBLISH", "news", "hello"])?;
        ensure!(words(&bystander.read()?) == ["pmessage", "*", "news", "hello"]);
        Ok(())
    });
}

#[test]
fn a_stopping_master_announces_its_successor_while_it_still_serves() {
    Setup::new(3).setting("shutdown_delay = \"10m\"").run(|cluster| {
        let leader = cluster.busiest()?;
        let old = cluster.nodes()[leader].client_listen();
        let mut client = cluster.client(leader)?;
        until(WITHIN, "the leader as master", || master(&mut client, "default") == Some(old))?;
        let mut subscriber = cluster.client(leader)?;
        subscriber.call(&["SUBSCRIBE", "+switch-master"])?;
        ensure!(Command::new("kill").arg(cluster.process_ids()[leader].to_string()).status()?.success());
        let message = words(&subscriber.read()?);
        ensure!(message[2].starts_with(&format!("default {} {} ", old.ip(), old.port())), "{message:?}");
        ensure!(master(&mut client, "default").is_some_and(|new| new != old));
        client.call(&["SET", "k", "v"])?;
        (0..3).for_each(|node| cluster.node(node).kill());
        Ok(())
    });
}

/// Starts redis-py and these libraries of Node.js, each with the leader as its first Sentinel.
fn start_writers(
    cluster: &Cluster,
    sentinel: fn(&Node) -> SocketAddr,
    libraries: &[&str],
) -> Result<Vec<Writer>> {
    let token = shop(cluster)?;
    for node in cluster.nodes() {
        let mut client = logged_in(sentinel(node), &token)?;
        until(WITHIN, "all Sentinels", || {
            listed(&mut client, &["SENTINELS", "shop"]).is_ok_and(|all| all.len() == 2)
        })?;
    }
    let (user, password) = token;
    let first = sentinel(&cluster.nodes()[cluster.busiest()?]);
    let all: Vec<String> = cluster.nodes().iter().map(|node| sentinel(node).to_string()).collect();
    let mut writers = Vec::new();
    for library in libraries {
        writers.extend(Writer::start("sentinel_node.cjs", first, &[library, "shop", &user, &password])?);
    }
    let options = ["shop", &user, &password, &all[0], &all[1], &all[2]];
    writers.extend(Writer::start("sentinel_redis_py.py", first, &options)?);
    Ok(writers)
}

#[test]
fn libraries_come_through_a_killed_and_a_stopped_master() {
    kill_and_stop(Setup::new(3), Node::client_listen);
}

#[test]
fn libraries_at_the_sentinel_port_come_through_a_killed_and_a_stopped_master() {
    kill_and_stop(Setup::new(3).sentinels(), Node::sentinel_listen);
}

#[test]
fn libraries_at_monitored_ports_come_through_a_killed_and_a_stopped_master() {
    kill_and_stop(Setup::new(3).monitored(), Node::sentinel_listen);
}

#[test]
fn libraries_leave_a_master_that_is_cut_off() -> Result<()> {
    cut_off(Setup::new(3).sentinels())
}

#[test]
fn libraries_leave_a_monitored_master_that_is_cut_off() -> Result<()> {
    cut_off(Setup::new(3).monitored())
}

/// The clients still reach the old leader, and one ioredis has no subscription at any Sentinel.
fn cut_off(setup: Setup) -> Result<()> {
    let Some(network) = Network::new(3)?.map(Arc::new) else { return Ok(()) };
    setup.network(&network).run(|cluster| {
        let mut writers = start_writers(cluster, Node::sentinel_listen, &["ioredis", "ioredis-deaf"])?;
        writers.iter_mut().try_for_each(Writer::go_on)?;
        let leader = cluster.busiest()?;
        for other in (0..3).filter(|other| *other != leader) {
            network.cut(leader, other)?;
            network.cut(other, leader)?;
        }
        writers.iter_mut().try_for_each(Writer::go_on)?;
        writers.into_iter().try_for_each(Writer::finish)?;
        (0..3).for_each(|node| cluster.node(node).kill());
        Ok(())
    });
    Ok(())
}

fn kill_and_stop(setup: Setup, sentinel: fn(&Node) -> SocketAddr) {
    setup.run(|cluster| {
        let mut writers = start_writers(cluster, sentinel, &["ioredis", "node-redis"])?;
        let leader = cluster.busiest()?;
        writers.iter_mut().try_for_each(Writer::go_on)?;
        cluster.node(leader).kill();
        writers.iter_mut().try_for_each(Writer::go_on)?;
        cluster.start_node(leader)?;
        cluster.wait_ready()?;
        writers.iter_mut().try_for_each(Writer::go_on)?;
        let leader = cluster.busiest()?;
        cluster.node(leader).stop(WITHIN)?;
        writers.iter_mut().try_for_each(Writer::go_on)?;
        writers.into_iter().try_for_each(Writer::finish)
    });
}
