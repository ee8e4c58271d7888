//! A database's clients and counters, as its token sees them from any process.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Addresses, Client, Cluster, Release, Setup, Value, binary, until};

use crate::{
    WITHIN,
    databases::{Application, db, refused},
    elsewhere::start_proxy,
};

fn text(client: &mut Client, words: &str) -> Result<String> {
    let reply = client.call(&words.split(' ').collect::<Vec<_>>())?;
    Ok(reply.as_str().with_context(|| format!("{words}: {reply:?}"))?.to_owned())
}

fn create(cluster: &Cluster, database: &str) -> Result<Application> {
    db(cluster, &["create", database])?;
    Application::new(cluster, database)
}

fn connect(application: &Application, address: SocketAddr, name: &str) -> Result<Client> {
    let mut client = Client::connect(address, WITHIN)?;
    until(WITHIN, "a login", || client.call(&["AUTH", &application.name, &application.password]).is_ok())?;
    client.call(&["CLIENT", "SETNAME", name])?;
    Ok(client)
}

fn workers(application: &Application, addresses: &[SocketAddr]) -> Result<Vec<Client>> {
    let numbered = addresses.iter().enumerate();
    numbered.map(|(number, address)| connect(application, *address, &format!("worker-{number}"))).collect()
}

/// Waits until a reply has all these parts.
fn shows(client: &mut Client, command: &str, parts: &[&str]) -> Result<String> {
    let mut shown = String::new();
    let waited = until(WITHIN, &format!("{parts:?}"), || {
        shown = text(client, command).unwrap_or_else(|error| error.to_string());
        parts.iter().all(|part| shown.contains(part))
    });
    waited.with_context(|| shown.clone())?;
    Ok(shown)
}

/// A field of the client with this name in a reply of CLIENT LIST.
fn field_of<'l>(list: &'l str, name: &str, field: &str) -> Result<&'l str> {
    let line =
        list.lines().find(|line| line.contains(&format!(" name={name} "))).context("it is not listed")?;
    line.split(' ').find_map(|pair| pair.strip_prefix(field)?.strip_prefix('=')).context("no such field")
}

/// Runs a test with the addresses of two nodes and of a proxy without a node.
fn with_three_processes(test: impl FnOnce(&Cluster, [SocketAddr; 3]) -> Result<()>) {
    Setup::new(2).run(|cluster| {
        let proxy = Addresses::new()?.take();
        let data = tempfile::tempdir()?;
        let _running = start_proxy(cluster, proxy, &data)?;
        test(cluster, [cluster.nodes()[0].client_listen(), cluster.nodes()[1].client_listen(), proxy])
    });
}

#[test]
fn a_token_lists_and_counts_its_clients_in_all_processes() {
    with_three_processes(|cluster, addresses| {
        let [shop, other] = [create(cluster, "shop")?, create(cluster, "other")?];
        let mut clients = workers(&shop, &addresses)?;
        let mut stranger = connect(&other, addresses[1], "stranger")?;
        let mut waiting = Vec::new();
        for (address, command) in [(0, "SUBSCRIBE news"), (1, "SUBSCRIBE news"), (2, "BLPOP jobs 0")] {
            let mut client = connect(&shop, addresses[address], "waiting")?;
            client.send(&command.split(' ').collect::<Vec<_>>())?;
            waiting.push(client);
        }
        for client in &mut clients {
            client.call(&["ECHO", "counted"])?;
            refused(&client.call(&["EVAL", "return redis.error_reply('MINE no')", "0"]), "MINE")?;
        }
        for client in &mut clients {
            let counts = [
                "\nconnected_clients:6\r",
                "\nblocked_clients:1\r",
                "\npubsub_clients:2\r",
                "\npubsub_channels:1\r",
                "\ntotal_connections_received:6\r",
                "\ncmdstat_echo:calls=3,",
                "\nerrorstat_MINE:count=3\r",
                "\nmeridian_stats_processes:3\r\nmeridian_stats_complete:1\r",
            ];
            shows(client, "INFO all", &counts)?;
            let list = shows(client, "CLIENT LIST", &["worker-0", "worker-1", "worker-2"])?;
            ensure!(list.lines().count() == 6 && !list.contains("stranger"), "{list}");
            let list = text(client, "CLIENT LIST TYPE pubsub")?;
            ensure!(list.lines().count() == 2 && !list.contains("worker"), "{list}");
        }
        ensure!(text(&mut stranger, "CLIENT LIST")?.lines().count() == 1);
        shows(&mut stranger, "INFO clients", &["\nconnected_clients:1\r", "\nmeridian_stats_complete:1\r"])?;

        ensure!(text(&mut clients[2], "CONFIG RESETSTAT")? == "OK");
        let info = shows(&mut clients[0], "INFO all", &["\ntotal_connections_received:0\r"])?;
        ensure!(!info.contains("cmdstat_echo") && !info.contains("MINE"), "{info}");

        let mut exporter = Client::connect(addresses[0], WITHIN)?;
        let _elsewhere = connect(
            &Application::of(&db(cluster, &["env", "default", "--admin"])?)?,
            addresses[1],
            "elsewhere",
        )?;
        ensure!(!text(&mut exporter, "CLIENT LIST")?.contains("elsewhere"));
        ensure!(text(&mut exporter, "INFO clients")?.contains("\nmeridian_stats_processes:1\r"));
        let mut token =
            connect(&Application::of(&db(cluster, &["env", "default", "--admin"])?)?, addresses[0], "token")?;
        shows(&mut token, "CLIENT LIST", &["name=elsewhere"]).map(drop)
    });
}

