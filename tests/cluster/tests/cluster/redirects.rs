//! The listener for clients that know Redis Cluster, as they see it at every node.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{CallError, Client, Cluster, Setup, Value, until};

use crate::{WITHIN, databases::db};

/// A client of each node at that listener, once all nodes tell the same map with all of them.
pub(crate) fn clients(cluster: &Cluster) -> Result<Vec<Client>> {
    let addresses: Vec<SocketAddr> = cluster.nodes().iter().map(|node| node.cluster_listen()).collect();
    let mut clients = Vec::new();
    until(WITHIN, "listeners", || {
        clients = addresses.iter().filter_map(|address| Client::connect(*address, WITHIN).ok()).collect();
        clients.len() == addresses.len()
    })?;
    until(WITHIN, "one map with all nodes", || {
        let maps: Vec<_> = clients.iter_mut().map(|client| client.call(&["CLUSTER", "SLOTS"]).ok()).collect();
        let nodes =
            clients[0].call(&["CLUSTER", "NODES"]).ok().and_then(|nodes| Some(nodes.as_str()?.to_owned()));
        maps[0].is_some()
            && maps.iter().all(|map| *map == maps[0])
            && nodes
                .is_some_and(|nodes| addresses.iter().all(|address| nodes.contains(&format!(" {address}@"))))
    })?;
    Ok(clients)
}

/// Waits until each of three nodes leads one of three shards, and all know it. A sum over the masters is exact only while no
/// leader moves.
pub(crate) fn until_balanced(cluster: &Cluster) -> Result<()> {
    until(WITHIN, "a leader on each node", || {
        cluster.leaders().is_ok_and(|leaders| (0..3).all(|node| leaders[1..].contains(&node)))
    })?;
    clients(cluster).map(drop)
}

fn refusal(reply: Result<Value, CallError>) -> Result<String> {
    match reply {
        Err(CallError::Refused(text)) => Ok(text),
        other => anyhow::bail!("not refused: {other:?}"),
    }
}

fn number(reply: &Value) -> Result<i64> {
    match reply {
        Value::Integer(number) => Ok(*number),
        other => anyhow::bail!("no number: {other:?}"),
    }
}

/// All keys that a node has to its clients.
fn scan(client: &mut Client) -> Result<Vec<String>> {
    let mut cursor = "0".to_owned();
    let mut found = Vec::new();
    loop {
        let page = client.call(&["SCAN", &cursor, "COUNT", "7"])?;
        let [next, keys] = page.as_array().context("a page")? else { anyhow::bail!("{page:?}") };
        let keys = keys.as_array().context("keys")?;
        found.extend(keys.iter().filter_map(|key| Some(key.as_str()?.to_owned())));
        next.as_str().context("a cursor")?.clone_into(&mut cursor);
        if cursor == "0" {
            return Ok(found);
        }
    }
}

