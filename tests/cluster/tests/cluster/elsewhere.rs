//! Clients that name others by id while both are connected to different processes, as behind a load balancer.

use std::{collections::BTreeSet, net::SocketAddr, process::Command};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Addresses, CallError, Client, Cluster, External, Setup, Value, binary, until};
use tempfile::TempDir;

use crate::{WITHIN, tracking::keys_of};

/// Starts a process that is only a proxy, and waits until it serves.
pub(crate) fn start_proxy(cluster: &Cluster, address: SocketAddr, data: &TempDir) -> Result<External> {
    let mut command = Command::new(binary()?);
    let data = data.path().display().to_string();
    let listen = address.to_string();
    let join = cluster.nodes()[0].listen().to_string();
    command.args(["start", "--roles", "proxy", "--data", &data, "--client-listen", &listen, "--join", &join]);
    let proxy = External::start(&mut command)?;
    until(WITHIN, "a proxy that serves", || {
        Client::connect(address, WITHIN).is_ok_and(|mut client| client.call(&["GET", "a"]).is_ok())
    })?;
    Ok(proxy)
}

fn id_of(client: &mut Client) -> Result<i64> {
    client.call(&["CLIENT", "ID"])?.as_integer().context("an id")
}

fn call(client: &mut Client, words: &str) -> Result<Value, CallError> {
    client.call(&words.split(' ').collect::<Vec<_>>())
}

/// Runs a test with clients of two processes: both ways between two nodes, and between a node and a proxy without one.
fn between_processes(test: impl Fn(SocketAddr, SocketAddr) -> Result<()>) {
    Setup::new(2).run(|cluster| {
        let proxy = Addresses::new()?.take();
        let data = tempfile::tempdir()?;
        let _running = start_proxy(cluster, proxy, &data)?;
        let [first, second] = [0, 1].map(|node| cluster.nodes()[node].client_listen());
        for (from, to) in [(first, second), (second, first), (proxy, first), (second, proxy)] {
            test(from, to).with_context(|| format!("from {from} to {to}, {proxy} is the proxy"))?;
        }
        Ok(())
    });
}

#[test]
fn commands_with_an_id_find_the_client_of_another_process() {
    between_processes(|from, to| {
        let mut caller = Client::connect(from, WITHIN)?;
        let mut named = Client::connect(to, WITHIN)?;
        call(&mut named, "CLIENT SETNAME named")?;
        let own = id_of(&mut caller)?;
        let id = id_of(&mut named)?;

        let listed = call(&mut caller, &format!("CLIENT LIST ID {id} 12345 {own}"))?;
        let lines: Vec<&str> = listed.as_str().context("a text")?.lines().collect();
        ensure!(lines.len() == 2, "{lines:?}");
        ensure!(lines[0].starts_with(&format!("id={id} ")) && lines[0].contains(" name=named "), "{lines:?}");
        ensure!(lines[1].starts_with(&format!("id={own} ")), "{lines:?}");

        let unblock = |caller: &mut Client, how: &str| call(caller, &format!("CLIENT UNBLOCK {id}{how}"));
        ensure!(unblock(&mut caller, "")? == Value::Integer(0), "it does not wait");
        for (how, is_error) in [("", false), (" ERROR", true)] {
            named.send(&["BLPOP", "nothing", "0"])?;
            until(WITHIN, "an end of the waiting", || {
                unblock(&mut caller, how).ok() == Some(Value::Integer(1))
            })?;
            let reply = named.read()?;
            ensure!(matches!(reply, Value::Error(_)) == is_error, "{reply:?}");
        }

        let kill = |caller: &mut Client, how: &str| call(caller, &format!("CLIENT KILL ID {id}{how}"));
        ensure!(kill(&mut caller, " TYPE pubsub")? == Value::Integer(0), "it does not subscribe");
        ensure!(call(&mut named, "PING")?.as_str() == Some("PONG"), "it is still there");
        ensure!(kill(&mut caller, "")? == Value::Integer(1), "it is killed");
        named.wait_closed()?;
        ensure!(kill(&mut caller, "")? == Value::Integer(0), "it is gone");
        ensure!(call(&mut caller, "PING")?.as_str() == Some("PONG"), "nobody else is");
        Ok(())
    });
}