#[test]
fn a_token_kills_and_unblocks_the_clients_that_it_lists() {
    with_three_processes(|cluster, addresses| {
        let [shop, other] = [create(cluster, "shop")?, create(cluster, "other")?];
        let mut stranger = connect(&other, addresses[0], "stranger")?;
        for from in [addresses[0], addresses[2]] {
            let mut caller = connect(&shop, from, "caller")?;
            let mut clients = workers(&shop, &[addresses[1], addresses[1], addresses[0], addresses[2]])?;
            clients[0].send(&["BLPOP", "jobs", "0"])?;
            let list = shows(&mut caller, "CLIENT LIST", &["flags=b", "worker-2", "worker-3"])?;
            let id = field_of(&list, "worker-0", "id")?;
            ensure!(caller.call(&["CLIENT", "UNBLOCK", id])? == Value::Integer(1));
            clients[0].read()?;

            let address = field_of(&list, "worker-0", "addr")?;
            refused(&stranger.call(&["CLIENT", "KILL", address]), "ERR No such client")?;
            ensure!(text(&mut caller, &format!("CLIENT KILL {address}"))? == "OK");
            refused(&caller.call(&["CLIENT", "KILL", address]), "ERR No such client")?;
            refused(&caller.call(&["CLIENT", "KILL", &"x".repeat(20_000)]), "ERR")?;
            ensure!(caller.call(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "no"])? == Value::Integer(4));
            clients.iter_mut().chain([&mut caller]).try_for_each(Client::wait_closed)?;
        }
        ensure!(text(&mut stranger, "PING")? == "PONG");

        let mut caller = connect(&shop, addresses[0], "caller")?;
        let name = "n".repeat(250_000);
        let _wordy = (0..70).map(|_| connect(&shop, addresses[1], &name)).collect::<Result<Vec<_>>>()?;
        shows(&mut caller, "CLIENT LIST", &["the list of clients is too large"]).map(drop)
    });
}

#[test]
fn info_says_when_a_process_is_frozen_or_dead() {
    Setup::new(3).run(|cluster| {
        let shop = create(cluster, "shop")?;
        let mut clients = workers(&shop, &cluster.client_addresses())?;
        let caller = &mut clients[0];
        let whole = ["\nconnected_clients:3\r", "\nmeridian_stats_complete:1\r"];
        shows(caller, "INFO", &whole)?;

        cluster.node(2).pause()?;
        shows(caller, "INFO", &["\nconnected_clients:2\r", "\nmeridian_stats_complete:0\r"])?;
        ensure!(!shows(caller, "CLIENT LIST", &["worker-1"])?.contains("worker-2"));
        cluster.node(2).resume()?;
        shows(caller, "CLIENT LIST", &["worker-2"])?;
        shows(caller, "INFO", &whole)?;

        cluster.node(2).kill();
        shows(caller, "INFO", &["\nconnected_clients:2\r", "\nmeridian_stats_complete:0\r"])?;
        cluster.start_node(2)?;
        shows(caller, "INFO", &["\nmeridian_stats_processes:3\r\nmeridian_stats_complete:1\r"]).map(drop)
    });
}

#[test]
fn clients_of_the_previous_release_are_listed_too() -> Result<()> {
    let Some(release) = Release::find(Release::NEWEST)? else { return Ok(()) };
    let new = binary()?;
    Setup::new(3).binary(release.binary().to_owned()).run(|cluster| {
        for node in [0, 1] {
            cluster.node(node).kill();
            cluster.node(node).set_binary(&new);
            cluster.start_node(node)?;
            cluster.wait_ready()?;
        }
        let mut clients = workers(&create(cluster, "shop")?, &cluster.client_addresses())?;
        shows(&mut clients[0], "INFO", &["\nconnected_clients:3\r", "\nmeridian_stats_complete:1\r"])?;
        for caller in [0, 2] {
            let list = shows(&mut clients[caller], "CLIENT LIST", &["worker-0", "worker-1", "worker-2"])?;
            ensure!(list.lines().count() == 3, "{list}");
        }
        Ok(())
    });
    Ok(())
}

mod timed {
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn a_frozen_process_delays_clients_only_once() {
        Setup::timed(3).run(|cluster| {
            let mut clients = workers(&create(cluster, "shop")?, &cluster.client_addresses())?;
            let caller = &mut clients[0];
            shows(caller, "INFO", &["\nmeridian_stats_complete:1\r"])?;
            cluster.node(2).pause()?;
            for (command, times, limit) in [("INFO", 50, 1), ("CLIENT LIST", 1, 3), ("CLIENT LIST", 50, 1)] {
                let started = Instant::now();
                (0..times).try_for_each(|_| text(caller, command).map(drop))?;
                ensure!(started.elapsed() < Duration::from_secs(limit), "{command}: {:?}", started.elapsed());
            }
            cluster.node(2).resume()?;
            shows(caller, "CLIENT LIST", &["worker-2"])?;
            cluster.node(2).pause()?;
            refused(&caller.call(&["CLIENT", "KILL", "TYPE", "pubsub"]), "TIMEOUT")?;
            cluster.node(2).resume()
        });
    }
}