fn every_slot_has_one_node_that_answers_and_all_others_say_which(cluster: &mut Cluster) -> Result<()> {
    let mut clients = clients(cluster)?;
    let mut owners = BTreeSet::new();
    for count in 0..60 {
        let key = format!("key:{count}");
        let mut told = BTreeSet::new();
        for (node, client) in clients.iter_mut().enumerate() {
            match client.call(&["SET", &key, "x"]) {
                Ok(_) => {
                    ensure!(owners.insert((count, node)), "{key} was set");
                    told.insert(cluster.nodes()[node].cluster_listen().to_string());
                }
                Err(CallError::Refused(text)) => {
                    let moved = text.strip_prefix("MOVED ").and_then(|rest| rest.split_once(' '));
                    told.insert(moved.with_context(|| text.clone())?.1.to_owned());
                }
                Err(error) => return Err(error.into()),
            }
        }
        ensure!(told.len() == 1, "{key}: {told:?}");
    }
    ensure!(owners.len() == 60, "every key has one owner: {owners:?}");

    // A client that asks all masters counts and lists each key once.
    let mut sizes = 0;
    let mut keys = Vec::new();
    let mut in_info = 0;
    for client in &mut clients {
        sizes += number(&client.call(&["DBSIZE"])?)?;
        keys.extend(scan(client)?);
        let info = client.call(&["INFO"])?;
        let info = info.as_str().context("a text")?.to_owned();
        ensure!(info.contains("redis_mode:cluster") && info.contains("cluster_enabled:1"), "{info}");
        let counted = info.lines().find_map(|line| line.strip_prefix("db0:keys=")?.split(',').next());
        in_info += counted.unwrap_or("0").parse::<i64>()?;
    }
    ensure!((sizes, keys.len(), in_info) == (60, 60, 60), "{sizes}, {}, {in_info}", keys.len());
    ensure!(keys.iter().collect::<BTreeSet<_>>().len() == 60);

    let client = &mut clients[0];
    for (call, error) in [
        (&["MGET", "a", "b"][..], "CROSSSLOT Keys in request don't hash to the same slot"),
        (&["SELECT", "1"][..], "ERR SELECT is not allowed in cluster mode"),
        (&["SWAPDB", "0", "1"][..], "ERR SWAPDB is not allowed in cluster mode"),
    ] {
        ensure!(refusal(client.call(call))? == error, "{call:?}");
    }
    client.call(&["SELECT", "0"])?;
    client.call(&["ASKING"])?;
    transactions(&mut clients)
}

/// Commands are sent on when they are queued, and EXEC refuses keys of several slots.
fn transactions(clients: &mut [Client]) -> Result<()> {
    let own =
        |client: &mut Client| -> Result<Vec<String>> { Ok(scan(client)?.into_iter().take(2).collect()) };
    let here = own(&mut clients[0])?;
    let there = own(&mut clients[1])?;
    let client = &mut clients[0];
    client.call(&["MULTI"])?;
    ensure!(refusal(client.call(&["GET", &there[0]]))?.starts_with("MOVED "));
    ensure!(refusal(client.call(&["EXEC"]))?.starts_with("EXECABORT "));
    client.call(&["MULTI"])?;
    client.call(&["GET", &here[0]])?;
    let refused = client.call(&["GET", &here[1]]).is_err();
    let exec = refusal(client.call(&["EXEC"]))?;
    ensure!(exec.starts_with("CROSSSLOT ") || refused && exec.starts_with("EXECABORT "), "{exec}");
    client.call(&["MULTI"])?;
    client.call(&["APPEND", &here[0], "y"])?;
    client.call(&["GET", &here[0]])?;
    let done = client.call(&["EXEC"])?;
    ensure!(done == Value::Array(vec![Value::Integer(2), Value::Bulk("xy".into())]), "{done:?}");
    Ok(())
}

/// As many libraries do: one that is sent on more often than that gives up.
const REDIRECTS_MAX: usize = 3;

/// Writes until told to stop, wherever `MOVED` says, and asks another node when one is gone. How often it was sent on.
fn follow(addresses: &[SocketAddr], stop: &AtomicBool) -> Result<usize> {
    let mut clients = BTreeMap::new();
    let mut address = addresses[0];
    let mut in_turn = addresses.iter().cycle();
    let mut redirects = 0;
    for count in 0.. {
        let key = format!("key:{count}");
        let mut sent_on = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            let client = match clients.remove(&address) {
                Some(client) => Ok(client),
                None => Client::connect(address, WITHIN),
            };
            let answered = client.and_then(|mut client| {
                let answer = client.call(&["SET", &key, "x"]);
                clients.insert(address, client);
                answer
            });
            match answered {
                Ok(_) => break,
                Err(CallError::Refused(text)) => {
                    let moved = text.strip_prefix("MOVED ").and_then(|rest| rest.split_once(' '));
                    address = moved.with_context(|| text.clone())?.1.parse()?;
                    sent_on.push(address);
                    redirects += 1;
                    ensure!(sent_on.len() <= REDIRECTS_MAX, "{key} was sent on to {sent_on:?}");
                }
                Err(_) => {
                    clients.remove(&address);
                    sent_on.clear();
                    until(WITHIN, "another node", || {
                        address = *in_turn.next().expect("there are nodes");
                        Client::connect(address, WITHIN).map(|client| clients.insert(address, client)).is_ok()
                    })?;
                }
            }
        }
        if stop.load(Ordering::Relaxed) {
            break;
        }
    }
    Ok(redirects)
}