/// Has a key changed until a client is told of it by name: while a new cluster settles, everything may be invalid instead.
fn change(listener: &mut Client, kind: &str, mut change: impl FnMut() -> Result<()>) -> Result<()> {
    loop {
        change()?;
        if let Some(keys) = keys_of(&listener.read()?, kind)? {
            ensure!(keys == ["cached"], "{keys:?}");
            return Ok(());
        }
    }
}

#[test]
fn messages_of_tracking_go_to_a_client_of_another_process() {
    between_processes(|from, to| {
        let mut reader = Client::connect(from, WITHIN)?;
        call(&mut reader, "HELLO 3")?;
        let refused = call(&mut reader, "CLIENT TRACKING ON REDIRECT 12345 PREFIX a");
        let text = "ERR The client ID you want redirect to does not exist";
        ensure!(matches!(&refused, Err(CallError::Refused(said)) if said == text), "{refused:?}");

        let mut listener = Client::connect(to, WITHIN)?;
        let id = id_of(&mut listener)?;
        call(&mut listener, "SUBSCRIBE __redis__:invalidate")?;
        call(&mut reader, &format!("CLIENT TRACKING ON REDIRECT {id}"))?;
        for value in 0..20 {
            for address in [from, to] {
                change(&mut listener, "message", || {
                    call(&mut reader, "GET cached")?;
                    call(&mut Client::connect(address, WITHIN)?, &format!("SET cached {value}"))?;
                    Ok(())
                })?;
            }
        }

        drop(listener);
        until(WITHIN, "the end of the listener", || {
            call(&mut reader, &format!("CLIENT LIST ID {id}")).is_ok_and(|listed| listed.as_str() == Some(""))
        })?;
        call(&mut reader, "GET cached")?;
        call(&mut Client::connect(to, WITHIN)?, "SET cached x")?;
        let broken = Value::Push(vec![Value::Bulk("tracking-redir-broken".into()), Value::Integer(id)]);
        ensure!(reader.read()? == broken, "the client hears that its messages go nowhere");
        let flags = format!("{:?}", call(&mut reader, "CLIENT TRACKINGINFO")?);
        ensure!(flags.contains("broken_redirect"), "{flags}");
        Ok(())
    });
}

#[test]
fn ids_are_unique_in_the_cluster_and_after_a_restart() {
    Setup::new(2).run(|cluster| {
        let mut seen = BTreeSet::new();
        for _ in 0..3 {
            for node in 0..2 {
                let mut last = 0;
                for _ in 0..20 {
                    let id = id_of(&mut cluster.client(node)?)?;
                    ensure!(last < id && id < 1 << 53, "{id} follows {last}");
                    ensure!(seen.insert(id), "{id} comes twice");
                    last = id;
                }
            }
            cluster.node(1).kill();
            cluster.start_node(1)?;
            cluster.wait_ready()?;
        }
        Ok(())
    });
}

#[test]
fn a_client_hears_when_the_process_is_gone_to_which_its_messages_go() {
    Setup::new(3).run(|cluster| {
        let mut listener = cluster.client(1)?;
        let id = id_of(&mut listener)?;
        let mut reader = cluster.client(0)?;
        call(&mut reader, "HELLO 3")?;
        call(&mut reader, &format!("CLIENT TRACKING ON BCAST REDIRECT {id}"))?;
        cluster.node(1).kill();
        call(&mut cluster.client(2)?, "SET key x")?;
        let broken = Value::Push(vec![Value::Bulk("tracking-redir-broken".into()), Value::Integer(id)]);
        ensure!(reader.read()? == broken, "its messages go nowhere");
        // The next one it has chosen is told.
        let mut listener = cluster.client(2)?;
        call(&mut listener, "HELLO 3")?;
        let id = id_of(&mut listener)?;
        call(&mut reader, &format!("CLIENT TRACKING ON BCAST REDIRECT {id}"))?;
        change(&mut listener, "invalidate", || {
            call(&mut cluster.client(2)?, "SET cached x")?;
            Ok(())
        })
    });
}