#[test]
fn redirects_do_not_loop_while_leaders_and_slots_move() {
    Setup::new(3).shards(3).cluster_clients().run(|cluster| {
        drop(clients(cluster)?);
        let addresses: Vec<SocketAddr> = cluster.nodes().iter().map(|node| node.cluster_listen()).collect();
        let stop = AtomicBool::new(false);
        let redirects = thread::scope(|scope| {
            let writer = scope.spawn(|| follow(&addresses, &stop));
            let restarted = (0..6).try_for_each(|turn| {
                let node = turn % 3;
                if turn < 3 {
                    cluster.node(node).kill();
                } else {
                    cluster.node(node).stop(WITHIN)?;
                }
                cluster.start_node(node)?;
                cluster.wait_ready()
            });
            let moved = restarted.and_then(|()| {
                ["1", "3", "2", "1"]
                    .into_iter()
                    .try_for_each(|count| db(cluster, &["alter", "default", "--spread", count]).map(drop))
            });
            stop.store(true, Ordering::Relaxed);
            let redirects = writer.join().expect("the writer does not panic");
            moved.and(redirects)
        })?;
        ensure!(redirects > 0, "it was sent nowhere");
        Ok(())
    });
}

#[test]
fn a_replica_answers_after_readonly() {
    Setup::new(3).cluster_clients().run(|cluster| {
        let mut clients = clients(cluster)?;
        let leader = cluster.leaders()?[1];
        let address = cluster.nodes()[leader].cluster_listen();
        clients[leader].call(&["SET", "key", "1"])?;
        let replica = &mut clients[(leader + 1) % 3];
        let moved = format!("MOVED 12539 {address}");
        ensure!(refusal(replica.call(&["GET", "key"]))? == moved);
        replica.call(&["READONLY"])?;
        until(WITHIN, "the value", || {
            replica.call(&["GET", "key"]).is_ok_and(|value| value == Value::Bulk("1".into()))
        })?;
        ensure!(refusal(replica.call(&["SET", "key", "2"]))? == moved);
        ensure!(number(&replica.call(&["DBSIZE"])?)? == 1, "it has what its master has");
        ensure!(refusal(replica.call(&["FLUSHALL"]))?.starts_with("READONLY "));
        let info = replica.call(&["INFO", "replication"])?;
        let info = info.as_str().context("a text")?;
        let master = format!("master_port:{}", address.port());
        ensure!(info.contains("role:slave") && info.contains(&master), "{info}");
        replica.call(&["READWRITE"])?;
        ensure!(refusal(replica.call(&["GET", "key"]))? == moved);
        ensure!(number(&replica.call(&["SPUBLISH", "key", "x"])?)? == 0, "any of them passes messages on");
        Ok(())
    });
}

/// As for clients outside of a network that reach its nodes by other names.
#[test]
fn a_listener_names_those_of_its_own_name() {
    Setup::new(3).cluster_clients().run(|cluster| {
        let outside = |cluster: &Cluster, node: usize| {
            let usual = cluster.nodes()[node].cluster_listen();
            SocketAddr::new(usual.ip(), usual.port() + 1000)
        };
        for node in 0..3 {
            let listen = outside(cluster, node);
            let listener =
                format!("name=outside,kind=cluster,listen={listen},advertise=node-{node}.example:7000");
            cluster.node(node).set_environment([("MERIDIAN_LISTENER", listener)]);
            cluster.node(node).kill();
            cluster.start_node(node)?;
            cluster.wait_ready()?;
        }
        clients(cluster)?;
        let leader = cluster.leaders()?[1];
        let asked = (leader + 1) % 3;
        let mut client = Client::connect(outside(cluster, asked), WITHIN)?;
        let moved = format!("MOVED 12539 node-{leader}.example:7000");
        until(WITHIN, "the address for clients outside", || {
            refusal(client.call(&["GET", "key"])).is_ok_and(|said| said == moved)
        })?;
        let mut inside = Client::connect(cluster.nodes()[asked].cluster_listen(), WITHIN)?;
        let moved = format!("MOVED 12539 {}", cluster.nodes()[leader].cluster_listen());
        ensure!(refusal(inside.call(&["GET", "key"]))? == moved);
        Ok(())
    });
}

/// Redis' own suite sets every setting to what it is.
#[test]
fn config_set_port_accepts_the_current_port_of_the_listener() {
    Setup::new(1).cluster_clients().run(|cluster| {
        let mut client = clients(cluster)?.remove(0);
        let port = cluster.nodes()[0].cluster_listen().port().to_string();
        client.call(&["CONFIG", "SET", "port", &port])?;
        let refused = refusal(client.call(&["CONFIG", "SET", "port", "1"]))?;
        ensure!(refused.contains("it is set when the process starts"), "{refused}");
        Ok(())
    });
}

/// Restarts every node with a replica listener, and returns their addresses.
fn add_replica_listeners(cluster: &mut Cluster) -> Result<Vec<SocketAddr>> {
    let mut addresses = Vec::new();
    for node in 0..cluster.len() {
        let usual = cluster.nodes()[node].cluster_listen();
        let listen = SocketAddr::new(usual.ip(), usual.port() + 1000);
        cluster
            .node(node)
            .set_environment([("MERIDIAN_LISTENER", format!("name=cluster,kind=replica,listen={listen}"))]);
        cluster.node(node).kill();
        cluster.start_node(node)?;
        cluster.wait_ready()?;
        addresses.push(listen);
    }
    Ok(addresses)
}

#[test]
fn a_master_is_a_replica_at_its_replica_listener() {
    Setup::new(3).shards(3).cluster_clients().run(|cluster| {
        let addresses = add_replica_listeners(cluster)?;
        let mut client = cluster.client(0)?;
        (0..30).try_for_each(|count| client.call(&["SET", &format!("key:{count}"), "x"]).map(drop))?;
        // Leaders may still be on their way back to the restarted nodes.
        let keys_at_replicas = || -> Result<usize> {
            let mut read = BTreeSet::new();
            for address in &addresses {
                let mut replica = Client::connect(*address, WITHIN)?;
                let nodes = replica.call(&["CLUSTER", "NODES"])?;
                ensure!(
                    nodes.as_str().is_some_and(|nodes| nodes.contains(&format!("{address}@0 myself,slave")))
                );
                replica.call(&["READONLY"])?;
                for key in scan(&mut replica)? {
                    ensure!(replica.call(&["GET", &key])? == Value::Bulk("x".into()));
                    read.insert(key);
                }
            }
            Ok(read.len())
        };
        until(WITHIN, "a replica for every key", || keys_at_replicas().is_ok_and(|count| count == 30))
    });
}

/// The file that `redis-cli --cluster backup` gets from a node.
fn snapshot(address: SocketAddr) -> Result<Vec<u8>> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(WITHIN))?;
    stream.write_all(b"CLUSTER NODES\r\nSYNC\r\n")?;
    let mut file = Vec::new();
    stream.read_to_end(&mut file)?;
    Ok(file)
}

#[test]
fn the_masters_of_a_healthy_cluster_divide_the_slots() {
    Setup::new(3).shards(3).cluster_clients().run_each(&[
        &snapshots_and_slot_statistics_of_all_masters_have_each_key_once,
        &every_slot_has_one_node_that_answers_and_all_others_say_which,
    ]);
}

fn snapshots_and_slot_statistics_of_all_masters_have_each_key_once(cluster: &mut Cluster) -> Result<()> {
    until_balanced(cluster)?;
    let mut clients = clients(cluster)?;
    let mut client = cluster.client(0)?;
    (0..30).try_for_each(|count| client.call(&["SET", &format!("key:{count}"), "x"]).map(drop))?;
    let mut counted = || -> Result<Vec<(usize, i64, usize)>> {
        let of_nodes = clients.iter_mut().zip(cluster.nodes()).map(|(client, node)| {
            let stats = client.call(&["CLUSTER", "SLOT-STATS", "ORDERBY", "key-count", "LIMIT", "30"])?;
            let keys = |slot: &Value| number(&slot.as_array()?.last()?.as_array()?[1]).ok();
            let in_slots = stats.as_array().context("slots")?.iter().filter_map(keys).sum();
            let in_file = snapshot(node.cluster_listen())?.windows(4).filter(|part| part == b"key:").count();
            Ok((scan(client)?.len(), in_slots, in_file))
        });
        of_nodes.collect()
    };
    until(WITHIN, "three masters with their own keys", || {
        counted().is_ok_and(|nodes| {
            nodes.iter().all(|(keys, in_slots, in_file)| *in_slots == *keys as i64 && in_file == keys)
                && nodes.iter().map(|(keys, ..)| keys).sum::<usize>() == 30
        })
    })
}

#[test]
fn a_master_that_stops_ends_its_shard_subscriptions_and_redirects_before_it_closes() {
    Setup::new(3).cluster_clients().run(|cluster| {
        let mut clients = clients(cluster)?;
        let leader = cluster.leaders()?[1];
        let mut client = clients.remove(leader);
        client.call(&["SSUBSCRIBE", "news"])?;
        thread::scope(|scope| {
            let stopped = scope.spawn(|| cluster.node(leader).stop(WITHIN));
            let ended = [Value::Bulk("sunsubscribe".into()), Value::Bulk("news".into()), Value::Integer(0)];
            ensure!(client.read()? == Value::Array(ended.into()));
            ensure!(refusal(client.call(&["SET", "key", "x"]))?.starts_with("MOVED "));
            drop(client);
            stopped.join().expect("stopping does not panic").map(drop)
        })
    });
}

#[test]
fn a_master_that_stops_notifies_subscribed_clients_and_forwards_their_commands() {
    const SUBSCRIBE: [&str; 5] =
        ["CLIENT", "MAINT_NOTIFICATIONS", "ON", "moving-endpoint-type", "external-ip"];
    Setup::new(3).cluster_clients().run(|cluster| {
        let mut clients = clients(cluster)?;
        let leader = cluster.leaders()?[1];
        let mut client = clients.remove(leader);
        let mut ordinary = cluster.client(leader)?;
        ordinary.call(&["HELLO", "3"])?;
        for refused in [ordinary.call(&SUBSCRIBE), client.call(&SUBSCRIBE)] {
            ensure!(refusal(refused)?.contains("need RESP3 and a cluster listener"));
        }
        client.call(&["HELLO", "3"])?;
        client.call(&SUBSCRIBE)?;
        let source = cluster.nodes()[leader].cluster_listen().to_string();
        thread::scope(|scope| {
            let stopped = scope.spawn(|| cluster.node(leader).stop(WITHIN));
            let Value::Push(push) = client.read()? else { anyhow::bail!("not a push") };
            let [kind, Value::Integer(_), Value::Array(moves)] = &push[..] else { anyhow::bail!("{push:?}") };
            let [Value::Array(moved)] = &moves[..] else { anyhow::bail!("{push:?}") };
            let moved: Vec<&str> = moved.iter().filter_map(Value::as_str).collect();
            ensure!(kind.as_str() == Some("SMIGRATED"));
            ensure!(
                matches!(moved[..], [from, to, "0-16383"] if from == source && to != source),
                "{moved:?}"
            );
            client.call(&["SET", "key", "x"])?;
            drop(client);
            stopped.join().expect("stopping does not panic").map(drop)
        })
    });
}
